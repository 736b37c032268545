"""Settings stay with their route and volume, in whichever order a release writes its services."""

import base64
import random
from dataclasses import replace

import pytest

from common.encoding.codec import decode
from common.features import RELEASES, SUPPORTED
from common.labels.validation import settings_in
from common.model.service import Outcome
from common.model.stack import STACK_LABEL, Release, Stack
from manager.orchestrator import transitions
from manager.services.stacks import history, settings
from manager.services.stacks.setting_records import route_names
from manager.services.stacks.shared_routes import (
    closing_settings,
    remembered,
)
from manager.store.changes import Create, Delete, Update
from manager.store.watch import Changed
from tests.manager.orchestrator.test_label_settings import (
    ALLOW,
    FAILOVER,
    LEASE,
    OFFICE,
    PAGE,
    spec,
)
from tests.support.volume_builders import tracking

ORDERS = ("prunes first", "prunes last", "reversed", "one entry")
STACK_OF_0_4_0 = """
mKVTdGFja6RzaG9wGctB2VT8QAAAAMtB2VT8QAAAAJS6YzllODJjODljZjAzZWFmM2Y3MjIxMDg2ZjG5Mzk1Mzdxa3N3aG56ZGxzdDRpODZ6YTI1eLo2
Nzk2YmE4OGYwMjI0YTE5YmFmNTg2NDE3Nbo3YmZiNjNlY2ZkOTZiYmJmM2UwMmI4OTExNpOXqHNob3Bfd2VihrJzd2FybWQucm91dGUuYWxsb3esMTky
LjAuMi4wLzI0tXN3YXJtZC52b2x1bWUuc3RhbmRieaIxbb9zd2FybWQudm9sdW1lLmZhaWxvdmVyLW1heC1sb3NzojVtvHN3YXJtZC5kaXNjb25uZWN0
LnN0b3AtYWZ0ZXKjMzBz2SNzd2FybWQucm91dGUubWFpbnRlbmFuY2Uub3RoZXIudGVzdKR0cnVlrHN3YXJtZC5yb3V0ZbpzaG9wLnRlc3Q6ODAsb3Ro
ZXIudGVzdDo4MJCQw6DDl6dzaG9wX3p6gJCRsHZvbHVtZSBzaG9wX2RhdGHCujdiZmI2M2VjZmQ5NmJiYmYzZTAyYjg5MTE2wpeoc2hvcF93ZWKFsnN3
YXJtZC5yb3V0ZS5hbGxvd6wxOTIuMC4yLjAvMjS1c3dhcm1kLnZvbHVtZS5zdGFuZGJ5ojFtv3N3YXJtZC52b2x1bWUuZmFpbG92ZXItbWF4LWxvc3Oi
NW28c3dhcm1kLmRpc2Nvbm5lY3Quc3RvcC1hZnRlcqMzMHOsc3dhcm1kLnJvdXRlrHNob3AudGVzdDo4MJCRsHZvbHVtZSBzaG9wX2RhdGHDujdiZmI2
M2VjZmQ5NmJiYmYzZTAyYjg5MTE2wsA=
"""
"""As commit 9f8241c0 encoded it. Commands gave shop_web a failover, an allow list, and a maintenance page for
other.test. One deploy took that route from it. The next pruned it with shop.test, and shop_zz, another writer."""


