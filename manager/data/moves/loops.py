"""The controllers of volume moves: which keys a change touches. The decisions are loaded with the first volume."""

from collections.abc import Iterable

from common.model.node import Node
from common.model.service import Service
from common.model.task import Task, TaskState
from common.model.volume import VolumeCopy, VolumeMove
from common.services.service_volumes import mounts_volumes
from manager.store.decision import Decision, NewId
from manager.store.indexes import group_key
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.assignments import copies_of_changed_service

GATHER_SETTLE_SECONDS = 0.25
"""Most tasks have been assigned by then."""


class EvacuationLoop:
    """Moves volumes away from drained and unsuitable nodes; its key is a node id."""

    name = "volume evacuation"
    kinds = (Node, Service, Task, VolumeCopy)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All nodes with volumes."""
        return [node_id for node_id in state.nodes if state.volumes.on_node(node_id)]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A node with volumes, and the nodes of a service's volumes."""
        if not state.copies and not isinstance(changed.old or changed.new, VolumeCopy):
            return ()
        match changed.new or changed.old:
            case Node(id=node_id):
                return (node_id,) if state.volumes.on_node(node_id) else ()
            case VolumeCopy() as copy:
                return (copy.node_id,) if copy.users or copy.blocked else ()
            case Task(node_id=node_id, status=status) as task:  # a job may have been in the way
                has_ended = status.state > TaskState.RUNNING and mounts_volumes(task.spec)
                service = state.services.get(task.service_id) if has_ended else None
                is_job = has_ended and (service is None or service.job_status is not None)
                return (node_id,) if is_job and state.volumes.on_node(node_id) else ()
            case _:
                return sorted({copy.node_id for copy in copies_of_changed_service(state, changed)})

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Plans the moves from one node."""
        from manager.data.moves import planner  # noqa: PLC0415 - only with volumes

        node = state.nodes.get(key)
        return Decision() if node is None else planner.evacuate(state, node, now, new_id)


class GatheringLoop:
    """Brings together volumes that a waiting task shares with other services; its key is a service id."""

    name = "volume gathering"
    kinds = (Task,)
    settle_seconds = GATHER_SETTLE_SECONDS

    def keys(self, state: State) -> Iterable[str]:
        """All services with volumes."""
        return [one.id for one in state.services.values() if mounts_volumes(one.spec.task_template)]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: ARG002 - a Loop's
        """The service of a task with volumes that the scheduler could not place."""
        task = changed.new
        if not isinstance(task, Task) or task.status.state is not TaskState.PENDING:
            return ()
        return (task.service_id,) if task.status.err and mounts_volumes(task.spec) else ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Plans a move for one service."""
        from manager.data.moves import planner  # noqa: PLC0415 - only with volumes

        service = state.services.get(key)
        return Decision() if service is None else planner.gather(state, service, now, new_id)


class ColocationLoop:
    """Brings the volumes of a protected stack's group to one node; its key is a ``group_key``."""

    name = "volume colocation"
    kinds = (Service, VolumeCopy)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All groups."""
        return sorted({group_key(service) for service in state.services.values()} - {""})

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The group that a service has joined, and those of a copy's users. A split one is looked at regularly."""
        old, new = changed.old, changed.new
        if isinstance(new, Service):
            is_same = (
                isinstance(old, Service)
                and old.spec is new.spec
                and old.protection == new.protection
            )
            return () if is_same or not group_key(new) else (group_key(new),)
        if not isinstance(new, VolumeCopy) or (
            isinstance(old, VolumeCopy) and old.users == new.users
        ):
            return ()
        services = filter(None, map(state.service_named, {user.service for user in new.users}))
        return sorted(set(map(group_key, services)) - {""})

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Plans the moves of one group."""
        from manager.data.moves import colocation  # noqa: PLC0415 - only with protection

        return colocation.colocate(state, key, now, new_id)


class MoveLoop:
    """Advances moves; its key is the id of a move."""

    name = "volume moves"
    kinds = (Node, Service, Task, VolumeCopy, VolumeMove)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All moves."""
        return list(state.moves)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The moves of a volume; the active moves of a node, of its tasks and of a service's volumes."""
        if not state.moves:
            return ()
        moves: Iterable[VolumeMove]
        match changed.new or changed.old:
            case VolumeMove() as move:
                is_new = changed.old is None
                return (
                    [one.id for one in state.volumes.moves_of(move.volumes[0])]
                    if is_new
                    else (move.id,)
                )
            case Node(id=node_id) | Task(node_id=node_id) | VolumeCopy(node_id=node_id):
                moves = state.volumes.moves_of_node(node_id)
            case _:
                copies = copies_of_changed_service(state, changed)
                return [copy.move_id for copy in copies if copy.move_id]
        return [move.id for move in moves if move.is_active]

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Decides about one move."""
        from manager.data.moves import transitions  # noqa: PLC0415 - only with moves

        move = state.moves.get(key)
        return Decision() if move is None else transitions.advance(state, move, now)
