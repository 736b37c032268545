"""The flags ``--dns-*`` against the API. The provider and DNS are in memory, and no loop runs."""

import asyncio
import json
from dataclasses import replace

import pytest

from cli.swarmctl.commands import route_dns
from cli.swarmctl.errors import failure
from common.features import SUPPORTED
from common.model.dns import DnsChallenge, DnsSettings, DnsZone
from common.model.routes import ROUTING_ID, Backoff, Routing
from common.model.secret import Generated
from common.model.stack import STACK_LABEL
from manager.api import routes_dns_settings
from manager.routes.dns import account_check
from manager.routes.dns.interfaces import Cause, DnsError
from manager.routes.dns.provider import LexiconProvider
from manager.routes.routers import routing_of
from manager.store.changes import Update
from tests.support.acme_world import PRIVATE
from tests.support.api_swarm import NOW
from tests.support.builders import secret, service, template_with
from tests.support.dns_records import A1, kept
from tests.support.dns_world import SECRET, SETTINGS, TOKEN, FakeDns, set_provider
from tests.support.fake_clock import HastyClock
from tests.support.reporting_swarm import swarm, swarmctl, workers
from tests.support.routes import host, routed
from tests.support.two_stacks import deployer, spec, two_stacks

__all__ = ["swarm", "swarmctl", "workers"]

PATH = "/swarmd/routes/settings"
CONNECTED = replace(SETTINGS, probe_revision=1)
ON = "--dns-provider", "cloudflare", "--dns-secret", "dns-token"
NEXT = secret("next", data=b"auth_token=next")
REFUSED = DnsError("HTTP 403", Cause.REFUSED)


class Accounts(FakeDns):
    """Each token can have an error of its own."""

    def __init__(self):
        super().__init__(HastyClock(), "shop.test", "blog.test", foreign=["other.test"])
        self.errors = {}

    async def check_options(self, account):
        pass

    async def read(self, account, zone, names):
        if error := self.errors.get(account.options["auth_token"]):
            raise error
        return await super().read(account, zone, names)


@pytest.fixture(autouse=True)
def dns(monkeypatch):
    made = Accounts()
    monkeypatch.setattr(routes_dns_settings, "LexiconProvider", lambda: made)
    monkeypatch.setattr(routes_dns_settings, "SystemNameServers", lambda: made)
    return made


@pytest.fixture
async def update(swarm, swarmctl):
    await swarm.add(SECRET, NEXT, Routing(id=ROUTING_ID, acme=PRIVATE))
    return lambda *flags: swarmctl("swarm", "update", *flags)


def stored(swarm):
    return routing_of(swarm.store.state).dns


async def test_a_provider_is_tried_on_the_routes_and_shown_by_name(swarm, swarmctl, update, dns):
    dns.cnames["_acme-challenge.a.other.test"] = "a.blog.test"
    await swarm.add(routed("web", "shop.test:80 www.shop.test:80 other.test:80 a.other.test:80"))
    assert await update(*ON) == (
        0,
        (
            "DNS-01 through cloudflare is available in zones blog.test and shop.test.\n"
            "HTTP-01 is still used for other.test.\nSwarm updated.\n"
        ),
        "",
    )
    assert (stored(swarm), len(dns.requests), dns.writes) == (CONNECTED, 3, [])
    shown = (await swarmctl("route", "settings"))[1]
    assert "provider:     cloudflare\nDNS secret:       dns-token\nDNS records:      off" in shown
    assert TOKEN not in json.dumps(await swarm.get(PATH))


async def test_without_routes_and_acme_it_says_what_is_missing(update, dns):
    _, out, err = await update(*ON, "--acme-email", "none")
    assert "first tried with the first route" in out
    assert (err, dns.requests) == ("WARNING: ACME is off until you set --acme-email\n", [])


@pytest.mark.parametrize(
    ("error", "warning"),
    [
        (REFUSED, "denies access to every zone; check the credentials: HTTP 403"),
        (DnsError("HTTP 502"), "cannot query cloudflare for zone shop.test: HTTP 502"),
    ],
)
async def test_a_first_provider_that_fails_is_set_with_a_warning(
    swarm, update, dns, error, warning
):
    await swarm.add(routed("web", "shop.test:80"))
    dns.error = error
    code, _, err = await update(*ON)
    assert (code, warning in err, stored(swarm)) == (0, True, CONNECTED)


async def test_no_probe_is_requested_while_a_manager_would_drop_the_request(swarm, update):
    cluster = replace(swarm.store.state.cluster(), features=SUPPORTED[: SUPPORTED.index("guards")])
    await swarm.store.propose([Update(object=cluster)])
    assert ((await update(*ON))[0], stored(swarm)) == (0, SETTINGS)


async def test_naming_the_provider_again_ends_the_backoff_of_all_zones(swarm, update):
    await set_provider(swarm.store, manages_records=True)
    assert (await update("--dns-provider", "cloudflare"))[0] == 0
    assert stored(swarm) == replace(SETTINGS, manages_records=True, revision=2, probe_revision=2)


