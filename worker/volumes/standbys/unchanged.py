"""Proves without a helper process that the trees of a pair have not changed since a sync.

1. A fingerprint precedes that sync, and has only change times that no later write can get.
2. On the source, the sync leaves every file settled: each write that it has not read changes a change time.
   On the target, it verifies the trees.
3. So if a later fingerprint is equal, the trees were still that sync's generation when its walk began.
"""

import asyncio
import hashlib
import logging
import os
import stat
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import open_beneath
from worker.volumes.change_times import MARGIN_NS, boot_time_ns, was_set_back

VALID_SECONDS: Final = 1200.0
"""Until the next full sync, which continues the daily comparison. It must stay below ``PAIR_SLICES_MAX`` minutes."""
WALK_NS_MAX: Final = 2 * 10**9
"""The target waits for the answer meanwhile."""
PATHS_BYTES_MAX: Final = 8 * 1024 * 1024
"""Of all directories of a tree."""
_FUTURE_NS: Final = 2 * int(VALID_SECONDS) * 10**9
_DIRECTORY: Final = os.O_DIRECTORY | os.O_NOATIME
_log = logging.getLogger(__name__)


class Fingerprint(NamedTuple):
    """The state of some trees."""

    digest: bytes
    context: object
    """Whatever else must not have changed."""
    taken_at: float
    booted_ns: int


class Baseline(NamedTuple):
    """A sync, and the fingerprint from before it."""

    sync_id: str = ""
    before: Fingerprint | None = None

    def matches(self, sync_id: str, found: Fingerprint | None) -> bool:
        """Whether this is that sync, and nothing has changed since."""
        before = self.before
        if before is None or found is None or was_set_back(before.booted_ns):
            return False
        is_equal = (found.digest, found.context) == (before.digest, before.context)
        is_recent = found.taken_at < before.taken_at + VALID_SECONDS
        return sync_id == self.sync_id and is_equal and is_recent


async def fingerprint(
    trees: Iterable[str | Path], context: object, now: float
) -> Fingerprint | None:
    """None if it could prove nothing."""
    booted_ns = boot_time_ns()
    try:
        digest = await asyncio.to_thread(digest_of, trees)
    except OSError as error:  # the full sync reports an error that lasts
        _log.debug("cannot check the volumes for changes: %s", error)
        return None
    return Fingerprint(digest, context, now, booted_ns) if digest else None


def digest_of(trees: Iterable[str | Path]) -> bytes | None:
    """Blocks. Names are left out, since their directory's change time covers them."""
    digest, now_ns = hashlib.sha256(), time.time_ns()
    ends_ns = time.monotonic_ns() + WALK_NS_MAX
    for tree in trees:
        with closing_fd(os.open(tree, _DIRECTORY)) as root:
            for status in _statuses(root):
                changed_ns = status.st_ctime_ns
                if -MARGIN_NS < changed_ns - now_ns < _FUTURE_NS or time.monotonic_ns() > ends_ns:
                    return None
                digest.update(b"%d %d %d," % (status.st_ino, changed_ns, status.st_size))
    return digest.digest()


def _statuses(root: int) -> Iterator[os.stat_result]:
    """Unlike ``directory_trees.walk``, it changes no access time and keeps no names of files."""
    yield os.fstat(root)
    waiting, room = [b"."], PATHS_BYTES_MAX
    while waiting:
        path = waiting.pop()
        with (
            closing_fd(open_beneath(root, path, _DIRECTORY)) as opened,
            os.scandir(opened) as found,
        ):
            for entry in found:
                yield (status := entry.stat(follow_symlinks=False))
                if stat.S_ISDIR(status.st_mode):
                    waiting.append(path + b"/" + os.fsencode(entry.name))
                    if (room := room - len(waiting[-1])) < 0:
                        raise OSError("too many directories")
