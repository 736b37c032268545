"""Decisions about pairs, and the mutants that these rows kill. Revocations are in the tables of the failover."""

import math
from dataclasses import replace

import pytest

from common.model.history import History
from common.model.pair import (
    ENDED_TASKS_MAX,
    LatestSync,
    Pair,
    PairReport,
    PairStatus,
    PairTerms,
    SwarmMoment,
    SyncFigures,
)
from common.model.recovery import RecoveredGroup, Recovery
from common.model.standby import Activation, StandbyProgress, Stop, StopStage
from common.model.swarm_time import Period, SwarmTime
from common.model.task import TaskState
from manager.data.recovery import retirement
from manager.data.standbys import pair_reports, syncs
from manager.dispatcher import pair_updates
from manager.dispatcher.progress_reports import standby_updates
from manager.dispatcher.status_reports import TEXT_CHARS_MAX, orphans
from manager.store.changes import Delete
from manager.volumes import grants
from tests.support.builders import NOW, applied, node, numbered_ids, task
from tests.support.data_builders import (
    FENCED,
    GRANTED,
    HISTORY,
    REVOKED,
    WITHOUT_PAIRS,
    data,
    down,
    labelled,
    pair,
    protected,
    reported,
    rollback,
    standby,
)
from tests.support.mutation import Tables
from tests.support.volume_builders import DB, TRACKING, mounting, new_node, tracking

TABLES = Tables()
DATABASE = protected(mounting("data"))
RUNS = task(of=DATABASE, name="t", lease=GRANTED)
READS = task(of=mounting("data:ro"), name="reader")
DEAD, OLD_TARGET = down("n1"), node("n2", features=WITHOUT_PAIRS)
ACTIVATION = Activation(id="a", started_at=NOW, replaced={})
STOPPED, SYNCED = Stop(stage=StopStage.STOPPED, at=900), Stop(stage=StopStage.SYNCED, at=900)
WAL = standby("wal").volumes


def paired(*names, **fields):
    return standby(*names, **{"pair": pair(), **fields})


def deleting(**fields):
    return paired(volumes=(), source_id="", deleting=standby().volumes, **fields)


def ended(at, name="t"):
    return task(1, TaskState.SHUTDOWN, of=DATABASE, name=name, since=at)


def state_with(*objects):
    """By default the pair was last synced at 800."""
    return tracking(DATABASE, data("n1", DB), paired(), *objects)


# ----------------------------------------------------------------------------------------- reports


def synced(at, *ended_tasks, gap=0.0, volumes=None, **fields):
    began = SwarmMoment(at=float(at), last_gap_at=gap)
    sync = LatestSync(began=began, volumes=volumes or {"data": 1.0}, ended_tasks=ended_tasks)
    return PairReport(**{"status": pair().status, "sync": sync, **fields})


def gaps(*ends):
    periods = (Period(began_at=at, gap_seconds=5) for at in ends)
    return SwarmTime(periods=(Period(began_at=1), *periods))


def after_report(report, *objects, sender="n2"):
    """The standby, and whether the report has caused a Raft entry. Its repetition never does."""
    state, reports = state_with(*objects), {"s": report, "unknown": report}
    updates = pair_updates.take_pair_reports(state, sender, reports, NOW)
    applied(state, [update.change(state) for update in updates])
    assert not pair_updates.take_pair_reports(state, sender, reports, NOW)
    return state.standbys["s"], bool(updates)


