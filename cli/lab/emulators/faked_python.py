"""Runs ``-m MODULE`` or a script in a Python that has preloaded libfaketime, without that library's side effects."""

import ctypes
import os
import runpy
import select
import sys
import time
from pathlib import Path

_LIBC = ctypes.CDLL("libc.so.6")  # its own symbols, not the preloaded ones


def _kernel_time_ns(clock: int = time.CLOCK_REALTIME) -> int:
    timespec = (ctypes.c_long * 2)()
    if _LIBC.clock_gettime(clock, timespec):
        raise OSError(f"cannot read clock {clock}")
    return int(timespec[0] * 10**9 + timespec[1])


def main() -> None:
    """Takes the arguments of ``python``."""
    del os.environ["LD_PRELOAD"]
    # The library removes these only at a clean exit.
    for name in ("faketime_shm", "sem.faketime_sem"):
        Path(f"/dev/shm/{name}_{os.getpid()}").unlink(missing_ok=True)  # noqa: S108 - the library's choice
    vars(time).update(
        # Up to 0.9.10 it corrupts the monotonic deadline of time.sleep (libfaketime's issue 426).
        sleep=lambda seconds: select.select([], [], [], seconds),
        # Syncs and backups compare these two with the change times of files, which the kernel sets.
        time_ns=_kernel_time_ns,
        clock_gettime_ns=_kernel_time_ns,
    )
    del sys.argv[0]
    if sys.argv[0] == "-m":
        del sys.argv[0]
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