class Shop:
    """A stack whose releases are written without an API. Its files give the routes of each service."""

    def __init__(self, order="prunes first", features=SUPPORTED, removed=()):
        self.order, self.state = order, tracking(Stack(id="shop", removed=removed))
        self.put(replace(self.state.cluster(), features=features))

    def put(self, item):
        self.state.put(0, [Changed(old=self.state.table(type(item)).get(item.id), new=item)])

    def commit(self, changes):
        for change in [*changes, *remembered(self.state, changes)]:
            if isinstance(change, Delete):
                self.state.put(0, [Changed(old=self.state.services[change.id], new=None)])
            else:
                self.put(change.object)

    def command(self, name, labels):
        service = self.state.services[name]
        changed = replace(service.spec, labels=service.spec.labels | spec(labels).labels)
        self.commit([Update(object=transitions.updated(service, changed, (), 0.0))])

    def deploy(self, *, volume="", prunes=True, **files):
        pruned = self.state.services.keys() - files.keys()

        def decide(name):
            wanted = spec(
                {"route": ",".join(f"{route}:80" for route in files[name].split())}, volume
            )
            wanted = replace(wanted, name=name, labels=wanted.labels | {STACK_LABEL: "shop"})
            return settings.from_files(
                self.state, wanted, self.state.services.get(name), pruned
            ), ()

        return self._release(files, decide, prunes=prunes)

    def roll_back(self, target):
        members = {member.name: member for member in target.members}

        def decide(name):
            return settings.from_release(self.state, target, members[name], members[name].spec)

        self._release(members, decide, is_rollback=True)

    def _release(self, names, decide, *, prunes=True, **fields):
        stack, number = self.state.stacks["shop"], len(self.state.releases) + 1
        release = Release(id=f"r{number}", stack="shop", number=number, **fields)
        self.put(release)
        self.put(replace(stack, release_ids=(*stack.release_ids, release.id)))

        def change(name):
            if name not in names:
                return Delete(table="service", id=name)
            merge, in_files = decide(name)
            service = replace(transitions.created(name, merge.spec, 0.0), file_settings=in_files)
            return (Update if name in self.state.services else Create)(object=service)

        pruned = sorted(self.state.services.keys() - names) if prunes else []
        written = sorted(names, reverse=self.order == "reversed")
        steps = pruned + written if self.order == "prunes first" else written + pruned
        for entry in [steps] if self.order == "one entry" else zip(steps):
            self.commit([change(name) for name in entry])
        members = history.saved(self.state, self.state.services.values())
        self.put(replace(release, outcome=Outcome.SUCCEEDED, is_submitted=True, members=members))
        return self.state.releases[release.id]

    def labels(self, name):
        found = settings_in(self.state.services[name].spec.labels)
        return {label.removeprefix("swarmd."): text for label, text in found.items()}

    def closed(self):
        """The settings that have an effect, by route."""
        return {
            route: closing
            for service in self.state.services.values()
            for route in route_names(service.spec.labels)
            if (closing := closing_settings(service.spec.labels, route))
        }


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("labels", [PAGE, {"route.maintenance.next.test": "true"}])
def test_in_a_swap_and_its_rollback_the_settings_stay_with_the_host_name(order, labels):
    shop = Shop(order)
    first = shop.deploy(blue="live.test", green="next.test")
    shop.command("green", labels)
    shop.deploy(blue="next.test", green="live.test")
    assert (shop.labels("blue"), shop.labels("green")) == (PAGE, {})
    shop.roll_back(first)
    assert shop.closed() == {"next.test": spec(PAGE).labels}


ADMIN = {"route.allow.a.test/admin": OFFICE}
CASES = {  # the first files, a command for web, the following files, and the closed routes at the end
    "a rename": ({"web": "a.test"}, ALLOW, [{"www": "a.test"}], "a.test"),
    "a rename that adds a host name": ({"web": "a.test"}, ALLOW, [{"www": "a.test b.test"}], "a.test b.test"),
    "a rename that drops a closed path": ({"web": "a.test a.test/admin"}, ADMIN, [{"www": "a.test"}], "a.test/admin"),
    "a new host name": ({"web": "a.test"}, ALLOW, [{"web": "b.test"}], "b.test"),
    "a host name that has been unused": (
        {"web": "a.test", "old": "b.test"}, ALLOW, [{"web": "a.test"}, {"web": "b.test"}], "b.test"),
    "a route moves": ({"web": "a.test b.test"}, ALLOW, [{"web": "a.test", "www": "b.test c.test"}], "a.test b.test"),
    "two services become one": ({"web": "a.test", "api": "b.test"}, ALLOW, [{"www": "a.test b.test"}], "a.test"),
    "a swap beside a route that stays": (
        {"web": "a.test c.test", "www": "b.test"}, ALLOW, [{"web": "b.test c.test", "www": "a.test"}], "a.test c.test"),
    "a closed path is traded for its open host": (
        {"web": "a.test/admin", "www": "a.test"}, ALLOW, [{"web": "a.test"}], "a.test/admin"),
}  # fmt: skip


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("case", CASES)
def test_closed_routes(case, order):
    first, labels, following, expected = CASES[case]
    shop = Shop(order)
    shop.deploy(**first)
    shop.command("web", labels)
    for files in following:
        shop.deploy(**files)
    assert sorted(shop.closed()) == expected.split()