async def test_a_provider_that_hangs_is_given_up(swarm, update, dns, monkeypatch):
    await swarm.add(routed("web", "shop.test:80"))
    monkeypatch.setattr(account_check, "REQUEST_SECONDS_MAX", 0.01)
    dns.read = lambda *_: asyncio.Event().wait()
    _, out, err = await update(*ON)
    assert "could not be verified for shop.test" in out
    assert "no response within" in err


@pytest.mark.parametrize(("error", "most"), [(None, 20), (DnsError("429", Cause.LIMITED), 4)])
async def test_the_number_of_requests_is_bounded(swarm, update, dns, error, most):
    dns.records, dns.error = {f"z{n}.test": set() for n in range(30)}, error
    await swarm.add(routed("web", " ".join(f"{zone}:80" for zone in dns.records)))
    assert "could not be verified for z" in (await update(*ON))[1]
    assert len(dns.requests) == most


@pytest.mark.parametrize(
    ("old", "new", "is_known", "is_replaced"),
    [
        (None, None, True, True),
        (None, REFUSED, False, False),
        (None, DnsError("HTTP 502"), False, False),
        (REFUSED, REFUSED, True, True),
        (DnsError("HTTP 502"), REFUSED, True, False),
        (DnsError("HTTP 502"), REFUSED, False, True),
    ],
)
async def test_a_new_token_must_not_lose_a_zone(
    swarm, update, dns, *, old, new, is_known, is_replaced
):
    await set_provider(swarm.store, manages_records=True)
    zone = DnsZone(id="shop.test", provider="cloudflare" * is_known, revision=1)
    await swarm.add(routed("web", "shop.test:80 other.test:80"), host(), zone)
    dns.errors = {TOKEN: old, "next": new}
    code, _, err = await update("--dns-secret", "next")
    assert (code == 0, stored(swarm).secret_id == "next") == (is_replaced, is_replaced)
    assert ("secret rm dns-token" if is_replaced else "fail for zone shop.test") in err
    assert (stored(swarm).manages_records, [*swarm.store.state.dns_zones]) == (True, [zone.id])


async def test_turning_it_off_says_what_remains_and_forgets_the_zones(swarm, swarmctl, update):
    await set_provider(swarm.store, manages_records=True)
    left = DnsChallenge(
        id="c", host="h", zone="z", name="_acme.shop.test", value="v", written_at=1.0
    )
    await swarm.add(left, replace(left, id="d", name="_acme.blog.test", is_removed=True))
    for part in "ab":
        await swarm.add(*(DnsZone(id=f"{part}{n}.test", revision=1) for n in range(150)))
    assert "in use by the DNS provider" in (await swarmctl("secret", "rm", "dns-token"))[2]
    _, out, err = await update("--dns-provider", "none")
    assert "The DNS provider is off" in out
    assert "address records at cloudflare remain" in err
    assert "TXT records of _acme.shop.test remain at cloudflare" in err
    assert (stored(swarm), swarm.store.state.dns_zones) == (DnsSettings(revision=2), {})
    assert (await swarmctl("secret", "rm", "dns-token"))[0] == 0


@pytest.mark.parametrize("owned", [(), (A1,)])
async def test_giving_up_the_provider_says_that_records_need_adoption(swarm, update, dns, owned):
    await set_provider(swarm.store)
    await swarm.add(routed("web", "shop.test:80"), kept("shop.test", *owned))
    dns.errors = {"next": REFUSED}
    for flags in (("--dns-secret", "next"), ("--dns-provider", "none")):
        assert ("swarmctl route dns adopt" in (await update(*flags))[2]) is bool(owned)


async def test_wildcards_that_get_no_certificate_are_named(swarm, update, monkeypatch):
    for module in (account_check, routes_dns_settings):
        monkeypatch.setattr(module, "route_names", lambda _: ["*.other.test", "*.shop.test"])
    _, out, err = await update(*ON)
    assert "no certificate can be ordered for *.other.test:" in err
    assert "HTTP-01" not in out
    assert "renewed for *.other.test and *.shop.test" in (await update("--dns-provider", "none"))[2]


async def test_another_provider_inherits_neither_the_token_nor_the_records(swarm, update):
    await set_provider(swarm.store, manages_records=True)
    assert "hetzner needs --dns-secret" in (await update("--dns-provider", "hetzner"))[2]
    _, _, err = await update("--dns-provider", "hetzner", "--dns-secret", "next")
    assert "DNS records are off at hetzner" in err
    assert stored(swarm) == DnsSettings(
        provider="hetzner", secret_id="next", revision=2, probe_revision=2
    )


