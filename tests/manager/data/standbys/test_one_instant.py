"""The volumes of a protected stack stay on one node and fail over together, whatever is deployed."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.model.container_spec import ContainerSpec
from common.model.node import Availability, NodeState, Role
from common.model.placement import Placement
from common.model.resources import ResourceRequirements, Resources
from common.model.service import Replicated, ServiceSpec
from common.model.task import TaskSpec
from common.model.volume import MovePhase, StaleReason
from common.operation import OperationState
from manager.data.moves import requests
from manager.data.moves.colocation import disagreements, plan_colocations
from manager.orchestrator.transitions import created
from manager.status.problems.survey import Survey
from manager.status.progress.drains import drain_status
from manager.status.progress.kind import Query
from manager.store.changes import Create, Delete, Update
from manager.volumes.protected_services import with_protection
from tests.stories.volume_commands import mount_of
from tests.support.protected import SHOP, protect
from tests.support.standby_site import FAILOVER, site

DB = ["a data 1", "a wal 1"]
GIB = 1024**3
UNTIL_SYNCED = "after a failover, until one standby has them all"


@asynccontextmanager
async def shop(others=("w2",)):
    """The services db and app on w1, with the standby on w2."""
    async with site(SHOP, others) as one:
        await protect(one.world)
        await deploy(one, app="files")
        yield one


async def deploy(one, *, gib=0, **volumes):
    """Creates services with one volume each, at one moment and with their protection, as the API does."""
    changes = []
    for name, volume in volumes.items():
        container = ContainerSpec(image="ok:1", mounts=(mount_of(volume),))
        reserved = ResourceRequirements(reservations=Resources(memory_bytes=gib * GIB))
        template = TaskSpec(container_spec=container, resources=reserved)
        spec = ServiceSpec(
            name=name, labels=SHOP, mode=Replicated(replicas=1), task_template=template
        )
        changes.append(
            Create(object=created(name, spec, one.made.clock.now(), one.world._image(spec)))
        )
    await one.world.store.propose(with_protection(one.state, changes))
    await one.advance(10)


def standbys(one):
    return sorted((each.names, each.is_complete) for each in one.state.standbys.values())


def hosts(one):
    used = (copy for copy in one.state.copies.values() if copy.users)
    return {copy.name: one.made.host(copy.node_id) for copy in used}


def split(one):
    return disagreements(one.state, one.state.services.values(), one.made.clock.now())


async def lose(one, host="w1"):
    one.kill(host)
    await one.lose(host)
    await one.advance(70)


async def mount(one, service, *volumes):
    template = one.state.services[service].spec.task_template
    container = replace(template.container_spec, mounts=tuple(map(mount_of, volumes)))
    await one.world.change_spec(service, task_template=replace(template, container_spec=container))


async def until(one, condition):
    for _ in range(240):
        if condition():
            return
        await one.advance(0.25)
    raise AssertionError("it does not happen")


async def set_memory(one, host, gib):
    node = one.state.nodes[one.ids[host]]
    described = replace(node.description, resources=Resources(memory_bytes=gib * GIB))
    await one.world.store.propose([Update(object=replace(node, description=described))])


async def test_a_new_service_joins_the_standby_and_all_fail_over_from_one_sync():
    async with site(SHOP) as one:
        await protect(one.world)
        [before] = one.state.standbys
        await deploy(one, app="files")
        await one.made.write("b")
        await one.advance(15)
        assert [*one.state.standbys] == [before]
        assert standbys(one) == [(("data", "files", "wal"), True)]

        await lose(one)
        [recovery] = one.state.recoveries.values()
        assert [len(group.volumes) for group in recovery.groups] == [3]
        assert one.rows("app") == {"1@w2": ["b files 1"]}

        await one.set_state("w1", NodeState.READY)
        changes, _ = requests.use(
            one.state, "files", one.state.find_node("w1"), 1e10, may_be_empty=False
        )
        assert {each.object.name for each in changes} == {"data", "files", "wal"}


@pytest.mark.parametrize("service", ["db", "new"])
async def test_a_volume_that_is_newer_than_the_standby_starts_empty(service):
    async with shop() as one:
        one.agents.unreachable.add(one.ids["w2"])
        await one.advance(5)
        if service == "db":
            await mount(one, "db", "data", "wal", "log")
        else:
            await deploy(one, new="log")
        await until(one, lambda: any(each.joining for each in one.state.standbys.values()))
        assert split(one) == []
        await lose(one)
        assert one.rows() == {"1@w2": DB}
        assert set(hosts(one).values()) == {"w2"}
        assert one.state.volumes.copy("log", one.ids["w1"]).stale.failover


async def test_the_last_sync_has_a_volume_that_was_still_joining():
    async with shop() as stack:
        stack.agents.send_seconds = 30
        await mount(stack, "db", "data", "wal", "log")
        await until(
            stack, lambda: any(standby.joining for standby in stack.state.standbys.values())
        )
        await stack.made.write("b")
        await stack.world.store.propose([Delete(table="service", id=key) for key in ("db", "app")])
        await stack.advance(90)
        assert "b log 1" in stack.standbys()["w2"]


@pytest.mark.parametrize(("excluded", "rows"), [("w4", DB), ("w3", ["a data 1"])])
async def test_a_dropped_volume_is_in_the_next_standby_if_its_constraints_allow(excluded, rows):
    async with shop(others=("w2", "w3")) as stack:
        template = stack.state.services["db"].spec.task_template
        placement = Placement(constraints=(f"node.hostname!={excluded}",))
        await stack.world.change_spec("db", task_template=replace(template, placement=placement))
        await stack.advance(15)
        stack.kill()
        await stack.world.change_spec("db", task_template=template)
        await mount(stack, "db", "data")
        await lose(stack)
        assert (hosts(stack)["wal"], stack.standbys()) == ("w2", {"w3": rows})


async def test_a_volume_with_older_data_waits_and_holds_up_no_other():
    async with site(SHOP) as one:
        await one.made.create("old", "archive", on="node.hostname==w1")
        await one.made.write("b")
        await protect(one.world)
        await one.advance(50)
        [first] = one.state.standbys
        read = one.agents._receive
        one.agents._receive = lambda sync, now: read(sync, now) if sync.id == first else None
        template = replace(one.state.services["old"].spec.task_template, placement=None)
        await one.world.change_spec("old", labels=SHOP, task_template=template)
        await one.advance(5)
        await one.made.write("c")
        await one.advance(20)
        assert standbys(one) == [(("archive", "data", "wal"), False), (("data", "wal"), True)]
        assert split(one) == [
            f"volumes data and wal can disagree with volume archive {UNTIL_SYNCED}"
        ]

        await lose(one)
        assert "c data 1" in one.rows()["1@w2"]
        assert one.rows("old") == {}


async def test_a_volume_that_a_deploy_drops_keeps_its_place_in_the_standby():
    async with shop() as one:
        [before] = one.state.standbys
        await mount(one, "db", "data")
        await one.advance(30)
        assert [*one.state.standbys] == [before]

        await lose(one)
        assert one.rows() == {"1@w2": DB[:1]}
        assert (("wal",), True) in standbys(one)
        await mount(one, "db", "data", "wal")
        await one.advance(10)
        assert one.rows() == {"1@w2": DB}


async def test_a_removed_volume_leaves_the_standby():
    async with shop() as one:
        [before] = one.state.standbys
        await mount(one, "db", "data")
        await one.advance(20)
        one.world.disks.remove(one.ids["w1"], "wal")
        await one.world.poke_disks(one.ids["w1"])
        await one.advance(30)
        [after] = one.state.standbys.values()
        assert (after.id, after.names) == (before, ("data", "files"))
        assert one.made.clock.now() - after.data_at < 15


@pytest.mark.parametrize("is_turned_on", [True, False])
async def test_labels_fail_over_while_the_protection_changes(is_turned_on):
    async with site(SHOP | FAILOVER) as one:
        await one.change_node("w2", availability=Availability.PAUSE)
        await one.made.create("app", "files", labels=SHOP | FAILOVER)
        await one.change_node("w2", availability=Availability.ACTIVE)
        if not is_turned_on:
            await protect(one.world)
        await one.advance(80)
        earlier, receive = set(one.state.standbys), one.agents._receive
        assert len(earlier) == 1 + is_turned_on
        one.agents._receive = lambda sync, now: receive(sync, now) if sync.id in earlier else None
        await (protect(one.world) if is_turned_on else protect(one.world, protection=None))
        await one.made.write("b")
        await one.advance(70)
        assert len(one.state.standbys) == 3
        apart = f"volumes data and wal can disagree with volume files {UNTIL_SYNCED}"
        assert split(one) == [apart] * is_turned_on

        await lose(one)
        assert "b data 1" in one.rows()["1@w2"]
        assert one.rows("app") == {"1@w2": ["b files 1"]}


async def test_a_service_that_is_added_during_the_outage_starts_with_the_group():
    async with shop(("w2", "w3")) as one:
        one.kill()
        await one.lose()
        await deploy(one, new="log")
        assert "it starts after the failover" in one.made.reasons("new").pop()
        await one.advance(70)
        assert hosts(one) == dict.fromkeys(("data", "wal", "files", "log"), "w2")
        assert not one.state.moves


async def test_a_new_stack_starts_on_a_worker_with_room_for_all():
    async with site({}, ("w2", "w3")) as one:
        one.ids["m"] = await one.made.join("m", Role.MANAGER)
        for host, gib in (("w1", 3), ("w2", 2), ("w3", 2), ("m", 8)):
            await set_memory(one, host, gib)
        await protect(one.world)
        await deploy(one, gib=1, x="v1", y="v2", z="v3")
        assert [hosts(one)[name] for name in ("v1", "v2", "v3")] == ["w1"] * 3
        assert split(one) == []

        await set_memory(one, "m", 0)
        await deploy(one, gib=1, late="more")
        await one.advance(20)
        assert one.rows("late")
        [text] = split(one)
        assert text.startswith("volume more on w")
        assert "cannot move to one node" in text
        survey = Survey(one.state, {}, one.made.clock.now(), has_quorum=True)
        list(survey.steps())
        assert [each.reasons for each in survey.problems() if each.kind == "volumes-split"] == [
            (text,)
        ]


@asynccontextmanager
async def apart():
    async with site(SHOP) as one:
        await one.made.create("app", "files", labels=SHOP)
        await one.made.write("b")
        assert hosts(one)["files"] == "w2"
        yield one


async def test_the_leader_moves_the_smaller_part():
    async with apart() as one:
        await protect(one.world)
        [plan] = plan_colocations(one.state, one.state.services.values(), one.made.clock.now())
        assert ([part.names for part in plan.moves], plan.target_id) == (
            [("files",)],
            one.ids["w1"],
        )
        await one.advance(60)
        assert one.rows("app") == {"1@w1": ["b files 1"]}
        assert (len(one.state.moves), split(one)) == (1, [])
        assert standbys(one) == [(("data", "files", "wal"), True)]

        move = await one.move("w2")
        assert (move.phase, move.volumes) == (MovePhase.DONE, ("data", "files", "wal"))


async def test_the_leader_gives_up_after_three_attempts():
    async with apart() as one:
        one.world.disks.errors = dict.fromkeys(one.ids.values(), (MovePhase.COPYING, "no space"))
        await protect(one.world)
        await one.advance(90)
        assert len(one.state.moves) == 3
        assert "3 attempts have failed (w1: no space)" in split(one)[0]


async def test_a_drain_sets_the_old_copies_aside_and_reports_the_missing_standby():
    async with shop() as one:
        await lose(one)
        one.dead.clear()
        one.world.disks.silent.clear()
        await one.set_state("w1", NodeState.READY)
        await one.advance(20)
        old = one.state.volumes.copy("data", one.ids["w1"])
        since = one.made.clock.now()
        await one.change_node("w2", availability=Availability.DRAIN)
        await one.advance(40)

        assert one.rows() == {"1@w1": DB}
        [kept] = [
            each for each in one.state.copies.values() if each.name.startswith("data-replaced-")
        ]
        assert (kept.history, kept.stale, kept.stale.reason) == (
            old.history,
            old.stale,
            StaleReason.RECOVERED,
        )
        assert one.on_disk("w1")[kept.name] == DB[:1]
        status = drain_status(one.state, Query(one.ids["w2"], since), one.made.clock.now())
        assert status.state is OperationState.SUCCEEDED
        assert "; ".join(status.warnings) == (
            "no active node has a complete standby of volumes data, files and wal: no other node can "
            "keep one (w2: it is drained)"
        )


async def test_the_drain_of_the_standbys_node_waits_for_the_next_one():
    async with shop(("w2", "w3")) as one:
        query = Query(
            one.state.standbys[next(iter(one.state.standbys))].target_id, one.made.clock.now()
        )
        await one.world.change_node(query.id, availability=Availability.DRAIN)
        status = drain_status(one.state, query, one.made.clock.now())
        assert status.waits_for == (
            "the first copy of volumes data, files and wal to a new standby",
        )
        await one.advance(20)
        status = drain_status(one.state, query, one.made.clock.now())
        assert (status.state, status.warnings) == (OperationState.SUCCEEDED, ())
