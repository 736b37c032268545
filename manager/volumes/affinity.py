"""Volume node affinity: which copies of one volume a slot may use. ``location`` combines those of all its volumes."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from common.model.service import Service
from common.model.task import Task, TaskSpec, TaskState, may_run
from common.model.volume import VolumeCopy
from common.services.service_volumes import NamedVolume
from common.text.wording import and_more
from manager.store.state import State
from manager.volumes.claims import (
    DOWN,
    has_data,
    has_options,
    host_of,
    is_abandoned,
    is_evacuated,
    is_left_behind,
    is_missing,
    is_node_lost,
    is_replaced_while_down,
    live_users,
    mounted_volume,
    single_writers,
    suits,
    tasks_of_users,
    wants_one_copy,
    was_never_created,
    why_unusable,
)
from manager.volumes.groups import can_meet, tasks_per_node_max
from manager.volumes.standbys import needs_recovery


class Bond(Enum):
    """Why a slot is tied to the copies of an affinity."""

    CLAIMED = auto()
    """Its own data is there."""
    SHARED = auto()
    """Another single-replica service uses them."""
    FOUND = auto()
    """They have data that no existing service has claimed."""
    FREE = auto()
    """It is not tied: it may get a new volume on any node."""
    EXTERNAL = auto()
    """The mount has driver options: the content comes from elsewhere, and the slot makes no claim."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Affinity:
    """Where one volume lets a slot run."""

    name: str
    bond: Bond
    copies: tuple[VolumeCopy, ...] = ()
    """It must use one of these; empty if it is free."""
    preferred: frozenset[str] = frozenset()
    """Nodes that a free slot tries first."""
    excluded: frozenset[str] = frozenset()
    """Nodes with a copy that it must not use."""
    waits: str = ""
    """Why it can run nowhere until the user acts."""


def affinity_of_claim(
    state: State, service: Service, task: Task, volume: NamedVolume, claimed: VolumeCopy
) -> Affinity | None:
    """The affinity of a slot that has a claim; None if the claim no longer binds it."""
    must_wait = is_node_lost(state, claimed.node_id) and needs_recovery(state, claimed)
    waits = _why_clone_waits(state, claimed) if claimed.clone_id else ""
    if waits or (must_wait and is_abandoned(state, claimed)):
        from manager.volumes.losses import awaited_text  # noqa: PLC0415 - only with volumes

        waits = waits or awaited_text(state, claimed)
        return Affinity(name=volume.name, bond=Bond.CLAIMED, waits=waits)
    if has_options(claimed) or is_abandoned(state, claimed) or was_never_created(state, claimed):
        return None
    unusable = why_unusable(state.nodes[claimed.node_id])
    if unusable == DOWN and is_replaced_while_down(service) and not must_wait:
        return None
    if not (must_wait or wants_one_copy(service, volume)) and _is_crowded_out(state, task, claimed):
        return None
    if unusable and not volume.writes and (others := _other_copies(state, service, claimed)):
        return Affinity(name=volume.name, bond=Bond.FOUND, copies=others)
    return Affinity(name=volume.name, bond=Bond.CLAIMED, copies=(claimed,))


def _why_clone_waits(state: State, claimed: VolumeCopy) -> str:
    """No lease and no removal of a node starts a clone on an empty volume, and a rehearsal leaves a drained node."""
    where = f"volume {claimed.name} is on node {host_of(state, claimed)}"
    if is_node_lost(state, claimed.node_id) and not needs_recovery(state, claimed):
        return f"{where}, which is down: `swarmctl stack clone --replace` copies the data again"
    is_left = is_left_behind(state, claimed)
    return f"{where}, which is drained: a rehearsal does not move" if is_left else ""


def _is_crowded_out(state: State, task: Task, claimed: VolumeCopy) -> bool:
    """Whether other replicas that share the copy leave the slot no place on its node."""
    limit = tasks_per_node_max(task.spec, task.ports)
    if not limit:
        return False
    others = {
        other.slot
        for other in tasks_of_users(state, claimed)
        if other.service_id == task.service_id
        and may_run(other)
        and other.desired_state <= TaskState.RUNNING
    }
    return len(others - {task.slot}) >= limit


