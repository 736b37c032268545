"""Reads a container's log files (``docker logs``): tail, time range, follow, across rotations."""

import asyncio
import json
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import IO

from common.aio.backoff import backoff_seconds
from common.model.engine_json import in_nanoseconds, ns_of_rfc3339
from common.system.clock import Clock
from worker.containers.log_drivers import LOCAL
from worker.containers.log_search import DISORDER_NS, end_until, first_since
from worker.runtime.bundle import LogOptions


@dataclass(frozen=True, slots=True, kw_only=True)
class LogQuery:
    """Which lines to read. ``tail`` -1 is all; ``since_ns`` and ``until_ns`` 0 are unbounded."""

    stdout: bool = True
    stderr: bool = True
    since_ns: int = 0
    until_ns: int = 0
    tail: int = -1
    follow: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LogRecord:
    """One line that a container wrote, its newline included when it had one."""

    stream: str
    """"stdout" or "stderr"."""
    at_ns: int
    """Nanoseconds since the epoch."""
    data: bytes


BLOCK_BYTES = 64 * 1024
LINE_BYTES_MAX = 1024 * 1024
"""A longer line in the file is damage and is skipped."""
_ROTATED_MAX = 1000
_LETTERS = {b"o": "stdout", b"e": "stderr"}
_DIGITS_MAX = 20


def open_log(path: str) -> list[IO[bytes]]:
    """Opens the files of a log, oldest first; they stay readable after a rotation."""
    files: list[IO[bytes]] = []
    seen = set()
    is_after_gap = False
    for number in range(_ROTATED_MAX + 1):
        name = f"{path}.{number}" if number else path
        try:
            file = open(name, "rb")  # noqa: PTH123, SIM115 - the caller closes it
        except FileNotFoundError:
            if is_after_gap:
                break
            is_after_gap = True  # during a rotation, one name at a time is missing
            continue
        is_after_gap = False
        identity = os.fstat(file.fileno()).st_ino
        if identity in seen:  # rotated between two opens
            file.close()
            continue
        seen.add(identity)
        files.insert(0, file)
    return files


def newer_files(path: str, current: IO[bytes]) -> list[IO[bytes]]:
    """Files that are newer than ``current``, oldest first; all files if ``current`` was deleted."""
    inode = os.fstat(current.fileno()).st_ino
    files = open_log(path)
    inodes = [os.fstat(file.fileno()).st_ino for file in files]
    if inode not in inodes:
        return files
    place = inodes.index(inode) + 1
    for file in files[:place]:
        file.close()
    return files[place:]


def was_rotated(path: str, current: IO[bytes]) -> bool:
    """Whether the log file was rotated since ``current`` was opened."""
    try:
        return os.stat(path).st_ino != os.fstat(current.fileno()).st_ino  # noqa: PTH116 - compared with fstat
    except FileNotFoundError:
        return False


def parser_of(driver: str) -> Callable[[bytes], LogRecord | None]:
    """The parser for lines of a driver; it returns None for an incomplete line."""
    return _parse_local if driver == LOCAL else _parse_json


def _parse_local(line: bytes) -> LogRecord | None:
    at, _, rest = line.partition(b" ")
    letter, separator, data = rest[:1], rest[1:2], rest[2:]
    stream = _LETTERS.get(letter.lower())
    if not at.isdigit() or len(at) > _DIGITS_MAX or separator != b" " or stream is None:
        return None
    ending = b"\n" if letter.islower() else b""
    return LogRecord(stream=stream, at_ns=int(at), data=data + ending)


def _parse_json(line: bytes) -> LogRecord | None:
    try:
        raw = json.loads(line)
        return LogRecord(
            stream=str(raw["stream"]),
            at_ns=ns_of_rfc3339(raw["time"]),
            data=str(raw["log"]).encode("utf-8", "surrogatepass"),
        )
    except (ValueError, KeyError, TypeError):
        return None


def wants(query: LogQuery, record: LogRecord) -> bool:
    """Whether a query includes a record."""
    if not (query.stdout if record.stream == "stdout" else query.stderr):
        return False
    if query.since_ns and record.at_ns < query.since_ns:
        return False
    return not (query.until_ns and record.at_ns > query.until_ns)


@dataclass(slots=True)
class LineSplitter:
    """Splits blocks into complete lines; keeps the incomplete rest for the next block."""

    rest: bytes = b""

    def split(self, block: bytes) -> list[bytes]:
        """Returns the lines that this block completes."""
        *lines, self.rest = (self.rest + block).split(b"\n")
        if len(self.rest) > LINE_BYTES_MAX:
            self.rest = b""
        return lines


def lines_backwards(file: IO[bytes], end: int) -> Iterator[tuple[int, bytes]]:
    """Yields the complete lines before ``end`` with their offsets, from the last to the first; reads block by block."""
    position = end
    rest = b""
    complete = False
    while position > 0:
        size = min(BLOCK_BYTES, position)
        position -= size
        file.seek(position)
        block = file.read(size) + rest
        first, *lines = block.split(b"\n")
        place = position + len(block)
        for line in reversed(lines):
            place -= len(line)
            if complete:
                yield place, line
            complete = True  # what follows the last newline is a line not finished yet
            place -= 1
        rest = first if len(first) <= LINE_BYTES_MAX else b""
    if complete and rest:
        yield 0, rest


def close_all(files: list[IO[bytes]]) -> None:
    """Closes files."""
    for file in files:
        with suppress(OSError):
            file.close()


