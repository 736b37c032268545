"""The state machine of a restore. All its state is in the store, so a new leader continues it.

    WAITING ─(has a node)─▶ FETCHING ─(staged; no task runs with it)─▶ INSTALLING ─(installed)─▶ DONE
       ▲───────────────────────┴─────────────(error)───────────────────────┘

Nothing changes on the node before INSTALLING. A restore of single volumes fails as a whole until then; afterwards, and
in a swarm restore, each volume is retried, because giving up would start services on the wrong data.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from common.aio.backoff import backoff_seconds
from common.model.node import is_down, node_name
from common.model.restore import (
    Restore,
    RestorePhase,
    RestoreProgress,
    RestoreStage,
    VolumeRestore,
)
from common.model.task import Task
from common.services.disconnect import stop_grace_seconds
from common.services.service_volumes import name_on_node
from manager.data.restores.placement import (
    Placed,
    Placement,
    node_wait_ends_at,
    recognize_successors,
    skip_spare_copies,
)
from manager.data.restores.queries import clone_target, user_restores
from manager.data.restores.resumed_tasks import resumed_tasks
from manager.store.changes import Change, Delete, Update
from manager.store.decision import Decision, soonest
from manager.store.state import State
from manager.volumes.claims import is_missing
from manager.volumes.histories import history_id, records_histories, restored, with_standby_of
from manager.volumes.locks import nodes_of_restore, running_users

FETCHES_PER_NODE_MAX: Final = 2
CHANGES_PER_LOOK_MAX: Final = 100
"""So that a decision is one entry; the next look follows from its changes."""
STALL_SECONDS: Final = 3600.0
"""How long a volume may be fetched or installed without any progress."""
STOPPING_SECONDS_MAX: Final = 600.0
"""How long tasks may take to stop beyond their grace period, and running jobs to finish."""
RETRY_SECONDS: Final = 2.0
RETRY_SECONDS_MAX: Final = 300.0
FAILURES_UNTIL_BLOCKED: Final = 2
KEPT_SECONDS: Final = 7 * 24 * 3600.0
"""How long an ended restore is kept. Nodes that join in that time still inherit labels."""
KEPT_MAX: Final = 32
CANCELLED: Final = "it was cancelled"


def advance(state: State, restore: Restore, now: float) -> Decision:
    """The next transitions of a restore and its volumes."""
    if changes := recognize_successors(state, restore):
        return Decision(changes=changes)
    volumes = sorted(state.restore.volumes_of(restore.id), key=lambda one: (one.name, one.id))
    if not restore.is_active:
        return _after_the_end(state, restore, volumes, now)
    if all(volume.is_finished for volume in volumes):
        return Decision(changes=(Update(object=replace(restore, ended_at=now, environment={})),))
    if restore.node_wait_seconds and node_wait_ends_at(state, restore) <= now:
        return Decision(changes=(Update(object=replace(restore, node_wait_seconds=0.0)),))
    if restore.is_swarm and (
        again := tuple(islice(_lost_again(state, volumes), CHANGES_PER_LOOK_MAX))
    ):
        return Decision(changes=again)
    look = _Look(state, restore, volumes, now)
    decision = look.decide() if restore.is_swarm else look.decide_together()
    return replace(decision, changes=decision.changes or skip_spare_copies(state, restore))


def fail(restore: Restore, error: str, now: float) -> Change:
    """Ends a restore of single volumes. That releases its locks, and the loop then withdraws its volumes."""
    return Update(object=replace(restore, ended_at=now, error=error, environment={}))


def stop_deadline(task: Task, since: float) -> float:
    """When an operation gives up waiting for a task that it has told to stop at that time."""
    return since + stop_grace_seconds(task.spec.container_spec) + STOPPING_SECONDS_MAX


def finished(volume: VolumeRestore, phase: RestorePhase) -> VolumeRestore:
    """The volume in a final phase."""
    volume = replace(volume, may_be_installed=_may_have_changed(volume))
    return replace(volume, phase=phase, waits_for="", is_blocked=False)


def _may_have_changed(volume: VolumeRestore) -> bool:
    """An agent that reports an error has not installed the volume."""
    return volume.may_be_installed and not volume.progress.error


def _closed(volume: VolumeRestore) -> VolumeRestore:
    """A volume of an ended restore, without its key."""
    volume = replace(volume, source=volume.source and replace(volume.source, key=""))
    return volume if volume.is_finished else finished(volume, RestorePhase.FAILED)


def _lost_again(state: State, volumes: Sequence[VolumeRestore]) -> Iterator[Change]:
    """Restores a volume once more if its node was removed before the rest of its group arrived."""
    waiting = {volume.group for volume in volumes if not volume.is_finished}
    for volume in volumes:
        is_lost = volume.phase is RestorePhase.DONE and volume.node_id not in state.nodes
        if is_lost and volume.group in waiting:
            if (copy := state.volumes.copy(volume.name, volume.node_id)) is not None:
                yield Delete(table="volume", id=copy.id)
            again = replace(volume, phase=RestorePhase.WAITING, progress=RestoreProgress())
            yield Update(object=again)


def _after_the_end(
    state: State, restore: Restore, volumes: Sequence[VolumeRestore], now: float
) -> Decision:
    if left := [after for one in volumes if (after := _closed(one)) != one][:CHANGES_PER_LOOK_MAX]:
        return Decision(changes=tuple(Update(object=volume) for volume in left))
    recovery = state.recoveries.get(restore.recovery_id)
    if recovery is not None and recovery.is_active:
        return Decision(look_again_at=max(restore.ended_at + KEPT_SECONDS, now + STALL_SECONDS))
    later = sum(one.created_at > restore.created_at for one in user_restores(state))
    if now < restore.ended_at + KEPT_SECONDS and later < KEPT_MAX:
        return Decision(look_again_at=restore.ended_at + KEPT_SECONDS)
    rows = [Delete(table="volume_restore", id=one.id) for one in volumes[:CHANGES_PER_LOOK_MAX]]
    return Decision(changes=tuple(rows) or (Delete(table="restore", id=restore.id),))


def _ahead_in_recovery(state: State, restore: Restore) -> Iterator[str]:
    """The node of each volume that the same recovery downloads first: its restores share the limit of a node."""
    recovery = state.recoveries.get(restore.recovery_id)
    for group in recovery.groups if recovery else ():
        if group.restore_id == restore.id:
            return
        if (other := state.restores.get(group.restore_id)) is not None and other.is_active:
            yield from (volume.node_id for volume in state.restore.volumes_of(other.id))


class _Look:
    """One look at an active restore."""

    def __init__(
        self, state: State, restore: Restore, volumes: Sequence[VolumeRestore], now: float
    ) -> None:
        self._state, self._restore, self._volumes, self._now = state, restore, volumes, now
        self._is_for_clone = clone_target(state, restore) is not None
        self._open = [volume for volume in volumes if not volume.is_finished]
        self._fetching = Counter(
            volume.node_id
            for volume in self._open
            if volume.is_assigned and volume.progress.stage is RestoreStage.FETCHING
        )
        self._fetching.update(_ahead_in_recovery(state, restore))
        self._due: float | None = None

    def decide(self, *, may_install: bool = True) -> Decision:
        """Advances each volume on its own."""
        changes: list[Change] = []
        placed = self._placed()
        for volume in self._open:
            if len(changes) >= CHANGES_PER_LOOK_MAX:
                break
            step = self._step(volume, placed.get(volume.group), may_install=may_install)
            changes += step
            if any(isinstance(one, Update) and isinstance(one.object, Task) for one in step):
                break  # another volume may have the same task, and an entry changes it only once
        if self._restore.node_wait_seconds:
            self._look_again(node_wait_ends_at(self._state, self._restore))
        return Decision(changes=tuple(changes), look_again_at=self._due)

    def decide_together(self) -> Decision:
        """Stages all volumes, then stops their users, then installs them."""
        restore, now = self._restore, self._now
        is_committed = any(map(_may_have_changed, self._volumes))
        # A retry would give one volume of a clone another instant than the others.
        may_retry = is_committed and not self._is_for_clone
        for volume in self._open:
            is_lost = volume.node_id not in self._state.nodes
            error = self._failure(volume) or self._relocation(volume)
            if error and (is_lost or not may_retry):
                return Decision(changes=(fail(restore, f"volume {volume.name}: {error}", now),))
        if is_committed:
            return self.decide()
        if any(one.progress.stage is RestoreStage.FETCHING for one in self._open):
            # An agent that has restarted downloads again: the services can run meanwhile.
            released = (Update(object=replace(restore, stopped_at=0.0)),)
            return (
                Decision(changes=released) if restore.stopped_at else self.decide(may_install=False)
            )
        users = [task for volume in self._open for task in self._users(volume)]
        if not restore.stopped_at:
            return self._stop(users)
        if not users:
            return self.decide()
        deadline = partial(stop_deadline, since=restore.stopped_at)
        task = min(users, key=deadline)
        return self._wait_for(task, deadline(task), "has not stopped")

    def _stop(self, users: Collection[Task]) -> Decision:
        """Neither a job, which may be a migration, nor a backup of the volume is interrupted."""
        if any(map(self._is_being_saved, self._open)):
            return Decision()  # the backup has its own deadlines
        if job := next((task for task in users if self._is_job(task)), None):
            staged_at = max(volume.updated_at for volume in self._open)
            return self._wait_for(job, staged_at + STOPPING_SECONDS_MAX, "is still running")
        stopped = Update(object=replace(self._restore, stopped_at=self._now))
        return Decision(changes=(stopped, *self._with_present_users()))

    def _wait_for(self, task: Task, deadline: float, what: str) -> Decision:
        if self._now < deadline:
            changes = tuple(self._with_present_users())
            return Decision(changes=changes, look_again_at=deadline)
        error = f"a task of service {task.service_name} {what}"
        return Decision(changes=(fail(self._restore, error, self._now),))

    def _with_present_users(self) -> Iterator[Change]:
        """The orchestrator finds a lock by the names of the services."""
        for volume in self._open:
            names = {task.service_name for task in self._users(volume)}.union(volume.services)
            if len(names) > len(volume.services):
                yield Update(object=replace(volume, services=tuple(sorted(names))))

    def _relocation(self, volume: VolumeRestore) -> str:
        copy = self._state.volumes.copy(volume.name, volume.node_id)
        replaces_stale = bool(self._restore.recovery_id) or self._is_for_clone
        is_moved = copy is not None and bool((copy.stale and not replaces_stale) or copy.move_id)
        return "it has been moved to another node meanwhile" if is_moved else ""

    def _is_being_saved(self, volume: VolumeRestore) -> bool:
        parts = self._state.backup.assigned_to(volume.node_id)
        return any(saved.name == volume.name for part in parts for saved in part.volumes)

    def _is_job(self, task: Task) -> bool:
        service = self._state.services.get(task.service_id)
        return service is not None and service.job_status is not None

    def _users(self, volume: VolumeRestore) -> list[Task]:
        nodes = nodes_of_restore(self._state, volume)
        return [one for key in nodes for one in running_users(self._state, key, (volume.name,))]

    def _look_again(self, at: float) -> None:
        self._due = soonest(self._due, at)

    # --------------------------------------------------------------------------------- one volume

    def _placed(self) -> dict[str, Placed]:
        """By group, for those with a volume that has a source and no node."""
        nodes = self._state.nodes
        needy = {one.group for one in self._open if one.source and one.node_id not in nodes}
        if not needy or not self._restore.is_swarm:
            return {}
        groups: dict[str, list[VolumeRestore]] = defaultdict(list)
        for volume in self._volumes:
            if volume.group in needy:
                groups[volume.group].append(volume)
        placement = Placement(self._state, self._restore, self._volumes)
        claimed_first = sorted(groups.items(), key=lambda item: not item[1][0].users)
        placed, count = dict[str, Placed](), 0
        # Every group gets a node of its own, if it can, before any takes that of another.
        for only_own in (True,) if self._restore.node_wait_seconds else (True, False):
            for key, group in claimed_first:
                if key in placed and placed[key].node_id:
                    continue
                found = placement.place(group, only_own=only_own)
                if found.node_id or not only_own or self._restore.node_wait_seconds:
                    placed[key] = found
                count += bool(found.node_id)
                if count == CHANGES_PER_LOOK_MAX:
                    return placed
        return placed

    def _step(
        self, volume: VolumeRestore, placed: Placed | None, *, may_install: bool
    ) -> list[Change]:
        if not volume.is_assigned:
            after = self._waiting(volume, placed)
        elif error := self._failure(volume):
            after = self._retried(volume, error)
        elif volume.phase is RestorePhase.INSTALLING:
            return list(self._completion(volume))
        elif may_install and volume.progress.stage is not RestoreStage.FETCHING:
            after = replace(volume, phase=RestorePhase.INSTALLING, may_be_installed=True)
        else:
            after = volume
        return [] if after is volume or after == volume else [Update(object=after)]

    def _failure(self, volume: VolumeRestore) -> str:
        node = self._state.nodes.get(volume.node_id)
        if node is None:
            return "its node was removed"
        if is_down(node):
            return f"node {node_name(node)} is down"
        if volume.progress.error:
            return f"{node_name(node)}: {volume.progress.error}"
        is_staged = volume.progress.stage is RestoreStage.STAGED
        if not volume.is_assigned or (is_staged and volume.phase is RestorePhase.FETCHING):
            return ""  # it waits for the others
        if self._now >= volume.updated_at + STALL_SECONDS:
            return f"node {node_name(node)} has made no progress for {STALL_SECONDS:g} seconds"
        self._look_again(volume.updated_at + STALL_SECONDS)
        return ""

    def _retried(self, volume: VolumeRestore, error: str) -> VolumeRestore:
        delay = backoff_seconds(RETRY_SECONDS, RETRY_SECONDS_MAX, volume.failures)
        failed = replace(
            volume,
            phase=RestorePhase.WAITING,
            failures=volume.failures + 1,
            retry_at=self._now + delay,
            error=error,
            may_be_installed=_may_have_changed(volume),
            progress=RestoreProgress(),
        )
        return self._after_failure(failed)

    def _after_failure(self, volume: VolumeRestore) -> VolumeRestore:
        self._look_again(volume.retry_at)
        is_blocked = volume.failures >= FAILURES_UNTIL_BLOCKED
        return self._waits(volume, f"{volume.error}; it will be retried", is_blocked=is_blocked)

    def _waiting(self, volume: VolumeRestore, placed: Placed | None) -> VolumeRestore:
        if volume.source is None:
            return self._waits(volume, volume.error, is_blocked=True)
        if volume.node_id in self._state.nodes:
            return self._on_its_node(volume)
        if placed is None:  # it is placed in a later look
            return volume
        if volume.node_id != placed.node_id:
            volume = replace(volume, node_id=placed.node_id)
        if placed.node_id:
            return self._on_its_node(volume)
        return self._waits(volume, placed.waits_for, is_blocked=placed.is_blocked)

    def _on_its_node(self, volume: VolumeRestore) -> VolumeRestore:
        node = self._state.nodes[volume.node_id]
        host = node_name(node)
        if volume.name_template:
            volume = replace(volume, name=name_on_node(volume.name_template, node) or volume.name)
        if is_down(node):
            why = (
                f"node {host} is down: bring it back, or give it up with `swarmctl node rm {host}`"
            )
            return self._waits(volume, why, is_blocked=True)
        if self._now < volume.retry_at:
            return self._after_failure(volume)
        is_local = volume.source is not None and volume.source.local is not None
        if self._fetching[node.id] >= FETCHES_PER_NODE_MAX and not is_local:  # those start together
            return self._waits(volume, f"node {host} is restoring other volumes first")
        self._fetching[node.id] += 1
        started = replace(volume, phase=RestorePhase.FETCHING, attempt=volume.attempt + 1)
        return replace(started, waits_for="", is_blocked=False)

    def _waits(self, volume: VolumeRestore, why: str, *, is_blocked: bool = False) -> VolumeRestore:
        if is_blocked and self._restore.is_swarm:
            why += f". To start without the data, run `{skip_command(self._restore, volume)}`"
        is_known = (volume.waits_for, volume.is_blocked) == (why, is_blocked)
        return volume if is_known else replace(volume, waits_for=why, is_blocked=is_blocked)

    def _completion(self, volume: VolumeRestore) -> Iterator[Change]:
        """The slots claim the copy in the entry that releases their tasks."""
        state = self._state
        copy = state.volumes.copy(volume.name, volume.node_id)
        is_reported = copy is not None and copy.facts is not None and not is_missing(copy)
        if copy is None or not is_reported or volume.progress.stage is not RestoreStage.INSTALLED:
            return
        users = (user for user in volume.users if state.volumes.claimed(copy.name, user) is None)
        after, history = copy, restored(state, volume)
        if records_histories(state) and history_id(copy) != history.id:
            after = replace(
                copy, history=history
            )  # agents of release 0.2.0 do not name the restore
        if self._restore.is_swarm:
            after = with_standby_of(after, volume)
            yield Update(object=replace(after, users=(*copy.users, *users), stale=None))
            yield from resumed_tasks(state, volume, self._now)
        elif after is not copy:
            yield Update(object=after)
        yield Update(object=replace(finished(volume, RestorePhase.DONE), error=""))


def skip_command(restore: Restore, volume: VolumeRestore) -> str:
    """The command with which a swarm restore gives up a volume."""
    lost = next(one.name for one in restore.lost_nodes if one.id == volume.lost_node_id)
    return f"swarmctl backup restore --resume --skip {volume.name}@{lost}"
