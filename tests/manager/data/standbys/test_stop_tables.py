"""The boundary values of planned stops, and the mutants that they kill."""

from dataclasses import replace

import pytest

from common.model.node import Availability
from common.model.service import JobStatus, Scaling
from common.model.stack import STACK_LABEL, Member, Release, Stack
from common.model.standby import Activation, Stop, StopStage
from common.model.task import TaskState
from common.model.volume import Staleness, StaleReason, VolumeUser
from common.services.volume_labels import DRAIN_VOLUMES, WAIT
from manager.data.standbys import stops
from manager.volumes.groups import group_of
from tests.support.builders import NOW, task
from tests.support.data_builders import (
    FENCED,
    OLD_MANAGERS,
    as_job,
    data,
    down,
    labelled,
    protected,
    rollback,
    standby,
)
from tests.support.mutation import Tables
from tests.support.volume_builders import DB, mounting, new_node, tracking

TABLES = Tables()
DATABASE, AT_ZERO, UNMOUNTED = mounting("data"), mounting("data", replicas=0), mounting()
ASLEEP = replace(DATABASE, scaling=Scaling(is_asleep=True))
AUTOSCALED = labelled(DATABASE, {"swarmd.autoscale": "1:2"})
OTHER, READER = mounting("data", name="other"), mounting("data:ro", name="other")
SHARED = data("n1", DB, VolumeUser(service="other", slot=1))
DEAD, SHUTS_DOWN = down("n1"), new_node("n1", is_shutting_down=True)
DRAINED = new_node("n1", availability=Availability.DRAIN, labels={DRAIN_VOLUMES: WAIT})

RUNS = task(of=DATABASE)
ENDS = replace(RUNS, desired_state=TaskState.REMOVE)
ENDED = task(1, TaskState.SHUTDOWN, of=DATABASE, desired=TaskState.REMOVE, since=900)
ELSEWHERE = task(2, of=DATABASE, node_id="n3")
RUN = replace(ENDS, id="run", job_iteration=1)

STOPPING, JUST_STOPPED = Stop(stage=StopStage.STOPPING), Stop(stage=StopStage.STOPPED, at=NOW)
STOPPED = Stop(stage=StopStage.STOPPED, at=900)
REQUESTED, SYNCED = Stop(stage=StopStage.REQUESTED, at=900), Stop(stage=StopStage.SYNCED, at=900)


def state_with(*objects):
    return tracking(data("n1", DB), standby(), *objects)


def known(stop, **fields):
    return standby(stops={"db": stop}, **fields)


def created(at, service=OTHER):
    return replace(service, created_at=at)


def successor(created_at=801, runs_at=900, state=TaskState.RUNNING):
    return created(created_at), task(1, state, of=OTHER, since=runs_at)