def affinity_without_claim(
    state: State, service: Service, spec: TaskSpec, volume: NamedVolume
) -> Affinity:
    """The affinity of a slot that no claim binds. It is the same for all such slots with this volume."""
    if volume.options_digest:
        return Affinity(name=volume.name, bond=Bond.EXTERNAL)
    affinity = _among_available(state, service, spec, volume)
    from manager.volumes.losses import awaited_text, is_awaited  # noqa: PLC0415 - only with volumes

    for lost in state.volumes.named(volume.name):
        if is_awaited(state, lost) and not _has_other_data(state, spec, volume, affinity, lost):
            waits = awaited_text(state, lost)
            if wants_one_copy(service, volume) and any(one is not lost for one in affinity.copies):
                waits += f"; or choose another copy with `swarmctl volume use {lost.name} NODE`"
            return Affinity(name=volume.name, bond=Bond.FOUND, waits=waits)
    return affinity


def _has_other_data(
    state: State, spec: TaskSpec, volume: NamedVolume, affinity: Affinity, lost: VolumeCopy
) -> bool:
    """Whether the slot would use another copy even if the lost one were available, or only reads one."""
    node = state.nodes.get(lost.node_id)
    is_excluded = node is not None and not suits(spec, node)
    is_apart = affinity.bond is Bond.CLAIMED or is_excluded or not volume.writes
    return is_apart and any(copy is not lost for copy in affinity.copies)


def _among_available(
    state: State, service: Service, spec: TaskSpec, volume: NamedVolume
) -> Affinity:
    name, copies = volume.name, state.volumes.named(volume.name)
    unusable = {copy.node_id for copy in copies if copy.stale or is_missing(copy) or copy.move_id}
    incoming = {move.target_id for move in state.volumes.moves_of(name) if move.is_active}
    free = Affinity(name=name, bond=Bond.FREE, excluded=frozenset(unusable | incoming))
    current = [copy for copy in copies if not copy.stale and not is_abandoned(state, copy)]
    if is_replaced_while_down(service):
        current = [copy for copy in current if why_unusable(state.nodes[copy.node_id]) != DOWN]
    if wants_one_copy(service, volume):
        return _OneCopySlot(state, service, spec, volume, free).affinity(current)
    # A mere preference would start a replica empty while such a copy is missing, or its node is full or paused.
    left = tuple(
        copy
        for copy in current
        if (has_data(copy) or is_missing(copy))
        and _is_left_with_standby(state, copy)
        and suits(spec, node := state.nodes[copy.node_id])
        and not is_evacuated(node)  # its drain may have made them leave the copy
    )
    if left and volume.writes:
        return replace(free, bond=Bond.FOUND, copies=left)
    # Replicas spread, but fill the nodes that already have data first.
    own = (copy for copy in state.volumes.of_service(service.spec.name) if copy.name == name)
    external = _nodes(filter(has_options, current))
    return replace(free, preferred=external or _nodes(filter(has_data, current)) - _nodes(own))


