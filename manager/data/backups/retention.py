"""Decides which backups expire, and which restic snapshots are then removed. Pure."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final, Protocol

from common.model.backup import Backup, BackupOutcome, BackupSpec, Retention
from common.model.swarm_time import SwarmTime
from common.restic.manifest import backup_tag
from common.services.schedule import time_zone
from manager.data.backups.dumps import last_of_dumps
from manager.data.backups.records import newest_first, saved_by_nodes, snapshots_of
from manager.store.state import State
from manager.volumes.histories import history_of_saved, records_histories
from manager.volumes.inventory import Inventory

BACKUPS_MAX: Final = 1_000
"""Restorable backups of a swarm. Each has a record in the store."""
KEEP_MAX: Final = 200
"""The largest value of a ``--keep`` option."""
FAILED_KEPT: Final = 10
"""Records of failed backups."""
ORPHAN_SECONDS: Final = 7 * 24 * 3600.0
"""The age from which a snapshot of an unknown backup is removed. A younger one may be of a copy of this swarm."""
LEAP_SECONDS: Final = 24 * 3600.0
"""A longer gap in swarm time may be a clock that was wrong at boot, which nothing tells from time spent off."""
RECENT_SECONDS: Final = 48 * 3600.0
"""For so long, the rules by period keep a backup although its period has a newer one, which may contain a mistake."""
RECENT_KEPT: Final = 50
"""Of more recent backups than this, the older ones are thinned out to one an hour."""

_PERIODS: Final[dict[str, Callable[[datetime], object]]] = {
    "daily": lambda moment: moment.date(),
    "weekly": lambda moment: moment.isocalendar()[:2],
    "monthly": lambda moment: (moment.year, moment.month),
}


class Snapshot(Protocol):
    """A restic snapshot."""

    @property
    def id(self) -> str:
        """Its complete id."""
        ...

    @property
    def time(self) -> float:
        """When it was started."""
        ...

    @property
    def tags(self) -> tuple[str, ...]:
        """Its tags."""
        ...


def expiring(state: State, spec: BackupSpec) -> list[Backup]:
    """The backups that expire now."""
    backups = newest_first(state)
    failed = [backup for backup in backups if backup.outcome is BackupOutcome.FAILED]
    kept = {
        *within_policy(state, spec),
        *last_copies(state),
        *(backup.id for backup in failed[:FAILED_KEPT]),
    }
    return [backup for backup in backups if backup.id not in kept and not backup.is_active]


def within_policy(state: State, spec: BackupSpec) -> set[str]:
    """The ids of the backups that the ``--keep`` options select. Partial backups never displace complete ones."""
    restorable = [backup for backup in newest_first(state) if backup.is_restorable]
    complete = [backup for backup in restorable if backup.outcome is BackupOutcome.COMPLETE]
    kept: set[str] = set()
    for backups in filter(None, (restorable, complete)):
        kept.update(_kept_by_policy(backups, spec, state.time))
        if any(getattr(spec.retention, name) for name in _PERIODS):
            # The running backup tells the time: an older record may have been dated by a clock that was ahead.
            now = (state.backup.active() or restorable[0]).started_at
            kept.update(_recent(backups, state.time, now))
    return kept


def last_copies(state: State) -> set[str]:
    """The ids of the backups that no policy removes: the last of each history or dump, and those for a recovery."""
    found = set(last_of_dumps(state))
    for volume in Inventory(state).backed_up():
        for key, data in volume.histories.items():
            is_needed = data.is_current or any(
                one.copy.users or one.copy.former_users for one in data.copies
            )
            kept = data.last_backup, volume.newest_backup(key) if is_needed else None
            found.update(one.backup.id for one in kept if one is not None)
    return found


def adopted(state: State, backup: Backup) -> Backup:
    """The record with a history for each volume, which can be derived only while the volume's own record lasts."""
    if not (records_histories(state) and backup.is_restorable):
        return backup
    volumes = (
        one
        if one.error or one.history
        else replace(one, history=history_of_saved(state, backup, one))
        for one in backup.volumes
    )
    return replace(backup, volumes=tuple(volumes))


def series_to_clean(state: State) -> list[str]:
    """The repositories of volumes and dumps that may have snapshots to remove."""
    return sorted(
        {
            one.series
            for backup in state.backups.values()
            if backup.is_active or not backup.is_restorable or backup.retention_error
            for one in saved_by_nodes(backup)
        }
    )


class Garbage:
    """Finds snapshots that no backup needs: those of expired and failed backups, and first passes."""

    def __init__(self, backups: Collection[Backup], time: SwarmTime, now: float) -> None:
        # Also those whose manifest has disappeared: it may come back, and restic alone can restore their volumes.
        kept = (one for one in backups if one.snapshot_id and not one.is_expired)
        self._needed = {pair for one in kept for pair in snapshots_of(one)}
        self._known = {backup_tag(backup.id) for backup in backups}
        self._expired = {pair for one in backups if one.is_expired for pair in snapshots_of(one)}
        self._time, self._now = time, now

    def among(self, series: str, snapshots: Iterable[Snapshot]) -> list[str]:
        """The ids to remove from a repository. Snapshots that swarmd has not written stay."""
        return [
            snapshot.id
            for snapshot in snapshots
            if (series, snapshot.id) not in self._needed
            and ((series, snapshot.id) in self._expired or self._is_left_over(snapshot))
        ]

    def _is_left_over(self, snapshot: Snapshot) -> bool:
        tags = [tag for tag in snapshot.tags if tag.startswith(backup_tag(""))]
        # restic dates it by a calendar that may have been set since: this is the latest moment that can be meant.
        made_at = snapshot.time - min(period.offset_seconds for period in self._time.periods)
        is_old = self._time.after_at_least(made_at, ORPHAN_SECONDS) < self._now
        return bool(tags) and (is_old or not self._known.isdisjoint(tags))


def _kept_by_policy(backups: Sequence[Backup], spec: BackupSpec, time: SwarmTime) -> Iterator[str]:
    """As ``restic forget``: the newest backup of each of the last periods that have one."""
    policy = spec.retention
    yield from _first(backups, len(backups) if policy == Retention() else policy.last, time)
    zone = time_zone(spec.timezone, "--timezone")
    for name, period_of in _PERIODS.items():
        newest: dict[object, Backup] = {}
        for backup in backups:
            newest.setdefault(period_of(datetime.fromtimestamp(backup.started_at, zone)), backup)
        yield from _first([*newest.values()], getattr(policy, name), time)


def _recent(backups: Sequence[Backup], time: SwarmTime, now: float) -> list[str]:
    """An hour keeps its first backup, which no later one can displace."""
    recent = [
        backup for backup in backups if now < time.after_at_least(backup.started_at, RECENT_SECONDS)
    ]
    hourly = {backup.started_at // 3600: backup for backup in recent}
    return [backup.id for backup in recent[:RECENT_KEPT] + [*hourly.values()][:RECENT_KEPT]]


def _first(backups: Sequence[Backup], count: int, time: SwarmTime) -> list[str]:
    """A leap starts a backup and a period that a right clock would not have, so those must displace no other."""
    kept = backups[:count]
    gaps = time.gaps(kept[-1].started_at, kept[0].started_at) if kept else ()
    return [backup.id for backup in backups[: count + any(gap > LEAP_SECONDS for gap in gaps)]]