CAUSES = {  # a row without a service db has removed it
    "it runs": (DATABASE, RUNS, None),
    "it has a claim but no task yet": (DATABASE, None),
    "scaled to 0": (AT_ZERO, RUNS, STOPPING),
    "scaled to 0, and ended": (AT_ZERO, ENDED, JUST_STOPPED),
    "scaled to 0 on a dead host": (AT_ZERO, ENDS, DEAD, STOPPING),
    "scaled to 0 beside a writer": (AT_ZERO, ENDED, SHARED, OTHER, task(of=OTHER), JUST_STOPPED),
    "scaled to 0 with old managers": (AT_ZERO, ENDED, OLD_MANAGERS, None),
    "a reader is scaled to 0": (mounting("data:ro", replicas=0), None),
    "its slot is scaled away": (DATABASE, ENDS, ELSEWHERE, STOPPING),
    "its slot is between two tasks": (mounting("data", replicas=2), ENDED, ELSEWHERE, None),
    "its slot has a pending task": (DATABASE, task(1, TaskState.PENDING, of=DATABASE), None),
    "one of its two slots here is left": (DATABASE, RUNS, data("n1", DB, replace(DB, slot=2)), None),
    "a job between its runs": (as_job(DATABASE), ELSEWHERE, None),
    "a job that has no status yet": (replace(as_job(DATABASE), job_status=None), ELSEWHERE, None),
    "a replicated service that runs as a job": (replace(AT_ZERO, job_status=JobStatus()), None),
    "its node is drained": (DATABASE, ENDED, DRAINED, JUST_STOPPED),
    "its node is drained and dead": (DATABASE, RUNS, replace(DRAINED, status=DEAD.status), STOPPING),
    "its host shuts down": (DATABASE, RUNS, SHUTS_DOWN, STOPPING),
    "the host of a global service shuts down": (mounting("data", replicas=None), RUNS, SHUTS_DOWN, STOPPING),
    "its node was removed": (AT_ZERO, data("gone", DB), standby(source_id="gone"), JUST_STOPPED),
    "it falls asleep": (ASLEEP, ENDS, None),
    "it has fallen asleep": (ASLEEP, ENDED, JUST_STOPPED),
    "asleep on a dead host": (ASLEEP, ENDED, DEAD, None),
    "asleep on a dead host, and scaled to 0": (replace(ASLEEP, spec=AT_ZERO.spec), ENDED, DEAD, JUST_STOPPED),
    "autoscaled away": (AUTOSCALED, ENDED, ELSEWHERE, JUST_STOPPED),
    "autoscaled away on a dead host": (AUTOSCALED, ENDS, ELSEWHERE, DEAD, None),
    "unmounted": (UNMOUNTED, ENDS, None),
    "unmounted, and ended": (UNMOUNTED, ENDED, JUST_STOPPED),
    "unmounted on a dead host": (UNMOUNTED, ENDED, DEAD, None),
    "removed on a dead host": (ENDS, DEAD, STOPPING),
    "removed beside a writer": (ENDED, SHARED, OTHER, JUST_STOPPED),
    "a reader is removed beside a writer": (task(of=mounting("data:ro")), SHARED, OTHER, None),
    "a writer of another volume is removed": (task(of=mounting("wal")), SHARED, OTHER, None),
    "a writer of two volumes is removed": (task(of=mounting("data", "wal")), STOPPING),
    "only its claim is left": (JUST_STOPPED,),
    "only its claim is left, and another task writes": (task(of=OTHER), None),
    "only its claim is left, and another was interrupted": (standby(interrupted={"other": "other"}), DEAD, None),
    "a job is removed during its run": (RUN, STOPPING),
    "a job is removed after its run": (replace(ENDED, job_iteration=1), SHARED, OTHER, None),
    "a job is removed on a dead host": (RUN, DEAD, None),
    "a job and a server of that name are removed there": (RUN, ENDS, DEAD, STOPPING),
    "removed, and ended before the host died": (ENDED, DEAD, JUST_STOPPED),
    "a job's host has shut down": (as_job(DATABASE), RUN, down("n1", is_shutting_down=True), STOPPING),
}  # fmt: skip
STAGES = {
    "one of two tasks has ended": (known(STOPPING), AT_ZERO, ENDED, task(2, of=DATABASE), STOPPING),
    "the tasks are gone": (known(STOPPING), AT_ZERO, JUST_STOPPED),
    "synced after the last status": (known(SYNCED), AT_ZERO, ENDED, SYNCED),
    "a task has run since": (known(replace(SYNCED, at=899)), AT_ZERO, ENDED, JUST_STOPPED),
    "rolled back since": (known(SYNCED), AT_ZERO, ENDED, rollback(901), JUST_STOPPED),
    "this leader's clock is behind": (AT_ZERO, rollback(NOW + 5), replace(STOPPED, at=NOW + 5)),
    "started again after its sync": (known(SYNCED), DATABASE, None),
    "started again, but only assigned": (known(STOPPED), DATABASE, task(1, TaskState.ASSIGNED, of=DATABASE), STOPPED),
    "started again while the old task runs": (known(STOPPING), DATABASE, ENDS, STOPPING),
    "it runs again": (known(STOPPED), DATABASE, ENDED, replace(RUNS, id="new"), None),
    "the standby is being deleted": (known(STOPPING, deleting=standby().volumes), STOPPING),
}  # fmt: skip
RENAMES = {
    "a new service runs": (known(STOPPED), *successor(), SYNCED),
    "it runs during the sync": (known(REQUESTED), *successor(), SYNCED),
    "it runs beside the old task": (ENDS, *successor(), STOPPING),
    "it ran before the stop": (known(STOPPED), *successor(runs_at=899.9), STOPPED),
    "the stop is noted after its start": (ENDED, *successor(), replace(SYNCED, at=NOW)),
    "it ran before the last task ended": (
        known(STOPPED), ENDED, task(2, TaskState.SHUTDOWN, of=DATABASE, since=850), *successor(runs_at=899.9), STOPPED),
    "it is only starting": (known(STOPPED), *successor(state=TaskState.STARTING), STOPPED),
    "it is as old as the last sync": (known(STOPPED), *successor(created_at=800), STOPPED),
    "it runs before the first sync": (known(STOPPED, data_at=0), *successor(), STOPPED),
    "the old service still exists": (known(STOPPED), AT_ZERO, *successor(), STOPPED),
}  # fmt: skip


