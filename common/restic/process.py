"""One restic process: its pipes, its watchdog, and the detection of stalls.

A command has no overall deadline, since its duration depends on the data. It fails when it makes no progress.
"""

import asyncio
import json
import os
import re
import socket
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

from common.aio.gather import gather_all, run_alongside
from common.aio.isolated_task import run_whole
from common.restic.errors import VOLUME_PATH, Failure, classify
from common.system.memfd import memory_file
from common.system.pidfd import pidfd_open
from common.system.process_stat import process_stat

INTERRUPT_SECONDS: Final = 5.0
"""The time that an interrupted restic gets to remove its lock."""
ERROR_LINES_MAX: Final = 20
LINE_BYTES_MAX: Final = 64 * 1024
_SAMPLE_SECONDS: Final = 0.5
_ACTIVE_BYTES: Final = 32 * 1024
_ACTIVE_CPU_TICKS: Final = 100
"""Less I/O and CPU time than this is what an idle restic spends on retries and status lines."""
_ATTEMPTS_MIN: Final = 3
"""Of one request. They are also the last if the storage is full or denies access."""
_RETRY_GAP_SECONDS: Final = 180.0
"""Longer than restic's backoff: a later failure belongs to a new request with the same name."""
_OOM_SCORE: Final = "1000"
"""The memory of restic grows with the repository. It must not inherit swarmd's protection from the OOM killer."""
_RETRIED_MAX: Final = 1000
_RETRY: Final = re.compile(r"(.{1,200}?) returned error, retrying after [^:]*: (.*)")
_NOT_REMOVED: Final = "unable to remove snapshot"
"""After this line restic 0.18 prunes the data of the snapshot anyway, and exits with 0."""
_WATCHDOG: Final = Path(__file__).with_name("watchdog_main.py")


class FailedError(Exception):
    """restic failed or was given up; ``lines`` may contain secrets."""

    def __init__(self, failure: Failure, lines: Sequence[str]) -> None:
        super().__init__(failure.value)
        self.failure, self.lines = failure, lines


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """The arguments and streams of a restic command."""

    arguments: Sequence[str]
    on_output: Callable[[bytes], Awaitable[None]] | None = None
    stdin: AsyncIterable[bytes] | None = None
    directory: Path | None = None
    gate: Callable[[], Awaitable[None]] | None = None
    """For ``backup``: awaited after restic has opened the repository, and before it reads any file."""
    on_written: Callable[[int], None] | None = None
    """Called regularly with the number of bytes that restic has written."""


@dataclass(frozen=True, slots=True)
class _Started:
    process: Process
    input: socket.socket | None
    out: asyncio.StreamReader
    err: asyncio.StreamReader


class LineSplitter:
    """Splits a stream into lines; drops the excess of those beyond ``LINE_BYTES_MAX``."""

    def __init__(self) -> None:
        self._rest = b""

    def feed(self, data: bytes) -> list[bytes]:
        """The lines that ``data`` completes."""
        *lines, rest = (self._rest + data).split(b"\n")
        self._rest = rest[:LINE_BYTES_MAX]
        return lines


