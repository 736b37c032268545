"""From which standbys a group can fail over, also while a deploy or a protection is changing its volumes."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from common.model.standby import Standby
from common.model.volume import VolumeCopy
from manager.data.moves.checks import why_cannot_take_tasks
from manager.data.standbys.stops import unsynced_services
from manager.store.state import State
from manager.volumes.claims import live_users
from manager.volumes.failovers import essential
from manager.volumes.groups import VolumeGroup, joined, parts_of
from manager.volumes.losses import waiting_users
from manager.volumes.standbys import created_empty_at, is_available, source_copies, standbys_of

NOTING_SECONDS: Final = 2.0
"""A sync may be requested this long after a volume was reported, before the leader has added that to the standby."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cover:
    """Volumes whose state at one instant is known from a standby. No slot uses both one of them and another."""

    group: VolumeGroup
    standby: Standby
    empty: tuple[str, ...]
    """Those that were created after that instant, and therefore start empty."""

    @property
    def source(self) -> Standby:
        """The standby, without the volumes that belong to other groups."""
        own = tuple(one for one in self.standby.volumes if one.name in self.group.names)
        return replace(self.standby, volumes=own)


def covers(state: State, group: VolumeGroup) -> Iterator[Cover]:
    """No two have a volume in common. Usually there is one, for the whole group.

    A service with a volume that existed at the standby's instant, and is not in it, is in none: it waits.
    """
    holding: dict[str, set[str]] = {}
    for copy in group.copies:
        for standby in standbys_of(state, copy):
            if standby.is_complete and standby.source_id == group.node_id and not standby.is_local:
                holding.setdefault(standby.id, set()).add(copy.name)
    ranked = sorted(
        (state.standbys[key] for key in holding),
        key=lambda one: (is_available(state, one), len(holding[one.id]), one.data_at, one.id),
        reverse=True,
    )
    parts = list(parts_of(state, group)) if ranked else []
    for standby in ranked:
        held = holding[standby.id]
        known = [part for part in parts if _is_known(part, standby, held)]
        synced = [part for part in known if not held.isdisjoint(needed_names(part))]
        if not synced:
            continue
        whole, target = joined(known), state.nodes[standby.target_id]
        if len(known) > len(synced) and why_cannot_take_tasks(state, essential(whole), target):
            whole = joined(
                synced
            )  # a new service that cannot run there must not hold up the others
        if any(one.protection for one in whole.services):
            whole = joined((whole, replace(whole, copies=_just_left(state, standby), users=())))
        yield Cover(group=whole, standby=standby, empty=tuple(sorted(needed_names(whole) - held)))
        parts = [part for part in parts if part.names[0] not in whole.names]


def _just_left(state: State, standby: Standby) -> tuple[VolumeCopy, ...]:
    """The volumes that have lost their service since the standby's instant.

    Left on their node, they would be ahead of the others once it is back and a deploy mounts them again.
    """
    unsynced = {*standby.interrupted, *unsynced_services(standby)}

    def may_have_written(name: str) -> bool:
        service = state.service_named(name)
        return service.updated_at > standby.data_at if service else name in unsynced

    return tuple(
        copy
        for copy in source_copies(state, standby)
        if not (copy.stale or any(live_users(state, copy)) or waiting_users(state, copy))
        and any(may_have_written(user.service) for user in copy.users)
    )


def needed_names(group: VolumeGroup) -> set[str]:
    """Not a volume that a deploy has added while the host was already dead, nor one that no slot will use again."""
    used = {user.volume.name for user in group.users if not user.is_scaled_away}
    return {copy.name for copy in group.copies if copy.is_created and copy.name in used}


def _is_known(part: VolumeGroup, standby: Standby, held: set[str]) -> bool:
    """Whether each of its volumes is in the standby, or did not exist at its instant."""
    needed = needed_names(part)
    others = (copy for copy in part.copies if copy.name in needed and copy.name not in held)
    are_newer = all(_began_at(one) + NOTING_SECONDS > standby.data_at for one in others)
    return bool(needed) and are_newer


def _began_at(copy: VolumeCopy) -> float:
    """A host may die between the start of a task and the report of its new volume. It has reported all earlier ones."""
    is_unreported = copy.facts is None and copy.history is None and not copy.chosen_at
    return copy.created_at if is_unreported else created_empty_at(copy)
