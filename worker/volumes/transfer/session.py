"""The two ends of a volume transfer in the daemon. The target pulls; one stream carries all passes over one tree.

Each end starts a helper process (``main.py``) for the file work, and relays bytes between it and the stream.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    closing,
    suppress,
)
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from common.aio.gather import run_alongside
from common.errors import SwarmdError, UnavailableError
from common.system.clock import Clock
from worker.volumes.transfer.helper import Helper, Stream, start_helper
from worker.volumes.transfer.messages import COPY, FINISH

_PROGRAM: Final = Path(__file__).with_name("main.py")
PASSES_MAX: Final = 5
SHORT_PASS_SECONDS: Final = 1.0
"""After a pass this short, little has changed in the meantime."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How much of the tree the target has. The totals are estimates while the source changes."""

    bytes_done: int = 0
    bytes_total: int = 0
    files_done: int = 0
    files_total: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PassResult:
    """What one pass had to transfer, and how long it took."""

    bytes_changed: int
    files_changed: int
    seconds: float


def needs_another_pass(seconds: list[float], short_seconds: float = 0.0) -> bool:
    """Whether to copy again while the users run, given the duration of each pass so far. Pure."""
    if not seconds:
        return True
    is_converging = len(seconds) == 1 or seconds[-1] < 0.8 * seconds[-2]
    is_long = seconds[-1] > (short_seconds or SHORT_PASS_SECONDS)
    return is_long and is_converging and len(seconds) < PASSES_MAX


async def catch_up(
    copy: Callable[[], Awaitable[bool]], clock: Clock, short_seconds: float = 0.0
) -> bool:
    """Repeats ``Rounds.copy`` until little is left; returns whether that has read the state of an instant."""
    seconds: list[float] = []
    while needs_another_pass(seconds, short_seconds):
        began = clock.monotonic()
        if await copy():
            return True
        seconds.append(clock.monotonic() - began)
    return False


def _start_helper(role: str, directory: str) -> AbstractAsyncContextManager[Helper]:
    return start_helper(_PROGRAM, role, directory, scratch=Path(directory).parent)


async def send_tree(stream: Stream, directory: str) -> None:
    """Serves passes over ``directory`` until the target closes the stream, then closes it too.

    Raises:
        SwarmdError: the tree cannot be read; the target gets the same error.
    """

    async def relay_output(helper: Helper) -> None:
        if await helper.relay_output(stream):  # the next read reports a lost connection
            raise await helper.error()

    with closing(stream):
        async with _start_helper("send", directory) as helper, run_alongside(relay_output(helper)):
            with suppress(UnavailableError):  # only the target can tell whether it is complete
                while requests := await stream.read():
                    await helper.write(requests)


class TreeReceiver:
    """Makes the existing directory ``staging`` equal to the source's. Leaving the context closes the stream."""

    _helper: Helper

    def __init__(
        self, stream: Stream, staging: str, on_progress: Callable[[Progress], None]
    ) -> None:
        self._stream, self._staging, self._on_progress = stream, staging, on_progress
        self._cleanup = AsyncExitStack()
        self._failure: SwarmdError | None = None

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as cleanup:
            cleanup.callback(self._stream.close)
            self._helper = await cleanup.enter_async_context(
                _start_helper("receive", self._staging)
            )
            self._cleanup = cleanup.pop_all()
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._cleanup.aclose()

    async def copy(self) -> PassResult:
        """One pass while the source may change. Repeat it until a pass is short.

        Raises:
            SwarmdError: the transfer has failed and cannot continue.
        """
        return await self._run_pass(COPY)

    async def finish(self) -> PassResult:
        """The last pass, over a frozen source. Afterwards the copy is complete, verified and on disk.

        Raises:
            SwarmdError: the transfer has failed, the source still changes, or the copy differs from it.
        """
        return await self._run_pass(FINISH)

    async def _run_pass(self, request: bytes) -> PassResult:
        if self._failure is not None:
            raise self._failure
        self._failure = UnavailableError("an earlier pass of the transfer did not complete")
        loop = asyncio.get_running_loop()
        started = loop.time()
        await self._helper.write(request)
        with suppress(UnavailableError):  # the source may have sent its error before it closed
            await self._stream.write(request)
        async with run_alongside(self._helper.relay_input(self._stream)):
            while "progress" in (line := await self._helper.next_line()):
                self._on_progress(Progress(**line["progress"]))
        self._failure = None
        return PassResult(**line["result"], seconds=loop.time() - started)