async def test_records_are_turned_on_only_after_their_plan(swarm, update, monkeypatch):
    def confirm_records(*, yes):
        assert (stored(swarm).provider, stored(swarm).manages_records) == ("cloudflare", False)
        if not yes:
            raise failure("declined")

    monkeypatch.setattr(route_dns, "confirm_records", confirm_records)
    assert "declined" in (await update(*ON, "--dns-records"))[2]
    assert stored(swarm) == CONNECTED
    await set_provider(swarm.store, is_paused=True)
    assert (await update("--dns-records", "--yes"))[0] == 0
    assert (stored(swarm).manages_records, stored(swarm).is_paused) == (True, False)
    assert "existing ones remain" in (await update("--dns-records=false"))[1]
    assert not stored(swarm).manages_records


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        (["--dns-provider", ""], "use none to reset it"),
        (["--dns-provider", "../x"], "invalid DNS provider"),
        (["--dns-provider", "cloudflare"], "needs --dns-secret"),
        (["--dns-secret", "dns-token"], "needs a DNS provider"),
        (["--dns-provider", "none", "--dns-records"], "excludes"),
        ([*ON[:3], ""], "needs --dns-secret"),
        ([*ON[:3], "missing"], "not found"),
        ([*ON[:3], "used"], "is used by service web"),
        ([*ON[:3], "of-stack"], "belongs to a stack"),
        ([*ON[:3], "generated"], "was generated"),
        ([*ON[:3], "prose"], "is not NAME=VALUE"),
        ([*ON[:3], "misspelled"], "option 1 of the DNS secret is unknown"),
        (["--dns-provider", "cloudfare", *ON[2:]], "unknown DNS provider"),
    ],
)
async def test_a_refused_setting_changes_nothing(swarm, update, dns, flags, cause):
    dns.check_options = LexiconProvider().check_options  # it sends nothing
    await swarm.add(
        used := secret("used"),
        service(spec=template_with(used)),
        secret("of-stack", labels={STACK_LABEL: "shop"}),
        secret("generated", generated=Generated(length=20)),
        secret("prose", data=f"it is {TOKEN}".encode()),
        secret("misspelled", data=f"auth_tokn={TOKEN}".encode()),
    )
    index = swarm.store.state.index
    code, _, error = await update("--route-access-log", *flags)
    assert (code != 0, cause in error, swarm.store.state.index) == (True, True, index), error
    assert TOKEN not in error


async def test_settings_that_change_during_the_check_are_not_overwritten(swarm, update, dns):
    dns.check_options = lambda _: set_provider(swarm.store, provider="hetzner")
    assert "changed meanwhile" in (await update(*ON))[2]
    assert stored(swarm).provider == "hetzner"


async def test_the_api_refuses_records_without_a_provider_and_all_without_the_feature(swarm):
    body = {"DNS": {"Records": True}}
    assert "needs a DNS provider" in (await swarm.call("POST", PATH, json=body))[1]
    cluster = replace(swarm.store.state.cluster(), features=("routes",))
    await swarm.store.propose([Update(object=cluster)])
    assert "needs the feature protection" in (await swarm.call("POST", PATH, json=body))[1]


async def test_route_retry_ends_the_backoff_of_the_zone_but_not_a_rate_limit(
    swarm, swarmctl, update
):
    await set_provider(swarm.store)
    failed = Backoff(revision=1, directory=PRIVATE.directory, orders=1, error="it is down")
    causes = {"a.shop.test": "refused", "shop.test": "limited", "blog.test": "refused"}
    await swarm.add(
        host("a.shop.test", acme_thumbprint="print", backoff=failed),
        host("blog.test"),
        *(
            DnsZone(id=name, revision=1, failures=1, cause=cause, retry_at=NOW + 9)
            for name, cause in causes.items()
        ),
    )
    await swarm.call("POST", "/swarmd/routes/hosts/a.shop.test/retry")
    zones = swarm.store.state.dns_zones.values()
    assert [one.id for one in zones if not one.retry_at] == ["a.shop.test"]


async def test_no_role_can_give_the_secret_to_a_service_and_only_some_see_its_problems():
    async with two_stacks() as stacks:
        stacks.caller = deployer("--allow-secret dns-token")
        await set_provider(stacks.root.store)
        file = {"Name": "token", "UID": "0", "GID": "0", "Mode": 0o444}
        reference = {"SecretID": SECRET.id, "SecretName": "dns-token", "File": file}
        body = spec(container={"Secrets": [reference]})
        for call in (stacks.call, stacks.root.call):
            status, message = await call("POST", "/services/create", json=body)
            assert (status, "must stay on the managers" in message) == (400, True)
        zone = DnsZone(
            id="billing.test", provider="cloudflare", revision=1, failures=1, cause="refused"
        )
        await stacks.root.add(zone, host("billing.test", "billing"))
        assert "dns-provider" in json.dumps(await stacks.root.get("/swarmd/problems"))
        status, problems = await stacks.call("GET", "/swarmd/problems")
        assert (status, "billing" in json.dumps(problems)) == (200, False)
