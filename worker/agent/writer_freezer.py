"""Keeps volumes from changing for a backup or a standby: their writers are frozen, and nothing else starts to write."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext
from typing import Final

from common.errors import ConflictError, SystemFailureError
from common.system.clock import Clock
from worker.containers.engine import LocalEngine
from worker.runtime.freeze import FreezeLauncher
from worker.volumes.freezer import FreezeLimits
from worker.volumes.local import LocalVolumes

_RETRY_SECONDS: Final = 0.25
_BACKSTOP_SECONDS: Final = 0.5
"""The helper process expires this much later than the freeze, which reports the better error."""


class WriterFreezer:
    """Implements ``worker.volumes.freezer.VolumeFreezer``. A volume or a container is in one freeze at a time."""

    def __init__(
        self, engine: LocalEngine, volumes: LocalVolumes, launcher: FreezeLauncher, clock: Clock
    ) -> None:
        self._engine, self._volumes, self._launcher, self._clock = engine, volumes, launcher, clock
        self._freezer = engine.files.freezer

    async def wait(self, names: Sequence[str], limits: FreezeLimits) -> bool:
        """Waits until a freeze could begin; returns whether it had to."""
        deadline, has_waited = self._clock.monotonic() + limits.wait_seconds, False
        while reason := self._why_cannot_freeze(names, limits.seconds):
            if self._clock.monotonic() > deadline:
                raise ConflictError(f"cannot freeze after {limits.wait_seconds:g} s: {reason}")
            has_waited = True
            await self._clock.sleep(_RETRY_SECONDS)
        return has_waited

    @asynccontextmanager
    async def freeze(
        self, names: Sequence[str], limits: FreezeLimits, on_thawed: Callable[[float], None]
    ) -> AsyncIterator[None]:
        """The volumes do not change while the context is open."""
        await self.wait(names, limits)
        writers, seconds = self._writers(names), limits.seconds
        frozen = (
            self._freezer.frozen(writers, seconds + _BACKSTOP_SECONDS, self._launcher, on_thawed)
            if writers
            else nullcontext()
        )
        try:
            with self._volumes.backing_up(names):  # no await since the check
                async with (
                    asyncio.timeout(None if limits.is_stopped and not writers else seconds),
                    frozen,
                ):
                    yield
        except TimeoutError:
            raise SystemFailureError(
                f"the freeze expired after {seconds:g} s, before all files were read",
                hint=limits.expiry_hint,
            ) from None

    def _writers(self, names: Sequence[str]) -> list[str]:
        ids = sorted({one for name in names for one in self._volumes.running(name)})
        return [
            found.id
            for found in filter(None, map(self._engine.get, ids))
            if any(point.name in names and not point.read_only for point in found.mounts)
        ]

    def _why_cannot_freeze(self, names: Sequence[str], seconds: float) -> str:
        for name in names:
            if self._volumes.is_being_written(name):
                return f"files are being copied into volume {name}"
            if self._volumes.is_being_backed_up(name):
                return f"volume {name} is being backed up or copied to a standby"
        for container_id in self._writers(names):
            if reason := self._freezer.why_cannot_freeze(container_id, seconds):
                return f"container {container_id[:12]} {reason}"
        return ""
