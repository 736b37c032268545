"""What the managers conclude from a source's change tracking and pauses."""

from dataclasses import replace

import pytest

from common.features import PAIRS
from common.model.node import NodeState
from common.model.standby import ChangeTracking, StandbyProgress
from common.operation import OperationState
from manager.cluster.reasons import Code
from manager.dispatcher.progress_reports import standby_updates
from manager.status.problems.drill.survival import survival
from manager.status.problems.survey import Survey
from manager.status.problems.volumes import last_copy_problems
from manager.volumes import upkeep
from manager.volumes.claims import is_left_by_move
from tests.manager.data.protection.test_protect import downgrade, status
from tests.support import fake_standbys
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site

ON = ChangeTracking(why_not="", needs_repair=False)
UNTRACKED = ChangeTracking(why_not="no tracefs", needs_repair=False)
MISSED = ChangeTracking(why_not="missed", has_missed_write=True, needs_repair=True, missed_id="m")
REPAIRED = replace(MISSED, needs_repair=False)
RESTARTED = replace(MISSED, needs_repair=None)
CAUSE = "syncs read each changed file completely, as change tracking is off: no tracefs"
REPORTS = {
    "a restart before the report": (ON, RESTARTED, MISSED),
    "a restart before the repair": (MISSED, RESTARTED, MISSED),
    "a restart after the repair": (REPAIRED, RESTARTED, REPAIRED),
    "one on a full disk": (
        MISSED,
        ChangeTracking(why_not=""),
        replace(ON, needs_repair=True, missed_id="m"),
    ),
    "a restart after another missed write": (replace(REPAIRED, missed_id="k"), RESTARTED, MISSED),
    "an older release": (ON, None, ChangeTracking()),
    "control characters": (ON, ChangeTracking(why_not="no \x1btracefs\n"), UNTRACKED),
}


@pytest.fixture
def report(monkeypatch):
    """Makes the agents report this from now on."""

    async def report(found, tracking):
        def updates(state, node_id, reports, local_sources):
            sent = {key: replace(value, tracking=tracking) for key, value in reports.items()}
            return standby_updates(state, node_id, sent, local_sources)

        monkeypatch.setattr(fake_standbys, "standby_updates", updates)
        await found.change_node("w1", labels={"wakes the agent": repr(tracking)})
        await found.advance(5)

    return report


@pytest.mark.parametrize(("first", "second", "expected"), REPORTS.values(), ids=REPORTS)
async def test_the_stored_state_follows_only_the_source(report, first, second, expected):
    async with site() as found:
        await report(found, first)
        await report(found, second)
        [standby] = found.state.standbys.values()
        assert standby.tracking == expected
        for node_id, progress in (
            (standby.source_id, StandbyProgress(tracking=second)),
            (standby.target_id, replace(standby.target, tracking=MISSED)),
        ):
            assert standby_updates(found.state, node_id, {standby.id: progress}) == []


async def test_a_stack_is_not_safe_until_its_standby_is_repaired(report):
    async with site(SHOP) as found:
        await protect(found.world)
        await found.advance(90)
        for tracking, faults in ((MISSED, [Code.NEEDS_REPAIR]), (REPAIRED, [])):
            await report(found, tracking)
            answer = survival(found.state, "shop", (), found.made.clock.now())
            assert [fault.code for fault in answer.faults] == faults
            assert ("standby-needs-repair" in found.reasons()) == bool(faults)
            assert (status(found).state is OperationState.SUCCEEDED) == (not faults)


async def test_a_repair_does_not_wait_for_the_interval(report):
    async with site({"swarmd.volume.standby": "1h"}) as found:
        count = len(found.agents.freezes)
        await report(found, MISSED)
        assert len(found.agents.freezes) > count


