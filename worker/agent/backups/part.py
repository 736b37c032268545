"""Saves the volumes of one backup part, or its dump if it has only that.

    first passes ─▶ dumps ─▶ restic starts ─▶ (the leader stops services) ─▶ freeze: restic reads ─▶ upload

The final snapshots count only if the freeze has lasted until restic has read the last file.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from common.aio.gather import gather_all
from common.aio.isolated_task import run_isolated
from common.errors import ConflictError
from common.model.backup import PartDump, PartPhase, PartProgress, PartStage, SavedVolume
from common.protocol.volume_messages import AssignedPart
from common.restic.cache import cache_with_room
from common.restic.client import Progress, Restic, Summary
from common.restic.layout import DATA_DIRECTORY, DUMP_FILE, state_directory
from common.restic.manifest import backup_tag
from common.system.clock import Clock
from worker.agent.backups.dump import dump_output
from worker.containers.engine import LocalEngine
from worker.volumes import linked_requests
from worker.volumes.attempt import VolumeAttempt
from worker.volumes.change_times import (
    boot_time_ns,
    find_risks,
    settle,
    touch_suspects,
    was_set_back,
)
from worker.volumes.freezer import FreezeLimits, VolumeFreezer
from worker.volumes.local import LocalVolumes, Volume
from worker.volumes.records import on_disk

RESTICS_AT_ONCE: Final = 4
"""Each needs 100 MiB or more."""
FREEZE_WAIT_SECONDS_MAX: Final = 300.0
FIRST_PASSES_MAX: Final = 3
SHORT_PASS_SECONDS: Final = 30.0
"""After a longer pass, another one reads what has changed meanwhile."""
FIRST_PASS_TAG: Final = "first-pass"  # noqa: S105 - not a password
FILES_TAG: Final = "files"
DUMP_TAG: Final = "dump"
_SETTLED_TAG: Final = "settled="
"""Followed by the result of ``settle``. Only a snapshot with this tag can be the parent of another."""
_PROVISIONAL_TAG: Final = "provisional="
"""Followed by the first result of ``settle`` in this backup whose barriers may have missed slow writes."""
_BOOTED_TAG: Final = "booted="
"""Followed by ``boot_time_ns`` before that ``settle``; release 0.4.0 wrote none."""
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupDependencies:
    """The parts of the node that a backup uses."""

    engine: LocalEngine
    volumes: LocalVolumes
    freezer: VolumeFreezer
    data_root: Path
    exec_root: Path
    clock: Clock


@dataclass(slots=True, kw_only=True)
class _Source:
    """A volume, its repository, and what was saved so far."""

    volume: Volume
    path: str
    restic: Restic
    parent: str | None = None
    settled_ns: int = 0
    """Of the parent, or of the pass that is prepared."""
    provisional_ns: int = 0
    booted_ns: int = 0
    has_rings: bool = False
    size_bytes: int = 0
    added_bytes: int = 0
    snapshot_id: str = ""
    dump_snapshot_id: str = ""


class _Window:
    """Tells the freeze when one restic is ready to read, and when it has read everything."""

    def __init__(self, is_frozen: asyncio.Event) -> None:
        self._is_frozen = is_frozen
        self.is_ready, self.is_read = asyncio.Event(), asyncio.Event()

    async def open(self) -> None:
        self.is_ready.set()
        await self._is_frozen.wait()

    async def close(self) -> None:
        self.is_read.set()


class PartSaver(VolumeAttempt[AssignedPart, PartProgress]):
    """One attempt. Cancelling it ends restic and the freeze."""

    COUNT_SECONDS = 2.0

    def __init__(self, assigned: AssignedPart, deps: BackupDependencies) -> None:
        super().__init__(assigned, PartProgress(), deps.volumes, deps.clock)
        self._deps, self._tag = deps, backup_tag(assigned.backup_id)
        self._slots = asyncio.Semaphore(RESTICS_AT_ONCE)
        self._counts: dict[str, Progress] = {}

    async def run(self) -> None:
        """Returns once ``progress`` has the outcome."""
        with self._reporting_errors(f"the backup of {', '.join(self.assigned.repositories)}"):
            # Kept throughout, or restic may download its index during the freeze.
            async with cache_with_room(self._deps.data_root, self._deps.exec_root) as cache:
                saved = await run_isolated(self._save(cache))
            size = sum(one.size_bytes for one in saved)
            names = ", ".join(one.name for one in saved)
            _log.info("backed up %s with a freeze of %.2f s", names, self.progress.frozen_seconds)
            self._report(stage=PartStage.SAVED, volumes=saved, bytes_done=size, bytes_total=size)

    async def _save(self, cache: Path) -> tuple[SavedVolume, ...]:
        if not self.assigned.repositories:
            raise ConflictError("the backup settings have changed during the backup")
        if alone := next((dump for dump in self.assigned.dumps if dump.is_alone), None):
            return (await self._dump_alone(alone, cache),)
        sources = await gather_all(
            self._first_passes(name, cache) for name in self.assigned.repositories
        )
        by_name = {source.volume.name: source for source in sources}
        for dump in self.assigned.dumps:
            source = by_name[dump.volume]
            summary = await self._dump(dump, source.restic)
            source.dump_snapshot_id = summary.snapshot_id
            source.added_bytes += summary.added_bytes
        for source in sources:
            await self._prepare(source)
        is_frozen = asyncio.Event()
        windows = [_Window(is_frozen) for _ in sources]
        passes = map(self._final_pass, sources, windows)
        await gather_all([self._freeze(sources, windows, is_frozen.set), *passes])
        return tuple(await gather_all(map(self._result, sources)))

    async def _first_passes(self, name: str, cache: Path) -> _Source:
        deps, repository = self._deps, self.assigned.repositories[name]
        source = _Source(
            volume=await self._existing(name),
            path=deps.volumes.path(name),
            restic=Restic(repository, cache),
        )
        async with self._slots:
            for snapshot in await source.restic.ensure(beside=state_directory(repository)):
                settled_ns = _tagged_time(snapshot.tags, _SETTLED_TAG)
                booted_ns = _tagged_time(snapshot.tags, _BOOTED_TAG) or 0
                # A snapshot from the future stays the last one, and would make each backup read all files.
                if settled_ns is not None and not was_set_back(booted_ns):
                    source.booted_ns = booted_ns
                    source.parent, source.settled_ns = snapshot.id, settled_ns
                    source.provisional_ns = _tagged_time(snapshot.tags, _PROVISIONAL_TAG) or 0
            for number in range(FIRST_PASSES_MAX):
                if self.assigned.phase is not PartPhase.COPYING:
                    break  # this agent has restarted, and the services are stopped already
                started_at = deps.clock.monotonic()
                await self._prepare(source, is_first=number == 0)
                reads_all = number > 0 and source.parent is None
                source.parent = (await self._pass(source, None)).snapshot_id
                if reads_all or deps.clock.monotonic() - started_at < SHORT_PASS_SECONDS:
                    break
        return source

    async def _dump(self, dump: PartDump, restic: Restic) -> Summary:
        async with aclosing(dump_output(dump, self._deps.engine)) as output:
            return await restic.backup_stream(
                DUMP_FILE,
                output,
                tags=(self._tag, DUMP_TAG),
                on_progress=partial(self._count, dump.volume),
            )

    async def _dump_alone(self, dump: PartDump, cache: Path) -> SavedVolume:
        repository = self.assigned.repositories[dump.volume]
        restic = Restic(repository, cache)
        await restic.ensure(beside=state_directory(repository))
        summary = await self._dump(dump, restic)
        return SavedVolume(
            name=dump.volume,
            snapshot_id=await restic.full_id(summary.snapshot_id),
            size_bytes=summary.size_bytes,
            added_bytes=summary.added_bytes,
        )

    async def _prepare(self, source: _Source, *, is_first: bool = False) -> None:
        """Makes sure that the next pass reads every file that differs from its parent.

        Only the first pass looks for the slow writes that the previous backup has missed: the freeze has no time.
        """
        provisional_ns = 0
        if is_first:
            provisional_ns, source.provisional_ns = source.provisional_ns, 0
        if was_set_back(source.booted_ns):
            source.parent = None
        source.booted_ns = boot_time_ns()
        if source.parent and not await on_disk(
            touch_suspects, source.path, source.settled_ns, provisional_ns
        ):
            source.parent = None
        previous_ns = source.settled_ns if source.parent else 0
        source.settled_ns = await on_disk(settle, source.path, previous_ns)
        has_slow_writes, source.has_rings = await on_disk(find_risks, source.path)
        if has_slow_writes and not source.provisional_ns:
            source.provisional_ns = source.settled_ns

    async def _pass(self, source: _Source, window: _Window | None) -> Summary:
        kind = FILES_TAG if window else FIRST_PASS_TAG
        tags = [self._tag, kind, f"{_SETTLED_TAG}{source.settled_ns}"]
        tags.append(f"{_BOOTED_TAG}{source.booted_ns}")
        if source.provisional_ns:
            tags.append(f"{_PROVISIONAL_TAG}{source.provisional_ns}")
        summary = await source.restic.backup(
            Path(source.path).parent,
            [DATA_DIRECTORY],
            tags=tags,
            parent=source.parent,
            allow_incomplete=window is None,
            window=window,
            on_progress=partial(self._count, source.volume.name),
        )
        source.added_bytes += summary.added_bytes
        return summary

    async def _final_pass(self, source: _Source, window: _Window) -> None:
        async with self._slots:
            summary = await self._pass(source, window)
        source.snapshot_id, source.size_bytes = summary.snapshot_id, summary.size_bytes

    async def _freeze(
        self, sources: list[_Source], windows: list[_Window], on_frozen: Callable[[], None]
    ) -> None:
        deps, is_stopped = self._deps, bool(self.assigned.stops)
        for window in windows[:RESTICS_AT_ONCE]:
            await window.is_ready.wait()
        if is_stopped:
            self._report(stage=PartStage.COPIED)
            await deps.volumes.changed.until(lambda: self.assigned.phase is PartPhase.SYNCING)
        limits = FreezeLimits(
            wait_seconds=FREEZE_WAIT_SECONDS_MAX,
            seconds=self.assigned.freeze_seconds,
            expiry_hint="raise the service's label swarmd.backup.timeout",
            is_stopped=is_stopped,
        )
        names = [one.volume.name for one in sources]
        with_rings = [one.path for one in sources if one.has_rings]
        async with deps.freezer.freeze(
            names, limits, lambda took: self._report(frozen_seconds=took)
        ):
            drained_ns = await on_disk(linked_requests.drain, with_rings)
            on_frozen()
            for window in windows:
                await window.is_read.wait()
            await on_disk(linked_requests.check_none_started, with_rings, drained_ns)
        for source in sources:
            if (await self._existing(source.volume.name)).created_at != source.volume.created_at:
                raise ConflictError(f"volume {source.volume.name} was replaced during the backup")

    async def _result(self, source: _Source) -> SavedVolume:
        dump_id = source.dump_snapshot_id
        async with self._slots:
            return SavedVolume(
                name=source.volume.name,
                snapshot_id=await source.restic.full_id(source.snapshot_id),
                dump_snapshot_id=dump_id and await source.restic.full_id(dump_id),
                size_bytes=source.size_bytes,
                added_bytes=source.added_bytes,
                labels=source.volume.labels,
            )

    async def _existing(self, name: str) -> Volume:
        volumes = self._deps.volumes
        if volumes.options(name):
            raise ConflictError(f"volume {name} has driver options: its data is not on this node")
        await volumes.contents((name,))
        if (volume := volumes.find(name)) is None:
            raise ConflictError(f"volume {name} does not exist")
        return volume

    def _count(self, name: str, progress: Progress) -> None:
        self._counts[name] = progress
        self._report_counts(
            bytes_done=sum(one.bytes_done for one in self._counts.values()),
            bytes_total=sum(one.bytes_total for one in self._counts.values()),
        )


def _tagged_time(tags: Iterable[str], prefix: str) -> int | None:
    values = (tag.removeprefix(prefix) for tag in tags if tag.startswith(prefix))
    return next((int(value) for value in values if value.isdecimal()), None)
