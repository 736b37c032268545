"""Finds the large files that were renamed within a directory, such as the log segments that PostgreSQL reuses.

The inode number is only a hint. The file is then read and compared like any changed one, so a wrong match is harmless.
"""

import os
from collections.abc import Iterable
from itertools import islice
from typing import Final

from worker.volumes.transfer import inodes
from worker.volumes.transfer.content import BLOCK_BYTES
from worker.volumes.transfer.index import Entry, Index

FILES_MAX: Final = 10_000
"""Of one directory. Further files are sent again if they are renamed."""


def find_renames(
    index: Index, parent: int, directory: int, candidates: Iterable[Entry]
) -> dict[bytes, Entry]:
    """The entries by their new names. No new name is in the index, so no rename depends on another."""
    large = islice(filter(_is_large_file, candidates), FILES_MAX)
    known = {inodes.inode_of(entry.stamp): entry for entry in large}
    if not known:
        return {}
    names: dict[int, bytes] = {}
    with os.scandir(directory) as found:
        for one in found:
            if (inode := one.inode()) not in known:
                continue
            if (name := one.name.encode(errors="surrogateescape")) == known[inode].name:
                del known[inode]  # any other name is a hard link
            elif index.get(parent, name) is None:
                names[inode] = name
    return {name: known[inode] for inode, name in names.items() if inode in known}


def _is_large_file(entry: Entry) -> bool:
    """The stamps of directories and hard links start with a letter."""
    return entry.stamp[:1].isdigit() and inodes.size_of(entry.stamp) > BLOCK_BYTES
