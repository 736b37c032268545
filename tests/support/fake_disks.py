"""The volumes of pretended agents: rows on disks, inventories and moves, through the manager's real messages."""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import sha256

from common.errors import ConflictError
from common.features import PAIRS, PROTECTION, VOLUMES, supports
from common.model.cluster import Cluster
from common.model.node import Node, NodeState
from common.model.read_check import ReadCheck, ReadResult
from common.model.restore import VolumeRestore
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.model.task import Task, TaskState
from common.model.volume import (
    Comparison,
    MovePhase,
    MoveProgress,
    TransferStage,
    VolumeCopy,
    VolumeFacts,
    VolumeMove,
)
from common.protocol.volume_messages import AssignedMove, Leftovers, VolumeInventory
from common.services.service_volumes import volumes_on_node
from manager.dispatcher.progress_reports import move_updates
from manager.dispatcher.volume_reports import (
    comparison_updates,
    inventory_updates,
    leftover_updates,
    read_check_updates,
)
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.assignments import affected_nodes, assigned_comparison, volume_assignments
from manager.volumes.claims import tracks_volumes
from worker.volumes.assigned import AssignedVolumes
from worker.volumes.deletion import kept_suffix
from worker.volumes.volume import Volume

LOOK_SECONDS = 1.0


@dataclass
class FakeVolume:
    created_at: float
    rows: list[str] = field(default_factory=list)
    move_id: str = ""
    options_digest: str = ""
    is_missing: bool = False
    is_outdated: bool = False
    restore_id: str = ""
    is_damaged: bool = False
    is_unreadable: bool = False
    changed_at: float = 0.0
    activated_digest: str = ""
    failure: str = ""
    stack: str = ""
    clone_id: str = ""


def digest_of(rows: list[str]) -> str:
    return sha256(repr(rows).encode()).hexdigest()


