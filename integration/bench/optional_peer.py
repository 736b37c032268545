"""Starts a program that is measured beside swarmd if it is installed."""

import subprocess
import sys
from contextlib import AbstractContextManager, ExitStack
from typing import TypeVar

T = TypeVar("T")


def if_it_runs(name: str, peer: AbstractContextManager[T], stack: ExitStack) -> T | None:
    """Starts the peer. If it cannot run on this host, says why and returns None."""
    try:
        return stack.enter_context(peer)
    except (AssertionError, OSError, subprocess.SubprocessError) as error:
        print(f"{name} is installed but cannot run, and is left out: {error}", file=sys.stderr)
        return None
