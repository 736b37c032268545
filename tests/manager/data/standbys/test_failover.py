"""Recoveries from a standby, by hand and automatic, with all control loops in virtual time."""

import asyncio
from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.events import EventLog
from common.model.engine_json import rfc3339
from common.model.node import Availability, NodeState
from common.model.service import Outcome, Replicated
from manager.api.events import tell_swarm_events
from manager.data.moves import requests
from manager.data.recovery.giving_up import give_up
from manager.data.recovery.plan import plan_in_progress, recovery_of
from manager.orchestrator import transitions
from manager.status.progress import rollouts
from manager.status.progress.kind import Query
from manager.status.progress.recoveries import recovery_status
from manager.store.changes import Update
from manager.store.snapshot import unpack_snapshot
from manager.volumes.histories import history_id
from manager.volumes.warnings import abandonment_warnings, service_warnings
from tests.manager.data.recovery.test_node_recovery import NEW, OLD
from tests.support.standby_site import FAILOVER, LEASE, STANDBY, site


async def forget_lost_histories(one):
    for name in ("data", "wal"):
        key = history_id(one.state.volumes.copy(name, one.ids["w1"]))
        await one.world.store.propose(give_up(one.state, name, key)[0])
    await one.advance(1)


@pytest.mark.parametrize(("to", "host"), [("", "w2"), ("w3", "w3")])
async def test_a_recovery_takes_the_standby_and_repeats_a_later_migration(to, host):
    async with site(others=("w2", "w3")) as one:
        await one.migrate()
        await one.made.write("b")
        await one.lose()
        assert "restores it from the standby on w2" in one.reasons()["volume-lost"]
        assert await one.recover(to=to) == ""
        assert (one.rows(), one.runs()) == ({f"1@{host}": OLD}, [Outcome.SUCCEEDED] * 2)
        assert (len(one.standbys()), one.reasons()) == (1, {})


async def test_a_recovery_says_that_it_waits_for_the_lease():
    async with site(STANDBY | LEASE) as one:
        await one.lose()
        await one.start()
        await one.advance(5)
        query = Query(recovery_of(one.state, one.ids["w1"]).id, 0.0)
        rows = recovery_status(one.state, query, one.made.clock.now()).rows
        assert rows[0].text.startswith("waiting for db to stop, until its lease has expired")
        assert (await one.finish(), one.rows()) == ("", {"1@w2": OLD})


async def test_a_newer_backup_is_preferred():
    async with site() as one:
        await one.made.write("b")
        await one.back_up()
        await one.lose()
        assert await one.recover() == ""
        assert (one.rows(), one.standbys()) == ({"1@w2": NEW}, {})


async def test_a_standby_on_a_node_that_is_down_is_named_before_an_empty_volume():
    async with site(others=("w2", "w3")) as one:
        await one.lose()
        await one.lose("w2")
        with pytest.raises(ConflictError, match="w2 is down too: start that first"):
            one.plan()


@pytest.mark.parametrize("cause", ["lease", "drain", "removal"])
async def test_a_service_with_a_standby_does_not_start_empty(cause):
    async with site(STANDBY | LEASE if cause == "lease" else STANDBY) as one:
        await one.lose()
        warning = abandonment_warnings(one.state, one.state.find_node("w1"), 0.0)[0]
        assert warning.startswith("db waits for volume data")
        if cause == "drain":
            await one.change_node("w1", availability=Availability.DRAIN)
        elif cause == "removal":
            await one.world.remove_node(one.ids["w1"])
        await one.advance(300)
        assert one.rows() == {}
        assert "swarmctl node recover w1" in one.made.reasons("db").pop()
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})


async def test_nor_does_it_start_empty_before_the_first_sync():
    async with site(others=()) as one:
        await one.lose(removes=True)
        await one.join("w2")
        await one.advance(100)
        assert one.rows() == {}
        assert (await one.recover(empty=("data", "wal")), one.rows()) == ("", {"1@w2": []})


async def test_a_directory_that_disappears_is_recovered_from_the_standby():
    async with site() as one:
        volume = one.world.disks.of(one.ids["w1"])["data"]
        volume.rows, volume.is_missing = [], True
        await one.world.poke_disks(one.ids["w1"])
        await one.advance(200)
        assert "its standby with `swarmctl node recover w1`" in one.reasons()["volume-missing"]
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})


