"""A wrong wall clock for one swarmd, through libfaketime, which reads the offset from a file at each call."""

import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

from cli.lab.programs import EMULATORS
from common.errors import SystemFailureError
from common.system.files import replace_durably

_SETTINGS = (
    "FAKETIME_NO_CACHE=1",
    "FAKETIME_DONT_FAKE_MONOTONIC=1",  # nor CLOCK_BOOTTIME
    "FAKETIME_FORCE_MONOTONIC_FIX=0",  # it makes threads spin while they wait for the GIL
    "NO_FAKE_STAT=1",
    "FAKE_UTIME=0",
)


def library() -> Path:
    """The thread-safe build of libfaketime.

    Raises:
        SystemFailureError: it is not installed.
    """
    for directory in (f"lib/{sysconfig.get_config_var('MULTIARCH')}", "lib64", "lib", "local/lib"):
        if (path := Path("/usr", directory, "faketime/libfaketimeMT.so.1")).exists():
            return path
    raise SystemFailureError(
        "a wrong clock needs libfaketime, which is not installed", hint="apt-get install faketime"
    )


def set_offset(file: Path, seconds: float) -> None:
    """Steps the clock."""
    replace_durably(file, f"{seconds:+f}\n".encode())


def python_command(file: Path, program: Sequence[str]) -> list[str]:
    """The command that runs a Python program with the offset in ``file``."""
    settings = (f"LD_PRELOAD={library()}", f"FAKETIME_TIMESTAMP_FILE={file}", *_SETTINGS)
    python = (sys.executable, "-P", str(EMULATORS / "faked_python.py"))
    return [
        "env",
        "-u",
        "FAKETIME",
        *settings,
        *python,
        *(word for word in program if word != "-P"),
    ]