@TABLES.add(CAUSES | STAGES | RENAMES)
def stop_of_db(*objects):
    state = state_with(*objects)
    return stops.noted(state, state.standbys["s"], NOW).stops.get("db")


IDLE = {
    "a task runs": (SYNCED, RUNS, None),
    "it has ended": (None, ENDED, JUST_STOPPED),
    "it ended before the last sync": (SYNCED, ENDED, SYNCED),
    "it ran between two decisions": (replace(SYNCED, at=899), ENDED, JUST_STOPPED),
}


@TABLES.add(IDLE)
def stop_of_all_writers(before, last_task):
    return stops.noted(state_with(DATABASE, last_task), standby(idle=before), NOW).idle


HANDOVERS = {
    "the task that seems to run has handed over": ((RUNS.id,), SYNCED),
    "another task has": (("other",), None),
}


@TABLES.add(HANDOVERS)
def stop_after_a_handover(task_ids):
    before = standby(idle=SYNCED, pair=replace(FENCED, handed_over=task_ids))
    return stops.noted(state_with(DATABASE, RUNS, DEAD), before, NOW).idle


LIMIT = {
    "100 removed services and one with a claim": (100, set()),
    "101 and one that is started again": (101, DATABASE, {"s1"}),
}


@TABLES.add(LIMIT)
def forgotten_stops(count, *objects):
    many = {f"s{at}": replace(STOPPED, at=at) for at in range(1, count + 1)}
    many["db"] = replace(STOPPED, at=0)
    return many.keys() - stops.noted(state_with(*objects), standby(stops=many), NOW).stops.keys()


def released(began_at, service_id=OTHER.id):
    """A protected writer that was created long after the stop, and a release of its stack."""
    members = tuple(Member(name=key, service_id=key, revision=1) for key in (service_id, "cache"))
    release = Release(id="r", stack="shop", number=1, created_at=began_at, members=members)
    writer = created(950, labelled(SAFE, {STACK_LABEL: "shop"}))
    return writer, release, Stack(id="shop", release_ids=("r",))


INTERRUPTED = known(STOPPED, interrupted={"db": "db"})
SAFE = protected(OTHER)
ACCIDENTS = {
    "interrupted, beside an old service": (INTERRUPTED, created(800), ["db"]),
    "interrupted, with a successor": (INTERRUPTED, created(801), []),
    "the successor only reads": (INTERRUPTED, created(801, READER), ["db"]),
    "the successor is a job": (INTERRUPTED, created(801, as_job(OTHER)), ["db"]),
    "interrupted, but only scaled to 0": (INTERRUPTED, AT_ZERO, created(801), ["db"]),
    "ended before the host died": (known(STOPPED), created(801), ["db"]),
    "a protected stack was running": (INTERRUPTED, SAFE, []),
    "its host has shut down": (INTERRUPTED, SAFE, down("n1", is_shutting_down=True), ["db"]),
    "its node was drained": (INTERRUPTED, SAFE, replace(DRAINED, status=DEAD.status), ["db"]),
    "all of it is scaled to 0": (INTERRUPTED, protected(AT_ZERO), ["db"]),
    "it was at rest": (known(STOPPED), SAFE, ["db"]),
    "it was created before the stop": (known(STOPPED), protected(DATABASE), created(900, SAFE), []),
    "it was created after the stop": (known(STOPPED), created(900.1, SAFE), ["db"]),
    "its release began before the stop": (known(STOPPED), *released(900), []),
    "its release began after the stop": (known(STOPPED), *released(900.1), ["db"]),
    "another release began before the stop": (known(STOPPED), *released(900, "web"), ["db"]),
    "the stop is synced": (known(SYNCED), created(900, SAFE), ["db"]),
}  # fmt: skip


