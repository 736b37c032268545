"""Makes a tree durable with an fsync of each file. A syncfs would consume the write errors of other programs."""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import Final

from common.system.descriptors import closing_fd
from worker.kernel.fs.file_ranges import start_writeback
from worker.volumes.transfer import inodes

BATCH_FILES: Final = 256
THREADS: Final = 16
"""Concurrent calls share a flush of the disk's cache."""


def sync_tree(path: Path, heartbeat: Callable[[], None] = lambda: None) -> None:
    """Only for trees that no other program writes to.

    Raises:
        OSError: the disk failed.
    """
    from concurrent.futures import ThreadPoolExecutor  # noqa: PLC0415 - few syncs need it

    with closing_fd(os.open(path, inodes.DIRECTORY)) as root:
        for descriptor in _opened(root):  # so that the files share a commit of the journal
            start_writeback(descriptor)
        remaining = _opened(root)
        while True:
            heartbeat()
            with ExitStack() as stack:
                batch = [
                    stack.enter_context(closing_fd(os.dup(descriptor)))
                    for descriptor in islice(remaining, BATCH_FILES)
                ]
                if not batch:
                    return
                with ThreadPoolExecutor(THREADS) as pool:
                    list(pool.map(os.fsync, batch))


def _opened(directory: int) -> Iterator[int]:
    """Yields each regular file and directory of a tree."""
    with os.scandir(directory) as found:
        for one in found:
            name = os.fsencode(one.name)
            if one.is_dir(follow_symlinks=False):
                with closing_fd(inodes.open_entry(directory, name, inodes.DIRECTORY)) as below:
                    yield from _opened(below)
            elif one.is_file(follow_symlinks=False):
                with closing_fd(inodes.open_entry(directory, name, os.O_RDONLY)) as file:
                    yield file
    yield directory
