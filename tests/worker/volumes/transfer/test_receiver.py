"""What a hostile source can make the receiver do: nothing outside of the staging directory."""

import os
import socket
import stat
from contextlib import closing

import pytest
from xxhash import xxh3_128_digest

from common.errors import SwarmdError
from tests.support.file_trees import describe
from worker.volumes.transfer import index
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.receiver import Receiver


def metadata(kind=stat.S_IFREG, size=0):
    return wire.Metadata(kind | 0o777, os.getuid(), os.getgid(), size, 1, 1, {})


def file(name, data=b"evil"):
    return wire.SmallFile(name, metadata(size=len(data)), data, xxh3_128_digest(data))


def link(name, target):
    return wire.Special(name, metadata(stat.S_IFLNK), target)


LEAVE = wire.Leave(metadata(stat.S_IFDIR))
TO_DIRECTORY, TO_FILE = link(b"l", b"../outside"), link(b"l", b"../outside/file")
CASES = {
    "a name with a slash": ([file(b"../outside/file")], "the file name"),
    "an absolute name": ([wire.Remove(b"/nonexistent")], "the file name"),
    "entering the parent": ([wire.Enter(b"..")], "the file name"),
    "removing the parent": ([wire.Remove(b"..")], "the file name"),
    "a name with NUL": ([wire.Enter(b"..\0x")], "the file name"),
    "leaving the root": ([LEAVE, LEAVE], "outside of the root"),
    "entering a sibling of the root": ([LEAVE, wire.Enter(b"outside")], "outside of the root"),
    "entering a symbolic link": ([TO_DIRECTORY, wire.Enter(b"l")], "cannot write"),
    "creating through a link": ([TO_FILE, file(b"l")], "cannot write"),
    "opening through a link": ([TO_FILE, wire.Open(b"l", 0, is_new=False)], "cannot write"),
    "opening a FIFO": (
        [wire.Special(b"p", metadata(stat.S_IFIFO), b""), wire.Open(b"p", 0, is_new=False)],
        "cannot write",
    ),
    "a hard link with ..": ([wire.HardLink(b"h", b"./../outside/file")], "the file name"),
    "a hard link through a link": ([TO_DIRECTORY, wire.HardLink(b"h", b"./l/file")], "cannot"),
    "a hard link to a link": (
        [TO_FILE, wire.HardLink(b"h", b"./l"), wire.Open(b"h", 0, is_new=False)],
        "cannot write",
    ),
    "removing a link to a directory": ([TO_DIRECTORY, wire.Remove(b"l")], "incomplete"),
    "a rename": ([TO_DIRECTORY, wire.Rename(b"m", b"l")], "unexpected Rename"),
    "a block device": ([wire.Special(b"d", metadata(stat.S_IFBLK), b"")], "unsupported file type"),
    "a wrong checksum": ([wire.SmallFile(b"f", metadata(), b"x", b"")], "checksum mismatch"),
    "a write beyond the end": (
        [wire.Open(b"f", 1, is_new=True), wire.Write(1, b"x", xxh3_128_digest(b"x"))],
        "unexpected Write",
    ),
    "a write without a file": ([wire.Write(0, b"", b"")], "unexpected Write"),
    "a size out of range": ([wire.Open(b"f", 2**64 - 1, is_new=True)], "invalid data"),
    "more than the disk holds": ([wire.Totals(2**61, 1)], "not enough space"),
    "negative progress": ([wire.Scanned(-1, 0)], "out of range"),
    "a wrong digest of the tree": ([file(b"f"), LEAVE], "verification failed"),
}


@pytest.mark.parametrize("case", CASES)
def test_a_hostile_source_changes_nothing_outside(tmp_path, case):
    sent, message = CASES[case]
    for name in ("outside", "staging"):
        (tmp_path / name).mkdir()
    (tmp_path / "outside/file").write_text("host")
    before = describe(tmp_path / "outside")
    root = os.open(tmp_path / "staging", os.O_RDONLY)
    operations = iter([wire.Enter(wire.ROOT), *sent, wire.End(b""), wire.Confirm()])
    receiver = Receiver(root, operations, lambda _: None)
    with closing(receiver._index), pytest.raises(SwarmdError, match=message):
        receiver.run_pass()
    assert describe(tmp_path / "outside") == before
    assert (tmp_path / "outside/file").stat().st_nlink == 1


FRAMES = {
    "huge": b"\xff\xff\xff\xff",
    "truncated": b"\0\0\0\x09abc",
    "empty": b"\0\0\0\x01\x90",
    "not msgpack": b"\0\0\0\x01\xc1",
    "an array that claims four billion items": b"\0\0\0\x05\xdd\xff\xff\xff\xff",
    "an unknown operation": b"\0\0\0\x04\x91\x91\xa1X",
    "a missing field": b"\0\0\0\x08\x91\x91\xa5Enter",
}


@pytest.mark.parametrize("case", FRAMES)
def test_an_invalid_frame_is_an_error(case):
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            theirs.sendall(FRAMES[case])
        with pytest.raises(SwarmdError):
            next(wire.operations(ours))


@pytest.mark.parametrize("files", [0, 9, 10, 11, 12, 300])
def test_a_directory_too_large_for_memory_is_sorted_on_disk(tmp_path, monkeypatch, files):
    monkeypatch.setattr(index, "NAMES_IN_MEMORY_MAX", 10)
    names = [b"%d" % number for number in range(files)]
    for name in names:
        (tmp_path / name.decode()).touch()
    sorter = index.Index()
    for _ in range(2):
        directory = os.open(tmp_path, os.O_RDONLY)
        assert list(sorter.sorted_names(1, directory)) == sorted(names)
        os.close(directory)
    sorter.close()
