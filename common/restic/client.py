"""The restic commands that swarmd uses, for restic 0.14 and newer."""

import asyncio
import json
import logging
import re
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Final, Protocol

from common.model.restic import ResticFacts
from common.restic import support
from common.restic.cache import cache_in_use, cached_snapshot_id, trim_in_thread
from common.restic.errors import Failure, ResticError
from common.restic.layout import HOST
from common.restic.lock_markers import left_markers, lock_ages, marked
from common.restic.process import Command, Execution, FailedError, LineSplitter
from common.restic.program import distribution, find_program
from common.restic.repository import Repository
from common.restic.storage import (
    check_storage,
    public_location,
    secrets_in,
    split_secret_files,
    with_credentials,
)

STALL_SECONDS: Final = 45.0
"""How long a command may make no progress, or retry one request."""
OUTPUT_BYTES_MAX: Final = 64 * 1024 * 1024
"""Output that is read into memory."""
DETAIL_CHARS_MAX: Final = 400
FORGET_AT_ONCE_MAX: Final = 1000
LOCKS_MAX: Final = 16
_RESTORE_OPTIONS: Final = {
    "--sparse": (0, 15),
    "--json": (0, 17),
    # The label belongs to the host. SELinux forbids removing it, and may not know that of another host.
    "--exclude-xattr=security.selinux": (0, 18),
}
"""With the release from which each is used."""
_SELF_EXPLANATORY: Final = (
    Failure.WRONG_PASSWORD,
    Failure.NO_REPOSITORY,
    Failure.ALREADY_EXISTS,
    Failure.NO_BACKEND,
)
_SNAPSHOT_ID: Final = re.compile(r"[0-9a-f]{8,64}")
STALE_LOCK_SECONDS: Final = 1800.0
"""As in restic, which replaces a lock every five minutes while it needs it."""
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How far a backup or restore is; totals are 0 while unknown."""

    bytes_done: int = 0
    bytes_total: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """The result of a backup."""

    snapshot_id: str
    """With restic 0.14 it may have only 8 digits: ``Restic.full_id`` completes them."""
    files: int
    size_bytes: int
    added_bytes: int
    """Data that was new to the repository, before compression."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """A snapshot in a repository."""

    id: str
    time: float
    tags: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Lock:
    """A lock in a repository. Its holder renews it every five minutes."""

    hostname: str
    time: float
    is_exclusive: bool


class ReadWindow(Protocol):
    """Brackets the time in which a backup reads files."""

    async def open(self) -> None:
        """Called once restic has opened the repository. It reads nothing until this returns."""
        ...

    async def close(self) -> None:
        """Called once restic has read every file; it may still be uploading. Not called if it fails first."""
        ...


OnProgress = Callable[[Progress], None]


class Restic:
    """Runs restic on one repository. Methods raise ``ResticError``; cancelling one ends the process."""

    def __init__(
        self,
        repository: Repository,
        cache: Path,
        *,
        program: str | None = None,
        launcher: Sequence[str] = (),
        stall_seconds: float = STALL_SECONDS,
    ) -> None:
        """``cache`` is a directory that all repositories of the node share.

        ``launcher`` precedes the command line. It must ``exec`` restic with its environment and descriptors.

        Raises:
            InvalidInputError: the location or the environment is not allowed.
        """
        check_storage(repository.location, repository.environment)
        self._repository, self._cache = repository, cache
        self._program, self._stall_seconds = program, stall_seconds
        self._launcher = launcher
        self.location = public_location(repository.location)

    async def version(self) -> tuple[int, ...]:
        """The version of restic; fails if it is too old."""
        output = (await self._read("version")).decode(errors="replace")
        version = support.version_numbers(support.parse_version(output))
        if version < support.VERSION_MIN:
            raise ResticError(Failure.NOT_INSTALLED, detail=f"found {output[:40].strip()!r}")
        return version

    async def init(self) -> None:
        """Creates the repository."""
        await self.version()
        await self._run(Command(arguments=("init", "--repository-version=2")))

    async def ensure(self, *, beside: Path | None = None) -> list[Snapshot]:
        """Creates the repository unless it exists; returns its snapshots.

        It is not created if the directory ``beside`` is missing: a share that is not mounted would fill the local disk.
        """
        try:
            return await self.snapshots()
        except ResticError as error:
            if error.failure is not Failure.NO_REPOSITORY:
                raise
            if beside is not None and not await asyncio.to_thread(beside.is_dir):
                raise
        await self.init()
        return []

    async def snapshots(self, *ids: str) -> list[Snapshot]:
        """All snapshots, or those of ``ids`` that exist, oldest first. Takes no lock."""
        output = await self._read("snapshots", "--json", "--no-lock", *self._valid(ids))
        try:
            found = [
                Snapshot(
                    id=one["id"],
                    time=datetime.fromisoformat(one["time"]).timestamp(),
                    tags=tuple(one.get("tags") or ()),
                )
                for one in json.loads(output) or ()
            ]
        except (ValueError, KeyError, TypeError) as error:
            raise self._error(Failure.OTHER, [f"unexpected list of snapshots: {error}"]) from None
        return sorted(found, key=lambda one: one.time)

    async def full_id(self, snapshot_id: str) -> str:
        """The complete id of a snapshot."""
        if len(snapshot_id) == 64:  # noqa: PLR2004 - SHA-256
            return snapshot_id
        for snapshot in await self.snapshots(snapshot_id):
            return snapshot.id
        raise self._error(Failure.NO_SNAPSHOT, [snapshot_id])

    async def backup(  # noqa: PLR0913 - restic's options
        self,
        directory: Path,
        names: Sequence[str],
        *,
        tags: Iterable[str] = (),
        parent: str | None = None,
        allow_incomplete: bool = False,
        window: ReadWindow | None = None,
        on_progress: OnProgress | None = None,
    ) -> Summary:
        """Saves these entries of ``directory`` as the top level of a snapshot.

        Files whose size, times and inode are the same as in the snapshot ``parent`` are not read. Without a parent all
        are read. A file that is unreadable or disappears is an error unless ``allow_incomplete``.
        """
        options = [f"--parent={self._valid([parent])[0]}" if parent else "--force"]
        output = _BackupOutput(on_progress, names, window)
        command = Command(
            arguments=(*_backup(tags), *options, *(["-vv"] if window else []), "--", *names),
            directory=directory,
            on_output=output.feed,
            gate=window.open if window else None,
        )
        try:
            await self._run_locked(command)
        except ResticError as error:
            if not (allow_incomplete and error.failure is Failure.INCOMPLETE):
                raise
        await output.close_window()
        return await self._finish(output)

    async def backup_stream(
        self,
        name: str,
        data: AsyncIterable[bytes],
        *,
        tags: Iterable[str] = (),
        on_progress: OnProgress | None = None,
    ) -> Summary:
        """Saves a stream as the file ``name``. If ``data`` raises an error, nothing is saved."""
        output = _BackupOutput(on_progress, (), None)
        arguments = (*_backup(tags), "--force", "--stdin", f"--stdin-filename={name}")
        await self._run_locked(Command(arguments=arguments, stdin=data, on_output=output.feed))
        return await self._finish(output)

    async def restore(
        self, snapshot_id: str, target: Path, *, on_progress: OnProgress | None = None
    ) -> None:
        """Restores a snapshot into ``target``, then reads the files back to verify them. Takes no lock.

        Progress counts written bytes, and has no total.
        """
        arguments = ["restore", "--no-lock", "--verify", f"--target={Path.cwd() / target}"]
        version = await self.version()
        arguments += (option for option, since in _RESTORE_OPTIONS.items() if version >= since)

        def on_written(count: int) -> None:
            if on_progress is not None:
                on_progress(Progress(bytes_done=count))

        arguments += self._valid([snapshot_id])
        await self._run(Command(arguments=arguments, on_written=on_written))

    async def stored_bytes(self, snapshot_id: str) -> int:
        """The size of a snapshot after deduplication and compression. Takes no lock."""
        options = ("--json", "--no-lock", "--mode=raw-data")
        output = await self._read("stats", *options, *self._valid([snapshot_id]))
        try:
            return int(json.loads(output)["total_size"])
        except (ValueError, KeyError, TypeError) as error:
            raise self._error(Failure.OTHER, [f"unexpected statistics: {error}"]) from None

    async def dump(
        self, snapshot_id: str, path: str, write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Streams one file of a snapshot. Takes no lock."""
        arguments = ("dump", "--no-lock", *self._valid([snapshot_id]), f"/{path.lstrip('/')}")
        await self._run(Command(arguments=arguments, on_output=write))

    async def read_file(self, snapshot_id: str, path: str) -> bytes:
        """One file of a snapshot, up to ``OUTPUT_BYTES_MAX``."""
        path = f"/{path.lstrip('/')}"
        return await self._read("dump", "--no-lock", *self._valid([snapshot_id]), path)

    async def forget(self, ids: Sequence[str], *, prune: bool = False) -> None:
        """Removes snapshots, ignoring unknown ones; ``prune`` then removes the data that none needs."""
        if prune and 0 < len(ids) <= FORGET_AT_ONCE_MAX:  # each run derives the key, which is slow
            await self._run_locked(Command(arguments=("forget", "--prune", *self._valid(ids))))
            await trim_in_thread(self._cache)
            return
        for start in range(0, len(ids), FORGET_AT_ONCE_MAX):
            batch = self._valid(ids[start : start + FORGET_AT_ONCE_MAX])
            await self._run_locked(Command(arguments=("forget", *batch)))
        if prune:
            await self.prune()

    async def prune(self) -> None:
        """Removes data that no snapshot needs."""
        await self._run_locked(Command(arguments=("prune",)))
        await trim_in_thread(self._cache)

    async def check(self, *, read_data: bool = False, lock: bool = True) -> None:
        """Verifies the structure of the repository, and with ``read_data`` all its content.

        Without ``lock`` it blocks no backup, but a concurrent prune looks like damage.
        """
        options = [*(["--read-data"] if read_data else []), *([] if lock else ["--no-lock"])]
        await self._run_locked(Command(arguments=("check", *options)))

    async def locks(self) -> list[Lock]:
        """The readable locks, up to ``LOCKS_MAX``."""
        ids = (await self._read("list", "--no-lock", "locks")).decode(errors="replace").split()
        found = []
        for lock_id in [one for one in ids if _SNAPSHOT_ID.fullmatch(one)][:LOCKS_MAX]:
            try:
                fields = json.loads(await self._read("cat", "--no-lock", "lock", lock_id))
                time = datetime.fromisoformat(fields["time"]).timestamp()
                found.append(
                    Lock(hostname=fields["hostname"], time=time, is_exclusive=fields["exclusive"])
                )
            except (ResticError, ValueError, KeyError, TypeError) as error:
                _log.info("cannot read a lock, which may have been released: %s", error)
        return found

    async def unlock(self, *, remove_all: bool = False) -> None:
        """Removes stale locks: older than 30 minutes, or of a dead process on this host."""
        await self._run(Command(arguments=("unlock", *(["--remove-all"] if remove_all else []))))

    async def _finish(self, output: "_BackupOutput") -> Summary:
        if output.summary is None:
            raise self._error(Failure.OTHER, ["it reported no snapshot"])
        summary = output.summary
        with suppress(OSError):  # it only saves ``full_id`` a run of restic
            if found := await asyncio.to_thread(
                cached_snapshot_id, self._cache, summary.snapshot_id
            ):
                summary = replace(summary, snapshot_id=found)
        await trim_in_thread(self._cache)
        return summary

    async def _read(self, *arguments: str) -> bytes:
        output = bytearray()

        async def collect(data: bytes) -> None:
            output.extend(data)
            if len(output) > OUTPUT_BYTES_MAX:
                raise self._error(Failure.OTHER, [f"more than {OUTPUT_BYTES_MAX} bytes of output"])

        await self._run(Command(arguments=arguments, on_output=collect))
        return bytes(output)

    async def _run_locked(self, command: Command) -> None:
        """Runs a command that takes a lock, which restic does before anything else."""
        try:
            await self._run_marked(command)
        except ResticError as error:
            if error.failure is not Failure.LOCKED:
                raise
            await self.unlock()
            await self._remove_abandoned_locks()
            await self._run_marked(command)

    async def _remove_abandoned_locks(self) -> None:
        """A lock that is dated a year ahead would block for a year, because restic judges it by that date."""
        locks = await self.locks()
        ages = await lock_ages(self._cache, self._repository.location).track(
            lock.time for lock in locks
        )
        # The second listing finds a lock that was being replaced during the first.
        if (
            locks
            and min(ages.values()) >= STALE_LOCK_SECONDS
            and set(await self.locks()) == set(locks)
        ):
            await self.unlock(remove_all=True)

    async def _run_marked(self, command: Command) -> None:
        cache, location = self._cache, self._repository.location
        try:
            if left := left_markers(cache, location):
                await self.unlock()
                for marker in left:
                    marker.unlink(missing_ok=True)
            with marked(cache, location):
                await self._run(command)
        except OSError as error:
            raise self._error(Failure.OTHER, [str(error)]) from None

    async def _run(self, command: Command) -> None:
        program = self._program or find_program()
        repository = self._repository
        if program is None:
            advice = support.install_advice(ResticFacts(distribution=distribution()), self.location)
            raise ResticError(Failure.NOT_INSTALLED, hint=advice)
        variables, secret_files = split_secret_files(repository.environment)
        environment = {
            **variables,
            "RESTIC_REPOSITORY": with_credentials(repository.location, repository.environment),
            "RESTIC_PASSWORD": repository.password,
            "RESTIC_CACHE_DIR": str(self._cache),
            "RESTIC_PROGRESS_FPS": "1",
            "TMPDIR": str(self._cache),  # packs are assembled there, and /tmp may be in memory
            "HOME": str(self._cache),
        }
        try:
            with cache_in_use(self._cache) as has_cache:
                if not has_cache:
                    command = replace(command, arguments=_without_cache(command.arguments))
                execution = Execution(command, repository.location, self._stall_seconds)
                await execution.run([*self._launcher, program], environment, secret_files)
        except FailedError as error:
            raise self._error(error.failure, error.lines) from None
        except OSError as error:
            raise self._error(Failure.OTHER, [str(error)]) from None

    def _valid(self, ids: Sequence[str]) -> Sequence[str]:
        for one in ids:
            if not _SNAPSHOT_ID.fullmatch(one):
                raise self._error(Failure.NO_SNAPSHOT, [f"invalid id {one!r}"])
        return ids

    def _error(self, failure: Failure, lines: Sequence[str]) -> ResticError:
        repository = self._repository
        text = "" if failure in _SELF_EXPLANATORY else _detail(lines, repository.location)
        secrets = {repository.password, *secrets_in(repository.location, repository.environment)}
        for secret in sorted(filter(None, secrets), key=len, reverse=True):
            text = text.replace(secret, "***")
        text = "".join(char if char.isprintable() else " " for char in text[:DETAIL_CHARS_MAX])
        return ResticError(failure, self.location, " ".join(text.split()))


