"""Releases that the leader applies, with all loops in virtual time, judged by the routers' records."""

from dataclasses import replace

import pytest

from common.labels.validation import settings_in
from common.model.endpoint import EndpointSpec, PortConfig
from common.model.policies import FailureAction
from common.model.resources import ResourceRequirements, Resources
from common.model.service import Outcome
from common.model.stack import COPIED_LABEL, PendingWrite
from common.model.task import ListeningPorts
from common.protocol.network_records import ROUTERS
from common.services.revisions import current_revision
from manager.orchestrator import transitions
from manager.orchestrator.convergence import Convergence
from manager.orchestrator.gaps import serves_routes
from manager.services.stacks import apply, releases
from manager.services.stacks.shared_routes import remembered
from manager.status.problems.routes import RouteCheck
from manager.status.problems.stacks import stack_problems
from manager.store.changes import Create, Delete, Update
from tests.manager.routes.test_handovers import followed
from tests.manager.services.stacks.test_releases import (
    FAILED,
    OK,
    ONCE,
    SUPERSEDED,
    database,
    new_shop,
    spec,
)
from tests.support import world
from tests.support.builders import secret, template_with

ALLOW = {"swarmd.route.allow": "192.0.2.0/24"}
LEASE = {"swarmd.disconnect.stop-after": "30s"}
AFTER_DB = {"swarmd.depends-on": "db:healthy"}


def site(name, image, host="www", more=(), replicas=1):
    return spec(name, image, replicas, labels={"swarmd.route": f"{host}.test:80", **dict(more)})


async def submit(shop, *specs, atomic=False, seconds=100):
    """As a deploy with ``--prune`` whose client exits at once."""
    key, state = await shop.start(is_atomic=atomic), shop.world.state
    wanted = {item.name: item for item in specs}
    pending = {name: PendingWrite(name=name, spec=item) for name, item in wanted.items()}
    for service in state.services.values():
        name, number = service.spec.name, current_revision(service).number
        write = pending.get(name) or PendingWrite(name=name, is_removal=True)
        pending[name] = replace(write, service_id=service.id, revision=number)
    release = replace(state.releases[key], pending=tuple(pending.values()))
    await shop.world.store.propose([Update(object=release)])
    await shop.advance(seconds)


def answers(shop, host="www"):
    """A list that gets each new answer of the route."""
    state, found = shop.world.state, []
    table, put = followed(state), state.put

    def put_and_request(version, changes):
        put(version, changes)
        served = table.of(ROUTERS)[f"host/{host}.test"].routes[0]
        tasks = (
            one for one in state.tasks_of_service(served.service_id) if serves_routes(one, state)
        )
        answer = next((task.spec.container_spec.image for task in tasks), None)
        answer = answer or ("queued" if served.expects_task else "503")
        answer += " for the office" * bool(served.route.allowed)
        found.extend([answer] if found[-1:] != [answer] else [])

    state.put = put_and_request
    return found


def problems(shop):
    return [problem.reasons[0] for problem in stack_problems(shop.world.state, "shop")]


@pytest.fixture
async def shop():
    async with new_shop() as made:
        yield made


async def test_a_rename_and_its_rollback_fail_no_request(shop):
    await submit(shop, site("web", "v1"))
    seen, state = answers(shop), shop.world.state
    await submit(shop, site("app", "starts:9"), seconds=5)
    assert not list(RouteCheck(state, 0.0).service_problems(state.service_named("app")))
    await shop.world.lead()
    await shop.advance(60)
    assert shop.running() == {"app": ["starts:9"]}
    await shop.roll_back()
    assert (seen, shop.outcomes()) == (["v1", "starts:9", "v1"], [OK] * 3)
    assert (shop.running(), state.route_hosts["www.test"].owners) == ({"web": ["v1"]}, ())


