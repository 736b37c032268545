"""Containers that append rows to fake disks, and a model of which rows must be where.

Rows are unique and never removed, so a copy that has the last row of another has all its data.
"""

import json
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from common.model.node import NodeState
from common.model.recovery import Recovery
from common.model.service import Outcome
from common.model.task import Task, TaskState
from common.services.jobs import last_run
from tests.support.fake_backups import FakeBackups
from tests.support.restoring import names_of
from tests.support.world import World, container_of, steady

S = TaskState


@dataclass(frozen=True)
class Promise:
    """What the plan of a recovery has said about a volume."""

    at_least: list[str]
    lost: list[str]
    """A backup can have more, if a rollback has forgotten that the volume moved on."""

    def is_kept_by(self, rows: list[str]) -> bool:
        return len(rows) >= len(self.at_least) and rows[: len(self.lost)] == self.lost[: len(rows)]


class DataModel:
    """The behaviour of the agents, and the invariants."""

    def __init__(self) -> None:
        self.world: World
        self.backups: FakeBackups
        self.log: list[str] = []
        self.faults: list[str] = []
        self.containers: dict[str, Task] = {}
        """Those that run, whatever the managers think."""
        self.off: set[str] = set()
        self.acknowledged = defaultdict[str, list[str]](list)
        """By volume: the rows that its next writer must find."""
        self.accepted = defaultdict[str, list[list[str]]](list)
        """By volume: what it may find instead, because of a decision of the user."""
        self._forgotten: set[str] = set()
        """The volumes that only hosts that are off know of."""
        self.promises: dict[tuple[str, str], Promise] = {}
        """By recovery and volume, until the switch."""
        self.snapshots: dict[str, list[str]] = {}
        self.given_up: set[str] = set()
        """The ids of histories."""
        self.pruned: set[str] = set()
        self._written_at: dict[str, float] = {}
        self._saved: dict[str, tuple[str, str]] = {}
        """The history and the last row of each snapshot that was ever restorable."""
        self._reachable: dict[str, set[str]] = {}

    def note(self, text: str) -> None:
        self.log.append(f"{self.world.clock.now():.1f} {text}")

    def fault(self, text: str) -> None:
        self.note(f"FAULT {text}")
        self.faults.append(text)

    def rows(self, node_id: str, name: str) -> list[str]:
        volume = self.world.disks.of(node_id).get(name)
        return list(volume.rows) if volume else []

    def writers(self, name: str) -> list[Task]:
        return [task for task in self.containers.values() if name in names_of(task)]

    # ---------------------------------------------------------------------------- the agents

    def __call__(self, task: Task, now: float) -> tuple[TaskState | None, float | None]:
        seen, again = steady(task, now)
        if task.service_name == "migrate":
            return (self._migrate(task) if seen is S.COMPLETE else seen), again
        if task.id in self.containers:
            if seen is S.SHUTDOWN:
                self._write(self.containers.pop(task.id))
        elif task.status.state is S.RUNNING:
            return S.FAILED, None
        elif seen in (S.READY, S.RUNNING):
            assigned = self.world.disks.assign(self.world.state, task.node_id)
            missing = self.world.disks.missing(task.node_id)
            if any(assigned.stale(name) or name in missing for name in names_of(task)):
                return S.REJECTED, None
            self.world.disks.mount(task, now)
            if seen is S.RUNNING and not self._start(task):
                return None, now + 1
        return seen, again

    def _start(self, task: Task) -> bool:
        """An agent waits for a stopping writer on its own node, and knows of no other."""
        self._stop_unassigned()
        for other in self.writers(names_of(task)[0]):
            is_stopping = (
                not (known := self.world.state.tasks.get(other.id))
                or known.desired_state > S.RUNNING
            )
            if other.node_id == task.node_id and is_stopping:
                return False
            self.fault(f"two writers: {names_of(task)} on {task.node_id} and {other.node_id}")
        self.note(f"  {task.service_name} starts on {task.node_id} with {names_of(task)}")
        self.containers[task.id] = task
        self._write(task)
        return True

    def _stop_unassigned(self) -> None:
        state = self.world.state
        for task in list(self.containers.values()):
            known = state.tasks.get(task.id)
            is_connected = state.nodes[task.node_id].status.state is NodeState.READY
            if is_connected and (known is None or known.node_id != task.node_id):
                del self.containers[task.id]

    def _migrate(self, task: Task) -> TaskState:
        self._stop_unassigned()
        for database in self.writers("data"):
            self._write(database, schema := container_of(task).args[0])
            self.note(f"  {schema} is applied on {database.node_id}")
            return S.COMPLETE
        return S.FAILED

    def write_everywhere(self) -> None:
        self._stop_unassigned()
        for task in self.containers.values():
            self._write(task)

    def _write(self, task: Task, text: str = "row") -> None:
        now = self.world.clock.now()
        for name, volume in self.world.disks.mount(task, now):
            if name in self._forgotten and self._is_first_record(name, task.node_id):
                self.accepted[name].append([])
            self._forgotten.discard(name)
            if volume.rows not in (self.acknowledged[name], *self.accepted.pop(name, ())):
                self.fault(
                    f"other data: {name} on {task.node_id} ends with {volume.rows[-1:]}, "
                    f"not {self.acknowledged[name][-1:]}"
                )
            volume.rows.append(f"{text} {name} {len(self._written_at)}")
            self._written_at[volume.rows[-1]] = now
            self.acknowledged[name] = list(volume.rows)

    def note_lost_log(self) -> None:
        """Nothing tells a volume from a new one if no record, no backup and no host that is up has it."""
        disks, saved = (
            self.world.disks.disks,
            {row for rows in self._read_backups() for row in rows},
        )
        self._forgotten = {
            name
            for name, rows in self.acknowledged.items()
            if not self.world.state.volumes.named(name)
            and saved.isdisjoint(rows)
            and not any(self.rows(key, name) for key in disks if key not in self.off)
        }

    def _is_first_record(self, name: str, node_id: str) -> bool:
        """Whether the copy was claimed before a host that has returned reported another."""
        copies = sorted(self.world.state.volumes.named(name), key=lambda one: one.created_at)
        return [one.node_id for one in copies[:1]] == [node_id]

    def switch_off(self, node_id: str) -> None:
        self.off.add(node_id)
        self.containers = {k: one for k, one in self.containers.items() if one.node_id != node_id}

    # ---------------------------------------------------------------------------- recoveries

    def expect(self, recovery: Recovery) -> None:
        for volume in (one for group in recovery.groups if group.is_open for one in group.volumes):
            lost = self.rows(recovery.node_id, volume.name)
            before = [row for row in lost if self._written_at[row] < volume.data_at]
            self.promises[recovery.id, volume.name] = Promise(before, lost)

    async def watch(self) -> None:
        async with self.world.store.watch(Recovery) as watch:
            async for committed in watch:
                for change in committed.changed:
                    if isinstance(change.new, Recovery):
                        self._check_recovery(change.new)

    def _check_recovery(self, recovery: Recovery) -> None:
        for group in recovery.groups:
            for volume in group.volumes if group.switched_at else ():
                if (promise := self.promises.pop((recovery.id, volume.name), None)) is None:
                    continue
                node_id = volume.source_id if group.move_id else group.target_id
                rows = self.rows(node_id, volume.name)
                self.note(f"  {volume.name} is switched to {node_id}")
                if volume.data_at and not promise.is_kept_by(rows):
                    self.fault(f"broken promise: {rows[-1:]}, not {promise.at_least[-1:]}")
                self.acknowledged[volume.name], self.accepted[volume.name] = rows, []
        if not recovery.is_active:
            self.note(f"  the recovery of {recovery.node_id} ends: {recovery.error or 'complete'}")
            names = {one.name for group in recovery.groups for one in group.volumes}
            if "data" in names and not recovery.error:
                self._check_schema()

    def _check_schema(self) -> None:
        """A release whose migration has not succeeded is not running."""
        migration = self.world.state.services["migrate"]
        wanted = migration.spec.task_template.container_spec.args[0]
        has_it = any(
            row.split()[0] >= wanted
            for row in self.acknowledged["data"]
            if row.startswith("schema")
        )
        if last_run(migration).outcome is Outcome.SUCCEEDED and not has_it:
            self.fault(f"old schema: the data lacks {wanted}")

    # --------------------------------------------------------------------------- last copies

    def check_copies(self) -> None:
        """Disks and backups are judged separately: the host with the other copy may be the next to be lost."""
        in_backups = {row for rows in self._read_backups() for row in rows}
        for history, row in self._saved.values():
            if row not in in_backups and history not in self.given_up:
                self.fault(f"last backup deleted: {row} of history {history}")
        on_disks = {
            node_id: {row for volume in disk.values() for row in volume.rows}
            for node_id, disk in self.world.disks.disks.items()
        }
        # A host that is off cannot stand in for a copy that is deleted.
        reachable = {key: rows for key, rows in on_disks.items() if key not in self.off}
        left = in_backups.union(
            self.pruned, *(on_disks[key] for key in {*reachable, *self._reachable})
        )
        gone = set().union(*self._reachable.values()) - left
        gone |= set(self._written_at).difference(left, *on_disks.values())
        if gone:
            self.fault(f"last copy deleted: {sorted(gone)[:3]}")
        self._reachable = reachable

    def _read_backups(self) -> Iterator[list[str]]:
        self.snapshots.clear()
        for repository in self.backups.storage.repositories.values():
            for snapshot, (name, content) in repository.files.items():
                if name == "_data":
                    self.snapshots[snapshot.id] = json.loads(content)
        for backup in self.world.state.backups.values():
            for one in backup.volumes if backup.is_restorable else ():
                if rows := self.snapshots.get(one.snapshot_id):
                    self._saved[one.snapshot_id] = one.history.id if one.history else "", rows[-1]
        return (rows for key, rows in self.snapshots.items() if key in self._saved)