@pytest.mark.parametrize(("commanded", "staying"), [("web", "www"), ("www", "web")])
def test_a_route_that_is_closed_while_it_has_two_owners_stays_closed(commanded, staying):
    shop, files = Shop(), {"web": "a.test", "www": "a.test b.test"}
    shop.deploy(web=files["web"])
    shop.deploy(www=files["www"], prunes=False)
    shop.command(commanded, ALLOW)
    shop.deploy(**{staying: files[staying]})
    assert shop.closed() == {"a.test": spec(ALLOW).labels}


def test_a_route_gets_no_setting_of_another_stack():
    shop = Shop()
    shop.put(transitions.created("foreign", spec({"route": "a.test:80"} | PAGE), 0.0))
    shop.deploy(www="a.test", prunes=False)
    shop.command("www", ALLOW)
    assert (shop.labels("www"), shop.labels("foreign")) == (ALLOW, PAGE)


def random_history(seed, order):
    """Yields the closed routes after each release, and checks that none has lost a setting."""
    rng, shop, releases, known = random.Random(seed), Shop(order), [], {}
    for _ in range(6):
        if releases and rng.random() < 0.3:
            shop.roll_back(rng.choice(releases))
        else:
            files = {}
            for host in rng.sample("abcd", rng.randint(1, 4)):
                name = rng.choice("wxyz")
                files[name] = f"{files.get(name, '')} {host}.test"
            releases.append(shop.deploy(**files))
        owners = {
            route: name
            for name, service in shop.state.services.items()
            for route in route_names(service.spec.labels)
        }
        for route in known.keys() & owners.keys():
            assert known[route].items() <= shop.closed().get(route, {}).items(), (
                seed,
                order,
                route,
            )
        yield shop.closed()
        route = rng.choice(sorted(owners))
        option, text = rng.choice([*PAGE.items(), ("route.allow", f"10.0.0.{rng.randrange(9)}")])
        shop.command(owners[route], {rng.choice([option, f"{option}.{route}"]): text})
        known |= shop.closed()


def test_no_release_opens_a_route_or_depends_on_the_order_of_its_writes():
    for seed in (*range(40), 85, 230, 590, 866):
        first, *others = (list(random_history(seed, order)) for order in ORDERS)
        assert all(other == first for other in others), seed


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_the_records_of_release_0_4_0_are_migrated_once_no_manager_needs_them(is_upgraded):
    old = decode(Stack, base64.b64decode(STACK_OF_0_4_0)).removed
    features = tuple(name for name in SUPPORTED if is_upgraded or name != RELEASES)
    shop = Shop(features=features, removed=old)
    shop.deploy(idle="idle.test")
    shop.deploy()
    *records, new = shop.state.stacks["shop"].removed
    if is_upgraded:
        assert [record.subjects for record in records] == [
            ("other.test",),
            ("service shop_zz",),
            ("service shop_web", "shop.test", "volume shop_data"),
        ]
    else:
        assert (tuple(records), new.subjects) == (old, ())
    shop.deploy(db="db.test", volume="shop_data")
    assert shop.labels("db") == FAILOVER
    shop.deploy(www="shop.test", blog="other.test")
    assert (shop.labels("www"), shop.labels("blog")) == (ALLOW | LEASE, ALLOW | PAGE)


def test_repeated_renames_displace_no_other_settings():
    shop = Shop()
    shop.deploy(web="a.test")
    shop.command("web", ALLOW)
    for name in ["blue", "green"] * 5:
        shop.deploy(**{name: "b.test"})
    assert [record.name for record in shop.state.stacks["shop"].removed] == ["web", "green", "blue"]