class Execution:
    """Runs a command once."""

    def __init__(self, command: Command, location: str, stall_seconds: float) -> None:
        self._command, self._location, self._stall_seconds = command, location, stall_seconds
        self._errors: deque[str] = deque(maxlen=ERROR_LINES_MAX)
        self._retried: dict[str, tuple[float, float, int]] = {}
        """When each request failed first and last, and how often."""
        self._seconds = 0.0
        """Counted in samples, so that a suspended host or a blocked event loop does not look like a stall."""
        self._output_bytes = 0
        self._waits = 0
        """Positive while restic waits for our caller, not for the storage."""

    async def run(
        self,
        program: Sequence[str],
        environment: Mapping[str, str],
        secret_files: Mapping[str, str],
    ) -> None:
        """Returns if restic succeeds. It has exited in any case.

        ``secret_files`` has the content of a file in memory for each variable that restic expects to be a path.

        Raises:
            FailedError: it failed or stalled.
            OSError: it could not be started.
        """
        command = self._command
        with ExitStack() as files:
            arguments, inherited, gate = list(command.arguments), [], None
            for name, content in secret_files.items():
                inherited.append(memory_file(name, content.encode()))
                files.callback(os.close, inherited[-1])
                environment = {**environment, name: f"/proc/self/fd/{inherited[-1]}"}
            if command.gate is not None or command.stdin is not None:
                # restic reads its exclude file to the end before it starts, but after the slow key derivation.
                theirs, ours = os.pipe()
                files.callback(os.close, theirs)
                gate = files.enter_context(os.fdopen(ours, "wb", buffering=0))
                arguments.insert(1, f"--exclude-file=/proc/self/fd/{theirs}")
                inherited.append(theirs)
            arguments[:0] = program
            async with (
                _start(arguments, environment, command, inherited) as started,
                run_alongside(self._watch(started.process.pid)),
                run_alongside(self._supply(started, gate)),
            ):
                await gather_all([self._read_output(started.out), self._read_errors(started.err)])
                code = await started.process.wait()
        if code != 0:
            lines = list(self._errors) or [f"exit code {code}"]
            raise FailedError(classify(lines, self._location, code), lines)

    async def _supply(self, started: _Started, gate: BinaryIO | None) -> None:
        """Opens the gate once restic waits at it, then writes its input. Until then the command can be repeated."""
        if gate is None:
            return
        pipe = f"pipe:[{os.fstat(gate.fileno()).st_ino}]"
        while _count_open(started.process.pid, pipe) < 2:  # noqa: ASYNC110, PLR2004 - inherited, and opened by name
            await asyncio.sleep(0.02)
        if self._command.gate is not None:
            await self._for_caller(self._command.gate())
        gate.close()
        await self._feed(started.input)

    async def _for_caller(self, work: Awaitable[None]) -> None:
        self._waits += 1
        try:
            await work
        finally:
            self._waits -= 1

    async def _feed(self, connection: socket.socket | None) -> None:
        """If the stream raises an error, restic's input does not end, so it saves nothing."""
        if self._command.stdin is None or connection is None:
            return
        loop = asyncio.get_running_loop()
        self._waits += 1
        async for data in self._command.stdin:
            self._waits -= 1
            try:
                await loop.sock_sendall(connection, data)
            except ConnectionError:
                return  # its exit code reports why
            self._waits += 1
        self._waits -= 1
        connection.shutdown(socket.SHUT_WR)

    async def _read_output(self, stream: asyncio.StreamReader) -> None:
        while data := await stream.read(LINE_BYTES_MAX):
            self._output_bytes += len(data)
            if self._command.on_output is not None:
                await self._for_caller(self._command.on_output(data))

    async def _read_errors(self, stream: asyncio.StreamReader) -> None:
        splitter = LineSplitter()
        while True:
            data = await stream.read(LINE_BYTES_MAX)
            self._output_bytes += len(data)
            for raw in splitter.feed(data or b"\n"):
                self._note_error(_error_text(raw))
            if not data:
                return

    def _note_error(self, line: str) -> None:
        """Gives up early: restic retries a request for up to 15 minutes, even if the storage is full."""
        if not line:
            return
        self._errors.append(line)
        if line.startswith(_NOT_REMOVED):
            raise FailedError(classify(self._errors, self._location), list(self._errors))
        if (match := _RETRY.match(line)) is None or VOLUME_PATH in match[1]:
            return
        if len(self._retried) >= _RETRIED_MAX:
            self._retried.clear()
        now = self._seconds
        since, last, count = self._retried.get(match[1], (now, now, 0))
        if now - last > _RETRY_GAP_SECONDS:
            since, count = now, 0
        self._retried[match[1]] = since, now, count + 1
        failure = classify([match[2]], self._location)
        is_refused = failure in (Failure.FULL, Failure.DENIED)
        if count + 1 >= _ATTEMPTS_MIN and (is_refused or now - since >= self._stall_seconds):
            raise FailedError(failure, [match[2]])

    async def _watch(self, pid: int) -> None:
        active_at, active_bytes, active_ticks = 0.0, 0, 0
        while True:
            await asyncio.sleep(_SAMPLE_SECONDS)
            self._seconds += _SAMPLE_SECONDS
            read, written, ticks = _usage(pid)
            if written and self._command.on_written is not None:
                self._command.on_written(written)
            moved = read + written - self._output_bytes
            is_active = (
                moved - active_bytes >= _ACTIVE_BYTES or ticks - active_ticks >= _ACTIVE_CPU_TICKS
            )
            if is_active or self._waits:
                active_at, active_bytes, active_ticks = self._seconds, moved, ticks
            elif self._seconds - active_at >= self._stall_seconds:
                last = list(self._errors)[-1:]
                failure = classify(last, self._location)
                raise FailedError(
                    Failure.UNREACHABLE if failure is Failure.OTHER else failure,
                    [f"no progress for {self._stall_seconds:g} s", *last],
                )