IGNORED, BOTH = (800, False), {"data": 1.0, "wal": 1.0}
AGES = {
    "a routine sync": (synced(990), (990, False)),
    "an earlier sync": (synced(799), IGNORED),
    "no sync yet": (PairReport(status=pair().status), IGNORED),
    "no status": (synced(990, status=None), IGNORED),
    "the link is lost": (synced(990, status=PairStatus()), (990, True)),
    "a revoked pair": (synced(990), paired(pair=REVOKED), (990, True)),
    "a standby in deletion": (synced(990), deleting(pair=REVOKED), (990, True)),
    "it has other volumes": (synced(990, volumes={"wal": 1.0}), deleting(pair=REVOKED), IGNORED),
    "no pair": (synced(990), standby(), IGNORED),
    "before the leader's first sync": (synced(990), paired(data_at=0), (0, False)),
    "before its first sync after a rollback": (synced(990), rollback(800), IGNORED),
    "after the activation": (synced(990), paired(activation=ACTIVATION), IGNORED),
    "a volume is lacking": (synced(990), paired("data", "wal"), IGNORED),
    "another volume of that name": (synced(990, volumes={"data": 2.0}), IGNORED),
    "a joining volume is lacking": (synced(990), paired(joining=WAL), (990, False)),
    "it has joined": (synced(990, volumes=BOTH), paired(joining=WAL), (990, True)),
    "a gap that the target knows": (synced(990, gap=900.0), gaps(900), (990, False)),
    "a gap that it does not know": (synced(990), gaps(900), (899.999, False)),
    "two such gaps": (synced(990), gaps(900, 950), (899.999, False)),
    "a time in the future": (synced(1e300), (NOW, False)),
    "an infinite time": (synced(math.inf), IGNORED),
    "a time that is no number": (synced(math.nan), IGNORED),
    "a gap that is no number": (synced(990, gap=math.nan), gaps(900), (899.999, False)),
}


@TABLES.add(AGES)
def time_of_the_data_and_entry(report, *objects):
    after, is_written = after_report(report, *objects)
    return after.data_at, is_written


WHOLE = synced(990, sync_seconds=2.0, size_bytes=7, freezes=(0.5,))
FIGURES = {  # data_at, ended_at, size_bytes, freezes
    "the target": ("n2", WHOLE, (990, 992, 7, (0.1,))),
    "it repeats the known sync": ("n2", synced(800, size_bytes=7), (800, 801, 7, (0.1,))),
    "the source poses as the target": ("n1", replace(WHOLE, status=FENCED.status), (800, 801, 0, (0.5,))),
    "the source has restarted": ("n1", PairReport(), (800, 801, 0, (0.1,))),
    "another node": ("n3", replace(WHOLE, status=FENCED.status), (800, 801, 0, (0.1,))),
    "huge values": ("n2", synced(990, sync_seconds=1e300, size_bytes=2**64), (990, NOW, 2**52, (0.1,))),
    "negative values": ("n2", synced(990, sync_seconds=-1.0, size_bytes=-1), (990, 990, 0, (0.1,))),
    "too many freezes": ("n1", PairReport(freezes=(9.0,) + (1.0,) * 10), (800, 801, 0, (1.0,) * 10)),
    "absurd freezes": ("n1", PairReport(freezes=(math.nan, -1.0, 1e300)), (800, 801, 0, (0, 0, 7 * 86400))),
}  # fmt: skip


@TABLES.add(FIGURES)
def figures(sender, report):
    after, is_written = after_report(report, paired(ended_at=801, freezes=(0.1,)), sender=sender)
    assert not is_written
    return after.data_at, after.ended_at, after.target.size_bytes, after.freezes


def test_the_id_of_a_fence_is_bounded():
    after, _ = after_report(PairReport(status=PairStatus(fenced_id="p" * 100_000)))
    assert len(after.pair.status.fenced_id) == TEXT_CHARS_MAX


def test_a_new_size_in_the_progress_of_a_pair_causes_no_entry():
    grown = {"s": StandbyProgress(has_data=True, size_bytes=7)}
    assert not standby_updates(state_with(), "n2", grown)
    assert standby_updates(state_with(standby()), "n2", grown)


LAST_SYNCS = {  # the leader has noted the end of the writer t at 900; two leaders' times differ by up to 4 s
    "4 s later": (synced(904), ended(900), False),
    "4.1 s later": (synced(904.1), ended(900), True),
    "4 s later, and the task is gone": (synced(904), False),
    "the source names the task": (synced(901, "t"), ended(900), True),
    "it names only an earlier task": (synced(904, "old"), ended(900), False),
    "it has forgotten an earlier task": (synced(901, "t"), ended(900), ended(896, "old"), True),
    "before the stop": (synced(899, "t"), ended(900), False),
    "without a joining volume": (synced(990, "t"), paired(idle=STOPPED, joining=WAL), False),
}


