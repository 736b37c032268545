"""Turns undo steps into the changes that restore a tree, and computes the digest that they will lead to."""

import heapq
import os
import stat
from collections.abc import Iterator
from itertools import groupby, takewhile
from operator import itemgetter

import zstandard
from xxhash import xxh3_128, xxh3_128_digest

from common.errors import SystemFailureError
from common.system.descriptors import closing_fd
from worker.volumes.standbys.helper.compression import Decompressor
from worker.volumes.standbys.helper.messages import Message
from worker.volumes.standbys.helper.steps import Node, Overlay
from worker.volumes.standbys.helper.undo import LEVEL, data_blocks, open_path, read_blocks
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.checks import ChangeChecker
from worker.volumes.transfer.content import (
    BLOCK_BYTES,
    SEGMENT_BYTES,
    content_digest,
    zero_checksums,
)
from worker.volumes.transfer.index import TOP, Entry, Index
from worker.volumes.transfer.sender import DIRECTORY_STAMP

_Versions = Iterator[tuple[bytes, int, Node | Entry]]


class Redo:
    """Builds one round of a journal. The tree must not change until the round is complete."""

    def __init__(self, root: int, overlay: Overlay) -> None:
        self._root, self._overlay = root, overlay
        self._compressor, self._decompressor = zstandard.ZstdCompressor(level=LEVEL), Decompressor()

    def changes(self) -> Iterator[tuple[wire.Change, Message]]:
        """Yields the checked changes, as ``JournalWriter.add_round`` takes them."""
        checker = ChangeChecker()
        for message in self._directory(b""):
            yield checker.check(self._decompressor.expand(message)), message

    def _status(self, path: bytes) -> os.stat_result | None:
        with open_path(self._root, path) as held:
            return None if held is None else os.fstat(held)

    def _is_renamed(self, node: Node) -> bool:
        """A replay can repeat only a rename to a name that is not in use."""
        is_sibling = node.base.rpartition(b"/")[0] == node.path.rpartition(b"/")[0]
        return bool(node.base) and is_sibling and self._status(node.path) is None

    def _directory(self, path: bytes) -> Iterator[Message]:
        for _, node in self._overlay.children(path):
            if self._is_renamed(node):
                yield wire.Rename(node.name, node.base.rpartition(b"/")[2])
        for number, node in self._overlay.children(path):
            status, metadata = self._status(node.path), node.metadata
            stays_directory = status and node.kind == stat.S_IFMT(status.st_mode) == stat.S_IFDIR
            if status and not stays_directory and node.base != node.path:
                yield wire.Remove(node.name)
            if metadata is None:
                if node.link:
                    yield wire.HardLink(node.name, node.link)
            elif node.kind == stat.S_IFDIR:
                yield wire.Enter(node.name)
                yield from self._directory(node.path)
                yield wire.Leave(metadata)
            elif node.kind == stat.S_IFREG:
                yield from self._open(node, metadata)
                yield from self._overlay.blocks(number)
                yield wire.Close(metadata, b"")
            else:
                yield wire.Special(node.name, metadata, node.target)

    def _open(self, node: Node, metadata: wire.Metadata) -> Iterator[Message]:
        """Leaves the file open with the blocks of its base, and zeros after them."""
        if not node.base:
            yield wire.Open(node.name, metadata.size, is_new=True)
            return
        with open_path(self._root, node.base) as held:
            if held is None or not stat.S_ISREG(os.fstat(held).st_mode):
                raise _mismatch(node)
            is_new = node.base != node.path and not self._is_renamed(node)
            if not is_new and node.base_bytes < metadata.size:
                yield wire.Open(node.name, node.base_bytes, is_new=False)
                yield wire.Close(metadata, b"")
            yield wire.Open(node.name, metadata.size, is_new)
            if is_new:
                with closing_fd(inodes.reopen(held)) as file:
                    offsets = data_blocks(file, 0, node.base_bytes)
                    yield from read_blocks(file, offsets, self._compressor)


def digest_of(index: Index, overlay: Overlay) -> bytes:
    """The digest that a scan will find after the changes of ``Redo``. It reads no file of the tree."""
    digest = xxh3_128()

    def visit(path: bytes, parent: int | None) -> None:
        older: _Versions = ((node.name, number, node) for number, node in overlay.children(path))
        entries = () if parent is None else index.entries(parent)
        newer: _Versions = ((entry.name, entry.id, entry) for entry in entries)
        for name, group in groupby(heapq.merge(older, newer, key=itemgetter(0)), itemgetter(0)):
            versions = list(group)
            (_, number, first), (_, _, last) = versions[0], versions[-1]
            if isinstance(first, Node):
                is_directory = first.kind == stat.S_IFDIR
                summary = _summary(index, overlay, number, first)
            else:
                is_directory, summary = first.stamp.startswith(DIRECTORY_STAMP), first.summary
            if is_directory:
                digest.update(b"/")
                below = None if isinstance(last, Node) else last.id
                visit(b"/".join(filter(None, (path, name))), below)
            if summary:
                digest.update(b"%b/%b" % (name, summary))

    visit(b"", TOP)
    return digest.digest()


def _summary(index: Index, overlay: Overlay, number: int, node: Node) -> bytes:
    if node.metadata is None:
        return node.link and inodes.summarize_link(node.link)
    size, saved = node.metadata.size, overlay.checksums(number)
    if node.kind == stat.S_IFDIR:
        content = b""
    elif node.kind != stat.S_IFREG:
        content = xxh3_128_digest(node.target)
    elif size <= BLOCK_BYTES:
        content = dict(saved).get(0) or xxh3_128_digest(bytes(size))
    else:
        content = content_digest(_segments(_base_checksums(index, node), saved, size), size)
    return inodes.summarize(node.metadata, content)


def _base_checksums(index: Index, node: Node) -> Iterator[tuple[int, bytes]]:
    if not node.base:
        return
    file = TOP
    for name in node.base.split(b"/"):
        if (entry := index.get(file, name)) is None:
            raise _mismatch(node)
        file = entry.id
    for offset, _, found in takewhile(lambda row: row[0] < node.base_bytes, index.segments(file)):
        yield offset, found[: (node.base_bytes - offset) // BLOCK_BYTES * inodes.DIGEST_BYTES]


def _segments(
    base: Iterator[tuple[int, bytes]], saved: Iterator[tuple[int, bytes]], size: int
) -> Iterator[tuple[int, bytes]]:
    """The checksums of each segment. The merge is stable, so a saved block replaces that of the base."""
    runs = heapq.merge(base, saved, key=itemgetter(0))
    for start, group in groupby(runs, lambda run: run[0] - run[0] % SEGMENT_BYTES):
        checksums = bytearray(zero_checksums(min(SEGMENT_BYTES, size - start)))
        for offset, run in group:
            at = (offset - start) // BLOCK_BYTES * inodes.DIGEST_BYTES
            checksums[at : at + len(run)] = run
        yield start, bytes(checksums)


def _mismatch(node: Node) -> SystemFailureError:
    return SystemFailureError(
        f"the undo data of {inodes.shown(node.path)} does not fit the standby"
    )