@dataclass(frozen=True, slots=True)
class _OneCopySlot:
    """A slot without a claim that wants the one right copy of a volume."""

    state: State
    service: Service
    spec: TaskSpec
    volume: NamedVolume
    free: Affinity

    def affinity(self, current: Sequence[VolumeCopy]) -> Affinity:
        """Its own data from another slot comes first, then data that it shares, then any other."""
        state = self.state
        local = [copy for copy in current if not has_options(copy)]
        claimed = [copy for copy in local if copy.users and not was_never_created(state, copy)]
        own = [copy for copy in claimed if _is_used_by(copy, self.service)]
        if len(own) == 1:
            return replace(self.free, bond=Bond.CLAIMED, copies=(own[0],))
        filled = [copy for copy in local if has_data(copy) or is_missing(copy)]
        shared = self._shared(claimed, filled)
        if candidates := self._eligible(shared):
            return self._one_of(Bond.SHARED, candidates)
        joinable = [copy for copy in shared if can_meet(state, self.service, (copy,))]
        if joinable:
            return self._one_of(Bond.SHARED, joinable)
        return self._unshared(current, filled, is_separated=bool(shared))

    def _shared(
        self, claimed: Sequence[VolumeCopy], filled: Sequence[VolumeCopy]
    ) -> list[VolumeCopy]:
        """The copies of other one-copy services. A reader has taken any copy, so a writer does not rely on it."""
        found = [
            copy
            for copy in claimed
            if any(one.wants_one_copy for one in live_users(self.state, copy))
        ]
        written = [
            copy
            for copy in found
            if any(one.wants_one_copy and one.volume.writes for one in live_users(self.state, copy))
        ]
        is_in_doubt = any(copy not in found for copy in filled) and self._has_single_writer()
        return written or ([] if is_in_doubt else found)

    def _unshared(
        self, current: Sequence[VolumeCopy], filled: Sequence[VolumeCopy], *, is_separated: bool
    ) -> Affinity:
        state, name = self.state, self.volume.name
        if external := self._eligible(filter(has_options, current)):
            # On any other node the task gets a local volume, which it then follows.
            return replace(self.free, preferred=_nodes(external))
        if is_replaced_while_down(self.service) or _is_spread(state, self.service, name):
            preferred = _nodes(self._eligible(filled) or self._eligible(current))
            # A mere preference would start it empty while the node is full or paused.
            filled = [copy for copy in filled if _is_left_with_standby(state, copy)]
            if not filled:
                return replace(self.free, preferred=preferred)
        if candidates := self._eligible(filled):
            return self._one_of(Bond.FOUND, candidates)
        waits = _out_of_reach(state, self.spec, name, filled) if filled and not is_separated else ""
        return replace(self.free, preferred=_nodes(self._eligible(current)), waits=waits)

    def _eligible(self, copies: Iterable[VolumeCopy]) -> list[VolumeCopy]:
        return [copy for copy in copies if suits(self.spec, self.state.nodes[copy.node_id])]

    def _has_single_writer(self) -> bool:
        return any(single_writers(self.state, self.volume.name))

    def _one_of(self, bond: Bond, copies: Sequence[VolumeCopy]) -> Affinity:
        """A reader takes any of several copies, unless it has to follow a writer; a writer must not guess."""
        state, name = self.state, self.volume.name
        must_choose = self.volume.writes or (bond is Bond.FOUND and self._has_single_writer())
        if len(copies) > 1 and must_choose:
            return replace(
                self.free,
                waits=f"volume {name} has data on {_hosts(state, copies)}, and this service has "
                f"used none of them: choose one with `swarmctl volume use {name} NODE`",
            )
        staying = [copy for copy in copies if not is_evacuated(state.nodes[copy.node_id])]
        return replace(self.free, bond=bond, copies=tuple(staying or copies))


def why_no_node_suits(state: State, spec: TaskSpec) -> str:
    """The reason for a task that no node would take, wherever its volumes were; "" if one would."""
    if any(suits(spec, node) for node in state.nodes.values()):
        return ""
    constraints = and_more(spec.placement.constraints if spec.placement else ())
    return f"no suitable node (no node satisfies {constraints or 'its placement'})"


def _out_of_reach(state: State, spec: TaskSpec, name: str, copies: Sequence[VolumeCopy]) -> str:
    if reason := why_no_node_suits(state, spec):
        return f"{reason}; volume {name} has data on {_hosts(state, copies)}"
    return (
        f"volume {name} has data on {_hosts(state, copies)}, where the service's constraints do "
        f"not let it run: use `swarmctl volume move {name} NODE`, or "
        f"`swarmctl volume use --empty {name} NODE` to start without the data"
    )


def _is_left_with_standby(state: State, copy: VolumeCopy) -> bool:
    """Whether it has had a standby, and its services were removed or renamed."""
    return needs_recovery(state, copy) and not any(live_users(state, copy))


def _is_spread(state: State, service: Service, name: str) -> bool:
    """Whether another service gives each of its nodes a copy, so that no copy is the only right one."""
    for other in state.volumes.services_mounting(name):
        volume = mounted_volume(other, name)
        if other.id != service.id and (volume is None or not wants_one_copy(other, volume)):
            return True
    return False


def _other_copies(state: State, service: Service, claimed: VolumeCopy) -> tuple[VolumeCopy, ...]:
    """The copies that a reader can use while its own is unavailable; none if a writer shares its own."""
    if any(user.volume.writes and user.wants_one_copy for user in live_users(state, claimed)):
        return ()
    return tuple(
        copy
        for copy in state.volumes.named(claimed.name)
        if has_data(copy)
        and not copy.stale
        and (node := state.nodes.get(copy.node_id)) is not None
        and not (why_unusable(node) or is_evacuated(node))
        and suits(service.spec.task_template, node)
    )


def _is_used_by(copy: VolumeCopy, service: Service) -> bool:
    return any(user.service == service.spec.name for user in copy.users)


def _nodes(copies: Iterable[VolumeCopy]) -> frozenset[str]:
    return frozenset(copy.node_id for copy in copies)


def _hosts(state: State, copies: Iterable[VolumeCopy]) -> str:
    return and_more(sorted(host_of(state, copy) for copy in copies))
