"""Verifies the target's tree after a pass: reads back what was written, and compares the whole tree with the source."""

import os
import stat

from xxhash import xxh3_128, xxh3_128_digest

from common.errors import SystemFailureError
from common.system.descriptors import closing_fd
from worker.volumes.transfer import inodes
from worker.volumes.transfer.content import BLOCK_BYTES, content_digest, segments
from worker.volumes.transfer.index import TOP, Entry, Index
from worker.volumes.transfer.messages import ROOT


class Verifier:
    """One walk over the staging directory. A verified file is read again only if it has changed."""

    def __init__(self, index: Index) -> None:
        self._index = index
        self._tree = xxh3_128()
        self.has_restored_times = False
        """Whether the walk has set the access time of a symbolic link again after reading it."""

    def check(self, root: int, digest: bytes) -> None:
        """Compares each file with what the source has announced, and the whole tree with the source's ``digest``.

        Raises:
            SystemFailureError: they differ.
        """
        self._index.begin_pass()
        self._visit(root, TOP, b"", ROOT, self._index.get(TOP, ROOT))
        if self._tree.digest() != digest:
            raise SystemFailureError(
                "verification failed: the copy does not have the same files as the source"
            )

    def _visit(
        self, directory: int, parent: int, above: bytes, name: bytes, entry: Entry | None
    ) -> None:
        if entry is None:
            raise _mismatch(above + name, "does not exist on the source")
        try:
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
        except FileNotFoundError:
            raise _mismatch(above + name, "is missing") from None
        if stat.S_ISDIR(status.st_mode):
            summary = self._directory(directory, above, entry, status)
        elif first := self._index.first_name(status):
            summary = inodes.summarize_link(first[1])
        else:
            if status.st_nlink > 1:
                self._index.put_first_name(status, entry.id, above + name)
            summary = entry.summary
            if entry.stamp != (stamp := inodes.stamp_of(status)):
                summary = self._read(directory, name, status)
                if stat.S_ISLNK(status.st_mode):
                    stamp = inodes.stamp_of(os.stat(name, dir_fd=directory, follow_symlinks=False))
                self._index.put(parent, Entry(name, entry.id, stamp, entry.is_settled, summary))
        if summary[inodes.DIGEST_BYTES :] != entry.summary[inodes.DIGEST_BYTES :]:
            raise _mismatch(above + name, "has a checksum mismatch")
        if summary != entry.summary:
            raise _mismatch(above + name, "has a different size, owner, mode, time or attribute")
        self._tree.update(b"%b/%b" % (name, summary))

    def _directory(self, parent: int, above: bytes, entry: Entry, status: os.stat_result) -> bytes:
        with closing_fd(inodes.open_entry(parent, entry.name, inodes.DIRECTORY)) as directory:
            self._tree.update(b"/")
            path = above + entry.name + b"/"
            for name, below in self._index.listing(entry.id, directory):
                self._visit(directory, entry.id, path, name, below)
            return inodes.summarize(inodes.read_metadata(directory, status), b"")

    def _read(self, directory: int, name: bytes, status: os.stat_result) -> bytes:
        if not stat.S_ISREG(status.st_mode):
            return self._read_special(directory, name, status)
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NOATIME, dir_fd=directory)
        with closing_fd(file):
            if status.st_size <= BLOCK_BYTES:
                digest = xxh3_128_digest(os.read(file, status.st_size))
            else:
                found = segments(file, status.st_size)
                checksums = ((segment.offset, segment.checksums) for segment in found)
                digest = content_digest(checksums, status.st_size)
            return inodes.summarize(inodes.read_metadata(file, status), digest)

    def _read_special(self, directory: int, name: bytes, status: os.stat_result) -> bytes:
        with closing_fd(inodes.open_entry(directory, name, inodes.HELD)) as held:
            path, target = f"/proc/self/fd/{held}", b""
            if stat.S_ISLNK(status.st_mode):
                target = os.readlink(b"", dir_fd=held)
                if os.fstat(held).st_atime_ns != status.st_atime_ns:
                    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
                    self.has_restored_times = True
            return inodes.summarize(inodes.read_metadata(path, status), xxh3_128_digest(target))


def _mismatch(path: bytes, what: str) -> SystemFailureError:
    return SystemFailureError(f"verification failed: the copy of {inodes.shown(path)} {what}")