async def test_an_activation_continues_after_its_node_was_down():
    async with site() as one:
        await one.lose()
        await one.start()
        await one.advance(0.5)
        assert list(one.on_disk("w2")) == ["data"]
        await one.lose("w2")
        assert "node w2 is down" in await one.finish()
        await one.set_state("w2", NodeState.READY)
        assert one.plan().warnings == ()
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})
        assert list(one.on_disk("w2")) == ["data", "wal"]


async def test_the_source_of_an_earlier_move_is_replaced():
    async with site() as one:
        await one.move("w2")
        await one.made.write("b")
        await one.advance(70)
        await one.lose("w2")
        assert (await one.recover("w2"), one.rows()) == ("", {"1@w1": NEW})
        assert list(one.on_disk("w1")) == ["data", "wal"]


async def test_a_failover_waits_for_the_lease_reports_its_loss_and_does_not_move_back():
    async with site(FAILOVER) as one:
        await one.made.write("b")
        await one.lose()
        await one.advance(48)
        assert one.rows() == {}
        assert one.reasons()["failover-waiting"].startswith(
            "the failover waits for the old task, until its lease has expired (about 51s after"
        )
        await one.advance(5)
        assert one.rows() == {"1@w2": OLD}
        await one.set_state("w1", NodeState.READY)
        await one.advance(100)
        assert (one.rows(), one.standbys()) == ({"1@w2": OLD}, {"w1": OLD})
        assert one.on_disk("w1")["data"] == NEW[:2]
        ((kind, reason),) = one.reasons().items()
        assert (kind, reason[:49]) == (
            "volume-failover",
            "it gave up at most 59s of writes: those on w1 aft",
        )
        await forget_lost_histories(one)
        assert one.reasons() == {}


@pytest.mark.parametrize(
    ("down_seconds", "rows", "wakes"), [(45, {"1@w1": NEW}, True), (55, {"1@w2": NEW}, False)]
)
async def test_a_service_without_a_task_waits_as_long_as_its_lease(down_seconds, rows, wakes):
    async with site(FAILOVER) as one:
        await one.made.write("b")
        await one.world.change_spec("db", mode=Replicated(replicas=0))
        await one.advance(5)
        await one.lose()
        await one.world.change_spec("db", mode=Replicated(replicas=int(wakes)))
        assert "db waits 51s for its node" in one.reasons()["failover-waiting"]
        await one.advance(down_seconds)
        await one.set_state("w1", NodeState.READY)
        await one.world.change_spec("db", mode=Replicated(replicas=1))
        await one.advance(10)
        assert one.rows() == rows


@pytest.mark.parametrize("replicas", [0, 1])
async def test_a_reader_that_is_slow_to_stop_does_not_delay_a_failover(replicas):
    async with site(FAILOVER) as one:
        await one.made.create("reader", "data:ro", labels=LEASE)
        template = one.state.services["reader"].spec.task_template
        slow = replace(template.container_spec, stop_grace_period_seconds=1800)
        await one.world.change_spec(
            "reader",
            task_template=replace(template, container_spec=slow),
            mode=Replicated(replicas=replicas),
        )
        await one.advance(20)
        assert one.reasons() == {}
        await one.lose()
        await one.advance(55)
        assert one.rows() == {"1@w2": OLD}


@pytest.mark.parametrize("action", ["failover", "recover"])
async def test_each_volume_gets_one_event_with_what_was_given_up(action):
    is_automatic = action == "failover"
    async with site(FAILOVER if is_automatic else STANDBY) as one, asyncio.TaskGroup() as group:
        events, (standby,) = EventLog(one.made.clock), one.state.standbys.values()
        telling = group.create_task(tell_swarm_events(one.world.store, events))
        await one.lose()
        await (one.advance(70) if is_automatic else one.recover())
        telling.cancel()
        told = [each for each in events.past(0.0, one.made.clock.now()) if each.type == "volume"]
    attributes = {
        "node.old": "w1",
        "node.new": "w2",
        "source": "standby",
        "lost": f"writes after {rfc3339(standby.data_at)}",
    } | ({"maxloss": "58s"} if is_automatic else {})
    assert [(each.action, each.actor_id, each.attributes) for each in told] == [
        (action, name, attributes) for name in ("data", "wal")
    ]