class FakeDisks:
    """A loop over nodes. A move copies for ``copy_seconds``, and synchronizes for ``sync_seconds``."""

    name = "pretended disks"
    kinds = (Cluster, Node, Service, Task, VolumeCopy, VolumeMove, VolumeRestore, ReadCheck)
    settle_seconds = 0.0

    def __init__(self) -> None:
        self.disks: dict[str, dict[str, FakeVolume]] = {}
        self.copy_seconds, self.sync_seconds = 10.0, 1.0
        self.errors: dict[str, tuple[MovePhase, str]] = {}
        """By target: its moves fail in this phase."""
        self.assigned = defaultdict[str, AssignedVolumes](AssignedVolumes)
        """By node: the agent's real memory of stale marks and history notes."""
        self.creates_volumes = True
        """For each task that has a container by its status, which a rollback makes untrue."""
        self.silent: set[str] = set()
        """Nodes that do nothing although they are Ready, as between the death of a host and its detection."""
        self._nodes: dict[str, Node] = {}
        self.clock_errors: dict[str, float] = defaultdict(float)
        """How far each node's wall clock is ahead."""
        self._since: dict[tuple[str, MovePhase], float] = {}

    def of(self, node_id: str) -> dict[str, FakeVolume]:
        return self.disks.setdefault(node_id, {})

    def mount(self, task: Task, now: float) -> list[tuple[str, FakeVolume]]:
        """The task's volumes on its node, which are created if necessary."""
        disk, now = self.of(task.node_id), now + self.clock_errors[task.node_id]
        volumes = volumes_on_node(task, self._nodes.get(task.node_id))
        for volume in volumes:
            new = FakeVolume(created_at=now, options_digest=volume.options_digest)
            disk.setdefault(volume.name, replace(new, stack=volume.labels.get(STACK_LABEL, "")))
            if volume.writes and task.status.state is TaskState.RUNNING:
                with suppress(ConflictError):  # a real agent would not have started it
                    self.assigned[task.node_id].note_writer(volume.name)
        return [(volume.name, disk[volume.name]) for volume in volumes]

    def install(self, node_id: str, name: str, volume: FakeVolume, keeps_as: str = "") -> None:
        """Replaces a volume. With ``keeps_as``, its data is set aside under that name."""
        disk, assigned = self.of(node_id), self.assigned[node_id]
        if keeps_as and name in disk and disk[name].rows:
            assert keeps_as not in disk
            disk[keeps_as] = FakeVolume(created_at=disk[name].created_at, rows=disk[name].rows)
            assigned.note_set_aside(keeps_as)
        disk[name] = volume
        assigned.note_created(Volume(name=name, created_at=volume.created_at))
        if volume.restore_id and node_id in self._nodes and supports(self._nodes[node_id], PAIRS):
            assigned.note_activated(name)

    def remove(self, node_id: str, name: str) -> None:
        self.of(node_id).pop(name, None)
        self.assigned[node_id].note_removed(name)

    def assign(self, state: State, node_id: str) -> AssignedVolumes:
        """Delivers the node's assignments."""
        assigned = self.assigned[node_id]
        assigned.assign(node_id, volume_assignments(state, node_id), self.of(node_id))
        return assigned

    def missing(self, node_id: str) -> list[str]:
        """The volumes that only a rolled back state expects on the node."""
        held = self.assigned[node_id].held
        return [name for name in held if not held[name] and name not in self.of(node_id)]

    def keys(self, state: State) -> Iterable[str]:
        return list(state.nodes)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        match changed.new or changed.old:
            case Task(node_id=node_id) | VolumeRestore(node_id=node_id) | Node(id=node_id):
                return (node_id,)
            case _:
                return sorted(affected_nodes(state, changed))

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        node = state.nodes.get(key)
        if node is None or node.status.state is not NodeState.READY or key in self.silent:
            return Decision()
        self._nodes[key] = node
        for task in state.tasks_of_node(key) if self.creates_volumes else ():
            if TaskState.READY <= task.status.state <= TaskState.RUNNING:
                self.mount(task, now)
        if not (tracks_volumes(state) and supports(node, VOLUMES)):
            return Decision()
        assigned = self.assign(state, key)
        for name in assigned.expired():
            self.remove(key, name)
        moves = [move for move in assigned.moves.values() if move.target_id == key]
        progress = {move.id: found for move in moves if (found := self._step(state, move, now))}
        updates = inventory_updates(state, key, self._inventory(key))
        updates = updates or move_updates(state, key, progress)
        if not updates and supports(node, PROTECTION):
            updates = self._evidence(state, key)
        changes = tuple(update.change(state) for update in updates)
        return Decision(changes=changes, look_again_at=now + LOOK_SECONDS if progress else None)

    def _evidence(self, state: State, node_id: str) -> list:
        checks = volume_assignments(state, node_id).read_checks if state.read_checks else ()
        results = {one.id: self._read(node_id, one) for one in checks}
        leftovers = {volume.move_id for volume in self.of(node_id).values()}
        wanted = [
            (copy.id, job)
            for copy in state.volumes.on_node(node_id)
            if (job := assigned_comparison(state, copy))
        ]
        compared = {key: found for key, job in wanted if (found := self._compare(node_id, job))}
        return [
            *comparison_updates(state, node_id, compared),
            *read_check_updates(state, node_id, results),
            *leftover_updates(state, node_id, leftovers),
        ]

    def _compare(self, node_id: str, assigned) -> Comparison | None:
        volume = self.of(node_id).get(assigned.name)
        if volume is None or volume.is_unreadable:
            return None
        if digest_of(volume.rows) == assigned.digest:
            return Comparison.EQUAL
        is_later = volume.changed_at > assigned.synced_at
        return Comparison.WRITTEN_LATER if is_later else Comparison.UNEXPLAINED

    def _read(self, node_id: str, check) -> ReadResult:
        disk, volumes = self.of(node_id), check.volumes
        for name, created_at in volumes.items():
            if name not in disk or disk[name].is_missing or disk[name].created_at != created_at:
                return ReadResult(error=f"volume {name} is missing, or was replaced")
            if (
                name in check.unchanged_since
                and disk[name].changed_at > check.unchanged_since[name]
            ):
                return ReadResult(error=f"volume {name}: it has changed since its last sync")
            if disk[name].is_unreadable:
                return ReadResult(error=f"volume {name}: Input/output error")
        return ReadResult(empty=tuple(name for name in volumes if not disk[name].rows))

    def _inventory(self, node_id: str) -> VolumeInventory:
        assigned = self.assigned[node_id]
        missing = dict.fromkeys(self.missing(node_id), FakeVolume(0.0, is_missing=True))
        return VolumeInventory(
            volumes=tuple(
                VolumeFacts(
                    name=name,
                    created_at=volume.created_at,
                    has_data=bool(volume.rows),
                    options_digest=volume.options_digest,
                    is_missing=volume.is_missing,
                    is_outdated=volume.is_outdated or assigned.is_outdated(name),
                    move_id=volume.move_id,
                    restore_id=volume.restore_id,
                    is_damaged=volume.is_damaged,
                    failure=volume.failure,
                    stack=volume.stack,
                    clone_id=volume.clone_id,
                    activated_digest=volume.activated_digest,
                    is_unwritten=name in assigned.unwritten,
                    sealed_at=assigned.unwritten.get(name, 0.0),
                    history_note=assigned.history_note(name, volume.created_at),
                )
                for name, volume in (self.of(node_id) | missing).items()
            )
        )

    def _step(self, state: State, move: AssignedMove, now: float) -> MoveProgress | None:
        disk = self.of(move.target_id)
        installed = [name for name, volume in disk.items() if volume.move_id == move.id]
        if move.phase in (MovePhase.DONE, MovePhase.FAILED):
            for name in installed:
                self._end_move(state, move, name, now)
            return None
        phase, error = self.errors.get(move.target_id, (None, ""))
        if phase is move.phase:
            return MoveProgress(error=error)
        seconds = now - self._since.setdefault((move.id, move.phase), now)
        if move.phase is MovePhase.COPYING and seconds < self.copy_seconds:
            return MoveProgress()
        sender = state.nodes.get(move.source_id)
        is_source_up = sender is not None and sender.status.state is NodeState.READY
        if move.phase is not MovePhase.SYNCING or seconds < self.sync_seconds or not is_source_up:
            return MoveProgress(
                stage=TransferStage.INSTALLED if installed else TransferStage.COPIED
            )
        return (
            MoveProgress(stage=TransferStage.INSTALLED) if installed else self._install_moved(move)
        )

    def _end_move(self, state: State, move: AssignedMove, name: str, now: float) -> None:
        volume = self.of(move.target_id)[name]
        if move.phase is MovePhase.DONE:
            volume.move_id = ""
            return
        # What was taken from a standby returns to it.
        asks = supports(state.nodes[move.target_id], PROTECTION) and not move.standby_id
        leftovers = move.leftovers if asks else Leftovers.DELETE
        if leftovers is Leftovers.KEEP and volume.rows:
            kept = replace(volume, move_id="", restore_id=move.id)
            self.install(move.target_id, name + kept_suffix("leftover", now), kept)
        if leftovers is not Leftovers.WAIT:
            self.remove(move.target_id, name)

    def _install_moved(self, move: AssignedMove) -> MoveProgress:
        disk = self.of(move.target_id)
        for name in move.volumes:
            source = self.of(move.source_id).get(name)
            if source is None or source.is_missing:
                return MoveProgress(error=f"no such volume: {name}")
            is_taken = name in disk and disk[name].rows
            keeps_as = move.keeps_as.get(name, "")
            if is_taken and not keeps_as and not self.assigned[move.target_id].is_replaceable(name):
                return MoveProgress(error=f"volume {name} already exists and is not empty")
            moved = replace(source, rows=list(source.rows), move_id=move.id, restore_id="")
            self.install(move.target_id, name, moved, keeps_as)
        return MoveProgress(stage=TransferStage.INSTALLED)
