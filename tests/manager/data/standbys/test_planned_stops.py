"""The last sync after a planned stop, and the failovers that wait for it, with all control loops in virtual time."""

import json
from dataclasses import replace

import pytest

from common.features import PROTECTION
from common.model.node import Availability, NodeState
from common.model.service import Outcome, Replicated, Scaling
from common.model.stack import STACK_LABEL, Release, Stack
from common.model.standby import LAST_SYNC_SECONDS_MAX, Standby, Stop, StopStage
from common.model.task import TaskState, may_run
from common.operation import OperationState
from common.services.volume_labels import DRAIN_VOLUMES, WAIT
from manager.api.volumes import removal_response
from manager.data.standbys.assignments import standby_assignments
from manager.status.problems.volumes import failover_problems
from manager.status.progress import releases, rollouts, service_removals
from manager.status.progress.drains import drain_status
from manager.status.progress.kind import Query
from manager.status.progress.stack_removals import removal_status
from manager.store.changes import Create, Delete, Update
from manager.store.filtered import FilteredState
from tests.manager.data.recovery.test_node_recovery import NEW, OLD
from tests.support.standby_site import FAILOVER, site

WAITS = "its standby lacks the last writes before the planned stop of service db, so it waits for node w1"
RARELY = FAILOVER | {"swarmd.volume.standby": "1h", "swarmd.volume.failover-max-loss": "2h"}
SLEEPS = {"swarmd.sleep.after": "10m"}
STOPS = ["scale", "drain", "shutdown"]


async def describe(one, **fields):
    node = one.state.find_node("w1")
    description = replace(node.description, **fields)
    await one.world.store.propose([Update(object=replace(node, description=description))])


async def scale(one, replicas, name="db"):
    await one.world.change_spec(name, mode=Replicated(replicas=replicas))


async def remove(one, name="db"):
    await one.world.store.propose([Delete(table="service", id=name)])


async def set_scaling(one, name="db", **fields):
    service = replace(one.state.services[name], scaling=Scaling(**fields))
    await one.world.store.propose([Update(object=service)])


async def stop(one, how):
    if how == "scale":
        await scale(one, 0)
    elif how == "removal":
        await remove(one)
    elif how == "sleep":
        await set_scaling(one, is_asleep=True)
    elif how == "unmount":
        template = one.state.services["db"].spec.task_template
        bare = replace(template, container_spec=replace(template.container_spec, mounts=()))
        await one.world.change_spec("db", task_template=bare)
    elif how == "drain":
        await one.change_node("w1", availability=Availability.DRAIN, labels={DRAIN_VOLUMES: WAIT})
    else:
        await describe(one, is_shutting_down=True)
        for task in list(filter(may_run, one.state.tasks.values())):
            await one.world.end(task, TaskState.SHUTDOWN)


async def resume(one):
    await scale(one, 1)
    await one.change_node("w1", availability=Availability.ACTIVE)


def status(one, how, since):
    now = one.made.clock.now()
    if how == "drain":
        return drain_status(one.state, Query(one.ids["w1"], since), now)
    is_shown = lambda item: not isinstance(item, Standby)  # noqa: E731 - as for a deploy credential
    kind = service_removals if how == "removal" else rollouts
    return kind.status(FilteredState(one.state, is_shown), Query("db", since), now)


def standby(one):
    (found,) = one.state.standbys.values()
    return found


@pytest.mark.parametrize("how", STOPS)
async def test_a_failover_after_the_last_sync_loses_nothing(how):
    async with site(RARELY) as one:
        await one.made.write("b")
        await stop(one, how)
        await one.advance(10)
        assert (one.rows(), one.standbys()) == ({}, {"w2": NEW})
        assert standby_assignments(one.state, one.ids["w1"])[0].has_last_writes
        assert len(one.agents.freezes) == 2, "one last sync is enough"
        await one.lose()
        await resume(one)
        await one.advance(60)
        assert one.rows() == {"1@w2": NEW}
        reports = [each.reasons[0] for each in failover_problems(one.state, None) if each.is_note]
        assert [text[:17] for text in reports] == ["it lost no writes"] * 2


