"""Finds the restic program."""

import shutil
from typing import Final

_SYSTEM_PATH: Final = "/usr/local/bin:/usr/bin:/bin"


def find_program() -> str | None:
    """The path of restic; None if it is not installed."""
    return shutil.which("restic") or shutil.which("restic", path=_SYSTEM_PATH)
