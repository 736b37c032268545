"""The client's side of an exec process: its pipes or terminal, and the connection that reports its exit code."""

import asyncio
import os
import socket

from typing_extensions import override

from common.errors import SystemFailureError, os_errors
from worker.runtime import wire
from worker.runtime.init import terminal
from worker.runtime.order_types import SpawnOrder
from worker.runtime.streams import ProcessStreams
from worker.shim import frames
from worker.shim.client import Framed, ProcessLostError, refused

_NUMBER = 1


class Ends:
    """Pipes or terminal socket of an exec process: the ends that are sent to the supervisor, and ours."""

    def __init__(self, *, tty: bool, open_stdin: bool, detached: bool) -> None:
        self.remote: list[int] = []
        self._console = -1
        self._stdin = -1
        self._outputs: dict[int, int] = {}
        try:
            if tty and not detached:
                self._console = self._socket()
            elif not detached:
                self._stdin = self._input() if open_stdin else -1
                self._outputs = {self._output(): wire.STDOUT, self._output(): wire.STDERR}
        except OSError as error:
            self.close()
            raise SystemFailureError(f"cannot create the exec's streams: {error}") from error

    def _socket(self) -> int:
        ours, child = socket.socketpair()
        self.remote.append(child.detach())
        return ours.detach()

    def _input(self) -> int:
        reading, writing = os.pipe2(os.O_CLOEXEC)
        self.remote.append(reading)
        return writing

    def _output(self) -> int:
        reading, writing = os.pipe2(os.O_CLOEXEC)
        self.remote.append(writing)
        return reading

    def close_theirs(self) -> None:
        """Closes the remote ends after they were sent."""
        for fd in self.remote:
            os.close(fd)
        self.remote.clear()

    def streams(self) -> ProcessStreams:
        """The streams of the started process, which own our ends from now on.

        Raises:
            SystemFailureError: its terminal has not come.
        """
        if self._console < 0:
            made = ProcessStreams(self._stdin, self._outputs)
            self._stdin, self._outputs = -1, {}
            return made
        os.set_blocking(self._console, False)
        with os_errors("no terminal received for the exec"):
            master = terminal.receive(self._console)
        if master < 0:
            raise SystemFailureError("no terminal received for the exec")
        return ProcessStreams(master, {master: wire.STDOUT}, is_terminal=True)

    def close(self) -> None:
        """Closes the ends that are still ours."""
        self.close_theirs()
        for fd in {self._console, self._stdin, *self._outputs} - {-1}:
            os.close(fd)
        self._console = self._stdin = -1
        self._outputs = {}


class SpawnedProcess(Framed):
    """An exec process: implements ``worker.containers.interfaces.Spawned`` over a connection to the supervisor."""

    def __init__(self) -> None:
        super().__init__()
        loop = asyncio.get_running_loop()
        self._started: asyncio.Future[int] = loop.create_future()
        self._ended: asyncio.Future[int] = loop.create_future()
        self._streams: ProcessStreams | None = None
        self._pid = 0

    @property
    def pid(self) -> int:
        """The pid on the host."""
        return self._pid

    @property
    def streams(self) -> ProcessStreams:
        """Its streams; for a detached process they are at their end."""
        if self._streams is None:
            raise SystemFailureError("a process that has not been started has no streams")
        return self._streams

    async def wait(self) -> int:
        """Its exit code: 0-255, 128 + signal.

        Raises:
            UnavailableError: the supervisor was lost meanwhile: the exit code is unknown.
        """
        return await asyncio.shield(self._ended)

    # -- starting ----------------------------------------------------------------------------------

    async def begin(self, peer: socket.socket, order: SpawnOrder, ends: Ends) -> None:
        """Sends the order, and waits until the program runs.

        Raises:
            SwarmdError: what the supervisor said instead.
        """
        try:
            await self._send(peer, frames.encode_frame((_NUMBER, wire.SPAWN, order)), ends)
            await asyncio.get_running_loop().create_unix_connection(lambda: self, sock=peer)
        except BaseException:
            peer.close()
            raise
        try:
            self._pid = await self._started
            self._streams = ends.streams()
        except BaseException:
            self.close()
            raise

    async def _send(self, peer: socket.socket, frame: bytes, ends: Ends) -> None:
        try:
            sent = socket.send_fds(peer, [frame], ends.remote) if ends.remote else 0
            ends.close_theirs()
            await asyncio.get_running_loop().sock_sendall(peer, frame[sent:])
        except OSError as error:
            raise ProcessLostError(wire.NAME) from error

    def close(self) -> None:
        """Closes the connection: the exit code is not needed."""
        self._abort()

    # -- asyncio's side ----------------------------------------------------------------------------

    @override
    def _cannot_read(self, error: frames.FrameError) -> None:
        self._fail(SystemFailureError(f"cannot read the supervisor's response: {error}"))

    @override
    def _take(self, value: object) -> None:
        match value:
            case (_, frames.OK, int() as number) if not self._started.done():
                self._started.set_result(number)
            case (_, frames.OK, int() as number) if not self._ended.done():
                self._ended.set_result(number)
                self.close()
            case (_, str() as outcome, answer) if outcome != frames.OK:
                self._fail(refused(outcome, answer))
            case _:
                raise frames.FrameError(f"invalid response: {value!r}")

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._fail(ProcessLostError(wire.NAME))

    def _fail(self, error: Exception) -> None:
        for future in (self._started, self._ended):
            if not future.done():
                future.set_exception(error)
                future.exception()  # Retrieved, so that asyncio does not log it.
        self.close()
