"""The agent's part in read checks: it reads the volumes that the leader names, and reports the results."""

import logging
from collections.abc import Mapping, Sequence
from typing import Never

from common.errors import SwarmdError
from common.model.read_check import ReadResult
from common.protocol.volume_messages import MOVE_REPORTS_MAX, AssignedReadCheck
from worker.volumes.local import LocalVolumes
from worker.volumes.records import on_disk

_log = logging.getLogger(__name__)


class ReadChecks:
    """A part of ``VolumeSync``. It runs one check at a time, so that a disk that hangs blocks only one thread."""

    def __init__(self, volumes: LocalVolumes) -> None:
        self._volumes = volumes
        self._assigned: dict[str, AssignedReadCheck] = {}
        self.results: Mapping[str, ReadResult] = {}

    def assign(self, checks: Sequence[AssignedReadCheck]) -> None:
        """Replaces the assignments; notify ``volumes.changed`` afterwards."""
        self._assigned = {one.id: one for one in checks[:MOVE_REPORTS_MAX]}
        self.results = {key: one for key, one in self.results.items() if key in self._assigned}

    async def run(self) -> Never:
        """Follows the assignments until cancelled."""
        changed = self._volumes.changed
        while True:
            await changed.until(lambda: len(self.results) < len(self._assigned))
            check = next(one for key, one in self._assigned.items() if key not in self.results)
            result = await self._read(check)
            if result.error:
                _log.warning("a read check failed, so an older copy is kept: %s", result.error)
            if check.id in self._assigned:
                self.results = {**self.results, check.id: result}
                changed.notify()

    async def _read(self, check: AssignedReadCheck) -> ReadResult:
        from worker.volumes.read_check import why_changed  # noqa: PLC0415 - rarely needed

        for name, since in check.unchanged_since.items():
            try:
                why = await on_disk(why_changed, self._volumes.path(name), since)
            except SwarmdError as error:
                why = str(error)
            if why:
                return ReadResult(error=f"volume {name}: {why}")
        return await self._volumes.read_check(check.volumes)
