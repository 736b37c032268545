"""Lets a command clean up when it gets SIGTERM, as from a CI runner that cancels its job."""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NoReturn


class _Terminated(BaseException):
    """Unwinds the request that the signal has interrupted."""


def _raise(_number: int, _frame: object) -> NoReturn:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # a second signal ends the process at once
    raise _Terminated


@contextmanager
def on_termination(clean_up: Callable[[], None]) -> Iterator[None]:
    """After ``clean_up``, the process still ends by the signal, so that its parent sees the usual status."""
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL:
        yield
        return
    signal.signal(signal.SIGTERM, _raise)
    try:
        yield
    except _Terminated:
        try:
            clean_up()
        finally:
            signal.raise_signal(signal.SIGTERM)
        raise SystemExit(128 + signal.SIGTERM) from None  # a container's init ignores the signal
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
