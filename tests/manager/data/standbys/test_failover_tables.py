"""The boundary values of a failover, and the mutants that they kill."""

from dataclasses import replace

import pytest

from common.model.history import History
from common.model.host_checks import CheckKind, CheckResult, HostCheck
from common.model.protection import Protection
from common.model.recovery import RecoveredGroup, RecoveredVolume, Recovery, SourceKind
from common.model.stack import STACK_LABEL, Stack
from common.model.standby import ChangeTracking, FailoverOutlook, Stop, StopStage
from common.model.swarm_time import Period, SwarmTime
from common.model.task import TaskLease, TaskState
from common.model.volume import Failover, Staleness, StaleReason, VolumeUser
from common.services.disconnect import STOP_AFTER_LABEL, fence_seconds
from manager.cluster.reasons import Code, Reason
from manager.data.standbys import failover, lost_volumes, revocation
from manager.store.changes import ClaimVolume
from manager.volumes.groups import group_of
from tests.support.builders import NOW, applied, numbered_ids, task
from tests.support.data_builders import (
    FENCED,
    GRANTED,
    GRANTOR,
    OLD_MANAGERS,
    REVOKED,
    as_job,
    data,
    disconnected,
    down,
    labelled,
    pair,
    protected,
    reported,
    rollback,
    standby,
)
from tests.support.mutation import Tables
from tests.support.volume_builders import DB, mounting, new_node, tracking

TABLES = Tables()
LEASE, FENCE = {STOP_AFTER_LABEL: "30s"}, fence_seconds(30, None)


def accepting(seconds, *volumes, **fields):
    labels = {"swarmd.volume.standby": "10s", "swarmd.volume.failover-max-loss": f"{seconds}s"}
    return labelled(mounting(*volumes or ("data",), **fields), LEASE | labels)


def fenced(at=900, **fields):
    return standby(fenced_at=at, **fields)


def silent(seconds):
    """The source has just been marked as down, after this long without contact."""
    node = down("n1")
    return data("n1", DB, lost_at=NOW), replace(
        node, status=replace(node.status, silent_seconds=seconds)
    )


def missing(seconds, *users, name="data", **facts):
    """The source is up, and has reported the loss of the volume this long ago."""
    volume = data("n1", DB, *users, name=name, restated_at=NOW - seconds)
    return new_node("n1"), reported(volume, is_missing=True, **facts)


def recovery(*names, ended_at=0.0, **fields):
    volumes = tuple(
        RecoveredVolume(name=name, users=(DB,), source=SourceKind.STANDBY) for name in names
    )
    group = RecoveredGroup(volumes=volumes, target_id="n2", **fields)
    return Recovery(
        id="r",
        version=1,
        node_id="n1",
        node_name="n1",
        groups=(group,),
        ended_at=ended_at,
        error=group.error,
    )


def failed(seconds_ago):
    return recovery("data", "wal", error="I/O error", ended_at=NOW - seconds_ago)


def state_with(*objects):
    """By default db accepts a loss of 300 s. It was synced at 800, its node went down at 850, and was fenced at 900."""
    return tracking(down("n1"), DATABASE, data("n1", DB, lost_at=850), fenced(), *objects)


