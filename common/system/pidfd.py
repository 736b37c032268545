"""Process file descriptors (pidfds). A Python that was built with old kernel headers lacks these calls."""

import ctypes
import os
from functools import cache
from typing import Final

# The numbers are the same on all supported architectures.
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434


def pidfd_open(pid: int) -> int:
    """Opens a descriptor that refers to a process even after its pid is reused.

    Raises:
        ProcessLookupError: there is no such process.
    """
    return _syscall(_SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Sends a signal to the process of a pidfd.

    Raises:
        ProcessLookupError: the process has exited and was reaped.
    """
    _syscall(_SYS_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _syscall(*arguments: int) -> int:
    result: int = _libc().syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