@TABLES.add(LAST_SYNCS)
def has_last_writes(report, *objects):
    return after_report(report, paired(idle=STOPPED), *objects)[0].has_last_writes


def fence(*ended_tasks):
    return synced(990, *ended_tasks, status=FENCED.status)


NONE, DONE = ((), False), (("t",), True)
HANDOVERS = {  # the tasks that count as ended, and whether no write is lost
    "the only writer": (fence("t"), DONE),
    "a reader still runs": (fence("t"), READS, DONE),
    "the writer ran during the sync": (fence(), NONE),
    "another writer may have started": (fence("t"), task(2, TaskState.ASSIGNED, of=DATABASE), NONE),
    "another writer has ended since": (fence("t"), ended(995, "u"), NONE),
    "the source has reported the end itself": (fence("t"), ended(995), NONE),
    "before the fence": (synced(990, "t"), NONE),
    "a fence without a revocation": (fence("t"), paired(), NONE),
    "the source is back": (fence("t"), new_node("n1"), NONE),
    "a joining volume is lacking": (fence("t"), paired(pair=REVOKED, joining=WAL), NONE),
    "a task of another node": (fence("t", "u"), replace(RUNS, id="u", node_id="n3"), DONE),
    "a second handover": (fence("t"), paired(pair=replace(FENCED, handed_over=("u",))), (("u",), False)),
    "as many tasks as the limit": (fence(*["x"] * (ENDED_TASKS_MAX - 1), "t"), DONE),
    "one task more": (fence(*["x"] * ENDED_TASKS_MAX, "t"), NONE),
}  # fmt: skip


@TABLES.add(HANDOVERS)
def handover(report, *objects):
    after, _ = after_report(report, DEAD, RUNS, paired(pair=REVOKED), *objects)
    return after.pair.handed_over, after.has_last_writes


SHARED_FIGURES = {
    "a later sync": (801, paired(), True),
    "the same sync": (800, paired(), True),
    "a late message": (799, paired(), False),
    "no pair": (801, standby(), False),
    "the entry of the first sync is not applied yet": (801, paired(data_at=0), False),
}


@TABLES.add(SHARED_FIGURES)
def follower_takes_figures(data_at, before):
    state, new = (
        state_with(before),
        SyncFigures(data_at=data_at, ended_at=802, size_bytes=7, freezes=(0.1,)),
    )
    index = state.index
    state.note_syncs({"s": new, "unknown": new})
    after = state.standbys["s"]
    assert (state.index, after.with_figures(before.figures)) == (index, before)
    assert list(state.standbys_by_source.of("n1")) == [after]
    return after.figures == new


# ------------------------------------------------------------------------------------------- syncs


def new_pair(**status):
    return Pair(terms=PairTerms(id="new1", interval_seconds=10), status=PairStatus(**status))


LABELLED = labelled(mounting("data"), {"swarmd.volume.standby": "10s"})
MISSING = reported(data("n1", DB), is_missing=True)
TERMS = {
    "a protected stack": (standby(), new_pair()),
    "it has its pair": (pair(),),
    "another interval": (protected(DATABASE, standby_seconds=30), pair(30)),
    "its own interval": (protected(LABELLED), replace(pair(), terms=replace(pair().terms, is_fixed=True))),
    "only a label": (standby(), LABELLED, None),
    "no longer protected": (LABELLED, None),
    "old managers": (standby(), replace(TRACKING, features=WITHOUT_PAIRS), None),
    "an old source": (standby(), node("n1", features=WITHOUT_PAIRS), None),
    "the target is rolled back": (OLD_TARGET, None),
    "the source is down": (DEAD, LABELLED, pair()),
    "the target is down": (down("n2"), pair()),
    "the volume is missing": (MISSING, pair(0)),
    "activated": (paired(activation=ACTIVATION), REVOKED),
    "revoked, and the source is down": (paired(pair=FENCED), DEAD, FENCED),
    "the source is back": (paired(pair=replace(FENCED, handed_over=("u",))), new_pair(is_linked=True, fenced_id="p")),
    "it is back without the volume": (paired(pair=REVOKED), MISSING, pair(0).revoked()),
}  # fmt: skip