DATABASE, OTHER = accepting(300), VolumeUser(service="other", slot=1)
SHARED = data("n1", DB, OTHER, lost_at=850)
READER, WRITER = mounting("data:ro", name="other"), mounting("data", name="other")
JOB, GLOBAL = as_job(WRITER), mounting("data", name="other", replicas=None)
RUNS = task(of=DATABASE, service_labels=LEASE)
PENDING = task(1, TaskState.PENDING, of=DATABASE)
ORPHANED = task(1, TaskState.ORPHANED, of=DATABASE)
ENDED = task(1, TaskState.FAILED, of=DATABASE, name="ended")
JOB_RUNS = task(of=JOB, job_iteration=1)
INTERRUPTED = fenced(interrupted={"db": "db"})
STOPPED, SYNCED = Stop(stage=StopStage.STOPPED, at=700), Stop(stage=StopStage.SYNCED, at=700)
AT_REST = accepting(300, replicas=0), fenced(stops={"db": SYNCED})
STALE = Staleness(reason=StaleReason.RECOVERED, since=700, successor="n3")
WAL = accepting(300, "data", "wal"), replace(standby("data", "wal"), fenced_at=900)
STACK = (
    protected(mounting("data"), group="g"),
    protected(mounting("files", name="other"), group="g"),
    data("n1", OTHER, name="files", lost_at=850),
)
REPLICAS = (
    accepting(300, replicas=3),
    data("n2", replace(DB, slot=2)),
    data("n3", replace(DB, slot=3)),
)
FILES = standby("files", id="t", data_at=700, fenced_at=900)
MANY = [f"v{number}" for number in range(64)]
_TEMPLATE = DATABASE.spec.task_template
_CONTAINER = replace(_TEMPLATE.container_spec, labels={"swarmd.run.device": "/dev/fuse"})
_SPEC = replace(DATABASE.spec, task_template=replace(_TEMPLATE, container_spec=_CONTAINER))
NEEDS_FUSE = labelled(replace(DATABASE, spec=_SPEC), {STACK_LABEL: "shop"})
NO_FUSE = replace(
    new_node("n2"),
    check_results={HostCheck(CheckKind.DEVICE, "/dev/fuse").key: CheckResult.MISSING},
)