async def test_a_failover_back_sets_the_lost_writes_aside():
    async with site(FAILOVER) as one:
        await one.made.write("b")
        lost = history_id(one.state.volumes.copy("data", one.ids["w1"]))
        for host in ("w1", "w2"):
            await one.lose(host)
            await one.advance(70)
            await one.set_state(host, NodeState.READY)
            await one.advance(20)
        (kept,) = (name for name in one.on_disk("w1") if name.startswith("data-replaced-"))
        assert (one.rows(), one.on_disk("w1")[kept]) == ({"1@w1": OLD}, NEW[:2])
        assert history_id(one.state.volumes.copy(kept, one.ids["w1"])) == lost


@pytest.mark.parametrize(("before", "tasks"), [(STANDBY, 2), (STANDBY | LEASE, 1)])
async def test_turning_failover_on_replaces_only_a_task_without_the_lease(before, tasks):
    async with site(before) as one:
        await one.world.change_spec("db", labels=FAILOVER)
        await one.advance(20)
        assert (len(one.state.tasks), one.reasons()) == (tasks, {})
        assert one.state.services["db"].revisions[-1].outcome is Outcome.SUCCEEDED
        await one.lose()
        await one.advance(60)
        assert one.rows() == {"1@w2": OLD}


async def test_a_task_without_a_lease_is_never_taken_for_stopped():
    async with site() as one:
        await one.lose()
        await one.world.change_spec("db", labels=FAILOVER)
        await one.advance(200)
        assert one.rows() == {}
        assert "has no --disconnect-stop-after" in one.reasons()["failover-waiting"]


async def test_a_standby_that_is_too_old_needs_the_user():
    async with site(FAILOVER) as one:
        one.agents.unreachable.add(one.ids["w2"])
        await one.advance(260)
        await one.lose()
        await one.advance(200)
        assert one.rows() == {}
        reason = one.reasons()["failover-waiting"]
        assert "could lose 5m18s of writes, and --failover-max-loss is 5m" in reason
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})


async def test_the_time_after_the_fence_is_no_loss():
    async with site(FAILOVER) as one:
        await one.lose()
        await one.lose("w2")
        await one.advance(400)
        assert "w2, which is down too" in one.reasons()["failover-waiting"]
        await one.set_state("w2", NodeState.READY)
        await one.advance(5)
        assert one.rows() == {"1@w2": OLD}


@pytest.mark.parametrize(("mount", "fails_over"), [("data", False), ("data:ro", True)])
async def test_every_writer_must_have_accepted_the_loss(mount, fails_over):
    async with site(FAILOVER) as one:
        await one.made.create("other", mount, labels=LEASE)
        assert ("failover-impossible" not in one.reasons()) == fails_over
        await one.lose()
        await one.advance(100)
        assert (bool(one.rows()), bool(one.rows("other"))) == (fails_over, fails_over)


@pytest.mark.parametrize(
    ("mount", "labels", "flag"),
    [
        ("data", {}, "--failover-max-loss"),
        ("data", FAILOVER | {"swarmd.volume.failover-max-loss": "off"}, "--failover-max-loss"),
        ("data", {"swarmd.volume.pin": "false"}, "--disconnect-stop-after"),
        ("data", LEASE | {"swarmd.volume.pin": "false"}, ""),
        ("data", FAILOVER, ""),
        ("data:ro", {}, ""),
    ],
)
async def test_both_services_are_warned_of_a_writer_that_prevents_a_failover(mount, labels, flag):
    async with site(FAILOVER) as one:
        on = "node.hostname==w1" if "swarmd.volume.pin" in labels else ""
        await one.made.create("other", mount, labels=labels, on=on)
        text = f"service db might not fail over: service other also writes to volume data, and has no {flag}"
        for service in one.state.services.values():
            assert service_warnings(one.state, service) == ([text] if flag else [])
        assert ("failover-impossible" in one.reasons()) == bool(flag)