@pytest.mark.parametrize("how", STOPS)
@pytest.mark.parametrize("ends", ["return", "recover"])
async def test_without_the_last_sync_a_stopped_service_waits_even_if_it_is_started_again(how, ends):
    async with site(RARELY) as one:
        await one.made.write("b")
        await stop(one, how)
        await one.lose()
        await resume(one)
        await one.advance(100)
        assert one.rows() == {}
        assert one.reasons()["failover-waiting"].startswith(WAITS)
        if ends == "recover":
            assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})
        else:
            await describe(one, is_shutting_down=False)
            await one.set_state("w1", NodeState.READY)
            await one.advance(20)
            assert (one.rows(), standby(one).stops) == ({"1@w1": NEW}, {})


async def test_a_stop_counts_if_the_host_was_dead_already():
    async with site(RARELY) as one:
        await one.lose()
        await stop(one, "drain")
        await one.advance(1)
        await resume(one)
        await one.advance(100)
        assert one.rows() == {}
        assert one.reasons()["failover-waiting"].startswith(WAITS)


async def test_a_service_that_runs_again_fails_over_as_before():
    async with site(RARELY) as one:
        one.agents.source_error = "I/O error"
        await scale(one, 0)
        await one.advance(3)
        await scale(one, 1)
        await one.advance(3)
        await one.lose()
        await one.advance(60)
        assert one.rows() == {"1@w2": OLD}
        assert one.reasons()["volume-failover"].startswith("it gave up at most")


@pytest.mark.parametrize("how", ["removal", "unmount"])
async def test_volumes_that_lose_their_service_get_a_last_sync(how):
    async with site(RARELY) as one:
        await one.made.write("b")
        await stop(one, how)
        await one.advance(10)
        assert (one.standbys(), standby(one).has_last_writes) == ({"w2": NEW}, True)


async def test_status_reports_a_last_sync_only_if_it_fails():
    async with site(RARELY) as one:
        one.agents.source_error = "I/O error"
        await scale(one, 0)
        assert one.reasons() == {}
        await one.advance(10)
        assert "lacks the last writes" in one.reasons()["failover-impossible"]


@pytest.mark.parametrize(("seconds", "rows"), [(10, {"1@w2": NEW}), (1, {})])
async def test_a_service_that_has_fallen_asleep_fails_over_only_with_its_last_sync(seconds, rows):
    async with site(RARELY | SLEEPS) as one:
        await one.made.write("b")
        await stop(one, "sleep")
        await one.advance(seconds)
        assert not any(map(may_run, one.state.tasks.values()))
        await one.lose()
        await set_scaling(one)
        await one.advance(60)
        assert one.rows() == rows


async def test_sleep_on_a_dead_host_prevents_no_failover():
    async with site(RARELY | SLEEPS) as one:
        await one.lose()
        await stop(one, "sleep")
        await one.advance(60)
        await set_scaling(one)
        await one.advance(60)
        assert one.rows() == {"1@w2": OLD}


@pytest.mark.parametrize("how", ["stack rm", "compose up, Ctrl-C", "prune"])
async def test_the_commands_of_a_stack_wait_for_its_services_whoever_owns_the_volumes(how):
    async with site({}) as one:
        await one.made.create("shop_db", "external", labels=RARELY | {STACK_LABEL: "shop"})
        await one.advance(10)
        release = Release(id="r", stack="shop", number=1, outcome=Outcome.SUCCEEDED)
        stack = Stack(id="shop", release_ids=("r",))
        await one.world.store.propose([Create(object=release), Create(object=stack)])
        await (scale(one, 0, "shop_db") if "Ctrl-C" in how else remove(one, "shop_db"))
        await one.advance(1)
        now = one.made.clock.now()
        read, key = (releases.status, "r") if how == "prune" else (removal_status, "shop")
        found = read(one.state, Query(key, now), now)
        assert found.waits_for == ("the last sync of service shop_db to its standby",)
        assert removal_status(one.state, Query("sho", now), now).has_ended
        await one.advance(10)
        assert read(one.state, Query(key, now), now).state is OperationState.SUCCEEDED


