"""The controllers that keep claims, copies and read checks up to date: which keys a change touches."""

from collections.abc import Iterable
from functools import partial

from common.model.cluster import Cluster
from common.model.node import Node
from common.model.read_check import ReadCheck
from common.model.recovery import Recovery
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeCopy, VolumeMove
from common.services.service_volumes import mounts_volumes, volumes_of_task
from manager.store.decision import INLINE_TASKS_MAX, Decision, Deferred, NewId
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes import adoption, deletion
from manager.volumes.claims import tracks_volumes
from manager.volumes.placed_tasks import work_per_task

_ALL = ""
"""The key of the first adoption, which covers all services."""


class AdoptionLoop:
    """Claims the volumes of tasks that have no claim; its key is a service id."""

    name = "volume adoption"
    kinds = (Cluster, Service, VolumeCopy)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All services with volumes."""
        services = state.services.values()
        return [_ALL, *(one.id for one in services if mounts_volumes(one.spec.task_template))]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A service whose spec has changed or that may lack a claim; everything when the cluster changes."""
        if changed.old is None and isinstance(changed.new, Service):
            return ()
        match changed.old, changed.new:
            case Service() as old, Service() as new if old.spec.labels != new.spec.labels:
                return (new.id,) if mounts_volumes(new.spec.task_template) else ()
            case Service() as old, Service() as new if old.spec is not new.spec:
                return (new.id,) if state.volumes.of_service(new.spec.name) else ()
            case (VolumeCopy(name=name), None) | (None, VolumeCopy(name=name, users=())):
                return [service.id for service in state.volumes.services_mounting(name)]
            case _, Cluster():
                return (_ALL,)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision | Deferred:  # noqa: ARG002 - a Loop's
        """Adopts the volumes of one service, or of all."""
        if not tracks_volumes(state):
            return Decision()
        if key == _ALL:
            return adoption.adopt_all(state, now)
        service = state.services.get(key)
        if service is None:
            return Decision()
        claims = sum(len(copy.users) for copy in state.volumes.of_service(service.spec.name))
        count = max(claims, len(state.tasks_of_service(key)))
        if count * work_per_task(service) <= INLINE_TASKS_MAX:
            return adoption.follow_labels(state, service)
        return Deferred(partial(adoption.follow_labels, state.excerpt(service), service))


class CopyLoop:
    """Keeps the records of copies up to date; its key is the id of a copy."""

    name = "volume copies"
    kinds = (Node, Task, VolumeCopy, Recovery)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All copies."""
        return list(state.copies)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A copy and those that it may replace, the copies of a node, and the unconfirmed copies of a task."""
        match changed.new or changed.old:
            case Task(node_id=node_id) as task if node_id and state.copies:
                copies = (state.volumes.copy(one.name, node_id) for one in volumes_of_task(task))
                return [copy.id for copy in copies if copy is not None and not copy.is_created]
            case VolumeCopy() as copy if changed.new is not None:
                remembers = copy.facts is not None and copy.facts.history_note is not None
                volumes = state.volumes
                others = volumes.named(copy.name) if remembers else volumes.on_same_host(copy)
                return [copy.id, *(other.id for other in others)]
            case Node(id=node_id) | Recovery(node_id=node_id):
                return [copy.id for copy in state.volumes.on_node(node_id)]
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Decides about one copy."""
        from manager.volumes import upkeep  # noqa: PLC0415 - only with volumes

        copy = state.copies.get(key)
        return Decision() if copy is None else upkeep.decide(state, copy, now)


class ReadCheckLoop:
    """Requests and expires read checks; its key is the id of what is to be deleted."""

    name = "read checks"
    kinds = (Node, VolumeCopy, VolumeMove, Standby, ReadCheck)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All that has a check, or needs one."""
        due = _due((*state.standbys.values(), *state.copies.values(), *state.moves.values()))
        return [*(one.subject_id for one in state.read_checks.values()), *due]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The subject itself, and those for which a node is the holder or is to delete."""
        match changed.new or changed.old:
            case ReadCheck(subject_id=key):
                return (key,)
            case Node(id=key):
                volumes, standbys = state.volumes, state.standbys_by_target.of(key)
                own = _due((*standbys, *volumes.on_node(key), *volumes.moves_of_node(key)))
                return [*own, *(one.subject_id for one in state.read_checks_by_node.of(key))]
            case VolumeCopy() | VolumeMove() | Standby() as one:
                is_checked = deletion.is_due(one) or state.read_checks_by_subject.of(one.id)
                # After a move to the node of a standby, the first report of the volume makes it a holder.
                beside = state.standbys_by_target.of(one.node_id) if type(one) is VolumeCopy else ()
                return [one.id, *_due(beside)] if is_checked else _due(beside)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Decides about the checks of one subject."""
        return deletion.decide(state, key, now, new_id)


def _due(subjects: Iterable[deletion.Subject]) -> list[str]:
    return [one.id for one in subjects if deletion.is_due(one)]
