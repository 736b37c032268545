"""The inventory of data: what exists of each volume, where, how old it is, and who needs it.

Pruning, retention, backup coverage, restores, recoveries and ``status`` ask here, and decide none of this themselves.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from common.model.backup import Backup, VolumeBackup
from common.model.history import History, Origin
from common.model.standby import Standby
from common.model.task import may_run
from common.model.volume import VolumeCopy
from common.services.service_volumes import follows_volumes, mounts_volumes, volumes_of_task
from manager.store.state import State
from manager.volumes import standbys
from manager.volumes.claims import (
    has_data,
    has_had_container,
    has_options,
    is_decided_against,
    is_left_by_move,
    is_lossless,
    is_missing,
    is_node_lost,
)
from manager.volumes.histories import (
    history_id,
    history_of,
    history_of_saved,
    saved_at,
    stale_data_at,
)
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.needs import Need, NeedKind, needs_of, needs_of_copy
from manager.volumes.node_volumes import node_volumes
from manager.volumes.set_aside import original_name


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


@dataclass(frozen=True, slots=True)
class InStandby:
    """The data of a volume in a complete standby."""

    standby: Standby
    history: History
    is_available: bool

    @property
    def data_at(self) -> float:
        """As for a backup."""
        return self.standby.data_at


Source = InBackup | OnNode | InStandby
Place = tuple[str, str]
"""The name of a volume, and the id of its node."""


@dataclass(slots=True)
class HistoryData:
    """All that exists of one history."""

    history: History
    copies: list[OnNode] = field(default_factory=list)
    backups: list[InBackup] = field(default_factory=list)
    """Newest first."""
    standbys: list[InStandby] = field(default_factory=list)
    """The managers delete these by themselves, so they are no reason to delete anything else."""
    is_current: bool = False
    """A node of the swarm, which may be down, has a copy that can still be written."""

    @property
    def last_backup(self) -> InBackup | None:
        """The backup that retention must keep. No copy on a node counts: that host may be the next to be lost."""
        return next((one for one in self.backups[:1] if not one.volume.is_given_up), None)

    @property
    def undecided_copies(self) -> list[OnNode]:
        """The stale copies that the user has not decided against."""
        return [one for one in self.copies if one.copy.stale and not is_decided_against(one.copy)]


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
        # Not those of its ancestors: a standby may have later writes than its time says.
        own_standbys = self.histories[key].standbys if key in self.histories else []
        found: list[Source] = [
            one for one in own_standbys if one.is_available and not one.standby.is_local
        ]
        until, left = math.inf, dict(self.histories)
        while until and (data := left.pop(key, None)):
            moved = (
                one
                for one in data.copies
                if one.is_available and (is_left_by_move(one.copy) or is_lossless(one.copy))
            )
            own: list[Source] = [*moved, *data.backups]
            found += (one for one in own if one.data_at <= until)
            key, until = data.history.parent_id, min(until, data.history.branched_at)
        return sorted(found, key=lambda one: -one.data_at)

    def newest_backup(self, key: str) -> InBackup | None:
        """The newest backup among the ``sources`` of a history."""
        return next((one for one in self.sources(key) if isinstance(one, InBackup)), None)

    def holders(self, key: str, moment: float) -> list[VolumeCopy]:
        """The available copies that have a history up to that time, even if it has branched since; newest first."""
        is_trusted, holders = not rolled_back_at(self._state), list[OnNode]()
        for found in self.histories.values():
            until, at, left = math.inf, found.history.id, dict(self.histories)
            while at != key and (data := left.pop(at, None)):
                at, until = data.history.parent_id, min(until, data.history.branched_at)
            holders += (
                one
                for one in (found.copies if at == key else ())
                if one.is_available
                and min(until, one.data_at) >= moment
                and (is_trusted or _is_vouched_for(one.copy, moment))
            )
        return [one.copy for one in sorted(holders, key=lambda one: (-one.data_at, one.copy.id))]

    def successors(self, copy: VolumeCopy) -> list[VolumeCopy]:
        """The ``holders`` of a later state of a stale copy. No two copies are each other's successor."""
        if copy.stale is None:
            return []
        since = copy.stale.since
        return [
            one
            for one in self.holders(history_id(copy), since)
            if _is_vouched_for(one, since) and (not one.stale or one.stale.since > since)
        ] or self._successors_by_original_name(copy)

    def _successors_by_original_name(self, copy: VolumeCopy) -> list[VolumeCopy]:
        """For the source of a move that an activation has set aside."""
        if not is_left_by_move(copy) or (name := original_name(self.name)) == self.name:
            return []
        # A history between the two may be left only on another copy that was set aside.
        aside = (
            other for other in self._state.copies.values() if original_name(other.name) == name
        )
        histories = {found.id: HistoryData(found) for found in map(history_of, aside) if found}
        histories |= _volume_data(self._state, name, ()).histories
        return VolumeData(self._state, name, histories).successors(copy)

    def refreshes(self, key: str) -> list[VolumeCopy]:
        """The available copies that ``stack clone --replace`` has put in the place of a clone's history."""
        return [
            one.copy
            for data in self.histories.values()
            if data.history.parent_id == key and not data.history.branched_at
            if data.history.origin is Origin.RESTORE
            for one in data.copies
            if one.is_available and one.copy.clone_id and one.copy.users and not one.copy.stale
        ]

    def is_continued_by(self, copy: VolumeCopy, current: VolumeCopy) -> bool:
        """Whether a current copy has all writes of the source of a move, even if its history has branched since."""
        earlier = () if current.stale else self.sources(history_id(current))
        return any(isinstance(one, OnNode) and one.copy.id == copy.id for one in earlier)

    def is_last_copy(self, copy: VolumeCopy) -> bool:
        """Whether deleting the copy would lose data: no later state of its history is available."""
        if not has_data(copy) or self._successors_by_original_name(copy):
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