@pytest.mark.parametrize("atomic", [False, True])
async def test_a_broken_successor_never_gets_the_route(shop, atomic):
    await submit(shop, site("web", "v1"))
    seen = answers(shop)
    await submit(shop, site("app", "crash:1"), atomic=atomic)
    assert (seen, shop.outcomes()) == (["v1"], [OK, FAILED] + [OK] * atomic)
    assert problems(shop) == ([] if atomic else ["release 2 stopped before it removed web"])
    assert not any(write.spec for release in shop.history for write in release.pending)
    await submit(shop, site("app", "v2"))
    assert (seen, problems(shop), shop.running()) == (["v1", "v2"], [], {"app": ["v2"]})


@pytest.mark.parametrize(("blue", "green"), [("v1", "v2"), ("v3", "v2"), ("v1", "starts:9")])
async def test_a_swap_serves_each_route_only_with_its_own_versions_and_options(shop, blue, green):
    await submit(shop, site("blue", "v1"), site("green", "v2", "next", ALLOW))
    public, preview = answers(shop), answers(shop, "next")
    wanted = site("blue", blue, "next", ALLOW), site("green", green)
    await submit(shop, *wanted)
    assert (public, preview) == (["v1", green], ["v2 for the office", f"{blue} for the office"])
    assert tuple(shop.world.state.service_named(item.name).spec for item in wanted) == wanted
    await shop.roll_back()
    assert (public[2:], preview[2:], shop.outcomes()) == (["v1"], ["v2 for the office"], [OK] * 3)


async def test_a_swap_with_two_new_versions_keeps_the_preview_off_the_public_route(shop):
    await submit(shop, site("blue", "v1"), site("green", "v2", "next", ALLOW))
    public = answers(shop)
    await submit(shop, site("blue", "preview", "next", ALLOW), site("green", "v3"))
    assert public == ["v1", "v3"]


async def test_a_service_that_rolls_back_in_a_swap_does_not_close_the_public_route(shop):
    await submit(shop, site("blue", "v1"), site("green", "v2", "next", ALLOW))
    public, preview = answers(shop), answers(shop, "next")
    labels = site("blue", "", "next", ALLOW).labels
    broken = spec("blue", "unhealthy:3", 1, labels=labels, action=FailureAction.ROLLBACK)
    await submit(shop, broken, site("green", "v2"))
    await shop.roll_back()
    assert ({*public} - {"queued"}, public[-1]) == ({"v1", "v2"}, "v1")
    assert (preview, shop.outcomes()) == (["v2 for the office"], [OK, FAILED, OK])


async def test_the_old_files_undo_the_failed_move_of_a_path_that_a_command_has_closed(shop):
    both, path = ({"swarmd.route": f"{first}www.test/a:80"} for first in ("www.test:80,", ""))
    old = site("web", "v1"), site("admin", "v1", more=path)
    await submit(shop, *old)
    await shop.write("", site("admin", "v1", more=path | ALLOW))
    await submit(shop, site("web", "unhealthy:3", more=both))
    await submit(shop, *old)
    web, admin = map(shop.world.state.service_named, ("web", "admin"))
    assert (shop.outcomes(), web.spec) == ([OK, FAILED, OK], old[0])
    assert ALLOW.items() <= admin.spec.labels.items()


async def test_a_service_with_a_lease_stops_before_its_successor_starts(shop, monkeypatch):
    monkeypatch.setattr(apply, "SERVICES_PER_ENTRY_MAX", 1)
    await submit(shop, site("web", "slow:8", more=LEASE))
    seen = answers(shop)
    await submit(shop, site("app", "v2", more=LEASE), seconds=4)
    assert shop.running() == {"web": ["slow:8"]}
    await submit(shop, site("app", "v2", more=LEASE), seconds=2)
    assert shop.running() == {"web": ["slow:8"]}
    await shop.advance(60)
    assert (seen, shop.running()) == (["slow:8", "queued", "v2"], {"app": ["v2"]})


