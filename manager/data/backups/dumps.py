"""Which dump commands a backup runs, and which dumps outlast the retention policy. Pure."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import count, islice
from typing import Final

from common.model.backup import DumpBackup
from common.model.service import Replicated, Service
from common.model.task import Task, TaskState, restarts_after_success, slot_name
from common.restic.layout import series_name
from common.services.backup_labels import dump_command
from common.services.scaling import is_asleep, wanted_replicas
from manager.data.backups.coverage import covered_volumes, is_left_out
from manager.data.backups.records import newest_first
from manager.store.state import State
from manager.volumes.claims import is_node_lost

DUMPS_MAX: Final = 2_000
"""In one backup, so that its record fits into a Raft entry."""
SLEEPING: Final = "the service is sleeping"
_UNSAVED: Final = (
    f"{SLEEPING}, and none of its volumes is backed up: back one up, or use --sleep-after off"
)


def dump_series(service: str, slot: str) -> str:
    """The repository for the dumps of a replica. No volume shares its key: their names cannot contain a colon."""
    return series_name(f"dump:{service}", slot)


def planned_dumps(state: State) -> list[DumpBackup]:
    """One for each replica that should be running. Beyond the limit, the largest services lose theirs first."""
    services = [
        service
        for service in state.services.values()
        if dump_command(service.spec.labels) and service.job_status is None
        if not is_left_out(state, service, {})
    ]
    errors = dict.fromkeys(_unsaved_sleeping_services(state, services), _UNSAVED)
    wanted = sorted(
        (rank, service.spec.name, slot)
        for service in services
        for rank, slot in enumerate(
            ["1"] if service.spec.name in errors else _slots(state, service)
        )
    )
    found = [
        DumpBackup(
            service=name, slot=slot, series=dump_series(name, slot), error=errors.get(name, "")
        )
        for _, name, slot in wanted[: DUMPS_MAX + 1]
    ]
    if (more := len(wanted) - DUMPS_MAX) > 0:
        error = f"a backup can have at most {DUMPS_MAX} dumps, so it lacks {more}"
        found[-1] = replace(found[-1], error=error)
    return sorted(found, key=lambda one: one.service)


def _unsaved_sleeping_services(state: State, services: Iterable[Service]) -> set[str]:
    """The names of those that sleep, and whose dump would be all that a backup has of their data."""
    names = {service.spec.name for service in services if is_asleep(service)}
    volumes = covered_volumes(state) if names else ()
    return names.difference(*(volume.services for volume in volumes))


def why_not_dumped(state: State, service: Service) -> str:
    """Why no backup is expected to run the service's dump command now; "" if one is, or it has none."""
    if not dump_command(service.spec.labels):
        return ""
    if service.job_status is not None:
        return "it does not run in a job"
    if is_asleep(service):
        return SLEEPING
    return "" if _slots(state, service) else "the service has no task to run it"


def last_of_dumps(state: State) -> Iterator[str]:
    """The ids of the backups with the last dump of a replica.

    The last dump from a lost node counts by itself, because the replica may have started empty elsewhere. A dump that
    is stored with a volume is kept only while that volume is backed up: after that, the rules for volumes apply.
    Removing the command from the service gives up its dumps.
    """
    backups = [backup for backup in newest_first(state) if backup.is_restorable]
    volumes = {volume.series for backup in backups[:1] for volume in backup.volumes}
    seen: set[tuple[str, str, str]] = set()
    for backup in backups:
        for dump in backup.dumps:
            if dump.error or (dump.volume and dump.series not in volumes):
                continue
            is_lost = not dump.volume and is_node_lost(state, dump.node_id)
            key = dump.service, dump.slot, dump.node_id if is_lost else ""
            service = state.service_named(dump.service)
            if key not in seen and (
                dump_command(service.spec.labels) if service else not dump.volume
            ):
                yield backup.id
            seen.add(key)


def _slots(state: State, service: Service) -> list[str]:
    tasks = (
        one for one in state.tasks_of_service(service.id) if one.desired_state != TaskState.REMOVE
    )
    by_age = sorted(tasks, key=lambda one: (_is_wanted(one), one.created_at))
    latest = {slot_name(task): task for task in by_age}
    if isinstance(service.spec.mode, Replicated):
        replicas = wanted_replicas(service)
        known = sorted(latest, key=lambda slot: (not _is_wanted(latest[slot]), latest[slot].slot))
        unfilled = (slot for slot in map(str, count(1)) if slot not in latest)
        slots = [*known, *islice(unfilled, max(0, replicas - len(known)))][:replicas]
    else:
        slots = sorted(slot for slot, task in latest.items() if _is_expected(state, task))
    return [slot for slot in slots if slot not in latest or not _has_finished(latest[slot])]


def _is_wanted(task: Task) -> bool:
    return task.desired_state <= TaskState.RUNNING


def _is_expected(state: State, task: Task) -> bool:
    """Whether a global service should run on the node of its latest task there."""
    has_failed = task.status.state in (TaskState.FAILED, TaskState.REJECTED)
    return task.node_id in state.nodes and (
        _is_wanted(task) or has_failed or is_node_lost(state, task.node_id)
    )


def _has_finished(task: Task) -> bool:
    return task.status.state is TaskState.COMPLETE and not restarts_after_success(task)