LOSSES = {  # the seconds of writes that the failover gives up, or why there is none
    "exactly the accepted loss": (accepting(100), 100),
    "a reboot of all managers that seems to take 5 s": (SwarmTime(periods=(Period(began_at=830, gap_seconds=5),)), 130),
    "a second more": (accepting(99), Code.EXCESSIVE_LOSS),
    "the stricter of two services accepts it": (SHARED, accepting(100, name="other"), 100),
    "the stricter of two services does not": (SHARED, accepting(99, name="other"), Code.EXCESSIVE_LOSS),
    "a writer has accepted no loss": (SHARED, labelled(WRITER, LEASE), Code.WRITER_WITHOUT_MAX_LOSS),
    "a reader has accepted none": (SHARED, READER, task(of=READER), 100),
    "no service asks for a failover": (mounting("data"), Code.NO_STANDBY),
    "an old standby with the last writes": (accepting(99), fenced(idle=SYNCED), 0),
    "fenced at the last sync": (fenced(800), 0),
    "fenced before the last sync": (fenced(799), Code.CLOCK_SET_BACK),
    "synced after a rollback": (rollback(799), 100),
    "synced at a rollback": (rollback(800), Code.ROLLED_BACK),
    "a missed write": (fenced(tracking=ChangeTracking(needs_repair=True)), Code.NEEDS_REPAIR),
    "never synced": (fenced(data_at=0), Code.NO_STANDBY),
    "a standby of other data": (fenced(history=History(id="other")), Code.NO_STANDBY),
    "the standby's node is down": (down("n2"), Code.STANDBY_DOWN),
    "that node lacks a device": (Stack(id="shop", protection=Protection()), NEEDS_FUSE, NO_FUSE, Code.HOST_LACKS),
    "no node can run the service": (accepting(300, constraints=["node.hostname==n1"]), Code.RECOVERY_REFUSED),
    "the copy has been replaced": (data("n1", DB, lost_at=850, stale=STALE), Code.OTHER_VOLUMES),
    "one of two copies has been replaced": (*WAL, data("n1", DB, name="wal", stale=STALE), Code.OTHER_VOLUMES),
    "every other node has a replica's own copy": (*REPLICAS, Code.OTHER_VOLUMES),
    "as many volumes as a task follows": (accepting(300, "data", *MANY[1:]), 100),
    "one volume more": (accepting(300, "data", *MANY), Code.TOO_MANY_VOLUMES),
    "it is claimed": (accepting(300, "data", *MANY), data("n1", DB, name=MANY[-1]), Code.TOO_MANY_VOLUMES),
    "a reader has one more": (SHARED, mounting("data:ro", *MANY, name="other"), Code.TOO_MANY_VOLUMES),
    "the first of two standbys is unusable": (*STACK, FILES, fenced(0), 200),
    "both are": (*STACK, FILES, fenced(0), rollback(700), Code.NOT_FENCED),
}  # fmt: skip
STOPS = {
    "a stop that is not stored yet": (accepting(300, replicas=0), Code.UNSYNCED_STOP),
    "a stop, and started again": (fenced(stops={"db": STOPPED}), Code.UNSYNCED_STOP),
    "a stop with its last sync": (*AT_REST, 100),
    "a stop in a running protected stack": (protected(DATABASE), replace(INTERRUPTED, stops={"db": STOPPED}), 100),
    "a writer of a protected stack is removed": (
        protected(DATABASE), SHARED, fenced(interrupted={"other": "other"}, stops={"other": STOPPED}), 100,
    ),
    "a whole protected stack is scaled to 0": (protected(accepting(300, replicas=0)), INTERRUPTED, Code.UNSYNCED_STOP),
    "another writer is scaled to 0": (SHARED, accepting(300, name="other", replicas=0), Code.UNSYNCED_STOP),
    "a reader is scaled to 0": (SHARED, accepting(300, "data:ro", name="other", replicas=0), 100),
    "another writer is removed": (SHARED, task(1, TaskState.ORPHANED, of=WRITER), Code.UNSYNCED_STOP),
    "a reader is removed": (SHARED, task(1, TaskState.ORPHANED, of=READER), 100),
}  # fmt: skip
FENCES = {
    "the node is only disconnected": (disconnected("n1"), Code.NODE_REMOVED),
    "the fence is not stored yet": (fenced(0), ORPHANED, Code.NOT_FENCED),
    "a task may run despite the mark": (RUNS, Code.NOT_FENCED),
    "a task has no lease": (task(of=DATABASE), Code.TASK_WITHOUT_LEASE),
    "a job's task has no lease": (SHARED, JOB, JOB_RUNS, Code.TASK_WITHOUT_LEASE),
    "nothing ran, just before the fence": (*silent(FENCE - 0.001), ENDED, Code.AWAITS_REBOOT),
    "nothing ran, at the fence": (*silent(FENCE), 100),
    "scaled to 0, just before the fence": (*silent(FENCE - 0.001), *AT_REST, Code.AWAITS_REBOOT),
    "started again, at the fence": (*silent(FENCE), *AT_REST, DATABASE, PENDING, 100),
    "nothing ran, at the fence of a protection": (*silent(27.1), protected(mounting("data")), 100),
    "the latest loss of a volume counts": (*WAL, data("n1", DB, name="wal", lost_at=990), Code.AWAITS_REBOOT),
    "the time of the loss is unknown": (data("n1", DB), Code.AWAITS_REBOOT),
    "a writer's lease has expired": (*silent(15), ENDED, ORPHANED, 100),
    "it has expired, and the task is gone": (*silent(15), INTERRUPTED, 100),
    "only a reader's lease has expired": (*silent(15), task(1, TaskState.ORPHANED, of=READER), Code.AWAITS_REBOOT),
    "there is only a reader": (*silent(15), accepting(300, "data:ro"), 100),
    "an idle reader has a long lease": (SHARED, labelled(READER, {STOP_AFTER_LABEL: "30m"}), 100),
    "so has an idle writer, but another's has expired": (
        SHARED, ORPHANED, labelled(accepting(300, name="other"), {STOP_AFTER_LABEL: "4m"}), 100,
    ),
    "only a job without a lease writes": (SHARED, JOB, accepting(300, "data:ro"), 100),
}  # fmt: skip
LOST_VOLUMES = {
    "missing for 50 s": (*missing(50), ORPHANED, Code.AWAITS_REBOOT),
    "missing for 51 s": (*missing(51), 100),
    "a second volume is missing for 50 s": (*WAL, *missing(51), *missing(50, name="wal"), Code.AWAITS_REBOOT),
    "one of two disks has failed": (*WAL, *missing(0), *missing(0, name="wal", failure="I/O error"), 100),
    "it had failed before the node went down": (*missing(0, failure="I/O error"), down("n1"), Code.AWAITS_REBOOT),
    "a stale copy is missing": (
        new_node("n1"), reported(data("n1", DB, stale=STALE), is_missing=True), Code.NODE_REMOVED,
    ),
    "the grace period and the lease of a writer count": (*missing(0), ENDED, RUNS, 260.04),
    "a job has only its grace period": (*missing(0, OTHER), JOB, JOB_RUNS, 210),
    "the slowest writer counts": (*missing(0, OTHER), JOB, JOB_RUNS, RUNS, 260.04),
    "a writer on that node has no lease": (*missing(0), task(of=DATABASE), Code.TASK_WITHOUT_LEASE),
    "a global service writes": (*missing(0), GLOBAL, task(0, of=GLOBAL, service_labels=LEASE), Code.WRITER_STAYS),
}  # fmt: skip
RETRIES = {
    "failed 14 s ago": (failed(14), Code.RETRYING),
    "failed 15 s ago": (failed(15), 100),
    "failed in a recovery that continues": (recovery("data", error="I/O error"), Code.RETRYING),
    "another volume has failed": (recovery("files", error="I/O error"), 100),
    "an earlier recovery has succeeded": (recovery("data", switched_at=NOW, ended_at=NOW), 100),
    "an unfinished group joins it": (recovery("files", standby_id="t", switched_at=1, ended_at=2, error="x"), 100),
}  # fmt: skip