def needed_volumes(state: State) -> Iterator[tuple[Place, Need]]:
    """The volumes on nodes that services or rollbacks need. One may occur several times."""
    yield from _needed_copies(state)
    yield from _mounted_by_tasks(state)
    for one in node_volumes(state):
        yield (one.name, one.node_id), Need(NeedKind.SERVICE, one.service, one.mount)


def _needed_copies(state: State) -> Iterator[tuple[Place, Need]]:
    """One that is unavailable counts only if a service would wait for it."""
    for copy in state.copies.values():
        for need in needs_of_copy(state, copy) if copy.is_created else ():
            is_current = need.kind is NeedKind.SERVICE
            is_used = has_data(copy) or bool(copy.users) or (is_current and not need.follows)
            if is_used and (_is_available(state, copy) or (is_current and need.follows)):
                yield (copy.name, copy.node_id), need


def _mounted_by_tasks(state: State) -> Iterator[tuple[Place, Need]]:
    """Also finds volumes that their node has not reported: it is too old, or has only just created them."""
    for service in state.services.values():
        if not mounts_volumes(service.spec.task_template):
            continue
        for task in state.tasks_of_service(service.id):
            has_claims = not may_run(task) and follows_volumes(service)
            if has_claims or task.node_id not in state.nodes or not has_had_container(task):
                continue
            for volume in volumes_of_task(task):
                if may_run(task) or state.volumes.copy(volume.name, task.node_id):
                    yield (volume.name, task.node_id), Need(NeedKind.SERVICE, service, volume)


def _is_available(state: State, copy: VolumeCopy) -> bool:
    return not (is_node_lost(state, copy.node_id) or is_missing(copy))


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
            data.copies.append(OnNode(copy, history, _is_available(state, copy)))
            data.is_current |= not copy.stale and copy.node_id in state.nodes
    for saved in sorted(backups, key=lambda one: (one.data_at, one.backup.id), reverse=True):
        data = histories.setdefault(saved.history.id, HistoryData(saved.history))
        data.backups.append(saved)
        if _branch_point(data.history) != _branch_point(saved.history):
            data.history = saved.history  # it never changes, so a node has misreported it since
    for standby in state.standbys_by_volume.of(name):
        if standby.is_complete:
            history = standby.volume(name).history
            data = histories.setdefault(history.id, HistoryData(history))
            data.standbys.append(InStandby(standby, history, standbys.is_available(state, standby)))
    return VolumeData(state, name, histories)


def _branch_point(history: History) -> tuple[str, float] | None:
    return (history.parent_id, history.branched_at) if history.branched_at else None
