"""The controllers of standbys: which keys a change touches. The decisions are loaded once a service asks for one."""

from collections.abc import Iterable

from common.features import STANDBY, is_enabled
from common.model.cluster import Cluster
from common.model.node import Node
from common.model.read_check import ReadCheck
from common.model.recovery import Recovery
from common.model.rewind import PointArchive
from common.model.service import Service
from common.model.stack import Release, Stack, StackPeriod
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeCopy
from common.services.service_volumes import mounts_volumes, volumes_of_task
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.assignments import copies_of_changed_service
from manager.volumes.standbys import wants_standby


class StandbyPlacementLoop:
    """Creates, replaces and deletes standbys; its key is the id of their source."""

    name = "standby placement"
    kinds = (Node, Service, VolumeCopy, Standby, ReadCheck)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """The sources, and the nodes whose volumes need a standby."""
        copies = (copy for copy in state.copies.values() if wants_standby(state, copy))
        return sorted(_sources(state).union(copy.node_id for copy in copies))

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The sources of the affected standbys and copies. A sync that succeeds again changes no placement."""
        match changed.old, changed.new:
            case Standby() as old, Standby() as new if _outline(old) == _outline(new):
                return ()
            case Standby() as old, Standby() as new:
                return old.source_id, new.source_id
            case _, Service() if not state.copies:
                return ()
            case _:
                copies = (one for one in _copies(state, changed) if wants_standby(state, one))
                sources = (one.source_id for one in _standbys(state, changed))
                return [*sources, *(copy.node_id for copy in copies)]

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Decides about the standbys of one source."""
        from manager.data.standbys.placement import place  # noqa: PLC0415 - only with standbys

        if (
            any(standby.is_locked for standby in state.standbys_by_source.of(key))
            and key in state.nodes
        ):
            return Decision()  # its order must reach the source, even without its target
        return (
            place(state, key, now, new_id) if is_enabled(state.cluster(), STANDBY) else Decision()
        )


class StandbySyncLoop:
    """Notes stops, requests syncs, and awaits the deletion of a standby in deletion; its key is the id of a standby."""

    name = "standby syncs"
    kinds = (
        Cluster,
        Node,
        Service,
        Task,
        VolumeCopy,
        Recovery,
        Standby,
        ReadCheck,
        Stack,
        Release,
        StackPeriod,
    )
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All standbys."""
        return list(state.standbys)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The affected standbys; all of them if a feature or a protection may have changed."""
        if isinstance(changed.new or changed.old, Cluster | Stack):
            return list(state.standbys)
        return [one.id for one in _standbys(state, changed)] if state.standbys else ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Decides about one standby."""
        from manager.data.recovery.retirement import await_deletion  # noqa: PLC0415 - only with standbys
        from manager.data.standbys import syncs  # noqa: PLC0415 - likewise

        standby = state.standbys.get(key)
        if standby is None:
            return Decision()
        if standby.is_deleting:
            return await_deletion(state, standby, now)
        return syncs.advance(state, standby, now, new_id)


class FailoverLoop:
    """Fails over to standbys; its key is the id of their source."""

    name = "failovers"
    kinds = (Node, Service, Task, VolumeCopy, Recovery, Standby)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All sources."""
        return sorted(_sources(state))

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The sources of the affected standbys."""
        return [one.source_id for one in _standbys(state, changed)] if state.standbys else ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Decides about the standbys of one source."""
        from manager.data.standbys.failover import decide  # noqa: PLC0415 - only with standbys

        return decide(state, key, now, new_id)


class ArchiveLoop:
    """Passes restore points from one standby to the next; its key is the name of a stack."""

    name = "restore point archives"
    kinds = (Standby, PointArchive, Stack, Node, VolumeCopy, Recovery)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """The stacks with restore points."""
        archived = (archive.stack for archive in state.archives.values())
        return sorted({*archived, *state.standbys_by_stack.keys()})

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The stack of a standby or an archive. Other changes matter only to the archives of ended standbys."""
        versions = (changed.old, changed.new)
        own = [item.stack for item in versions if isinstance(item, Standby | PointArchive)]
        return list(filter(None, own or state.ended_archives.keys()))

    def reconcile(self, state: State, key: str, now: float, _new_id: NewId) -> Decision:
        """Decides about the archives of one stack."""
        from manager.data.standbys.archives import decide  # noqa: PLC0415 - only with protection

        return decide(state, key, now)


def _sources(state: State) -> set[str]:
    return {one.source_id for one in state.standbys.values() if not one.is_deleting}


def _outline(standby: Standby) -> object:
    return (
        standby.source_id,
        standby.is_complete,
        standby.failures,
        standby.avoided,
        standby.is_locked,
    )


def _copies(state: State, changed: Changed) -> Iterable[VolumeCopy]:
    match changed.new or changed.old:
        case VolumeCopy() as copy:
            return (copy,)
        case Node(id=node_id):
            return state.volumes.on_node(node_id)
        case _:
            return copies_of_changed_service(state, changed)


def _standbys(state: State, changed: Changed) -> Iterable[Standby]:
    match changed.new or changed.old:
        case Standby() as standby:
            others = () if standby.is_deleting else state.standbys_by_volume.of(standby.names[0])
            return standby, *others
        case Node(id=node_id) | Recovery(node_id=node_id):
            return *state.standbys_by_source.of(node_id), *state.standbys_by_target.of(node_id)
        case Release(stack=stack) | StackPeriod(stack=stack):
            return state.standbys_by_stack.of(stack)
        case ReadCheck(subject_id=key):
            return [state.standbys[key]] if key in state.standbys else ()
        case Task() as task:
            volumes = volumes_of_task(task) if mounts_volumes(task.spec) else ()
            found = (one for each in volumes for one in state.standbys_by_volume.of(each.name))
            return [one for one in found if one.source_id == task.node_id]
        case _:
            copies = _copies(state, changed) if state.standbys else ()
            return [one for copy in copies for one in state.standbys_by_volume.of(copy.name)]