def waiting(seconds):
    return protected(mounting("data"), failover_after_seconds=seconds)


def granted_by(standby_id):
    return task(
        of=DATABASE, lease=replace(GRANTED, grantor=replace(GRANTOR, standby_id=standby_id))
    )


def confirmed_late(leases_end_at, granted_within_seconds, fenced_id="p"):
    known = pair(fenced_id=fenced_id, granted_within_seconds=granted_within_seconds).revoked()
    return fenced(pair=replace(known, leases_end_at=leases_end_at))


REBOOTED = pair(is_linked=False, has_rebooted=True, fenced_id="p").revoked()
FAILING = pair(is_failing=True)
MISSED = ChangeTracking(needs_repair=True, missed_id="m")
PAIRS = {
    "not revoked": (fenced(pair=pair()), Code.NOT_REVOKED),
    "revoked": (fenced(pair=REVOKED), Code.NOT_REVOKED),
    "an earlier pair is fenced": (fenced(pair=pair(fenced_id="o").revoked()), Code.NOT_REVOKED),
    "a fence is reported before the revocation": (fenced(pair=pair(fenced_id="p")), Code.NOT_REVOKED),
    "the pair is fenced": (fenced(pair=FENCED), 100),
    "the target reports a miss": (fenced(pair=pair(fenced_id="p", needs_repair=True).revoked()), Code.NEEDS_REPAIR),
    "it reports the repair": (fenced(pair=pair(fenced_id="p", repaired_id="m").revoked(), tracking=MISSED), 100),
    "it knows of an earlier repair": (fenced(pair=pair(repaired_id="k"), tracking=MISSED), Code.NEEDS_REPAIR),
    "the grants ended before the fence": (confirmed_late(860, 70), 70),
    "the leader's leases ended after them": (confirmed_late(880, 70), 80),
    "the fence came first": (confirmed_late(880, 101), 100),
    "the end of the grants is unknown": (confirmed_late(880, 0), 100),
    "the end of the leases is unknown": (confirmed_late(0, 70), 100),
    "the grants of an earlier pair ended": (confirmed_late(860, 70, "o"), accepting(99), Code.EXCESSIVE_LOSS),
    "both nodes are cut off": (fenced(pair=REVOKED), down("n2"), Code.STANDBY_DOWN),
    "its age is not judged meanwhile": (fenced(pair=REVOKED), down("n2"), rollback(800), Code.STANDBY_DOWN),
    "no obstacle puts a fence off": (fenced(0), accepting(99), Code.NOT_FENCED),
    "an obstacle puts the revocation off": (fenced(pair=pair()), accepting(99), Code.EXCESSIVE_LOSS),
    "a former standby may renew the lease": (fenced(pair=FENCED), granted_by("gone"), Code.GRANTOR_UNREACHABLE),
    "a lease is suspended": (task(of=DATABASE, lease=TaskLease(seconds=0, certain_seconds=0)), Code.LEASE_SUSPENDED),
    "a source that is up is not waited for": (*missing(51), waiting(600), fenced(pair=pair()), 100),
    "just before --failover-after": (waiting(151), Code.AWAITS_SOURCE),
    "at --failover-after": (waiting(150), 100),
    "no wait, by a leader whose time is behind": (waiting(0), INTERRUPTED, data("n1", DB, lost_at=NOW + 1), 100),
    "299 s after both were down": (*silent(299), waiting(60), fenced(pair=REBOOTED), Code.AWAITS_SOURCE),
    "300 s after both were down": (*silent(300), fenced(pair=REBOOTED), 100),
    "both were down after a last sync": (fenced(pair=REBOOTED, idle=SYNCED), 0),
    "linked, but syncs fail": (fenced(pair=FAILING), Code.CANNOT_HAND_OVER),
    "linked, but a move has suspended syncs": (fenced(pair=pair(0)), Code.CANNOT_HAND_OVER),
    "syncs fail after the last one": (fenced(pair=FAILING, idle=SYNCED), Code.NOT_REVOKED),
    "syncs fail without a link": (fenced(pair=pair(is_failing=True, is_linked=False)), Code.NOT_REVOKED),
    "syncs fail after the revocation": (fenced(pair=FAILING.revoked()), Code.NOT_REVOKED),
}  # fmt: skip