@pytest.mark.parametrize(
    ("tracking", "seconds", "warning"),
    [
        (ON, 0.5, ""),
        (ON, 0.6, "a sync pauses the writers for about 0.6s"),
        (UNTRACKED, 2.0, f"a sync pauses the writers for about 2.0s; {CAUSE}"),
        (UNTRACKED, 0.0, f"writes to large files may increase the pauses, interval and data loss; {CAUSE}"),
    ],
)  # fmt: skip
async def test_protect_warns_by_the_measured_pause(report, tracking, seconds, warning):
    async with site(SHOP) as found:
        found.agents.frozen_seconds = seconds
        await report(found, tracking)
        await protect(found.world)
        await found.advance(120)
        assert status(found).state is OperationState.SUCCEEDED
        assert "".join(status(found).warnings) == (warning and f"volumes data and wal: {warning}")
        assert (CAUSE in found.reasons().get("standby-slow", "")) == (seconds > 1)


async def test_protect_warns_of_an_older_source_and_of_refused_syncs():
    async with site(SHOP) as found:
        await downgrade(found, "w1", PAIRS)
        await protect(found.world)
        await found.advance(90)
        assert status(found).warnings[0].endswith("the node runs an older release")
        found.agents.source_error = "the writers were not frozen"
        await found.advance(20)
        assert status(found).warnings[0].endswith("retried: w1: the writers were not frozen")


async def test_a_long_pause_within_the_interval_is_only_a_note(report):
    async with site({"swarmd.volume.standby": "5m"}) as found:
        found.agents.frozen_seconds = 2.0
        await report(found, UNTRACKED)
        await found.advance(620)
        survey = Survey(found.state, {}, found.made.clock.now(), has_quorum=True)
        list(survey.steps())
        [note] = (note for note in survey.notes if note.kind == "standby-pause")
        assert note.reasons[:2] == ("a sync pauses the writers for about 2.0s", CAUSE)
        assert found.reasons() == {}


@pytest.mark.parametrize("tracking", [MISSED, REPAIRED])
async def test_the_plan_of_a_recovery_warns_of_a_standby_that_needs_repair(report, tracking):
    async with site() as found:
        await report(found, tracking)
        await found.lose()
        assert ("may be corrupt" in str(found.plan().warnings)) == tracking.needs_repair


async def test_status_says_what_to_do_if_the_repair_fails(report):
    async with site() as found:
        found.agents.source_error = "the writers were not frozen"
        await report(found, MISSED)
        await found.advance(20)
        advice = found.reasons()["standby-needs-repair"]
        assert "`swarmctl volume move data w2`" in advice
        assert "delete change-tracking-off in the data root of w1" in advice
        assert (await found.move("w2")).error == ""
        assert list(found.rows()) == ["1@w2"]


@pytest.mark.parametrize("is_readable", [True, False])
async def test_the_source_of_a_move_keeps_its_week_after_a_tracked_standby_takes_its_name(
    report, monkeypatch, is_readable
):
    monkeypatch.setattr(upkeep, "STALE_SECONDS", 400)
    async with site() as found:
        await report(found, ON)
        await found.move("w2")
        verified = found.on_disk("w1")["data"]
        await found.made.write("b")
        await found.advance(70)
        await found.lose("w2")
        assert await found.recover("w2") == ""
        await found.advance(60)
        assert verified in found.on_disk("w1").values()
        assert not [item for item in last_copy_problems(found.state, 0) if "replaced" in item.name]
        found.world.disks.of(found.ids["w1"])["data"].is_unreadable = not is_readable
        await found.advance(400)
        assert (verified in found.on_disk("w1").values()) != is_readable


async def test_that_source_is_no_last_copy_after_further_failovers(report):
    async with site() as found:
        await report(found, ON)
        await found.move("w2")
        for host in ("w2", "w1", "w2"):
            await found.advance(70)
            await found.lose(host)
            assert await found.recover(host) == ""
            await found.set_state(host, NodeState.READY)
        await found.advance(10)
        moved = {copy.name for copy in found.state.copies.values() if is_left_by_move(copy)}
        assert len(moved) == 2
        assert not moved & {item.name for item in last_copy_problems(found.state, 0)}
