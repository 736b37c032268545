"""The inventory of data: what exists of each volume, where, how old it is, and who needs it.

Pruning, retention, backup coverage, restores, recoveries and ``status`` ask here, and decide none of this themselves.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from common.model.backup import Backup, VolumeBackup
from common.model.history import History
from common.model.volume import StaleReason, VolumeCopy
from manager.data.volumes.claims import (
    has_data,
    has_options,
    is_left_by_move,
    is_missing,
    is_node_lost,
)
from manager.data.volumes.histories import (
    history_id,
    history_of,
    history_of_saved,
    saved_at,
    stale_data_at,
)
from manager.data.volumes.needs import Need, needs_of
from manager.store.state import State


@dataclass(frozen=True, slots=True)
class InBackup:
    """The data of a volume in a backup that can be restored."""

    backup: Backup
    volume: VolumeBackup
    history: History

    @property
    def data_at(self) -> float:
        """It has every write of its history that was acknowledged before this time."""
        return saved_at(self.backup, self.volume)


@dataclass(frozen=True, slots=True)
class OnNode:
    """The data of a volume on a node."""

    copy: VolumeCopy
    history: History
    is_available: bool
    """Its node is up, and has the data."""

    @property
    def data_at(self) -> float:
        """As for a backup; infinite for a current copy, and 0.0 if it is unknown."""
        return stale_data_at(self.copy) if self.copy.stale else math.inf


Source = InBackup | OnNode


@dataclass(slots=True)
class HistoryData:
    """All that exists of one history."""

    history: History
    copies: list[OnNode] = field(default_factory=list)
    backups: list[InBackup] = field(default_factory=list)
    """Newest first."""
    is_current: bool = False
    """A node of the swarm, which may be down, has a copy that can still be written."""

    @property
    def last_backup(self) -> InBackup | None:
        """The backup that retention must keep. No copy on a node counts: that host may be the next to be lost."""
        return next((one for one in self.backups[:1] if not one.volume.is_given_up), None)

    @property
    def undecided_copies(self) -> list[OnNode]:
        """The stale copies that the user has not decided against."""
        reasons = (StaleReason.MOVED, StaleReason.ABANDONED, StaleReason.RECOVERED)
        return [one for one in self.copies if one.copy.stale and one.copy.stale.reason in reasons]


@dataclass(frozen=True)
class VolumeData:
    """All data under one name."""

    _state: State
    name: str
    histories: Mapping[str, HistoryData]
    """By id."""

    @cached_property
    def needs(self) -> list[Need]:
        """Who needs it. ``needs_of_copy`` tells which of them one copy serves."""
        copies = self._state.volumes.named(self.name)
        return needs_of(self._state, self.name, next((one.node_id for one in copies), ""))

    def sources(self, key: str) -> list[Source]:
        """The earlier states of a history that are available, newest first, including those before it branched."""
        found: list[Source] = []
        until, left = math.inf, dict(self.histories)
        while until and (data := left.pop(key, None)):
            moved = (one for one in data.copies if one.is_available and is_left_by_move(one.copy))
            own: list[Source] = [*moved, *data.backups]
            found += (one for one in own if one.data_at <= until)
            key, until = data.history.parent_id, min(until, data.history.branched_at)
        return sorted(found, key=lambda one: -one.data_at)

    def newest_backup(self, key: str) -> InBackup | None:
        """The newest backup among the ``sources`` of a history."""
        return next((one for one in self.sources(key) if isinstance(one, InBackup)), None)

    def lacks_writes(self, key: str, moment: float) -> bool:
        """Whether a history lacks what was written at that time, because it or an ancestor has gone back past it."""
        left = dict(self.histories)
        while (data := left.pop(key, None)) and moment < data.history.began_at:
            if data.history.parent_id and moment > data.history.branched_at:
                return True
            key = data.history.parent_id
        return False

    def is_continued_by(self, copy: VolumeCopy, current: VolumeCopy) -> bool:
        """Whether a current copy has all writes of the source of a move, even if its history has branched since."""
        earlier = () if current.stale else self.sources(history_id(current))
        return any(isinstance(one, OnNode) and one.copy.id == copy.id for one in earlier)

    def is_last_copy(self, copy: VolumeCopy) -> bool:
        """Whether deleting the copy would lose data: no later state of its history is available."""
        if not has_data(copy):
            return False
        data = self.histories.get(history_id(copy))
        if data is None or copy.stale is None:
            return True
        others = (one for one in data.copies if _is_vouched_for(one.copy, copy.stale.since))
        later: list[Source] = [*(one for one in others if one.is_available), *data.backups]
        return not any(one.data_at > copy.stale.since for one in later)


class Inventory:
    """Answers for one state, and reads its backups only once: use a new one after each change."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._known: dict[str, VolumeData] = {}

    def of(self, name: str) -> VolumeData:
        """All data under a name."""
        if name not in self._known:
            self._known[name] = _volume_data(self._state, name, self._saved.get(name, ()))
        return self._known[name]

    def backed_up(self) -> Iterator[VolumeData]:
        """The volumes of which there are backups."""
        return map(self.of, self._saved)

    @cached_property
    def _saved(self) -> Mapping[str, Sequence[InBackup]]:
        found = defaultdict[str, list[InBackup]](list)
        for backup in self._state.backups.values():
            for one in backup.volumes if backup.is_restorable else ():
                if not one.error:
                    history = history_of_saved(self._state, backup, one)
                    found[one.name].append(InBackup(backup, one, history))
        return found


def _is_vouched_for(copy: VolumeCopy, since: float) -> bool:
    """Whether the managers know that it continues its history. After a rollback, any node may claim one."""
    if copy.stale:
        return is_left_by_move(copy)
    return bool(copy.users) or copy.chosen_at >= since or copy.history is None


def _volume_data(state: State, name: str, backups: Sequence[InBackup]) -> VolumeData:
    histories: dict[str, HistoryData] = {}
    for copy in state.volumes.named(name):
        if (history := history_of(copy)) is not None and not has_options(copy):
            data = histories.setdefault(history.id, HistoryData(history))
            is_available = not (is_node_lost(state, copy.node_id) or is_missing(copy))
            data.copies.append(OnNode(copy, history, is_available))
            data.is_current |= not copy.stale and copy.node_id in state.nodes
    for saved in sorted(backups, key=lambda one: (one.data_at, one.backup.id), reverse=True):
        data = histories.setdefault(saved.history.id, HistoryData(saved.history))
        data.backups.append(saved)
        if _branch_point(data.history) != _branch_point(saved.history):
            data.history = saved.history  # it never changes, so a node has misreported it since
    return VolumeData(state, name, histories)


def _branch_point(history: History) -> tuple[str, float] | None:
    return (history.parent_id, history.branched_at) if history.branched_at else None