@asynccontextmanager
async def _start(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    command: Command,
    inherited: Sequence[int],
) -> AsyncIterator[_Started]:
    """Starts restic and its watchdog; on exit both have ended."""
    with ExitStack() as files:
        read_ends: list[int] = []
        with ExitStack() as child_ends:
            out, out_end = await _output_pipe(files, child_ends, read_ends)
            err, err_end = await _output_pipe(files, child_ends, read_ends)
            connection, input_end = None, DEVNULL
            if command.stdin is not None:
                connection, theirs = socket.socketpair()
                files.enter_context(connection).setblocking(False)  # noqa: FBT003
                input_end = child_ends.enter_context(theirs).fileno()
            process = await asyncio.create_subprocess_exec(
                *arguments,
                stdin=input_end,
                stdout=out_end,
                stderr=err_end,
                cwd=command.directory or "/",
                env=environment,
                pass_fds=inherited,
                start_new_session=True,
            )
        watchdog = None
        try:
            with suppress(OSError):  # it has exited already
                Path(f"/proc/{process.pid}/oom_score_adj").write_text(_OOM_SCORE)  # noqa: ASYNC240 - not a disk
            with suppress(ProcessLookupError):
                pidfd = pidfd_open(process.pid)
                files.callback(os.close, pidfd)
                watchdog = await _start_watchdog(pidfd, connection, read_ends)
            yield _Started(process, connection, out, err)
        finally:
            if connection is not None:
                connection.close()  # the watchdog keeps it open until restic has got its signal
            await run_whole(_end(process, watchdog))


async def _start_watchdog(
    pidfd: int, connection: socket.socket | None, read_ends: Sequence[int]
) -> Process:
    inputs = [] if connection is None else [connection.fileno()]
    return await asyncio.create_subprocess_exec(
        *(sys.executable, "-I", "-S", str(_WATCHDOG)),
        *map(str, (INTERRUPT_SECONDS, pidfd, *inputs)),
        stdin=PIPE,
        stdout=DEVNULL,
        env={},
        pass_fds=(pidfd, *inputs, *read_ends),
        start_new_session=True,
    )


async def _output_pipe(
    files: ExitStack, child_ends: ExitStack, read_ends: list[int]
) -> tuple[asyncio.StreamReader, int]:
    ours, theirs = os.pipe()
    child_ends.callback(os.close, theirs)
    read_ends.append(ours)
    reader = asyncio.StreamReader()
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(os.dup(ours), "rb", buffering=0)
    )
    files.callback(os.close, ours)
    files.callback(transport.close)
    return reader, theirs


async def _end(process: Process, watchdog: Process | None) -> None:
    if watchdog is not None and watchdog.stdin is not None:
        watchdog.stdin.close()
        await watchdog.wait()
    if watchdog is None or watchdog.returncode != 0:
        with suppress(ProcessLookupError):
            process.kill()
    with suppress(TimeoutError):  # a dead network filesystem can block even a killed process
        async with asyncio.timeout(INTERRUPT_SECONDS):
            await process.wait()


def _error_text(raw: bytes) -> str:
    """The message of a line on standard error, which is JSON for some commands and versions."""
    text = raw.decode(errors="replace").strip()
    with suppress(ValueError):
        if isinstance(fields := json.loads(text), dict):
            error = fields.get("error")
            cause = error.get("message") or error.get("Op") if isinstance(error, dict) else error
            parts = (fields.get("item"), cause, fields.get("message"))
            return ": ".join(str(part) for part in parts if part)
    return text


def _count_open(pid: int, target: str) -> int:
    count = 0
    with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has exited
        for path in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                count += str(path.readlink()) == target
    return count


def _usage(pid: int) -> tuple[int, int, int]:
    """The bytes read, the bytes written and the CPU ticks of a process, as far as the kernel reports them."""
    read = written = 0
    ticks = stat.cpu_ticks if (stat := process_stat(pid)) else 0
    with suppress(OSError):
        counters = Path(f"/proc/{pid}/io").read_text().split()
        read, written = int(counters[1]), int(counters[3])
    return read, written, ticks