@pytest.mark.parametrize(
    ("share", "expected"), [(0.3, ["v1", "v2"]), (0.6, ["v1", "queued", "v2"]), (1.5, ["v1"])]
)
async def test_a_reservation_is_given_up_only_if_that_lets_the_successor_start(
    shop, share, expected
):
    memory = 2**30
    for node in list(shop.world.state.nodes.values()):
        small = replace(node.description, resources=Resources(memory_bytes=memory))
        await shop.world.store.propose([Update(object=replace(node, description=small))])

    def reserving(item, part):
        resources = ResourceRequirements(reservations=Resources(memory_bytes=int(memory * part)))
        return replace(item, task_template=replace(item.task_template, resources=resources))

    await submit(shop, reserving(site("web", "v1", replicas=2), 0.6))
    seen = answers(shop)
    await submit(shop, reserving(site("app", "v2"), share))
    assert seen == expected


async def test_a_cancelled_release_keeps_the_old_service_and_is_reported(shop):
    await submit(shop, site("web", "v1"))
    seen = answers(shop)
    await submit(shop, spec("db", "starts:20"), site("app", "v2", more=AFTER_DB), seconds=5)
    assert not shop.history[-1].is_submitted
    end = Convergence(Outcome.FAILED, "cancelled")
    await shop.commit(lambda state, _: releases.ended(state, shop.history[-1], end, shop.new_id))
    expected = ["release 2 stopped before it deployed app and removed web"]
    assert problems(shop) == expected
    await shop.start()  # its client dies before it submits anything
    await shop.advance(100)
    assert (seen, problems(shop)) == (["v1"], expected)
    await shop.roll_back()
    assert (seen, problems(shop), shop.running()) == (["v1"], [], {"web": ["v1"]})


async def test_a_client_that_dies_after_a_prune_is_reported(shop):
    await submit(shop, site("web", "v1"), spec("db", "v1"))
    await shop.prune(await shop.start(), "web")
    await shop.advance(100)
    assert problems(shop) == ["release 2 stopped without web"]


async def test_a_write_does_not_override_a_later_update_by_another_client(shop):
    await submit(shop, site("web", "v1"))
    await submit(shop, spec("db", "starts:20"), site("web", "v2", more=AFTER_DB), seconds=5)
    old = shop.world.state.service_named("web")
    fixed = transitions.updated(old, site("web", "hotfix"), (), shop.world.clock.now())
    await shop.world.store.propose([Update(object=transitions.authored(old, fixed, "boss", ""))])
    await shop.advance(100)
    assert (shop.outcomes(), shop.running()["web"]) == ([OK, SUPERSEDED], ["hotfix"])


async def test_a_secret_that_is_removed_before_the_write_fails_the_release(shop):
    key = secret("key")
    await shop.world.store.propose([Create(object=key)])
    web = replace(spec("web", "v1", labels=AFTER_DB), task_template=template_with(key))
    await submit(shop, spec("db", "starts:20"), web, seconds=5)
    await shop.world.store.propose([Delete(table="secret", id=key.id)])
    await shop.advance(60)
    assert shop.history[-1].reason == "service web: its secret key has been removed"


async def command(shop, wanted):
    """As ``service update``."""

    def decide(state, now):
        changes = [
            Update(object=transitions.updated(state.service_named(wanted.name), wanted, (), now))
        ]
        return [*changes, *remembered(state, changes)]

    await shop.commit(decide)


def settings(shop):
    return {
        one.spec.name: settings_in(one.spec.labels) for one in shop.world.state.services.values()
    }


def published(name, image, **more):
    port = PortConfig(target_port=80, published_port=8080)
    return replace(spec(name, image, 1, **more), endpoint_spec=EndpointSpec(ports=(port,)))


@pytest.mark.parametrize(("closed", "other"), [("blue", "green"), ("green", "blue")])
async def test_a_setting_for_all_routes_stays_one_through_a_swap_and_its_rollback(
    shop, closed, other
):
    hosts = {"blue": "www", "green": "next"}
    await submit(shop, *(site(name, "v1", host) for name, host in hosts.items()))
    await command(shop, site(closed, "v1", hosts[closed], ALLOW))
    await submit(shop, site("blue", "v1", "next"), site("green", "v1"))
    assert settings(shop) == {closed: {}, other: ALLOW}
    await shop.roll_back()
    assert settings(shop) == {closed: ALLOW, other: {}}