def plan_with(*objects):
    state = state_with(*objects)
    return failover.failover_plan(state, group_of(state, state.copies["data@n1"]), NOW)


@TABLES.add(LOSSES | STOPS | FENCES | LOST_VOLUMES | RETRIES | PAIRS)
def loss(*objects):
    if isinstance(planned := plan_with(*objects), Reason):
        return planned.code
    (window,) = (group.failover for group in planned.groups if group.failover)
    return round(window.fenced_at - window.data_at, 6)


OUTDATED = reported(data("n1", OTHER, name="files"), is_outdated=True)


@TABLES.add({"an outdated volume": (OUTDATED, data("n1", name="unrelated"), ("data", "files"))})
def subjects_of_a_refusal(*objects):
    return plan_with(*objects).volumes


def decide(state):
    return failover.decide(state, "n1", NOW, numbered_ids())


MARKS = {
    "a writer runs": (fenced(0), RUNS, (0, {"db": "db"})),
    "it runs, with old managers": (RUNS, OLD_MANAGERS, (0, {})),
    "a writer may start": (task(1, TaskState.ASSIGNED, of=DATABASE), (0, {})),
    "its lease has expired": (replace(INTERRUPTED, fenced_at=0), ORPHANED, (NOW, {"db": "db"})),
    "only a reader runs": (fenced(0), task(of=READER), (NOW, {})),
    "fenced earlier": (down("n2"), (900, {})),
    "a pair has synced since": (fenced(pair=REVOKED, data_at=950), (950, {})),
    "the clock was set back": (fenced(data_at=950), (900, {})),
    "the node is back": (INTERRUPTED, new_node("n1"), (0, {})),
}


@TABLES.add(MARKS)
def fence_and_interrupted_services(*objects):
    state = state_with(*objects)
    marked = applied(state, decide(state).changes).standbys["s"]
    return marked.fenced_at, marked.interrupted


