"""Finds or starts a shim, and has one with other code re-execute itself in place.

Letting go of it leaves it alone. It is connected to again whenever something is asked of it.
"""

import asyncio
import logging
import zlib
from abc import ABC, abstractmethod
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Iterable
from pathlib import Path
from typing import ClassVar

from common.errors import (
    ConflictError,
    SwarmdError,
    SystemFailureError,
    UnavailableError,
    os_errors,
)
from common.system.clock import Clock
from worker.shim import frames
from worker.shim.client import Link, ProcessLostError, check_root
from worker.shim.scope import leave_service

logger = logging.getLogger(__name__)

START_SECONDS = 30.0
"""For such a process to come up, or to replace itself."""
REQUEST_SECONDS = 60.0
"""For anything that does not wait for a container by its nature."""
AGAIN_SECONDS = 0.02
_REEXEC_TRIES_MAX = 50
_SAID_MAX = 4096
WORKER = Path(__file__).resolve().parent.parent
SHIM_SOURCES = tuple(
    f"shim/{name}.py"
    for name in ("connections", "daemonize", "errors", "eventloop", "frames", "reexec")
)
"""What each such process runs of this package; the rest is swarmd's side."""


class ShimProcess(ABC):
    """The shim of one exec root, and the connection to it."""

    name: ClassVar[str]
    """Of its socket and its log below the exec root."""
    title: ClassVar[str]
    """What messages call it."""
    protocol: ClassVar[int]
    """Which one we speak."""
    handover: ClassVar[int]
    """Which one our program understands as a successor."""
    stops_after: ClassVar[str] = ""
    """Another such process: when the host shuts down, this one is stopped only after it."""

    def __init__(self, exec_root: Path, clock: Clock, stamp: str) -> None:
        """Starts nothing yet; ``stamp`` is the checksum of our code (``code_stamp``)."""
        self._exec_root = exec_root.absolute()
        self._clock = clock
        self._lock = asyncio.Lock()
        self._link: Link | None = None
        self.stamp = stamp

    @abstractmethod
    def command(self) -> list[str]:
        """The command that starts the shim."""

    @property
    def socket(self) -> Path:
        """The path of its socket."""
        return self._exec_root / f"{self.name}.sock"

    async def open(self) -> None:
        """Connects to the shim; starts one if none runs, and upgrades one with other code.

        Raises:
            SystemFailureError: it does not come up; the reason is in the message.
        """
        await self._connected()

    async def close(self) -> None:
        """Disconnects. The shim keeps running."""
        if self._link is not None:
            closing, self._link = self._link, None
            closing.close()
            await closing.lost.wait()

    async def shutdown(self) -> None:
        """Ends the shim, and removes its files.

        Raises:
            ConflictError: it has work to lose.
        """
        if not self.socket.exists():
            await self.close()
            return
        lost = (await self._connected()).lost
        try:
            await self.ask(frames.SHUTDOWN, None)
        except ProcessLostError:
            logger.info("the %s exited before responding", self.title)
        async with asyncio.timeout(REQUEST_SECONDS):
            await lost.wait()
        await self.close()

    async def ask(
        self, verb: str, arguments: object, seconds: float | None = REQUEST_SECONDS
    ) -> object:
        """Sends a request and waits for the answer; connects first if necessary.

        Raises:
            SwarmdError: what was answered instead, or that the process was lost.
        """
        connection = await self._connected()
        return await connection.ask(verb, arguments, seconds)

    async def ask_again(self, verb: str, arguments: object) -> object:
        """Sends an idempotent request; repeats it if the shim was lost meanwhile."""
        try:
            return await self.ask(verb, arguments)
        except ProcessLostError:
            return await self.ask(verb, arguments)

    async def ask_living(self, verb: str, arguments: object) -> object:
        """Sends a request, but starts no shim.

        Raises:
            ProcessLostError: there is none.
        """
        connection = await self._connected(starts=False)
        return await connection.ask(verb, arguments, REQUEST_SECONDS)

    async def _connected(self, *, starts: bool = True) -> Link:
        async with self._lock:
            if self._link is not None and not self._link.lost.is_set():
                return self._link
            with os_errors(f"cannot reach the {self.title}"):
                self._link = await self._connect(starts=starts)
            await self._leave_service(self._link)
            return self._link

    async def _leave_service(self, found: Link) -> None:
        """What fails here costs a complaint of systemd's at the next stop of swarmd, and no container."""
        try:
            await leave_service(self.name, found.peer_pid, stops_after=self.stops_after)
        except SystemFailureError as error:
            logger.warning(
                "the %s remains in the control group of swarmd's unit",
                self.title,
                extra={"reason": error},
            )

    async def _connect(self, *, starts: bool = True) -> Link:
        try:
            found = await self._linked()
        except (FileNotFoundError, ConnectionRefusedError):
            if not starts:
                raise ProcessLostError(self.title) from None
            await self._launch()
            found = await self._linked()
        hello = await found.ask(frames.HELLO, None, REQUEST_SECONDS)
        if not isinstance(hello, dict):
            raise SystemFailureError(f"unexpected greeting from the {self.title}: {hello!r}")
        return await self._greeted(found, hello)

    async def _greeted(self, found: Link, hello: dict[str, object]) -> Link:
        """Checks the answer to ``hello``; returns the connection to use."""
        if hello["stamp"] == self.stamp:
            return found
        return await self._upgrade(found, int(str(hello["protocol"])))

    async def _linked(self) -> Link:
        loop = asyncio.get_running_loop()
        transport, found = await loop.create_unix_connection(
            lambda: Link(self.title), str(self.socket)
        )
        try:
            found.peer_pid = check_root(transport.get_extra_info("socket"), self.socket)
        except SystemFailureError:
            transport.close()
            raise
        return found

    async def _launch(self) -> None:
        output = await self._first_output(self.command())
        if output != frames.READY:
            reason = output.decode(errors="replace").strip() or f"the {self.title} did not start"
            raise SystemFailureError(reason, hint=f"see {self._exec_root}/{self.name}.log")

    async def _upgrade(self, found: Link, protocol: int) -> Link:
        """Has a shim with other code execute ours. A busy one is asked again, and at last left as it is."""
        command = self.command()
        program = next(place for place, word in enumerate(command) if word.endswith(".py"))
        output = await self._first_output([*command[: program + 1], frames.CHECK])
        reason = output.decode(errors="replace")
        for _ in range(_REEXEC_TRIES_MAX if output == frames.READY else 0):
            try:
                await found.ask(frames.REEXEC, self._successor(protocol), REQUEST_SECONDS)
            except UnavailableError as error:
                reason = error.message
                await self._clock.sleep(AGAIN_SECONDS)
                continue
            await found.lost.wait()
            return await self._linked()
        if protocol != self.protocol:
            message = f"the {self.title} has an incompatible version: {reason}"
            return await self._begin_anew(found, SystemFailureError(message))
        logger.warning("the %s keeps running its previous version: %s", self.title, reason)
        return found

    def _successor(self, _protocol: int) -> object:
        """What one that speaks this protocol is told of our program."""
        return self.command(), self.handover

    async def _begin_anew(self, found: Link, otherwise: SwarmdError) -> Link:
        """Ends what cannot go on, and starts ours; raises ``otherwise`` when it has work to lose."""
        try:
            await found.ask(frames.SHUTDOWN, None, REQUEST_SECONDS)
        except ConflictError as error:
            raise otherwise from error
        await found.lost.wait()
        return await self._connect()

    async def _first_output(self, command: list[str]) -> bytes:
        """The program's standard output, until it closes it."""
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=DEVNULL,
            stdout=PIPE,
            stderr=DEVNULL,
            env={},
            cwd="/",
            start_new_session=True,
        )
        if process.stdout is None:
            raise SystemFailureError(f"cannot read the output of the {self.title}")
        try:
            async with asyncio.timeout(START_SECONDS):
                output = await process.stdout.read(_SAID_MAX)
                await process.wait()
        except TimeoutError as error:
            process.kill()
            await process.wait()
            message = f"the {self.title} did not start within {START_SECONDS} s"
            raise SystemFailureError(message) from error
        return output


def code_stamp(sources: Iterable[str]) -> str:
    """A checksum of source files, to detect a shim with other code.

    Args:
        sources: patterns of its files below ``worker``.
    """
    files = sorted(path for pattern in sources for path in WORKER.glob(pattern))
    checksum = 0
    for path in files:
        checksum = zlib.crc32(path.read_bytes(), checksum)
    return f"{checksum:08x}"
