"""What the source and the target of a standby have in common: how a sync ends, and how that is reported."""

from collections.abc import Callable, Coroutine
from typing import Any, Final

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_isolated
from common.errors import ConflictError
from common.model.rewind import RewindOrder
from common.model.standby import StandbyProgress
from common.protocol.volume_messages import AssignedStandby
from common.system.disk_space import is_disk_full
from worker.volumes.attempt import VolumeAttempt, log_failure
from worker.volumes.local import LocalVolumes
from worker.volumes.transfer.space import DiskFullError

SYNC_HOURS_MAX: Final = 24
"""Against a peer that never finishes. A first sync continues where the previous one ended."""
RETRY_SECONDS: Final = 10.0
"""After the disk has failed."""


class SyncCancelledError(ConflictError):
    """The leader no longer wants the sync, so there is nothing to report."""


class StandbyAttempt(VolumeAttempt[AssignedStandby, StandbyProgress]):
    """One side of one standby."""

    async def _while_requested(
        self, work: Coroutine[Any, Any, object], is_requested: Callable[[], bool]
    ) -> None:
        """Runs a sync, and raises its error or ``SyncCancelledError``."""
        await run_while(work, is_requested, self._volumes)

    def _is_pending(self, order: RewindOrder) -> bool:
        """Whether this node has not completed the step of a rewind."""
        return self.progress.ended_id != order.step_id or bool(self.progress.error)

    def _report_end(self, ended_id: str, error: Exception | None, **fields: object) -> None:
        self._report(
            ended_id=ended_id,
            error=log_failure(f"standby {self.assigned.id}", error) if error else "",
            is_full=_is_full(error),
            **fields,
        )


async def run_while(
    work: Coroutine[Any, Any, object], is_requested: Callable[[], bool], volumes: LocalVolumes
) -> None:
    """Cancels the work, and raises ``SyncCancelledError``, once it is no longer requested."""

    async def watch() -> None:
        if await volumes.changed.until(lambda: not is_requested(), SYNC_HOURS_MAX * 3600):
            raise SyncCancelledError("the sync was cancelled")
        raise ConflictError(f"the sync did not end within {SYNC_HOURS_MAX} hours")

    async def run() -> None:
        async with run_alongside(watch()):
            await work

    try:
        await run_isolated(run())
    finally:
        work.close()  # it may have been cancelled before its start


def _is_full(error: Exception | None) -> bool:
    return isinstance(error, DiskFullError) or is_disk_full(error)