async def test_a_credential_learns_nothing_of_the_removed_services_of_other_stacks():
    async with site(RARELY) as one:
        copy = one.state.volumes.copy("data", one.ids["w1"])
        now = one.made.clock.now()
        await one.world.abdicate()
        stop = Stop(stage=StopStage.REQUESTED, at=now)
        await one.world.store.propose(
            [
                Update(object=replace(copy, facts=replace(copy.facts, stack="shop"))),
                Update(object=replace(standby(one), stops={"shop_db": stop})),
            ]
        )
        for read, key in ((removal_status, "shop"), (service_removals.status, "shop_db")):
            assert read(one.state, Query(key, now), now).waits_for
            hidden = FilteredState(one.state, lambda _: False)
            assert read(hidden, Query(key, now), now).state is OperationState.SUCCEEDED
        await one.world.lead()


async def test_the_removal_of_a_service_tells_the_client_to_wait_only_with_a_standby():
    async with site(RARELY) as one:
        await one.made.create("web", on="node.hostname==w2")
        db, web = one.state.services["db"], one.state.services["web"]
        await remove(one)
        await remove(one, "web")
        assert json.loads(removal_response(one.state, db, ()).body)["SwarmdRemoval"] == "db"
        assert not removal_response(one.state, web, ()).body


async def test_a_replacement_that_is_incomplete_does_not_end_the_wait():
    async with site(RARELY, others=("w2", "w3")) as one:
        await one.made.create("other", "data", "wal", labels=RARELY)
        one.agents.unreachable.add(one.ids["w2"])
        one.agents.send_seconds = 40
        await one.made.write("b")
        since = one.made.clock.now()
        await remove(one)
        await one.advance(70)
        assert sorted(each.is_complete for each in one.state.standbys.values()) == [False, True]
        assert status(one, "removal", since).waits_for
        await one.advance(40)
        found = status(one, "removal", since)
        assert (found.has_ended, found.warnings, len(one.standbys()["w3"])) == (True, (), 6)


async def test_a_removal_that_splits_a_group_still_gets_its_last_sync():
    async with site(RARELY) as one:
        await one.made.create("reader", "data:ro", labels=RARELY)
        await one.made.write("b")
        old = standby(one).id
        since = one.made.clock.now()
        await remove(one)
        await one.advance(15)
        found = status(one, "removal", since)
        assert (found.has_ended, found.warnings) == (True, ())
        assert one.state.standbys[old].has_last_writes
        stored = one.agents.stored[one.ids["w2"]][old]
        assert [row for rows in stored.values() for row in rows] == NEW


@pytest.mark.parametrize(("sync_seconds", "rows"), [(20, 2), (1000, 1)])
async def test_a_move_waits_a_while_for_the_last_sync_of_a_volume_that_stays(sync_seconds, rows):
    async with site(RARELY, others=("w2", "w3")) as shop:
        await shop.made.create("reader", "data:ro", labels=RARELY)
        await shop.made.write("b")
        key, shop.agents.send_seconds = standby(shop).id, sync_seconds
        await remove(shop)
        await shop.move("w3")
        await shop.advance(LAST_SYNC_SECONDS_MAX)
        assert [*shop.made.running("reader")] == ["1@w3"]
        assert len(shop.agents.stored[shop.ids["w2"]][key]["wal"]) == rows


async def test_a_removal_waits_for_the_grace_period_of_the_task():
    async with site(RARELY) as one:
        await one.world.abdicate()
        (task,) = one.state.tasks.values()
        container = replace(task.spec.container_spec, stop_grace_period_seconds=600)
        slow = replace(task, spec=replace(task.spec, container_spec=container))
        await one.world.store.propose([Update(object=slow), Delete(table="service", id="db")])
        now = one.made.clock.now()
        assert status(one, "removal", now).look_again_at == now + 600 + LAST_SYNC_SECONDS_MAX
        await one.world.lead()


async def test_the_drain_of_a_dead_host_says_that_it_prevents_the_failover():
    async with site(RARELY) as one:
        await one.lose()
        await stop(one, "drain")
        (warning,) = status(one, "drain", one.made.clock.now()).warnings
        assert "the service's node is down. Until a sync succeeds, it cannot fail over" in warning


async def test_a_sync_that_began_before_the_stop_is_not_the_last():
    async with site(RARELY) as one:
        one.agents.send_seconds = 20
        await describe(one, wants_sync=True)
        await one.advance(3)
        await one.made.write("b")
        await scale(one, 0)
        await one.advance(20)
        assert (one.standbys(), standby(one).has_last_writes) == ({"w2": OLD}, False)
        await one.advance(25)
        assert (one.standbys(), standby(one).has_last_writes) == ({"w2": NEW}, True)


