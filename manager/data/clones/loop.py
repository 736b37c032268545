"""The controller of clones: which of them a change touches, and the age of their leases."""

from collections.abc import Iterable

from common.model.clone import Clone, ClonePhase
from common.model.config import Config
from common.model.network import Network
from common.model.node import Node
from common.model.restore import Restore, VolumeRestore
from common.model.secret import Secret
from common.model.service import Service
from common.model.stack import STACK_LABEL, Release
from common.model.task import Task
from common.model.volume import VolumeCopy
from common.services.jobs import stack_of
from manager.services.stacks.loop import LEASE_SECONDS
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed


class CloneLoop:
    """Its key is the id of a clone."""

    name = "clones"
    kinds = (
        Clone,
        Config,
        Network,
        Node,
        Release,
        Restore,
        Secret,
        Service,
        Task,
        VolumeCopy,
        VolumeRestore,
    )
    settle_seconds = 0.0

    def __init__(self) -> None:
        self._seen: dict[str, tuple[int, float]] = {}
        """The version of each clone, and when this leader first saw it: see ``ReleaseLoop``."""

    def keys(self, state: State) -> Iterable[str]:
        """All clones."""
        return list(state.clones)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The clone that a stack is, and its clones."""
        if not state.clones and not self._seen:
            return ()
        match item := changed.new or changed.old:
            case Task(service_labels=labels):
                return [one.id for one in state.clones_by_name.of(labels.get(STACK_LABEL, ""))]
            case Clone():
                return [item.id, *(one.id for one in state.clones_by_source.of(item.source))]
            case Service() | Release():
                name = item.stack if isinstance(item, Release) else stack_of(item)
                found = (*state.clones_by_name.of(name), *state.clones_by_source.of(name))
                return [one.id for one in found]
            case _:
                return [c.id for c in state.clones.values() if c.phase is not ClonePhase.REMOVED]

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Decides about one clone."""
        from manager.data.clones.transitions import advance  # noqa: PLC0415 - only with clones

        clone = state.clones.get(key)
        if clone is None:
            self._seen.pop(key, None)
            return Decision()
        if self._seen.get(key, (0, 0.0))[0] != clone.version:
            self._seen[key] = clone.version, now
        return advance(state, clone, self._seen[key][1] + LEASE_SECONDS, now, new_id)