async def test_a_state_that_was_rolled_back_is_no_fence():
    async with site(FAILOVER) as one:
        await one.world.roll_back(unpack_snapshot(one.world.store.snapshot()).state)
        await one.set_state("w2", NodeState.READY)
        await one.lose()
        await one.advance(200)
        assert "rolled back" in one.reasons()["failover-waiting"]
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})


async def test_a_failover_that_has_failed_is_retried():
    async with site(FAILOVER) as one:
        one.agents.activation_error = "I/O error"
        await one.lose()
        await one.advance(55)
        assert "will be retried: w2: I/O error" in one.reasons()["failover-waiting"]
        one.agents.activation_error = ""
        await one.advance(20)
        assert one.rows() == {"1@w2": OLD}


async def test_each_service_of_a_node_fails_over_by_its_own_labels():
    async with site(FAILOVER, others=()) as one:
        await one.made.create(
            "queue", "jobs", labels=FAILOVER | {"swarmd.disconnect.stop-after": "32s"}
        )
        await one.made.create("files", "uploads", labels=STANDBY)
        await one.join("w2")
        await one.advance(20)
        await one.lose()
        await one.advance(53)
        assert [bool(one.rows(name)) for name in ("db", "queue", "files")] == [True, True, False]
        assert plan_in_progress(one.state, recovery_of(one.state, one.ids["w1"])).remaining == 1
        assert (await one.finish(), await one.recover()) == ("", "")
        assert one.rows("files") == {"1@w2": []}


async def test_the_lease_of_a_failover_that_is_turned_off_starts_no_empty_database():
    async with site(FAILOVER) as one:
        await one.world.change_spec("db", labels=dict.fromkeys(FAILOVER, "off") | LEASE)
        await one.advance(20)
        assert (one.standbys(), service_warnings(one.state, one.state.services["db"])) == ({}, [])
        await one.lose()
        await one.advance(200)
        assert one.rows() == {}
        await one.set_state("w1", NodeState.READY)
        await one.advance(20)
        assert one.rows() == {"1@w1": OLD}


@pytest.mark.parametrize("before", [{}, STANDBY])
async def test_an_automatic_rollback_keeps_the_protection(before):
    async with site(before) as one:
        await one.world.change_spec("db", labels=FAILOVER)
        service, now = one.state.services["db"], one.made.clock.now()
        query = Query("db", now, {"revision": str(service.revisions[-1].number)})
        back = transitions.failed(service, (), now, "due to a failure", rolls_back=True)
        await one.world.store.propose([Update(object=back)])
        await one.advance(20)
        assert one.state.services["db"].spec.labels == FAILOVER
        (warning,) = rollouts.status(one.state, query, now + 20).warnings
        assert warning.startswith("service db: the rollback keeps the present settings: ")


async def test_a_lease_alone_is_warned_of_and_its_data_is_reported_until_the_user_chooses():
    async with site(LEASE) as one:
        data, _ = service_warnings(one.state, one.state.services["db"])
        assert "elsewhere without the data of volume data" in data
        await one.advance(20)
        await one.lose()
        await one.advance(200)
        assert "without the data on w1" in one.reasons()["volume-abandoned"]
        await one.set_state("w1", NodeState.READY)
        await one.advance(20)
        assert "started on w2 without the data on w1" in one.reasons()["volume-abandoned"]
        for name in ("data", "wal"):
            node, now = one.state.find_node("w1"), one.made.clock.now()
            changes, _ = requests.use(one.state, name, node, now, may_be_empty=False)
            await one.world.store.propose(changes)
        await one.advance(20)
        assert (one.rows(), one.reasons()) == ({"1@w1": OLD}, {})


async def test_a_standby_that_is_older_than_the_accepted_loss_is_no_failover():
    async with site(FAILOVER | {"swarmd.volume.failover-max-loss": "3m"}) as one:
        one.agents.unreachable.add(one.ids["w2"])
        await one.advance(80)
        assert one.reasons() == {}
        await one.advance(55)
        assert "--failover-max-loss is 3m" in one.reasons()["failover-impossible"]


async def test_status_names_a_node_that_is_avoided_after_failed_syncs():
    async with site(others=("w2", "w3")) as one:
        one.agents.unreachable.add(one.ids["w2"])
        await one.advance(300)
        await one.lose("w3")
        assert "syncs to w2 have failed" in one.reasons()["standby-missing"]
