"""The base of assigned work on volumes, such as one side of a move: its progress, and how it fails."""

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import ClassVar, Final, Generic, TypeVar

from common.errors import SwarmdError
from common.model.copy import changed
from common.system.clock import Clock
from worker.volumes.local import LocalVolumes

A = TypeVar("A")
P = TypeVar("P")
ERROR_CHARACTERS_MAX: Final = 1024
_log = logging.getLogger(__name__)


class VolumeAttempt(Generic[A, P]):
    """The work on an assignment ``A``. Its progress ``P`` is a dataclass with the field ``error``."""

    COUNT_SECONDS: ClassVar[float] = 1.0
    """The shortest time between two reports of the same stage: each is a write to the store."""

    def __init__(self, assigned: A, progress: P, volumes: LocalVolumes, clock: Clock) -> None:
        self.assigned = assigned
        """Replace it when the assignments change, then notify ``volumes.changed``."""
        self.progress = progress
        self._volumes, self._clock = volumes, clock
        self._unreported: dict[str, int] = {}
        self._reported_at = -math.inf

    def _report(self, **fields: object) -> None:
        """Changes these fields of the progress at once."""
        self.progress = changed(self.progress, **{**self._unreported, **fields})
        self._unreported, self._reported_at = {}, self._clock.monotonic()
        self._volumes.changed.notify()

    def _report_counts(self, **counts: int) -> None:
        """Like ``_report``, but counts that arrive too soon wait for the next report."""
        self._unreported.update(counts)
        if self._clock.monotonic() >= self._reported_at + self.COUNT_SECONDS:
            self._report()

    @contextmanager
    def _reporting_errors(self, what: str) -> Iterator[None]:
        """Logs and reports an error instead of raising it."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - a bug in one attempt must not end the agent
            self._report(error=log_failure(what, error))


def log_failure(what: str, error: Exception) -> str:
    """Logs an error, and returns its text for a report."""
    if not isinstance(error, SwarmdError | OSError):
        _log.error("%s failed", what, exc_info=error)
        return f"unexpected internal error: {type(error).__name__}"
    text = str(error)[:ERROR_CHARACTERS_MAX] or type(error).__name__
    _log.warning("%s failed: %s", what, text)
    return text