LINKED, UNLINKED = fenced(pair=pair()), fenced(pair=pair(is_linked=False))
SERVING = replace(INTERRUPTED, fenced_at=0, pair=replace(pair(), leases_end_at=880))
PAUSED = replace(SERVING, pair=replace(pair(is_linked=False), leases_end_at=880))
SECOND = standby("files", id="t", target_id="n3", fenced_at=900, pair=pair())
REFUSING = accepting(99)
REVOCATIONS = {
    "a failover is due": (SERVING, granted_by("s"), SECOND, ["s"]),
    "another pair renews a writer's lease": (SERVING, granted_by("t"), SECOND, ["s", "t"]),
    "no failover is wanted": (LINKED, mounting("data"), []),
    "it would lose too much": (LINKED, REFUSING, []),
    "it is not due yet": (LINKED, waiting(151), []),
    "no last sync is possible": (fenced(pair=FAILING), []),
    "no link": (UNLINKED, REFUSING, ["s"]),
    "no link, and over 4 s of the lease are left": (PAUSED, RUNS, *silent(FENCE - 4.001), []),
    "no link, and 4 s are left": (PAUSED, RUNS, *silent(FENCE - 4), ["s"]),
    "no link, and the longer of two leases counts": (PAUSED, RUNS, replace(granted_by("s"), id="2"), *silent(30), []),
    "no link to a source that is up": (replace(UNLINKED, fenced_at=0), new_node("n1"), []),
    "revoked already": (fenced(pair=REVOKED, outlook=FailoverOutlook.IMMINENT), []),
    "the target has returned 9 s ago": (LINKED, replace(new_node("n2"), updated_at=NOW - 9), []),
    "it has returned 10 s ago": (LINKED, replace(new_node("n2"), updated_at=NOW - 10), ["s"]),
    "the target was removed": (replace(LINKED, target_id="gone"), []),
    "the source was removed": (standby(pair=pair(), source_id="gone"), ["s"]),
    "a user recovers the node": (LINKED, REFUSING, recovery("files"), ["s"]),
    "a user recovers another node": (LINKED, REFUSING, replace(recovery("files"), node_id="n3"), []),
    "a user has chosen another copy": (LINKED, data("n1", stale=STALE), ["s"]),
    "a recovery has failed": (LINKED, REFUSING, failed(20), []),
    "another group fails over": (LINKED, REFUSING, recovery("files", failover=Failover(data_at=1, fenced_at=2)), []),
}  # fmt: skip


@TABLES.add(REVOCATIONS)
def revoked_pairs(*objects):
    state = state_with(*objects)
    decision = failover.decide(state, state.standbys["s"].source_id, NOW, numbered_ids())
    written = (change.object for change in decision.changes)
    return sorted(item.id for item in written if item.pair.terms.is_revoked)


@TABLES.add({"one that never fails over adds no wait": (None, 300), "a longer wait": (301, 301)})
def wait_after_a_reboot(failover_after_seconds):
    state = state_with(waiting(failover_after_seconds))
    group = group_of(state, state.copies["data@n1"])
    return revocation.why_source_is_awaited(state, group, fenced(pair=REBOOTED), 0).seconds


LEASE_ENDS = {
    "a writer runs on its grants": (granted_by("s"), 1027.024),
    "another has a longer lease": (granted_by("s"), replace(RUNS, id="u"), 1050.04),
    "another has no lease": (granted_by("s"), task(2, of=DATABASE), 0),
    "it runs on the grants of another pair": (granted_by("t"), 0),
    "no writer runs": (0,),
    "noted earlier": (SERVING, granted_by("s"), 880),
    "the source is back": (SERVING, granted_by("s"), new_node("n1"), 0),
}


@TABLES.add(LEASE_ENDS)
def end_of_the_leaders_leases(*objects):
    state = state_with(LINKED, *objects)
    return round(applied(state, decide(state).changes).standbys["s"].pair.leases_end_at, 6)


