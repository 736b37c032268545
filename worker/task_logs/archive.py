"""Retains the logs of removed tasks within a disk budget, and finds them for readers."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Never

from common.aio.doorbell import Doorbell
from common.model.engine_json import NANOSECONDS
from common.model.log_holder import RETENTION_SECONDS, log_key_of, slot_of
from common.model.task import Task
from common.protocol.messages import RemovedTasks
from common.system.ages import Ages
from common.system.clock import BootClock, Clock
from worker.containers.logs import LogQuery, LogReader, LogRecord
from worker.runtime.bundle import LogOptions
from worker.task_logs.files import LogFiles, TaskRecord
from worker.task_logs.retention import CHECK_SECONDS_MAX, Usage, evictions

_log = logging.getLogger(__name__)


class LogArchive:
    """A failure of the disk is logged, and costs logs only: it never delays the removal of a task."""

    def __init__(self, root: Path, clock: Clock, boot_clock: BootClock | None = None) -> None:
        self._ages = Ages(root.with_suffix(".ages"), boot_clock)
        self._files, self._clock = LogFiles(root), clock
        self._records: dict[str, TaskRecord] = {}
        self._usage: dict[str, Usage] = {}
        self._is_loaded = False
        self._changing = asyncio.Lock()
        self._added = Doorbell(clock)
        self._evicted_at = -CHECK_SECONDS_MAX

    async def run(self) -> Never:
        """Deletes logs as they expire, or when the disk fills."""
        while True:
            try:
                async with self._changing:
                    await self._load()
                    seconds = await self._check()
            except OSError as error:
                _log.warning("cannot delete old logs of removed tasks: %s", error)
                seconds = CHECK_SECONDS_MAX
            await self._added.wait(seconds)

    async def add(self, task: Task, log: LogOptions, created_at: float) -> None:
        """Takes the log of a task whose container is about to be removed. It may be repeated."""
        record = TaskRecord(
            task_id=task.id,
            key=log_key_of(task),
            service_id=task.service_id,
            node_id=task.node_id,
            slot=slot_of(task),
            run=task.run,
            spec_version=task.spec_version,
            created_at=created_at,
            removed_at=self._clock.now(),
            driver=log.driver,
            attributes=log.attributes,
            log_owner=None if task.clone_mode and not task.log_owner else task.log_owner,
        )
        try:
            async with self._changing:
                await self._load()
                if task.id not in self._records:
                    self._note(record, await asyncio.to_thread(self._files.add, record, log.path))
                    self._ages.of(record.removed_at)
        except OSError as error:
            _log.warning(
                "cannot keep the log of a removed task: %s", error, extra={"task": task.id}
            )
        self._evicted_at = -CHECK_SECONDS_MAX
        self._added.ring()

    async def find(self, wanted: RemovedTasks, node_id: str, since_ns: int) -> list[TaskRecord]:
        """The tasks that may have lines since then, in the order of their creation.

        Raises:
            OSError: the disk failed.
        """
        async with self._changing:
            await self._load()
        since = max(since_ns / NANOSECONDS, self._clock.now() - RETENTION_SECONDS)
        found = (
            one
            for one in self._records.values()
            if one.node_id == node_id and one.removed_at >= since and _is_wanted(one, wanted)
        )
        return sorted(found, key=lambda one: one.created_at)

    def read(self, record: TaskRecord, query: LogQuery) -> AsyncGenerator[LogRecord, None]:
        """The lines of a log; none if it was deleted meanwhile."""
        options = LogOptions(path=str(self._files.path(record.task_id)), driver=record.driver)
        return LogReader(options, query, self._clock, has_ended=lambda: True).read()

    async def usage(self) -> list[Usage]:
        """Of each log.

        Raises:
            OSError: the disk failed.
        """
        async with self._changing:
            await self._load()
            return [*self._usage.values()]

    async def clear(self) -> None:
        """Deletes all logs.

        Raises:
            OSError: the disk failed.
        """
        async with self._changing:
            self._records, self._usage = {}, {}
            await self._ages.track(())
            await asyncio.to_thread(self._files.clear)

    async def _load(self) -> None:
        if not self._is_loaded:
            for record, sizes in await asyncio.to_thread(self._files.load):
                self._note(record, sizes)
            self._is_loaded = True

    async def _check(self) -> float | None:
        """Returns the time until the next check. Most only read the free space."""
        if not self._usage:
            return None
        space, now = await asyncio.to_thread(self._files.space), self._clock.monotonic()
        is_short = space.spare_bytes < 0 or space.missing_inodes > 0
        if is_short or now - self._evicted_at >= CHECK_SECONDS_MAX:
            self._evicted_at = now
            shrunk = await asyncio.to_thread(evictions, await self._aged(), space, 0.0)
            await self._shrink([(one.task_id, one.files) for one in shrunk])
            if is_short:
                _log.info("deleted logs of removed tasks: the disk is filling up")
        return space.check_seconds

    async def _aged(self) -> list[Usage]:
        """The logs with their times of removal by the boot clock, with the present as 0."""
        logs = sorted(self._usage.values(), key=lambda log: log.removed_at)  # among equal ages
        ages = await self._ages.track(log.removed_at for log in logs)
        return [replace(log, removed_at=-ages[log.removed_at]) for log in logs]

    async def _shrink(self, logs: Sequence[tuple[str, tuple[int, ...]]]) -> None:
        for task_id, sizes in logs:
            await asyncio.to_thread(self._files.shrink, task_id, len(sizes))
            self._note(self._records[task_id], sizes)
        if not self._records:
            await self._ages.track(())
            await asyncio.to_thread(self._files.clear)

    def _note(self, record: TaskRecord, sizes: tuple[int, ...]) -> None:
        task_id = record.task_id
        if sizes:
            self._records[task_id] = record
            self._usage[task_id] = Usage(
                task_id=task_id, key=record.key, removed_at=record.removed_at, files=sizes
            )
        elif self._records.pop(task_id, None) is not None:
            del self._usage[task_id]


def _is_wanted(record: TaskRecord, wanted: RemovedTasks) -> bool:
    if not wanted.key:
        return bool(wanted.task_id) and record.task_id.startswith(wanted.task_id)
    slot = record.node_id if record.slot is None else str(record.slot)
    is_of_run = wanted.run is None or (
        (record.service_id, record.run) == (wanted.service_id, wanted.run)
        and record.spec_version >= wanted.since_version
    )
    return (
        record.key == wanted.key
        and wanted.slot in ("", slot)
        and wanted.task_id in ("", record.task_id)
        and is_of_run
    )
