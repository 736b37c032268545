"""Polls until a condition holds."""

from collections.abc import Callable
from typing import TypeVar

from common.errors import UnavailableError
from common.system.stopwatch import Stopwatch

T = TypeVar("T")
PAUSE_SECONDS = 0.02


class TooLateError(UnavailableError):
    """The condition did not hold in time."""


def wait_for(
    what: str,
    look: Callable[[], T],
    *,
    seconds: float,
    pause: float = PAUSE_SECONDS,
    stopwatch: Stopwatch | None = None,
) -> T:
    """Calls ``look`` until it returns a true value, and returns that.

    Raises:
        TooLateError: timeout; the message names ``what``.
    """
    watch = stopwatch or Stopwatch()
    end = watch.read() + seconds
    while not (seen := look()):
        if watch.read() >= end:
            raise TooLateError(
                f"timed out after {seconds:g} s waiting for {what}; last seen: {seen!r}"
            )
        watch.sleep(pause)
    return seen