POSSIBLE, IMMINENT, REFUSED = (
    FailoverOutlook.POSSIBLE,
    FailoverOutlook.IMMINENT,
    FailoverOutlook.REFUSED,
)
UNFENCED, SOON = replace(INTERRUPTED, fenced_at=0), NOW + 2
OUTLOOKS = {  # the outlook, and the time of the next decision
    "all is ready": ("started",),
    "the node is back": (new_node("n1"), fenced(0, outlook=REFUSED), (POSSIBLE, None)),
    "another volume is missing": (*missing(0, name="files"), fenced(0), (POSSIBLE, None)),
    "no service asks for a failover": (mounting("data"), (REFUSED, None)),
    "old managers": (down("n2"), OLD_MANAGERS, (POSSIBLE, SOON)),
    "30 s before the fence": (*silent(FENCE - 30), UNFENCED, RUNS, (IMMINENT, SOON)),
    "31 s before the fence": (*silent(FENCE - 31), UNFENCED, RUNS, (POSSIBLE, SOON)),
    "31 s before the end of an idle wait": (*silent(FENCE - 31), (POSSIBLE, SOON)),
    "30 s before --failover-after": (waiting(180), (IMMINENT, SOON)),
    "31 s before --failover-after": (waiting(181), (POSSIBLE, SOON)),
    "the loss is acceptable so far": (accepting(200), UNFENCED, RUNS, (IMMINENT, SOON)),
    "the loss is too large already": (accepting(199), UNFENCED, RUNS, (REFUSED, SOON)),
    "a task has no lease": (UNFENCED, task(of=DATABASE), (REFUSED, SOON)),
    "an obstacle at the loss": (down("n2"), data("n1", DB, lost_at=NOW), (POSSIBLE, SOON)),
    "an obstacle 5 s after it": (down("n2"), data("n1", DB, lost_at=NOW - 5), (REFUSED, SOON)),
    "an obstacle, and the clock was set back": (down("n2"), data("n1", DB, lost_at=NOW + 1), (REFUSED, SOON)),
    "failing 120 s after the fence": (failed(0), accepting(100), fenced(880), ORPHANED, (IMMINENT, SOON)),
    "failing 121 s after the fence": (failed(0), fenced(879), (REFUSED, SOON)),
    "failing before the fence": (failed(0), UNFENCED, RUNS, (IMMINENT, SOON)),
    "waiting 121 s after the fence": (*silent(30), fenced(879), (IMMINENT, SOON)),
    "being installed": (recovery("data", standby_id="s"), fenced(outlook=IMMINENT), (IMMINENT, SOON)),
}  # fmt: skip


@TABLES.add(OUTLOOKS)
def outlook(*objects):
    state = state_with(*objects)
    before, decision = state.standbys["s"].outlook, decide(state)
    after = applied(state, decision.changes).standbys["s"].outlook
    if "new1" in state.recoveries:
        return "started"
    assert bool(decision.changes) is (after is not before)
    return after, decision.look_again_at


CLAIMS, WAITS, IGNORED = ([DB], None), ([], SOON), ([], None)
RENAMES = {  # the removed service "other" has left its claim; the new claims, and the time of the next decision
    "a task is pending": (PENDING, CLAIMS),
    "no task yet": (WAITS,),
    "its slot is scaled away": (replace(PENDING, desired_state=TaskState.REMOVE), WAITS),
    "only another slot has a task": (accepting(300, replicas=2), replace(PENDING, slot=2), WAITS),
    "the node is up": (PENDING, new_node("n1"), fenced(0), IGNORED),
    "it asks for no failover": (PENDING, mounting("data"), IGNORED),
    "it could not run on that node": (PENDING, accepting(300, constraints=["node.hostname==n2"]), IGNORED),
    "another node has data": (PENDING, data("n3"), IGNORED),
    "another node has stale data": (PENDING, data("n3", stale=STALE), CLAIMS),
    "another node has an empty copy": (PENDING, reported(data("n3"), has_data=False), CLAIMS),
    "that copy is claimed": (PENDING, reported(data("n3", replace(OTHER, slot=2)), has_data=False), IGNORED),
    "each replica has its own copy": (PENDING, accepting(300, replicas=2), data("n3"), CLAIMS),
    "it has its claim": (PENDING, data("n1", DB), WAITS),
}  # fmt: skip


@TABLES.add(RENAMES)
def renamed_service(*objects):
    decision = decide(state_with(data("n1", OTHER), *objects))
    claims = [change.user for change in decision.changes if isinstance(change, ClaimVolume)]
    return claims, decision.look_again_at


@pytest.mark.parametrize("row", TABLES.rows, ids=str)
def test_decision(row):
    assert row.result() == row.expected


EQUIVALENT = {
    failover: [
        # Only a protected stack has several covers, and each has one of its services.
        "_is_due: without wants_failover(cover.group)",
        "_outlook_marks: always wants_failover(one.group)",
        "_plan_from: without not names",  # a cover needs at least one volume
        "_revocations: without standby.pair",  # only narrows the type
        "decide: always is_due",  # the next line filters the groups again
    ],
    lost_volumes: [],
    revocation: [
        # These only narrow the type.
        "must_revoke: without pair is None",
        "with_end_of_leases: without 0.0",
    ],
}


@pytest.mark.parametrize("module", EQUIVALENT)
def test_the_tables_kill_every_mutant(module):
    assert TABLES.survivors(module) == sorted(EQUIVALENT[module])