def advance(state):
    return syncs.advance(state, state.standbys["s"], NOW, numbered_ids())


@TABLES.add(TERMS)
def next_pair(*objects):
    state = state_with(RUNS, *objects)
    after = applied(state, advance(state).changes).standbys["s"].pair
    assert applied(state, advance(state).changes).standbys["s"].pair == after
    return after


REQUESTS = {  # whether the leader requests a sync now, and the time of its next decision
    "a routine sync is due": ((False, None),),
    "it is due on an old node": (standby(), OLD_TARGET, (True, None)),
    "the first sync": (paired(data_at=0), (True, None)),
    "the first after a rollback": (rollback(800), (True, None)),
    "a routine sync has failed": (paired(pair=pair(is_failing=True)), (True, None)),
    "a requested one has just failed": (paired(failures=1, ended_at=NOW), (False, NOW + 2)),
    "a planned stop": (
        protected(mounting("data", replicas=0)), ended(900), paired(stops={"db": STOPPED}, idle=STOPPED), (True, None),
    ),
}  # fmt: skip


@TABLES.add(REQUESTS)
def requested_sync(*objects):
    state = state_with(RUNS, *objects)
    decision = advance(state)
    return bool(applied(state, decision.changes).standbys["s"].sync_id), decision.look_again_at


@TABLES.add({"after the last routine one": (900, 900), "before it": (700, 800)})
def time_of_the_data_after_a_requested_sync(started_at):
    done = StandbyProgress(has_data=True, ended_id="x")
    (update,) = advance(
        state_with(RUNS, paired(sync_id="x", started_at=started_at, target=done))
    ).changes
    assert not update.object.sync_id
    return update.object.data_at


# ------------------------------------------------------------------------------------------ grants


def recovery(node_id="n1", **fields):
    group = RecoveredGroup(volumes=(), target_id="n3", **fields)
    return Recovery(id="r", version=1, node_id=node_id, node_name=node_id, groups=(group,))


IS_OFF = recovery(is_source_off=True)
CHANGING = replace(RUNS, lease=replace(GRANTED, former_standbys=("gone",)))
GRANTS = {  # whether the lease may be renewed, and the grantors that cannot be revoked
    "no grantor": (replace(RUNS, lease=None), (False, [])),
    "granting": ((True, []),),
    "revoked": (paired(pair=REVOKED), (True, [])),
    "fenced": (paired(pair=FENCED), (False, [])),
    "fenced, and then down": (paired(pair=FENCED), down("n2"), (False, [])),
    "in deletion": (deleting(pair=REVOKED), (True, [])),
    "the target is down": (down("n2"), (True, ["s"])),
    "the target was removed": (paired(target_id="gone"), (True, ["s"])),
    "the target is rolled back": (OLD_TARGET, (True, ["s"])),
    "the standby is no pair any more": (standby(), (True, ["s"])),
    "it has another source": (paired(source_id="n3"), (True, ["s"])),
    "a former one has no record": (CHANGING, paired(pair=FENCED), (True, ["gone"])),
    "the source is confirmed to be off": (down("n2"), IS_OFF, (False, ["s"])),
    "a grantor that can be revoked is still waited for": (CHANGING, IS_OFF, (True, ["gone"])),
    "a recovery without that confirmation": (down("n2"), recovery(), (True, ["s"])),
    "another node is off": (down("n2"), recovery("n3", is_source_off=True), (True, ["s"])),
    "it was off in a failed recovery": (down("n2"), recovery(is_source_off=True, error="x"), (True, ["s"])),
}  # fmt: skip


