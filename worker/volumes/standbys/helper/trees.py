"""The indexes of a standby's volumes, and how the target finds out what it has."""

import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path

from xxhash import xxh3_128_hexdigest

from common.encoding.codec import encode
from common.system.descriptors import closing_fd
from common.system.files import replace_durably
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.standby_directory import Generation, StandbyDirectory
from worker.volumes.standbys.helper.read_back import ReadBack, Written
from worker.volumes.tracking.comparison import Slices
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.index import Index


@contextmanager
def open_indexes(directory: Path, names: Iterable[str]) -> Iterator[dict[str, Index]]:
    """The index of each volume, in the order of their names. All are deleted if one fails: they are only a cache."""
    directory.mkdir(mode=0o700, exist_ok=True)
    try:
        with ExitStack() as stack:
            yield {
                name: stack.enter_context(closing(Index(str(directory / _file_name(name)))))
                for name in sorted(names)
            }
    except sqlite3.Error:
        remove_tree(str(directory))
        raise


def _file_name(volume: str) -> str:
    """Not its position, which changes when a volume joins; nor its name, which may leave no room for a suffix."""
    return xxh3_128_hexdigest(volume.encode())


def open_tree(directory: StandbyDirectory, name: str) -> AbstractContextManager[int]:
    """The root directory of a volume."""
    return closing_fd(os.open(directory.tree(name), inodes.DIRECTORY | os.O_NOFOLLOW))


class Trees:
    """The volumes on the target."""

    def __init__(self, directory: StandbyDirectory, indexes: Mapping[str, Index]) -> None:
        self.directory, self.indexes = directory, indexes
        self.sizes: dict[str, wire.Scanned] = {}
        """As of the last scan."""
        self.written, self.slices = Written(), Slices()
        """What the next ``mismatch`` reads of the large files."""

    @property
    def size_bytes(self) -> int:
        """Of all volumes, as of the last scan."""
        return sum(size.data_bytes for size in self.sizes.values())

    def record(self, generation: Generation) -> None:
        """Records that the volumes are this generation. They must be verified and synced."""
        replace_durably(
            self.directory.record, encode(replace(generation, size_bytes=self.size_bytes))
        )
        self.directory.damaged.unlink(missing_ok=True)

    def scan(self, name: str, heartbeat: Callable[[], None]) -> bytes:
        """Updates the index of a volume from the files that have changed; returns its digest."""
        index = self.indexes[name]
        with open_tree(self.directory, name) as root:
            sender = ReadBack(root, index, heartbeat, self.written, self.slices)
            digest, self.sizes[name] = sender.walk()
        index.commit(digest)
        return digest

    def mismatch(self, generation: Generation, heartbeat: Callable[[], None] = lambda: None) -> str:
        """Describes a volume that differs from the generation; "" if none does."""
        for name, tree in generation.trees.items():
            if not self.directory.tree(name).is_dir():
                return f"the copy of volume {name} is missing"
            if self.scan(name, heartbeat) != tree.digest:
                self.indexes[name].clear()  # a coarse timestamp must not condemn a good copy
                if self.scan(name, heartbeat) != tree.digest:
                    return f"the copy of volume {name} has a checksum mismatch"
        self.written, self.slices = Written(), Slices()
        return ""
