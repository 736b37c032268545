"""Exec instances (``docker exec``): created, started, and kept with their exit code while their container exists."""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from common.aio.background import BackgroundTasks
from common.errors import (
    ConflictError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    UnavailableError,
)
from common.ids import IdSource
from worker.containers.interfaces import Images, Runtime, Spawned, Streams
from worker.containers.lifecycle import exit_code_of_failed_start
from worker.containers.record import Container, ContainerState
from worker.containers.registry import ContainerRegistry, LiveContainer
from worker.containers.stop import check_not_suspended, not_running
from worker.runtime.bundle import FurtherProcess

log = logging.getLogger("swarmd.containers")

EXECS_MAX = 1000
"""Of one container; the oldest that have ended make room."""
LOST_CODE = 255
"""Exit code when the supervisor was lost before the process ended."""


class ExecState(StrEnum):
    """State of an exec instance."""

    CREATED = "created"
    RUNNING = "running"
    ENDED = "ended"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecConfig:
    """The process to run, and the streams to attach to."""

    process: FurtherProcess
    attach_stdin: bool = False
    attach_stdout: bool = False
    attach_stderr: bool = False
    detach_keys: str = ""
    credential_id: str = ""
    """Of the client that created it; "" for one without a credential."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Exec:
    """An exec instance. Immutable: each change makes a new value."""

    id: str
    container_id: str
    config: ExecConfig
    state: ExecState = ExecState.CREATED
    pid: int = 0
    exit_code: int | None = None
    """None until it has ended, or could not be started."""


@dataclass(slots=True, eq=False)
class _Entry:
    exec: Exec
    streams: Streams | None = field(default=None)
    is_abandoned: bool = False
    """The client disconnected before the process had started."""
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class Execs:
    """The exec instances of all containers, in memory only: a restart of swarmd ends their streams and forgets them."""

    def __init__(
        self,
        registry: ContainerRegistry,
        runtime: Runtime,
        images: Images,
        background: BackgroundTasks,
        new_id: IdSource,
    ) -> None:
        self._registry, self._runtime, self._images = registry, runtime, images
        self._background, self._new_id = background, new_id
        self._entries: dict[str, _Entry] = {}
        self._of: dict[str, list[str]] = {}

    # -------------------------------------------------------------------------------- looking

    def find(self, exec_id: str) -> Exec:
        """An exec instance by its id.

        Raises:
            NotFoundError: "No such exec instance: x".
        """
        return self._entry(exec_id).exec

    def of(self, container_id: str) -> Sequence[str]:
        """Ids of a container's exec instances that have not ended, the oldest first."""
        return [
            exec_id
            for exec_id in self._of.get(container_id, ())
            if self._entries[exec_id].exec.state is not ExecState.ENDED
        ]

    async def check_user(self, container_id: str, user: str) -> None:
        """Refuses a user or group name that a running container does not have.

        Raises:
            InvalidInputError: "unable to find user x: no matching entries in passwd file".
        """
        container = self._registry.known(container_id).container
        if container.state is ContainerState.RUNNING and user.strip("0123456789:"):
            await self._runtime.check_user(container.pid, user)

    # ------------------------------------------------------------------------------- changing

    def create(self, container_id: str, config: ExecConfig) -> Exec:
        """Creates an exec instance, without starting it.

        Raises:
            NotFoundError: there is no such container.
            ConflictError: the container does not run.
            InvalidInputError: there is nothing to run.
            UnavailableError: too many are told of already.
        """
        check_takes_exec(self._registry.known(container_id))
        if not config.process.argv:
            raise InvalidInputError("No exec command specified")
        self._make_room(container_id)
        made = Exec(id=self._new_id(), container_id=container_id, config=config)
        self._entries[made.id] = _Entry(made)
        self._of.setdefault(container_id, []).append(made.id)
        self._log_event(made, f"exec_create: {_words(made)}")
        return made

    async def start(
        self, exec_id: str, *, detach: bool, console_size: tuple[int, int] = (0, 0)
    ) -> Streams | None:
        """Starts the process; returns its streams, or None when detached.

        Raises:
            NotFoundError: there is none.
            ConflictError: it was started before, or its container does not run.
            InvalidInputError: the program does not exist or cannot run; its exit code says so too.
        """
        entry = self._entry(exec_id)
        if entry.exec.state is not ExecState.CREATED:
            state = (
                "is already running" if entry.exec.state is ExecState.RUNNING else "has already run"
            )
            raise ConflictError(f"Error: Exec command {exec_id} {state}")
        container = check_takes_exec(self._registry.known(entry.exec.container_id))
        process = entry.exec.config.process
        if not process.tty and self._has_default_term(container):
            process = replace(process, env=("TERM", *process.env))  # a name alone removes it
        process = replace(
            process,
            detached=detach,
            console_size=console_size if any(console_size) else process.console_size,
        )
        entry.exec = replace(entry.exec, state=ExecState.RUNNING)
        self._log_event(entry.exec, f"exec_start: {_words(entry.exec)}")
        try:
            return await self._background.finish(self._start(entry, process))
        except asyncio.CancelledError:  # the client has disconnected meanwhile
            entry.is_abandoned = True
            if entry.streams is not None:
                entry.streams.close()
            raise

    def _has_default_term(self, container: Container) -> bool:
        """Whether the container has TERM only because its first process has a terminal."""
        spec = container.config.spec
        if not spec.tty:
            return False
        given = (*spec.env, *self._images.resolve(container.image_id).env)
        return not any(line.startswith("TERM=") for line in given)

    async def _start(self, entry: _Entry, process: FurtherProcess) -> Streams | None:
        try:
            spawned = await self._spawn_between_freezes(entry.exec.container_id, process)
        except SwarmdError as error:
            self._end(entry, exit_code_of_failed_start(error))
            if isinstance(error, NotFoundError):  # it has just ended
                live = self._registry.known(entry.exec.container_id)
                raise not_running(live.container) from error
            raise
        entry.exec = replace(entry.exec, pid=spawned.pid)
        entry.streams = spawned.streams
        self._background.spawn(self._watch(entry, spawned))
        if process.detached or entry.is_abandoned:
            spawned.streams.close()
            return None
        return spawned.streams

    async def _spawn_between_freezes(self, container_id: str, process: FurtherProcess) -> Spawned:
        """The runtime takes a freeze for a pause, and refuses. Every freeze has a time limit."""
        live = self._registry.known(container_id)
        while True:
            if (freeze := live.freeze) is not None:
                await freeze.ended.wait()
            try:
                return await self._runtime.spawn(container_id, process)
            except ConflictError:
                if live.freeze is freeze:  # otherwise another freeze has overtaken the request
                    raise

    async def _watch(self, entry: _Entry, spawned: Spawned) -> None:
        try:
            code = await spawned.wait()
        except SwarmdError:
            log.exception("cannot get the exit code of an exec", extra={"exec": entry.exec.id})
            code = LOST_CODE
        self._end(entry, code)

    def _end(self, entry: _Entry, code: int) -> None:
        entry.exec = replace(entry.exec, state=ExecState.ENDED, exit_code=code, pid=0)
        entry.streams = None
        entry.ended.set()
        self._log_event(entry.exec, "exec_die", exitCode=str(code))

    async def wait(self, exec_id: str) -> Exec:
        """Waits until the process has ended, or could not be started.

        Raises:
            NotFoundError: there is none.
        """
        entry = self._entry(exec_id)
        await entry.ended.wait()
        return entry.exec

    async def resize(self, exec_id: str, rows: int, columns: int) -> None:
        """Resizes the process's terminal.

        Raises:
            NotFoundError: there is none.
            ConflictError: it does not run.
        """
        entry = self._entry(exec_id)
        if entry.exec.state is not ExecState.RUNNING or entry.streams is None:
            raise ConflictError(f"exec process is not started: {exec_id}")
        await entry.streams.resize(rows, columns)

    def detached(self, exec_id: str) -> None:
        """Logs that a client has detached by the detach keys; does nothing for an unknown id."""
        entry = self._entries.get(exec_id)
        if entry is not None:
            self._log_event(entry.exec, "exec_detach")

    def forget(self, container_id: str) -> None:
        """Drops the exec instances of a removed container."""
        for exec_id in self._of.pop(container_id, ()):
            del self._entries[exec_id]

    # --------------------------------------------------------------------------------- inner parts

    def _entry(self, exec_id: str) -> _Entry:
        entry = self._entries.get(exec_id)
        if entry is None:
            raise NotFoundError(f"No such exec instance: {exec_id}")
        return entry

    def _make_room(self, container_id: str) -> None:
        known = self._of.get(container_id, [])
        if len(known) < EXECS_MAX:
            return
        for exec_id in known:
            if self._entries[exec_id].exec.state is not ExecState.RUNNING:
                known.remove(exec_id)
                del self._entries[exec_id]
                return
        raise UnavailableError(f"too many exec processes in this container (maximum {EXECS_MAX})")

    def _log_event(self, instance: Exec, action: str, **attributes: str) -> None:
        live = self._registry.get(instance.container_id)
        if live is not None:
            self._registry.log_event(live.container, action, execID=instance.id, **attributes)


def check_takes_exec(live: LiveContainer) -> Container:
    """Refuses an exec in a container that does not run or is paused; returns its record.

    Raises:
        ConflictError: it does not run, is frozen, or is between two runs.
    """
    check_not_suspended(live)
    container = live.container
    match container.state:
        case ContainerState.RUNNING:
            return container
        case ContainerState.PAUSED:
            raise ConflictError(
                f"Container {container.id} is paused, unpause the container before exec"
            )
        case ContainerState.RESTARTING:
            raise ConflictError(
                f"Container {container.id} is restarting, wait until the container is running"
            )
        case _:
            raise not_running(container)


def _words(instance: Exec) -> str:
    return " ".join(instance.config.process.argv)
