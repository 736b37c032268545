"""Freezes containers for a backup or a standby.

Unlike a pause, a freeze is not recorded as the container's state: it expires, and gives way to any request to stop,
pause or unpause the container. An exec waits for its end.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_whole
from common.errors import ConflictError, NotFoundError, SwarmdError
from worker.containers.assembly import Assembler
from worker.containers.interfaces import Runtime
from worker.containers.record import ContainerState
from worker.containers.registry import ContainerRegistry, LiveContainer
from worker.containers.stop import Stopper
from worker.containers.store import disk_errors

if TYPE_CHECKING:
    from worker.runtime.freeze import FreezeLauncher, FreezeProcess

SHORT_FREEZE_SECONDS: Final = 10.0
"""A freeze with a longer limit waits for a stopping container, instead of holding up its replacement."""
QUICK_STOP_SECONDS: Final = 2.0
"""Most containers stop within this time. Every freeze waits for that, because an exit would make it fail."""
_MARK: Final = "frozen"
_log = logging.getLogger("swarmd.containers")


class Freezer:
    """A file for each frozen container covers the case that the freeze's process is killed too.

    It is in the exec root, so that a node with a full disk can be backed up.
    """

    def __init__(
        self, registry: ContainerRegistry, assembler: Assembler, runtime: Runtime, stopper: Stopper
    ) -> None:
        self._registry, self._assembler = registry, assembler
        self._runtime, self._stopper = runtime, stopper

    def why_cannot_freeze(self, container_id: str, seconds: float) -> str:
        """Why a freeze with this time limit has to wait; "" if it need not."""
        live = self._registry.get(container_id)
        if live is None or not live.has_process:
            return "is starting or has just exited"
        if self._stopper.is_stopping(container_id):
            is_slow = self._registry.clock.monotonic() >= live.stop_began_at + QUICK_STOP_SECONDS
            if not is_slow or seconds > SHORT_FREEZE_SECONDS:
                return "is stopping"
        return "is frozen for another backup or standby" if live.current_freeze else ""

    @asynccontextmanager
    async def frozen(
        self,
        ids: Sequence[str],
        seconds: float,
        launcher: "FreezeLauncher",
        on_thawed: Callable[[float], None] = lambda _: None,
    ) -> AsyncIterator[None]:
        """Keeps containers frozen, without health checks, while the context is open and for ``seconds`` at most.

        ``on_thawed`` gets the duration, also of a freeze that failed.

        Raises:
            ConflictError: they did not stay frozen until the end of the context, which is cancelled then.
            SystemFailureError: the machine refused.
        """
        lives = [self._registry.known(one) for one in ids]
        running = [live for live in lives if live.container.state is ContainerState.RUNNING]
        freeze, clock, began_at = _Freeze(), self._registry.clock, None
        records = ExitStack()
        try:
            for live in lives:
                end = partial(freeze.interrupt, live.container.config.name)
                records.enter_context(self._stopper.during_freeze(live, end))
            with disk_errors():
                for live in running:
                    self._mark(live).touch()
                paused = [live.container.id for live in lives if live not in running]
                await run_whole(
                    freeze.start(launcher, [one.container.id for one in running], paused, seconds)
                )
            await freeze.expect("freezing")
            began_at = clock.monotonic()
            await freeze.expect("frozen")
            async with run_alongside(freeze.watch()):
                yield
            await freeze.finish()
        finally:
            if began_at is not None:
                on_thawed(clock.monotonic() - began_at)
            with records:
                await run_whole(self._thaw(freeze, lives))

    async def _thaw(self, freeze: "_Freeze", lives: Sequence[LiveContainer]) -> None:
        is_thawed = await freeze.release()
        for live in lives:
            await self._clean_up(live, is_thawed=is_thawed)

    async def recover(self) -> None:
        """Thaws containers that were frozen when swarmd ended."""
        for live in self._registry.all():
            if live.has_process and self._mark(live).exists():
                await self._clean_up(live, is_thawed=False)

    async def _clean_up(self, live: LiveContainer, *, is_thawed: bool) -> None:
        try:
            if not is_thawed and live.container.state is ContainerState.RUNNING:
                with suppress(NotFoundError):  # it has exited
                    await self._runtime.resume(live.container.id)
            self._mark(live).unlink(missing_ok=True)
        except (SwarmdError, OSError):
            _log.exception("cannot end a freeze", extra={"container": live.container.id})

    def _mark(self, live: LiveContainer) -> Path:
        return Path(self._assembler.paths(live.container.id).etc, _MARK)


class _Freeze:
    """The process of one freeze, and why it ended early."""

    def __init__(self) -> None:
        self._process: FreezeProcess | None = None
        self._starting = asyncio.Lock()
        self._interrupted_by = ""

    async def start(
        self, launcher: "FreezeLauncher", ids: Sequence[str], paused: Sequence[str], seconds: float
    ) -> None:
        async with self._starting:
            if not self._interrupted_by:
                self._process = await launcher.start(ids, paused, seconds)

    async def expect(self, word: str) -> None:
        if self._process is None or not await self._process.expect(word) or self._interrupted_by:
            raise self._error()

    async def watch(self) -> None:
        if self._process is not None:
            await self._process.process.wait()
        raise self._error()

    async def finish(self) -> None:
        if self._process is not None:
            self._process.thaw()
        await self.expect("intact")

    async def interrupt(self, name: str) -> None:
        self._interrupted_by = name
        await self.release()

    async def release(self) -> bool:
        async with self._starting:
            return self._process is None or await self._process.release()

    def _error(self) -> ConflictError:
        reason = "a container has exited, or the process that held the freeze has ended"
        if self._interrupted_by:
            reason = f"container {self._interrupted_by} was stopped, paused or unpaused"
        return ConflictError(f"the freeze ended before all files were read: {reason}")
