"""The user's terminal (raw mode, size), and signals as a file descriptor to poll."""

import os
import signal
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, Self

from cli.swarmctl.errors import CommandError

_IFLAG, _OFLAG, _CFLAG, _LFLAG, _CC = 0, 1, 2, 3, 6
HAS_POSIX_TERMINAL = hasattr(signal, "SIGWINCH")
"""False on Windows, where swarmctl cannot attach."""
if HAS_POSIX_TERMINAL:
    import termios


def _signals(names: str) -> frozenset[signal.Signals]:
    return frozenset(getattr(signal, name) for name in names.split() if hasattr(signal, name))


FORWARDED = _signals("SIGHUP SIGINT SIGQUIT SIGABRT SIGUSR1 SIGUSR2 SIGALRM SIGTERM")
"""Signals that ``--sig-proxy`` forwards to the container."""
TERMINATING = _signals("SIGHUP SIGINT SIGQUIT SIGTERM")
"""Signals that end swarmctl after it has restored the terminal."""
_READ_BYTES = 256
_SIGNALLED = 128


@contextmanager
def raw(descriptor: int) -> Iterator[None]:
    """Puts the terminal in raw mode, so that every key reaches the container; restores it afterwards.

    Input that was typed ahead is kept.
    """
    before = termios.tcgetattr(descriptor)
    termios.tcsetattr(descriptor, termios.TCSANOW, _raw_mode(before))
    try:
        yield
    finally:
        _restore(descriptor, before)


def _restore(descriptor: int, mode: list[Any]) -> None:
    try:
        termios.tcsetattr(descriptor, termios.TCSANOW, mode)
    except termios.error:
        return  # the terminal was closed


def _raw_mode(mode: list[Any]) -> list[Any]:
    """As ``cfmakeraw`` of the C library."""
    made: list[Any] = [*mode[:_CC], list(mode[_CC])]
    made[_IFLAG] &= ~(
        termios.IGNBRK
        | termios.BRKINT
        | termios.PARMRK
        | termios.ISTRIP
        | termios.INLCR
        | termios.IGNCR
        | termios.ICRNL
        | termios.IXON
    )
    made[_OFLAG] &= ~termios.OPOST
    made[_LFLAG] &= ~(
        termios.ECHO | termios.ECHONL | termios.ICANON | termios.ISIG | termios.IEXTEN
    )
    made[_CFLAG] = made[_CFLAG] & ~(termios.CSIZE | termios.PARENB) | termios.CS8
    made[_CC][termios.VMIN], made[_CC][termios.VTIME] = 1, 0
    return made


def size(descriptor: int) -> tuple[int, int] | None:
    """Rows and columns; None if this is no terminal, or its size is unknown."""
    try:
        columns, rows = os.get_terminal_size(descriptor)
    except OSError:
        return None
    return (rows, columns) if rows and columns else None


class SignalExitError(CommandError):
    """Exit after a signal, with a shell's exit code for it (128 + number)."""

    def __init__(self, number: int) -> None:
        super().__init__(exit_code=_SIGNALLED + number)


class SignalPipe:
    """Within the context these signals are only written to a pipe. Main thread only."""

    def __init__(self, wanted: Iterable[signal.Signals]) -> None:
        self._wanted = set(wanted)
        self._before: dict[signal.Signals, object] = {}
        self._read, self._write, self._before_fd = -1, -1, -1

    def __enter__(self) -> Self:
        self._read, self._write = os.pipe()
        os.set_blocking(self._read, False)
        os.set_blocking(self._write, False)
        self._before_fd = signal.set_wakeup_fd(self._write, warn_on_full_buffer=False)
        self._before = {number: signal.signal(number, _note) for number in self._wanted}
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)  # type: ignore[arg-type]  # what signal.signal gave
        signal.set_wakeup_fd(self._before_fd)
        os.close(self._read)
        os.close(self._write)

    def fileno(self) -> int:
        """The descriptor to poll."""
        return self._read

    def taken(self) -> list[signal.Signals]:
        """Signals received since the last call."""
        try:
            numbers = os.read(self._read, _READ_BYTES)
        except BlockingIOError:
            return []
        return [signal.Signals(number) for number in numbers if number in self._wanted]


def _note(_number: int, _frame: FrameType | None) -> None:
    """Does nothing: Python has written the number to the pipe."""
