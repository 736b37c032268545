"""Nothing is deleted until a holder of newer data has read that, after the decision."""

from dataclasses import replace
from itertools import count

import pytest

from common.features import PROTECTION, SUPPORTED
from common.model.node import NodeState
from common.model.read_check import ReadResult
from common.model.volume import MovePhase, Staleness, StaleReason, VolumeMove
from common.protocol.volume_messages import Leftovers
from manager.dispatcher.volume_reports import leftover_updates, read_check_updates
from manager.status.problems.volumes import copy_problems
from manager.store.changes import Update
from manager.volumes import deletion, upkeep
from manager.volumes.assignments import volume_assignments
from manager.volumes.problems import copy_state
from tests.manager.data.recovery.test_node_recovery import OLD
from tests.manager.data.standbys.test_older_nodes import install
from tests.support.builders import applied, node
from tests.support.standby_site import STANDBY, site
from tests.support.volume_builders import DB, TRACKING, copy, new_node, tracking

OFF = dict.fromkeys(STANDBY, "off")
RELEASE_3 = tuple(one for one in SUPPORTED if one != PROTECTION)
MOVED = Staleness(reason=StaleReason.MOVED, since=0.0, successor="n2")
FAILED = VolumeMove(
    id="m", version=1, volumes=("data",), source_id="n2", target_id="n1", phase=MovePhase.FAILED
)
IDS = (f"check{number}" for number in count())

# ---------------------------------------------------------------------------------------- standbys


async def turn_off(one, seconds=5):
    await one.world.change_spec("db", labels=OFF)
    await one.advance(seconds)


async def test_the_standby_of_a_dead_node_that_is_still_ready_stays_recoverable():
    async with site() as one:
        one.world.disks.silent.add(one.ids["w1"])
        await turn_off(one, 15)
        assert one.standbys() == {"w2": OLD}
        await one.lose()
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})
        assert not one.state.read_checks


async def test_a_later_decision_needs_a_new_check():
    async with site() as one:
        one.world.disks.silent.add(one.ids["w1"])
        await turn_off(one)
        (first,) = one.state.read_checks
        await one.world.change_spec("db", labels=STANDBY)
        await one.advance(1)
        await turn_off(one)
        assert read_check_updates(one.state, one.ids["w1"], {first: ReadResult()}) == []
        assert (len(one.state.read_checks), one.standbys()) == (1, {"w2": OLD})


async def test_a_disk_that_fails_confirms_nothing_until_it_works_again():
    async with site() as one:
        volume = one.world.disks.of(one.ids["w1"])["wal"]
        volume.is_unreadable = True
        await turn_off(one)
        assert one.standbys() == {"w2": OLD}
        assert "w1 cannot read the newer data: volume wal" in one.reasons()["standby-kept"]
        volume.is_unreadable = False
        await one.advance(deletion.FAILED_CHECK_SECONDS)
        assert (one.agents.stored[one.ids["w2"]], one.kept("w2"), one.reasons()) == ({}, [], {})


@pytest.mark.parametrize("has_synced", [False, True])
async def test_an_emptied_volume_replaces_only_an_empty_one(has_synced):
    async with site() as one:
        one.world.disks.of(one.ids["w1"])["wal"].rows.clear()
        await one.advance(70 * has_synced)
        await turn_off(one)
        assert (len(one.state.standbys), one.kept("w2")) == (0, [] if has_synced else OLD)


async def test_a_standby_waits_for_the_upgrade_of_its_source():
    async with site() as one:
        await install(one, "w1", RELEASE_3)
        await turn_off(one)
        assert (one.standbys(), len(one.state.read_checks)) == ({"w2": OLD}, 0)
        (note,) = copy_problems(one.state, None, one.made.clock.now())
        assert note.is_note
        assert "is not deleted: node w1 runs a release that cannot confirm" in note.reasons[0]
        await install(one, "w1", SUPPORTED)
        assert (one.agents.stored[one.ids["w2"]], one.kept("w2")) == ({}, [])


async def test_a_node_that_returns_needs_a_new_confirmation():
    async with site() as one:
        await one.lose("w2")
        await turn_off(one)
        one.world.disks.silent.add(one.ids["w1"])
        await one.set_state("w2", NodeState.READY)
        await one.advance(10)
        assert one.agents.stored[one.ids["w2"]]
        await one.lose()
        await one.advance(10)
        assert (len(one.state.standbys), one.kept("w2")) == (0, OLD)


async def test_the_record_of_a_backup_is_no_reason_to_delete_a_standby():
    async with site() as one:
        await one.made.write("b")
        await one.back_up()
        await one.lose()
        assert await one.recover(empty=("data", "wal")) == ""
        assert one.kept("w2") == OLD