async def test_a_setting_that_is_removed_after_a_failed_rename_does_not_return(shop):
    await submit(shop, site("web", "v1"))
    await command(shop, site("web", "v1", more=ALLOW))
    await submit(shop, site("app", "crash:1"))
    assert settings(shop) == {"web": ALLOW, "app": ALLOW}
    await command(shop, site("web", "v1"))
    await submit(shop, site("app", "v2"))
    assert settings(shop) == {"app": {}}


@pytest.mark.parametrize("is_added", [True, False])
@pytest.mark.parametrize(("changed", "kept"), [("web", "app"), ("app", "web")])
async def test_a_change_of_the_error_limit_during_a_rename_is_kept(shop, changed, kept, is_added):
    limit, images = {"swarmd.update.max-error-rate": "5%"}, {"web": "v1", "app": "crash:1"}
    await submit(shop, site("web", "v1"))
    await command(shop, site("web", "v1", more={} if is_added else limit))
    await submit(shop, site("app", "crash:1"))
    await command(shop, site(changed, images[changed], more=limit if is_added else {}))
    await submit(shop, site(kept, "v1"))
    assert settings(shop)[kept] == (limit if is_added else {})


async def test_ready_canaries_do_not_keep_the_old_owner_of_a_route_from_its_update(shop):
    both = {"swarmd.route": "www.test:80,api.test:80"}
    await submit(shop, site("web", "v1", more=both), site("api", "v1", "old", replicas=2))
    canary = site("api", "v2", "api", {"swarmd.update.canary": "1"}, replicas=2)
    await submit(shop, site("web", "v2"), canary)
    assert (shop.running()["web"], shop.outcomes()) == (["v2"], [OK, Outcome.PENDING])


async def test_a_dependency_that_is_never_met_fails_the_release(shop):
    await submit(
        shop, spec("db", "exit:0", 1, restart=ONCE), site("web", "v1", more=AFTER_DB), seconds=700
    )
    assert shop.history[-1].reason == "service web: no progress for 600 seconds: waiting for db"


async def test_a_port_that_is_taken_before_the_write_fails_the_release_at_once(shop):
    await submit(shop, spec("db", "starts:9"), published("web", "v1", labels=AFTER_DB), seconds=1)
    await shop.write("", replace(published("other", "v1"), labels={}))
    await shop.advance(15)
    assert "outside of the stack has taken one of its ports" in shop.history[-1].reason


@pytest.mark.parametrize("served", [(), ((8080, 80),)])
async def test_a_renamed_service_waits_for_the_ports_that_the_old_one_served(
    shop, monkeypatch, served
):
    monkeypatch.setattr(
        world, "ListeningPorts", lambda query: ListeningPorts(query=query, ports=served)
    )
    await submit(shop, published("web", "v1"))
    await submit(shop, published("app", "v2"), seconds=40)
    (task,) = shop.world.state.tasks_of_service(shop.world.state.service_named("app").id)
    assert (task.awaited_ports, shop.outcomes()) == (served, [OK, OK])


async def test_a_rollback_starts_a_service_that_was_stopped_to_copy_its_data(shop):
    await submit(shop, database("db", "v1"))
    stopped, moved = database("db", "v1", 0), database("db", "crash:1")
    await command(shop, replace(stopped, labels={**stopped.labels, f"{COPIED_LABEL}x": "true"}))
    container = moved.task_template.container_spec
    container = replace(container, mounts=(replace(container.mounts[0], source="new"),))
    await submit(
        shop,
        replace(moved, task_template=replace(moved.task_template, container_spec=container)),
        atomic=True,
    )
    assert (shop.running(), shop.outcomes()) == ({"db": ["v1"]}, [OK, FAILED, OK])
    assert "gets data at /data again, and the files in new" in shop.history[-1].warnings[0]