@TABLES.add(GRANTS)
def renewal(*objects):
    state = state_with(DEAD, RUNS, *objects)
    writer = state.tasks["t"]
    return grants.may_be_renewed(state, writer), grants.unreachable_grantors(state, writer)


SERVES = (
    "node n1 may still run service db and accept writes, "
    "because its standby cannot be reached either, and may be renewing its lease"
)
OUTAGES = {  # why the user must confirm that the source is off, and whether the standby's record must stay
    "both are down": (DEAD, down("n2"), READS, (SERVES, True)),
    "only the source is": (DEAD, ("", True)),
    "only the target is": (down("n2"), ("", False)),
    "the writer has no grantor": (DEAD, down("n2"), replace(RUNS, lease=None), ("", False)),
    "it has ended": (DEAD, down("n2"), replace(ended(900), lease=GRANTED), ("", False)),
}


@TABLES.add(OUTAGES)
def confirmation_and_record(*objects):
    state = state_with(RUNS, *objects)
    why = grants.why_may_still_serve(state, "n1", ("data",))
    return why, grants.is_awaited_grantor(state, state.standbys["s"])


HANDED_OVER = paired(pair=replace(FENCED, handed_over=("t",)))
ENDS = {
    "its grantor names it": (RUNS, HANDED_OVER, True),
    "it names another task": (replace(RUNS, id="u"), HANDED_OVER, False),
    "a standby that is not its grantor names it": (replace(RUNS, lease=None), HANDED_OVER, False),
    "no pair": (CHANGING, standby(), False),
}


@TABLES.add(ENDS)
def is_handed_over(writer, known):
    return grants.is_handed_over(state_with(known), writer)


DAYS = {
    "a task with a grantor": (RUNS, standby(), []),
    "a writer without a lease, whose pair may still sync": (replace(RUNS, lease=None), []),
    "a writer without a pair": (replace(RUNS, lease=None), standby(), ["t"]),
    "a writer of another volume": (task(of=mounting("wal"), name="t"), ["t"]),
    "a reader": (READS, ["reader"]),
}


@TABLES.add(DAYS)
def orphaned_after_a_day(*objects):
    return [update.key for update in orphans(state_with(DEAD, *objects), "n1", NOW)]


BRANCH = data("n3", DB, history=History(id="branch", parent_id=HISTORY.id, branched_at=900))
DELETED = deleting(pair=FENCED, target=StandbyProgress(ended_id="s"))
RETIREMENTS = {  # the volume was recovered from data of the time 900; without its record, the target keeps the data
    "passed over before its fence": (paired(pair=REVOKED), False),
    "in deletion before its fence": (deleting(pair=REVOKED), False),
    "its node is rolled back, and reports no fence": (deleting(pair=REVOKED), OLD_TARGET, True),
    "fenced with older data": (deleting(pair=FENCED), False),
    "fenced with newer data": (deleting(pair=FENCED, data_at=901), True),
    "deleted": (DELETED, True),
    "deleted, but a task names it": (DELETED, RUNS, False),
}


@TABLES.add(RETIREMENTS)
def record_is_deleted(known, *objects):
    state = state_with(DEAD, BRANCH, known, *objects)
    if known.is_deleting:
        return bool(retirement.await_deletion(state, known, NOW).changes)
    return isinstance(retirement.retire(state, known), Delete)


@pytest.mark.parametrize("row", TABLES.rows, ids=str)
def test_decision(row):
    assert row.result() == row.expected


EQUIVALENT = {
    grants: [],
    pair_reports: [
        # These only narrow the type.
        "_with_handover: without pair",
        "with_report: never standby.pair is None",
    ],
    pair_updates: [],
}


@pytest.mark.parametrize("module", EQUIVALENT)
def test_the_tables_kill_every_mutant(module):
    assert TABLES.survivors(module) == sorted(EQUIVALENT[module])
