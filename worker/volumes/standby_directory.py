"""The files of one standby on its target. Everything here blocks."""

import os
import struct
import zlib
from collections.abc import Container, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from common.encoding.codec import CodecError, decode, encode
from common.model.pair import SwarmMoment
from common.system.descriptors import closing_fd
from common.system.files import replace_durably, sync_directory
from worker.kernel.fs.directory_trees import remove_tree

RECORD: Final = "generation"
ROUND: Final = "round-"
_TIMES: Final = struct.Struct(">3d")


@dataclass(frozen=True, slots=True, kw_only=True)
class TreeRecord:
    """One volume in a generation."""

    labels: Mapping[str, str]
    digest: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class Generation:
    """The result of a sync."""

    sync_id: str
    started_at: float
    trees: Mapping[str, TreeRecord]
    size_bytes: int = 0
    pair_record: bytes = b""
    """In a pair, the encoded ``LatestSync``: the managers do not store it."""
    unchanged_at: SwarmMoment | None = None
    """A later time at which the source still had this data. It is not in the record, but in ``unchanged``."""

    @property
    def digests(self) -> dict[str, bytes]:
        """The digest of each volume."""
        return {name: tree.digest for name, tree in self.trees.items()}


class StandbyDirectory:
    """With a ``record``, the trees are a generation once ``journal`` is replayed.

    Without one they are incomplete, or damaged if the record has become ``damaged``. A journal repairs those too.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.record = path / RECORD
        self.damaged = path / "damaged"
        self.draft = path / "draft"
        """The record of an early sync without its digests. It has the labels if no other record can be read."""
        self.unchanged = path / "unchanged"
        self.trees = path / "trees"
        self.incoming = path / "incoming"
        """The journal before its commit."""
        self.journal = path / "journal"
        self.staged = path / "staged"
        """The complete journal of a rewind, until the managers commit or withdraw it."""
        self.points = path / "points"
        """While it exists, syncs save undo steps in it."""
        self.replaced = path / "replaced"
        """The volumes that an installation has replaced, until they are deleted."""

    def tree(self, name: str) -> Path:
        """The content of a volume. Its parent becomes the volume's directory."""
        return self.trees / name / "_data"

    def tree_names(self, even_if_empty: Container[str]) -> list[str]:
        """The volumes that have a tree with any entry."""
        names = sorted(one.name for one in self.trees.iterdir()) if self.trees.exists() else ()
        trees = ((name, self.tree(name)) for name in names)
        return [
            name
            for name, tree in trees
            if tree.is_dir() and (name in even_if_empty or any(tree.iterdir()))
        ]

    def was_complete(self) -> bool:
        """Whether it has had a generation."""
        return self.record.exists() or self.damaged.exists()

    def generation(self) -> Generation | None:
        """The last committed generation; None if there is none, or the standby is damaged."""
        if not self.was_complete():
            return None
        newer = self.journal / RECORD
        found = read_generation(newer if newer.exists() else self.record)
        note = b""
        if found and self.unchanged.exists():  # a new access time would cost a journal commit
            with os.fdopen(os.open(self.unchanged, os.O_NOATIME), "rb") as file:
                note = file.read()
        if found is None or note != _sealed(found, note[: _TIMES.size]):
            return found
        started_at, at, last_gap_at = _TIMES.unpack_from(note)
        moment = SwarmMoment(at=at, last_gap_at=last_gap_at)
        return replace(found, started_at=started_at, unchanged_at=moment)

    def note_unchanged(self, found: Generation, started_at: float, began: SwarmMoment) -> None:
        """Advances the times of a generation, durably. Overwriting one sector needs no commit of the file system."""
        is_new = not self.unchanged.exists()
        flags = os.O_WRONLY | os.O_CREAT | os.O_DSYNC
        with closing_fd(os.open(self.unchanged, flags, 0o600)) as file:
            os.write(file, _sealed(found, _TIMES.pack(started_at, began.at, began.last_gap_at)))
        if is_new:
            sync_directory(self.path)

    def last_known(self) -> Generation | None:
        """What can still be read about the trees of a standby without a generation."""
        return read_generation(self.damaged) or read_generation(self.draft)

    def remember(self, draft: Generation) -> None:
        """Stores the labels before any tree is written."""
        if read_generation(self.draft) is None:
            replace_durably(self.draft, encode(draft))

    def forget_departed(self, kept: Container[str]) -> None:
        """Removes the volumes without a tree from the record, except those whose loss is damage."""
        if (found := read_generation(self.record)) is None:
            return
        trees = {
            name: one
            for name, one in found.trees.items()
            if name in kept or self.tree(name).is_dir()
        }
        if trees != found.trees:
            replace_durably(self.record, encode(replace(found, trees=trees)))

    def staged_generation(self) -> Generation | None:
        """The result of the staged rewind."""
        return read_generation(self.staged / RECORD)

    def commit_staged(self) -> None:
        """Commits the staged journal, if there is one."""
        if self.staged.exists():
            self.staged.rename(self.journal)
        if self.journal.exists():
            sync_directory(self.path)

    def discard_staged(self, kept_id: str | None) -> None:
        """Deletes the staged journal atomically, unless it has this sync id."""
        found = self.staged_generation()
        if self.staged.exists() and not (found and found.sync_id == kept_id):
            remove_tree(str(self.incoming))
            self.staged.rename(self.incoming)
            sync_directory(self.path)
            remove_tree(str(self.incoming))

    def invalidate(self) -> None:
        """Marks the trees as damaged, durably, if they were a generation. The next sync repairs them."""
        if self.record.exists():
            self.record.replace(self.damaged)
        if self.path.exists():
            sync_directory(self.path)
        if (self.journal / RECORD).exists():
            (self.journal / RECORD).unlink()
            sync_directory(self.journal)


def _sealed(generation: Generation, times: bytes) -> bytes:
    """With a checksum that fits no other generation."""
    return times + zlib.crc32(
        generation.sync_id.encode() + generation.pair_record + times
    ).to_bytes(4)


def rounds_of(journal: Path) -> list[Path]:
    """The rounds that are left in a journal, in order."""
    return sorted(journal.glob(f"{ROUND}*"))


def read_generation(path: Path) -> Generation | None:
    """None if the record is missing or damaged."""
    try:
        return decode(Generation, path.read_bytes())
    except (FileNotFoundError, CodecError):
        return None
