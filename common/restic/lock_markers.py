"""Notices that a restic of this node may have left its lock in a repository.

That happens after a power cut, and when restic 0.14 is interrupted just after it has taken the lock. Only this node can
tell that the process is dead: others have to wait 30 minutes for the lock to expire, and cannot prune until then.
"""

import fcntl
import hashlib
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from common.restic.errors import Failure, ResticError
from common.system.ages import Ages


@contextmanager
def marked(cache: Path, location: str) -> Iterator[None]:
    """Keeps an empty file in the cache while a command holds a lock. It remains unless restic ends by itself."""
    cache.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, name = tempfile.mkstemp(prefix=_prefix(location), dir=cache)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    except ResticError as error:
        if error.failure in (Failure.INCOMPLETE, Failure.LOCKED):
            Path(name).unlink(missing_ok=True)
        raise
    else:
        Path(name).unlink(missing_ok=True)
    finally:
        os.close(descriptor)


def left_markers(cache: Path, location: str) -> list[Path]:
    """The markers of commands that are no longer running."""
    return [path for path in cache.glob(f"{_prefix(location)}*") if not _is_held(path)]


def lock_ages(cache: Path, location: str) -> Ages:
    """For how long this node has seen the locks that blocked it in a repository."""
    return Ages(cache / f"ages-{_prefix(location)}")


def _is_held(path: Path) -> bool:
    with path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def _prefix(location: str) -> str:
    return f"locked-{hashlib.sha256(location.encode()).hexdigest()[:16]}-"
