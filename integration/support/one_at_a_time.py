"""Has test processes take turns at what this machine has only once."""

import fcntl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def one_at_a_time(what: str) -> Iterator[None]:
    """Waits until no other test process holds it, and holds it for as long as the context lasts."""
    with Path(tempfile.gettempdir(), f"swarmd-tests-{what}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
