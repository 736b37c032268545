"""From which standbys a group can fail over, also while a deploy or a protection is changing its volumes."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from common.model.standby import Standby
from common.model.volume import VolumeCopy
from manager.data.moves.checks import why_cannot_take_tasks
from manager.store.state import State
from manager.volumes.groups import VolumeGroup, joined, parts_of
from manager.volumes.standbys import created_empty_at, is_available, standbys_of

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
            if standby.is_complete:
                holding.setdefault(standby.id, set()).add(copy.name)
    ranked = sorted(
        (state.standbys[key] for key in holding),
        key=lambda one: (is_available(state, one), len(holding[one.id]), one.data_at, one.id),
        reverse=True,
    )
    parts = list(filter(None, map(_created, parts_of(state, group)))) if ranked else []
    for standby in ranked:
        held = holding[standby.id]
        known = [
            part
            for part in parts
            if all(one.name in held or _is_newer(one, standby) for one in part.copies)
        ]
        synced = [part for part in known if not held.isdisjoint(part.names)]
        if not synced:
            continue
        # A new service for which the standby's node has no room must not hold up the others.
        is_extended = len(known) > len(synced)
        target = state.nodes[standby.target_id]
        taken = (
            synced if is_extended and why_cannot_take_tasks(state, joined(known), target) else known
        )
        whole = joined(taken)
        yield Cover(
            group=whole, standby=standby, empty=tuple(one for one in whole.names if one not in held)
        )
        parts = [part for part in parts if not any(part is one for one in taken)]


def _created(part: VolumeGroup) -> VolumeGroup | None:
    """A claim of a volume that was never created binds no slot."""
    copies = tuple(copy for copy in part.copies if copy.is_created)
    return replace(part, copies=copies) if copies else None


def _is_newer(copy: VolumeCopy, standby: Standby) -> bool:
    return created_empty_at(copy) + NOTING_SECONDS > standby.data_at
