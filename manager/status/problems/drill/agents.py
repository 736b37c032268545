"""The model of the remaining agents: they do at once what they are assigned, and report it as real ones do.

They make no syncs, backups or restores: no service waits for those after the loss of a node.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from common.model.node import NodeState
from common.model.standby import Standby
from common.model.task import Task, TaskState, TaskStatus, may_run
from common.model.volume import MovePhase, MoveProgress, TransferStage, VolumeFacts, VolumeMove
from common.protocol.volume_messages import VolumeInventory
from manager.dispatcher.progress_reports import move_updates, standby_updates
from manager.dispatcher.status_writer import StatusUpdate
from manager.dispatcher.volume_reports import inventory_updates
from manager.store.changes import ObserveTask, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed


class ModelAgents:
    """A ``Loop``; its key is the id of a task, a standby or a move."""

    name = "model agents"
    kinds = (Task, Standby, VolumeMove)
    settle_seconds = 0.0

    def __init__(self, lost_id: str, why_no_image: Callable[[Task], str]) -> None:
        self._lost_id, self._why_no_image = lost_id, why_no_image

    def keys(self, state: State) -> Iterable[str]:
        """The work that is in progress."""
        tasks = (task.id for task in state.tasks.values() if _next_state(task))
        return [*tasks, *state.standbys, *state.moves]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: ARG002 - a Loop's
        """The object itself."""
        new = changed.new
        return () if new is None or (isinstance(new, Task) and not _next_state(new)) else (new.id,)

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """The next report."""
        if (task := state.tasks.get(key)) is not None:
            return self._run(task, now) if self._works(state, task.node_id) else Decision()
        updates: Iterable[StatusUpdate] = ()
        if (standby := state.standbys.get(key)) and self._works(state, standby.target_id):
            if (
                standby.source_id in ("", self._lost_id)
                and (after := _without_source(standby)) != standby
            ):
                return Decision(changes=(Update(object=after),))
            updates = _activate(state, standby, now)
        move = state.moves.get(key)
        if move and self._works(state, move.source_id) and self._works(state, move.target_id):
            is_last = move.phase is MovePhase.SYNCING
            stage = TransferStage.INSTALLED if is_last else TransferStage.COPIED
            updates = move_updates(state, move.target_id, {key: MoveProgress(stage=stage)})
        return Decision(changes=tuple(filter(None, (one.change(state) for one in updates))))

    def _works(self, state: State, node_id: str) -> bool:
        node = None if node_id == self._lost_id else state.nodes.get(node_id)
        return node is not None and node.status.state is NodeState.READY

    def _run(self, task: Task, now: float) -> Decision:
        if (reached := _next_state(task)) is None:
            return Decision()
        needs_image = task.status.state < TaskState.READY <= reached <= TaskState.RUNNING
        error = self._why_no_image(task) if needs_image else ""
        if error == task.status.err != "":
            return Decision()
        # A real task would be rejected, and so would each successor: nodes share the images that they have.
        status = TaskStatus(
            state=TaskState.PREPARING if error else reached,
            timestamp=now,
            err=error,
            acknowledged_lease=task.lease.number if task.lease else 0,
        )
        return Decision(
            changes=(ObserveTask(task_id=task.id, node_id=task.node_id, status=status),)
        )


def _next_state(task: Task) -> TaskState | None:
    if not may_run(task):
        return None
    if task.desired_state >= TaskState.SHUTDOWN:
        return TaskState.SHUTDOWN
    if task.status.state is TaskState.RUNNING:
        return None if task.job_iteration is None else TaskState.COMPLETE
    wanted = min(task.desired_state, TaskState.RUNNING)
    return wanted if task.status.state < wanted else None


def _without_source(standby: Standby) -> Standby:
    """Its last grant ends no later than the leader's lease, for which the fence waits anyway."""
    if (pair := standby.pair) is None:
        return standby
    status = replace(
        pair.status, is_linked=False, fenced_id=pair.terms.id if pair.terms.is_revoked else ""
    )
    return replace(standby, pair=replace(pair, status=status))


def _activate(state: State, standby: Standby, now: float) -> Iterator[StatusUpdate]:
    activation, node_id = standby.activation, standby.target_id
    if activation is None or standby.target.ended_id == activation.id:
        return
    volumes = {one.name: one.facts for one in state.volumes.on_node(node_id) if one.facts}
    for name in activation.replaced:
        volumes[name] = VolumeFacts(name=name, created_at=now, has_data=True, restore_id=standby.id)
    yield from inventory_updates(state, node_id, VolumeInventory(volumes=tuple(volumes.values())))
    report = replace(standby.target, ended_id=activation.id, error="")
    yield from standby_updates(state, node_id, {standby.id: report})