async def test_neither_long_freezes_delay_the_last_sync_nor_does_its_age_prevent_a_failover():
    async with site(FAILOVER) as one:
        one.agents.frozen_seconds = 100
        await one.advance(60)
        await one.made.write("b")
        await scale(one, 0)
        await one.advance(10)
        assert one.standbys() == {"w2": NEW}
        one.agents.unreachable.add(one.ids["w2"])
        await one.advance(400)
        assert "failover-impossible" not in one.reasons()
        await one.lose()
        await scale(one, 1)
        await one.advance(60)
        assert one.rows() == {"1@w2": NEW}


async def test_a_slot_that_is_scaled_away_gets_a_last_sync():
    async with site(RARELY) as one:
        await one.made.create("shards", "shard{{.Task.Slot}}", mode=2, labels=RARELY)
        await one.advance(10)
        await scale(one, 1, "shards")
        await one.advance(10)
        synced = [each.names for each in one.state.standbys.values() if each.has_last_writes]
        assert synced == [("shard2",)]


@pytest.mark.parametrize("how", ["scale", "drain", "removal"])
async def test_the_command_waits_for_the_last_sync(how):
    async with site(RARELY) as one:
        await one.made.write("b")
        since, waits = one.made.clock.now(), set()
        await stop(one, how)
        while not (found := status(one, how, since)).has_ended:
            waits.update(found.waits_for)
            await one.advance(0.5)
        assert "the last sync of service db to its standby" in waits
        assert (found.state, found.warnings) == (OperationState.SUCCEEDED, ())
        assert one.standbys() == {"w2": NEW}


@pytest.mark.parametrize("how", ["scale", "drain", "removal"])
@pytest.mark.parametrize(
    ("seconds", "why"),
    [(LAST_SYNC_SECONDS_MAX, "no sync has succeeded within 2m"), (0, "the standby's node is down")],
)
async def test_the_wait_is_bounded_and_ends_with_a_warning(how, seconds, why):
    async with site(RARELY) as one:
        one.agents.send_seconds = 1000
        since = one.made.clock.now()
        await stop(one, how)
        await one.advance(5)
        assert status(one, how, since).look_again_at == pytest.approx(
            since + LAST_SYNC_SECONDS_MAX, abs=5
        )
        await (one.advance(seconds) if seconds else one.lose("w2"))
        found = status(one, how, since)
        assert found.state is OperationState.SUCCEEDED
        (warning,) = found.warnings
        assert warning.startswith(f"the standby of service db lacks its last writes: {why}.")


async def test_a_daemon_that_exits_gets_one_sync_and_prevents_no_failover():
    async with site(RARELY) as one:
        await one.made.write("b")
        await describe(one, wants_sync=True)
        await one.advance(30)
        assert len(one.agents.freezes) == 2
        await one.made.write("c")
        await one.lose()
        await one.advance(60)
        assert one.rows() == {"1@w2": NEW}


async def test_recent_freezes_do_not_delay_the_sync_of_a_daemon_that_exits():
    async with site(FAILOVER) as one:
        one.agents.frozen_seconds = 10
        await one.advance(60)
        await one.made.write("b")
        await describe(one, wants_sync=True)
        await one.advance(3)
        assert one.standbys() == {"w2": NEW}


async def test_a_node_gets_one_sync_beyond_the_share_of_freezes_however_often_it_exits():
    async with site(RARELY) as one:
        one.agents.frozen_seconds = 10
        for number in range(60):
            await describe(one, wants_sync=True, damage=str(number))
            await one.advance(1)
        assert len(one.agents.freezes) == 3


async def test_nothing_is_stored_before_the_feature_is_enabled():
    async with site(RARELY) as one:
        cluster = one.state.cluster()
        features = tuple(name for name in cluster.features if name != PROTECTION)
        await one.world.store.propose([Update(object=replace(cluster, features=features))])
        since = one.made.clock.now()
        await scale(one, 0)
        await one.advance(5)
        assert (standby(one).stops, standby(one).idle) == ({}, None)
        assert status(one, "scale", since).state is OperationState.SUCCEEDED
