"""Archives as tar itself makes them: sparse files, incremental ones with labels, in each of its formats."""

import io
import os
import subprocess
import tarfile
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.archives import entry, tar
from worker.containerfs.extract import Extraction, Extractor
from worker.images.archive import BadArchiveError, Meter, entries
from worker.images.limits import DEFAULT_LIMITS, GIB
from worker.images.unpack import unpack

MEGABYTE = 1024 * 1024
SPARSE_BYTES = 16 * MEGABYTE


def as_a_layer(archive: bytes, directory: Path) -> None:
    unpack(io.BytesIO(archive), str(directory), DEFAULT_LIMITS, marked_end=True)


def into_a_container(archive: bytes, directory: Path) -> None:
    descriptor = os.open(directory, os.O_PATH | os.O_DIRECTORY)
    try:
        extractor = Extractor(descriptor, Extraction(owner=(os.getuid(), os.getgid())))
        meter = Meter(io.BytesIO(archive), bytes_max=2**40, hashed=False)
        for one in entries(meter, entries_max=100):
            extractor.make(one, meter)
        extractor.finish()
    finally:
        os.close(descriptor)


Read = Callable[[bytes, Path], None]
both_readers = pytest.mark.parametrize("read", [as_a_layer, into_a_container])


def packed(directory: Path, *options: str) -> bytes:
    owner = (f"--owner={os.getuid()}", f"--group={os.getgid()}", "--numeric-owner")
    command = ["tar", *options, *owner, "-C", str(directory), "-cf", "-", "."]
    return subprocess.run(command, check=True, capture_output=True).stdout


def with_holes(path: Path, parts: int) -> bytes:
    """Data in so many places, the first and the last byte among them; gives all of it."""
    with path.open("wb") as file:
        for number in range(parts):
            file.seek(number * (SPARSE_BYTES // parts))
            file.write(f"part {number}".encode())
        file.truncate(SPARSE_BYTES - 3)
        file.seek(SPARSE_BYTES - 3)
        file.write(b"end")
    return path.read_bytes()


@both_readers
@pytest.mark.parametrize("parts", [1, 3, 200])  # GNU tar's first header has room for four
@pytest.mark.parametrize(
    "form",
    [
        ("--format=gnu",),
        ("--format=posix",),
        ("--format=posix", "--sparse-version=0.0"),
        ("--format=posix", "--sparse-version=0.1"),
    ],
    ids=" ".join,
)
def test_a_sparse_file_is_what_it_was_and_takes_no_more_room(
    tmp_path: Path, form: tuple[str, ...], parts: int, read: Read
) -> None:
    (tmp_path / "from").mkdir()
    (tmp_path / "to").mkdir()
    expected = with_holes(tmp_path / "from/sparse", parts)
    (tmp_path / "from/then").write_text("what comes after it")

    archive = packed(tmp_path / "from", "--sparse", *form)
    assert len(archive) < SPARSE_BYTES / 4
    read(archive, tmp_path / "to")

    assert (tmp_path / "to/sparse").read_bytes() == expected
    assert (tmp_path / "to/sparse").stat().st_blocks * 512 < SPARSE_BYTES / 4
    assert (tmp_path / "to/then").read_text() == "what comes after it"


@both_readers
@pytest.mark.parametrize("form", ["v7", "ustar", "gnu", "posix"])
def test_directories_files_and_links(tmp_path: Path, form: str, read: Read) -> None:
    made, found = tmp_path / "from", tmp_path / "to"
    (made / "a/b").mkdir(parents=True)
    found.mkdir()
    (made / "a/b/f").write_text("content")
    (made / "a/l").symlink_to("b/f")
    snapshot = f"--listed-incremental={tmp_path / 'snapshot'}"
    more = [snapshot, "--label=backup"] if form in ("gnu", "posix") else []

    read(packed(made, f"--format={form}", *more), found)

    names = sorted(str(path.relative_to(found)) for path in found.rglob("*"))
    assert names == ["a", "a/b", "a/b/f", "a/l"]
    assert (found / "a/l").read_text() == "content"


def sparse(size: int, *numbers: int, data: bytes = b"") -> bytes:
    """A file of that size whose parts are said by pairs of numbers, as version 1.0 has them."""
    listed = "".join(f"{number}\n" for number in (len(numbers) // 2, *numbers)).encode()
    blocks = listed + bytes(-len(listed) % tarfile.BLOCKSIZE)
    headers = {
        "GNU.sparse.major": "1",
        "GNU.sparse.minor": "0",
        "GNU.sparse.name": "lying",
        "GNU.sparse.realsize": str(size),
    }
    return tar(entry("f", data=blocks + data, pax_headers=headers))


LYING = {
    "parts over one another": (sparse(100, 0, 10, 5, 10, data=bytes(20)), "segments out of order"),
    "a part of negative size": (sparse(100, 50, -10), "segments out of order"),
    "a part before the beginning": (sparse(100, -5, 10, data=bytes(10)), "segments out of order"),
    "data beyond its end": (sparse(5, 0, 10, data=bytes(10)), "data beyond its end"),
    "a size that no disk has": (sparse(2**60), "larger than 2199023255552 bytes"),
    "more data than a layer may have": (sparse(64 * GIB, 0, 64 * GIB), "contains more than"),
    "more parts than anybody can keep": (
        sparse(2**40, *(number for at in range(400_000) for number in (1_000_000 * at, 1))),
        "more than 4194304 bytes of headers",
    ),
}


@pytest.mark.parametrize(("archive", "reason"), LYING.values(), ids=LYING)
def test_a_sparse_file_that_lies_is_refused(tmp_path: Path, archive: bytes, reason: str) -> None:
    with pytest.raises(BadArchiveError, match=reason):
        as_a_layer(archive, tmp_path)
    assert sum(path.stat().st_blocks for path in tmp_path.rglob("*")) * 512 < MEGABYTE