POLL_SECONDS_MIN = 0.05
POLL_SECONDS_MAX = 0.5
"""How often a follower looks for more: it slows down while nothing comes."""
LINES_AT_A_TIME = 1000
"""Lines looked at backwards before the loop gets its turn."""


class LogReader:
    """Reads the log of one container for one request."""

    def __init__(
        self,
        options: LogOptions,
        query: LogQuery,
        clock: Clock,
        *,
        has_ended: Callable[[], bool],
        pause: Callable[[float], Awaitable[None]] | None = None,
    ) -> None:
        """``pause`` sleeps, or less where the container ends meanwhile."""
        self._path, self._query, self._clock = options.path, query, clock
        self._parse = parser_of(options.driver)
        self._has_ended, self._pause = has_ended, pause or clock.sleep
        self._last_ns = 0

    async def read(self) -> AsyncGenerator[LogRecord, None]:
        """Yields the records that the query asks for, oldest first."""
        # The container may write more between the seek to the tail and the end of the read.
        left = -1 if self._query.follow else self._query.tail
        if left == 0:
            return
        files = open_log(self._path)
        try:
            if self._query.tail >= 0:
                files = await self._skip_to_tail(files)
            elif self._query.since_ns:
                for file in files:
                    file.seek(first_since(file, self._time_of, self._query.since_ns))
            async with aclosing(self._forwards(files)) as records:
                async for record in records:
                    yield record
                    left -= 1
                    if left == 0:
                        break
            if not self._query.follow and (note := self._open_gap()) is not None:
                yield note
        finally:
            close_all(files)

    def _open_gap(self) -> LogRecord | None:
        """The note that lines are missing at the end of the log, while the disk has no room for it either."""
        try:
            status = os.stat(self._path)  # noqa: PTH116 - the path is a string
        except FileNotFoundError:
            return None
        from worker.runtime.supervisor.log_file import DROPPED_BIT, dropped_note  # noqa: PLC0415 - only to read a log

        if not status.st_mode & DROPPED_BIT:
            return None
        at_ns = max(status.st_ctime_ns, self._last_ns + 1)  # file times lag behind the clock
        note = LogRecord(stream="stderr", at_ns=at_ns, data=dropped_note())
        return note if wants(self._query, note) else None

    def _time_of(self, line: bytes) -> int | None:
        record = self._parse(line)
        return None if record is None else record.at_ns

    async def _skip_to_tail(self, files: list[IO[bytes]]) -> list[IO[bytes]]:
        """Seeks to the last ``tail`` matching records; closes older files."""
        left, looked_at = self._query.tail, 0
        for place in range(len(files) - 1, -1, -1):
            file = files[place]
            start = file.seek(0, 2) if left <= 0 else 0
            for offset, line in lines_backwards(file, self._end(file)) if left > 0 else ():
                looked_at += 1
                if looked_at % LINES_AT_A_TIME == 0:
                    await asyncio.sleep(0)
                record = self._parse(line)
                if record is None:
                    continue
                left -= wants(self._query, record)
                if left == 0 or record.at_ns < self._query.since_ns - DISORDER_NS:
                    left, start = 0, offset
                    break
            file.seek(start)
            if left <= 0:
                close_all(files[:place])
                return files[place:]
        return files

    def _end(self, file: IO[bytes]) -> int:
        """Where the records that are old enough end."""
        until = self._query.until_ns
        return end_until(file, self._time_of, until) if until else file.seek(0, os.SEEK_END)

    async def _forwards(self, files: list[IO[bytes]]) -> AsyncGenerator[LogRecord, None]:
        idle_polls, until = 0, self._query.until_ns
        splitter, has_shown_gap = LineSplitter(), False
        while True:
            is_last_round = not self._query.follow or self._has_ended() or self._is_past_until()
            while (block := self._next_block(files, splitter)) is not None:
                idle_polls = 0
                for line in splitter.split(block):
                    record = self._parse(line)
                    if record is None:
                        continue
                    self._last_ns, has_shown_gap = record.at_ns, False
                    if wants(self._query, record):
                        yield record
                    elif until and record.at_ns > until + DISORDER_NS:
                        return
                await asyncio.sleep(0)
            if self._query.follow and not has_shown_gap and (note := self._open_gap()) is not None:
                has_shown_gap = True
                yield note
            if is_last_round:
                return
            await self._pause(backoff_seconds(POLL_SECONDS_MIN, POLL_SECONDS_MAX, idle_polls))
            idle_polls += 1
            if not files:
                files += open_log(self._path)

    def _next_block(self, files: list[IO[bytes]], splitter: LineSplitter) -> bytes | None:
        while files:
            block = files[0].read(BLOCK_BYTES)
            if block:
                return block
            if not self._go_on(files, splitter):
                break
        return None

    def _go_on(self, files: list[IO[bytes]], splitter: LineSplitter) -> bool:
        """Moves to the next file at the end of one; False if there is none yet."""
        current = files[0]
        if len(files) == 1:
            # A seek to the end would skip what was appended since the last read.
            if current.tell() > os.fstat(current.fileno()).st_size:  # it was truncated
                current.seek(0)
                return True
            if not was_rotated(self._path, current):
                return False
            rest = current.read(BLOCK_BYTES)  # written between our last read and the rotation
            if rest:
                current.seek(-len(rest), 1)
                return True
            files += newer_files(self._path, current)
        if len(files) == 1:
            return False
        files.pop(0).close()
        splitter.rest = b""
        return True

    def _is_past_until(self) -> bool:
        until = self._query.until_ns
        return bool(until) and in_nanoseconds(self._clock.now()) > until
