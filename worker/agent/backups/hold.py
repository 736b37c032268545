"""Keeps volumes from changing: their writers are frozen, and nothing else starts to write."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from common.errors import ConflictError, SystemFailureError
from common.system.clock import Clock
from worker.containers.engine import LocalEngine
from worker.runtime.freeze import FreezeLauncher
from worker.volumes.local import LocalVolumes

SETTLE_SECONDS_MAX: Final = 300.0
"""How long a hold waits for writers that are starting or stopping. Nothing is held meanwhile."""
_RETRY_SECONDS: Final = 0.25
_BACKSTOP_SECONDS: Final = 0.5
"""The freeze's own process expires this much later than the hold, which reports the better error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupDependencies:
    """The parts of the node that a backup uses."""

    engine: LocalEngine
    volumes: LocalVolumes
    data_root: Path
    exec_root: Path
    cgroup_parent: str
    clock: Clock


@asynccontextmanager
async def hold_volumes(
    names: Sequence[str], deps: BackupDependencies, seconds: float, *, is_stopped: bool
) -> AsyncIterator[bool]:
    """The volumes do not change while the context is open; yields whether any container is frozen for that.

    The hold expires after ``seconds``, unless ``is_stopped`` and nothing is frozen: the leader limits a stop.

    Raises:
        SwarmdError: the hold could not begin, or did not last until the end of the context.
    """
    deadline = deps.clock.monotonic() + SETTLE_SECONDS_MAX
    while obstacle := _obstacle(names, deps):
        if deps.clock.monotonic() > deadline:
            raise ConflictError(f"cannot freeze after {SETTLE_SECONDS_MAX:g} s: {obstacle}")
        await deps.clock.sleep(_RETRY_SECONDS)
    writers, freezer = _writers(names, deps), deps.engine.files.freezer
    launcher = FreezeLauncher(exec_root=deps.exec_root, cgroup_parent=deps.cgroup_parent)
    try:
        with deps.volumes.backing_up(names):  # no await since the check
            async with (
                asyncio.timeout(None if is_stopped and not writers else seconds),
                freezer.frozen(writers, seconds + _BACKSTOP_SECONDS, launcher)
                if writers
                else nullcontext(),
            ):
                yield bool(writers)
    except TimeoutError:
        raise SystemFailureError(
            f"the freeze expired after {seconds:g} s, before all files were read",
            hint="raise the service's label swarmd.backup.timeout",
        ) from None


def _writers(names: Sequence[str], deps: BackupDependencies) -> list[str]:
    ids = sorted({one for name in names for one in deps.volumes.running(name)})
    return [
        found.id
        for found in filter(None, map(deps.engine.get, ids))
        if any(point.name in names and not point.read_only for point in found.mounts)
    ]


def _obstacle(names: Sequence[str], deps: BackupDependencies) -> str:
    for name in names:
        if deps.volumes.is_being_written(name):
            return f"files are being copied into volume {name}"
    for container_id in _writers(names, deps):
        if reason := deps.engine.files.freezer.obstacle(container_id):
            return f"container {container_id[:12]} {reason}"
    return ""