@TABLES.add(ACCIDENTS)
def stops_that_count_on_a_dead_host(before, *objects):
    state = state_with(DEAD, SHARED, before, *objects)
    group = group_of(state, state.copies["data@n1"])
    return list(stops.without_accidents(state, group, before).stops)


SYNCS = {
    "stopping": (STOPPING, (STOPPING, STOPPING)),
    "stopped": (STOPPED, (REQUESTED, STOPPED)),
    "requested": (REQUESTED, (REQUESTED, SYNCED)),
    "synced": (SYNCED, (SYNCED, SYNCED)),
}


@TABLES.add(SYNCS)
def after_request_and_after_success(stop):
    steps = (stops.after_request, stops.after_success)
    after = tuple(step(known(stop)).stops["db"] for step in steps)
    assert tuple(step(standby(idle=stop)).idle for step in steps) == after
    return after


ROUTINE_SYNCS = {
    "stopping": (STOPPING, 901, STOPPING),
    "stopped before it": (STOPPED, 901, SYNCED),
    "requested before it": (REQUESTED, 901, SYNCED),
    "stopped at its start": (STOPPED, 900, STOPPED),
}


@TABLES.add(ROUTINE_SYNCS)
def after_a_routine_sync(stop, began_at):
    return stops.after_sync_at(known(stop), began_at).stops["db"]


UNSYNCED = {
    "no stop": (standby(), ([], False)),
    "one of two is synced": (standby(stops={"db": STOPPED, "other": SYNCED}), (["db"], True)),
    "requested": (known(REQUESTED), (["db"], False)),
    "nothing has run since the last sync": (known(STOPPED, idle=SYNCED), ([], True)),
}


@TABLES.add(UNSYNCED)
def unsynced_and_awaiting_a_request(current):
    return stops.unsynced_services(current), stops.has_stop(current, StopStage.STOPPED)


GROWN = mounting("data", "wal"), data("n1", DB, name="wal")
STALE = data("n1", stale=Staleness(reason=StaleReason.MOVED, since=900, successor="n3"))
GROUPS = {  # the volumes, and the number of users
    "unchanged": (known(STOPPED), DATABASE, (("data",), 1)),
    "grown": (*GROWN, (("data",), 1)),
    "grown before the first sync": (standby(data_at=0), *GROWN, None),
    "grown before the first sync, and stopped": (known(STOPPED, data_at=0), *GROWN, (("data",), 0)),
    "moved away": (known(STOPPED), STALE, None),
    "activated": (known(STOPPED, activation=Activation(id="a", started_at=NOW, replaced={})), None),
}  # fmt: skip


@TABLES.add(GROUPS)
def group_to_sync(*objects):
    state = state_with(*objects)
    group = stops.synced_group(state, state.standbys["s"])
    return group and (group.names, len(group.users))


@pytest.mark.parametrize("row", TABLES.rows, ids=str)
def test_decision(row):
    assert row.result() == row.expected


EQUIVALENT = [
    # ``kept`` only saves a search.
    "_is_scaled_down: never (service.id, user.slot) in kept",
    "_is_scaled_down: without service.id",
    "_is_scaled_down: without user.slot",
    "_scaled_down: never task.desired_state < TaskState.REMOVE",
    "_scaled_down: without task.service_id",
    "_scaled_down: without task.slot",
    "noted: without standby.pair.handed_over",  # only saves the loop
    # A name that is not stopped now comes from the known stops.
    "noted: without known",
]


def test_the_tables_kill_every_mutant():
    assert TABLES.survivors(stops) == sorted(EQUIVALENT)