class _BackupOutput:
    """Reads the JSON lines of ``restic backup``."""

    def __init__(
        self, on_progress: OnProgress | None, names: Sequence[str], window: ReadWindow | None
    ) -> None:
        self._on_progress, self._window = on_progress, window
        self._lines = LineSplitter()
        self._unread = {f'"item":"/{name}/"'.encode() for name in names}
        """restic reports a directory after all that is in it. A file name cannot imitate this: JSON escapes quotes."""
        self.summary: Summary | None = None

    async def feed(self, data: bytes) -> None:
        for line in self._lines.feed(data):
            if b'"message_type":"verbose_status"' not in line:
                with suppress(ValueError, KeyError):  # restic 0.14 also prints plain text
                    self._parse(line)
            elif read := {marker for marker in self._unread if marker in line}:
                self._unread -= read
                if not self._unread:
                    await self.close_window()

    async def close_window(self) -> None:
        window, self._window = self._window, None
        if window is not None:
            await window.close()

    def _parse(self, line: bytes) -> None:
        fields = json.loads(line[line.index(b"{") :])
        if fields["message_type"] == "summary":
            self.summary = Summary(
                snapshot_id=fields["snapshot_id"],
                files=fields["total_files_processed"],
                size_bytes=fields["total_bytes_processed"],
                added_bytes=fields["data_added"],
            )
        elif fields["message_type"] == "status" and self._on_progress is not None:
            done, total = fields.get("bytes_done", 0), fields.get("total_bytes", 0)
            self._on_progress(Progress(bytes_done=done, bytes_total=total))


def _backup(tags: Iterable[str]) -> list[str]:
    return ["backup", "--json", f"--host={HOST}", *(f"--tag={tag}" for tag in tags)]


def _without_cache(arguments: Sequence[str]) -> list[str]:
    return [arguments[0], "--no-cache", *arguments[1:]]


def _detail(lines: Sequence[str], location: str) -> str:
    """The lines that explain a failure, without restic's advice and stack traces."""
    noise = ("Is there a repository", "the `unlock` command", "github.com/", "main.", "runtime.")
    kept = [
        line.removeprefix("Fatal: ")
        for line in lines
        if not line.startswith(noise) and line != location and not re.search(r"\.(go|s):\d+", line)
    ]
    return "; ".join(dict.fromkeys(kept[-4:]))
