"""Anchors: which copies of one volume a slot may use. ``location`` combines those of all its volumes."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from common.model.service import Service
from common.model.task import TaskSpec
from common.model.volume import VolumeCopy
from common.service_volumes import NamedVolume, slot_of_volume
from common.wording import and_more
from manager.store.state import State
from manager.volumes.claims import (
    DOWN,
    has_data,
    has_options,
    host_of,
    is_abandoned,
    is_missing,
    is_replaced_while_down,
    is_single,
    is_void,
    live_users,
    pinned_volume,
    suits,
    why_unusable,
)


class Bond(Enum):
    """Why a slot is tied to the copies of an anchor."""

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
class Anchor:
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


def anchor_of_claim(
    state: State, service: Service, volume: NamedVolume, claimed: VolumeCopy
) -> Anchor | None:
    """The anchor of a slot that has a claim; None if the claim no longer binds it."""
    if has_options(claimed) or is_abandoned(state, claimed) or is_void(state, claimed):
        return None
    unusable = why_unusable(state.nodes[claimed.node_id])
    if unusable == DOWN and is_replaced_while_down(service):
        return None
    if unusable and not volume.writes and (others := _other_copies(state, service, claimed)):
        return Anchor(name=volume.name, bond=Bond.FOUND, copies=others)
    return Anchor(name=volume.name, bond=Bond.CLAIMED, copies=(claimed,))


def anchor_without_claim(
    state: State, service: Service, spec: TaskSpec, volume: NamedVolume
) -> Anchor:
    """The anchor of a slot that no claim binds. It is the same for all such slots with this volume."""
    name, copies = volume.name, state.volumes.named(volume.name)
    unusable = {copy.node_id for copy in copies if copy.stale or is_missing(copy)}
    incoming = {move.target_id for move in state.volumes.moves_of(name) if move.is_active}
    free = Anchor(name=name, bond=Bond.FREE, excluded=frozenset(unusable | incoming))
    current = [copy for copy in copies if not copy.stale and not is_abandoned(state, copy)]
    if volume.options_digest:
        return replace(free, bond=Bond.EXTERNAL, excluded=frozenset())
    if external := _nodes(filter(has_options, current)):
        # On any other node the task gets a local volume, which it then follows.
        return replace(free, preferred=external)
    if is_replaced_while_down(service):
        current = [copy for copy in current if why_unusable(state.nodes[copy.node_id]) != DOWN]
    if is_single(service, volume):
        return _single(state, service, spec, volume, current, free)
    # Replicas spread, but fill the nodes that already have data first.
    taken = {
        copy.node_id for copy in state.volumes.of_service(service.spec.name) if copy.name == name
    }
    moving = {copy.node_id for copy in current if copy.move_id}
    preferred = _nodes(filter(has_data, current)) - taken
    return replace(free, preferred=preferred, excluded=free.excluded | moving)


def _single(
    state: State,
    service: Service,
    spec: TaskSpec,
    volume: NamedVolume,
    current: Sequence[VolumeCopy],
    free: Anchor,
) -> Anchor:
    """Its own data from another slot comes first, then data that it shares, then any data, then an empty volume."""

    def eligible(copies: Iterable[VolumeCopy]) -> tuple[VolumeCopy, ...]:
        return tuple(copy for copy in copies if suits(spec, state.nodes[copy.node_id]))

    claimed = [copy for copy in current if copy.users and not is_void(state, copy)]
    own = [copy for copy in claimed if _is_used_by(copy, service)]
    if len(own) == 1:
        return replace(free, bond=Bond.CLAIMED, copies=(own[0],))
    shared = [copy for copy in claimed if any(user.is_single for user in live_users(state, copy))]
    filled = [copy for copy in current if has_data(copy) or is_missing(copy)]
    if candidates := eligible(shared):
        return _one_of(state, volume, replace(free, bond=Bond.SHARED, copies=candidates))
    if not shared and (is_replaced_while_down(service) or _is_spread(state, service, volume.name)):
        return replace(free, preferred=_nodes(eligible(filled) or eligible(current)))
    if candidates := eligible(filled):
        return _one_of(state, volume, replace(free, bond=Bond.FOUND, copies=candidates))
    if shared:
        return replace(free, bond=Bond.SHARED, copies=tuple(shared))
    waits = _out_of_reach(state, volume.name, filled) if filled else ""
    return replace(free, preferred=_nodes(current), waits=waits)


def _one_of(state: State, volume: NamedVolume, anchor: Anchor) -> Anchor:
    """A reader takes any of several copies; a writer must not guess."""
    if len(anchor.copies) == 1 or not volume.writes:
        return anchor
    return replace(
        anchor,
        waits=f"volume {volume.name} has data on {_hosts(state, anchor.copies)}, and this service "
        f"has used none of them: choose one with `swarmctl volume use {volume.name} NODE`",
    )


def _out_of_reach(state: State, name: str, copies: Sequence[VolumeCopy]) -> str:
    return (
        f"volume {name} has data on {_hosts(state, copies)}, where the service's constraints do "
        f"not let it run: use `swarmctl volume move {name} NODE`, or "
        f"`swarmctl volume use --empty {name} NODE` to start without the data"
    )


def _is_spread(state: State, service: Service, name: str) -> bool:
    """Whether another service gives each of its nodes a copy, so that no copy is the only right one."""
    for other in state.volumes.services_mounting(name):
        volume = pinned_volume(other, slot_of_volume(other, name) or 1, name)
        if other.id != service.id and (volume is None or not is_single(other, volume)):
            return True
    return False


def _other_copies(state: State, service: Service, claimed: VolumeCopy) -> tuple[VolumeCopy, ...]:
    """The copies that a reader can use while its own is unavailable; none if a writer shares its own."""
    if any(user.volume.writes and user.is_single for user in live_users(state, claimed)):
        return ()
    return tuple(
        copy
        for copy in state.volumes.named(claimed.name)
        if has_data(copy)
        and not copy.stale
        and (node := state.nodes.get(copy.node_id)) is not None
        and not why_unusable(node)
        and suits(service.spec.task_template, node)
    )


def _is_used_by(copy: VolumeCopy, service: Service) -> bool:
    return any(user.service == service.spec.name for user in copy.users)


def _nodes(copies: Iterable[VolumeCopy]) -> frozenset[str]:
    return frozenset(copy.node_id for copy in copies)


def _hosts(state: State, copies: Iterable[VolumeCopy]) -> str:
    return and_more(sorted(host_of(state, copy) for copy in copies))