async def test_a_damaged_standby_is_reported_and_outlasts_its_source():
    async with site() as one:
        await one.lose()
        one.agents.damaged.update(one.state.standbys)
        await one.change_node("w2", labels={"reports": "again"})
        await one.advance(1)
        assert "on w2 is damaged" in one.reasons()["standby-damaged"]
        await one.lose(removes=True)
        assert one.kept("w2") == OLD
        for kept in one.state.volumes.on_node(one.ids["w2"]):
            assert "damaged" in copy_state(one.state, kept)[1]
        assert "damaged or incomplete standby" in one.reasons()["volume-last-copy"]


# --------------------------------------------------------------- sources and leftovers of moves


def expired(*others):
    return tracking(copy("n1", stale=replace(MOVED, is_expired=True)), copy("n2", DB), *others)


def step(state, key, now=0.0):
    applied(state, deletion.decide(state, key, now, lambda: next(IDS)).changes)


def report(state, updates):
    applied(state, [update.change(state) for update in updates])


def answer(state, node_id, result):
    report(state, read_check_updates(state, node_id, dict.fromkeys(state.read_checks, result)))


def is_ordered(state):
    return volume_assignments(state, "n1").volumes[0].is_expired


ANSWERS = {
    "the holder reads it": ("n2", ReadResult(), Leftovers.DELETE),
    "the holder's disk fails": ("n2", ReadResult(error="x" * 10**6), Leftovers.KEEP),
    "the holder's volume is empty": ("n2", ReadResult(empty=("data", "x") * 999), Leftovers.KEEP),
    "the node that is to delete answers": ("n1", ReadResult(), Leftovers.WAIT),
    "another node answers": ("n3", ReadResult(), Leftovers.WAIT),
}


@pytest.mark.parametrize(("node_id", "result", "expected"), ANSWERS.values(), ids=ANSWERS)
def test_the_source_of_a_move_goes_only_on_the_word_of_the_holder(node_id, result, expected):
    state = expired()
    step(state, "data@n1")
    assert not is_ordered(state)
    assert [len(volume_assignments(state, one).read_checks) for one in state.nodes] == [0, 1, 0]
    answer(state, node_id, result)
    assert is_ordered(state) is (expected is Leftovers.DELETE)
    assert len(repr(list(state.read_checks.values()))) < 10_000


@pytest.mark.parametrize(("node_id", "result", "expected"), ANSWERS.values(), ids=ANSWERS)
def test_the_leftovers_of_a_failed_move_go_only_on_the_word_of_its_source(
    node_id, result, expected
):
    state = tracking(copy("n2", DB), FAILED)
    assert leftover_updates(state, "n2", ("m",)) == []
    report(state, leftover_updates(state, "n1", ("m",)))
    step(state, "m")
    answer(state, node_id, result)
    assert volume_assignments(state, "n1").moves[0].leftovers is expected


UNABLE = {
    "the holder is down": new_node("n2", state=NodeState.DOWN),
    "the holder is of release 0.3.0": node("n2", features=RELEASE_3),
    "a manager is of release 0.3.0": replace(TRACKING, features=RELEASE_3),
}


@pytest.mark.parametrize("other", UNABLE.values(), ids=UNABLE)
def test_without_a_holder_that_can_confirm_everything_is_kept(other):
    state = expired(other, FAILED)
    report(state, leftover_updates(state, "n1", ("m",)))
    for key in ("data@n1", "m"):
        step(state, key)
    assert (len(state.read_checks), is_ordered(state)) == (0, False)
    assert volume_assignments(state, "n1").moves[0].leftovers is Leftovers.KEEP


def test_a_manager_of_release_0_3_0_finds_no_mark_that_it_would_take_for_an_order():
    state = expired(replace(TRACKING, features=RELEASE_3))
    applied(state, upkeep.decide(state, state.copies["data@n1"], upkeep.STALE_SECONDS).changes)
    assert not state.copies["data@n1"].stale.is_expired


@pytest.mark.parametrize("cause", ["time", "another volume", "a rollback"])
def test_a_confirmation_does_not_last(cause):
    state = expired()
    step(state, "data@n1")
    answer(state, "n2", ReadResult())
    (check,), holder = state.read_checks.values(), state.copies["data@n2"]
    assert is_ordered(state)
    if cause == "time":
        step(state, "data@n1", check.created_at + deletion.CHECK_SECONDS)
    elif cause == "another volume":
        facts = replace(holder.facts, created_at=2.0)
        applied(state, [Update(object=replace(holder, facts=facts))])
    else:
        cluster = replace(state.cluster(), rolled_back_at=check.created_at + 1)
        applied(state, [Update(object=cluster)])
    assert not is_ordered(state)
