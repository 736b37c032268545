"""Reads the files of other programs without adding to the page cache, which would displace their own pages."""

import ctypes
import mmap
import os
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from common.system.descriptors import closing_fd
from worker.kernel.fs.ranges import Range

THREADS: Final = 4
"""They hide the disk's latency. More would delay the application's writes, which wait for the inode's lock."""
_READS_PER_THREAD: Final = 4
"""Starting a thread costs more CPU time than a read."""
_QUERY_BYTES: Final = 512 * 1024
"""Looking up so many pages takes about as long as another query."""
_CACHED: Final = re.compile(rb"[^\0]+")
_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_ssize_t
_libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_int64)
_libc.mincore.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p)
_libc.munmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t)


def read_ranges(file: int, ranges: Sequence[Range], *, is_direct: bool = False) -> list[bytes]:
    """Reads cached pages from the cache, and others from the disk. A result is short if the file has shrunk.

    ``is_direct`` ignores the cache, which is stale for a moment after a direct write.

    Raises:
        OSError: the disk failed.
    """
    pages = dict.fromkeys(ranges, b"\0") if is_direct else _cached_pages_of(file, ranges)
    found = _read_from_disk(file, [part for part in ranges if 0 in pages[part]])
    return [_with_cached(file, part, found.get(part), pages[part]) for part in ranges]


def _cached_pages_of(file: int, ranges: Sequence[Range]) -> dict[Range, bytes]:
    """Ranges that are close together share one query."""
    low, high = min(map(min, ranges), default=0), max(map(max, ranges), default=0)
    if high - low >= len(ranges) * _QUERY_BYTES:
        return {part: cached_pages(file, *part) for part in ranges}
    pages, first = cached_pages(file, low, high), low // mmap.PAGESIZE
    return {
        (start, end): pages[start // mmap.PAGESIZE - first : -(-end // mmap.PAGESIZE) - first]
        for start, end in ranges
    }


def cached_pages(file: int, start: int, end: int) -> bytes:
    """A byte for each page, which is 0 unless it is cached; nothing if the kernel does not tell."""
    start -= start % mmap.PAGESIZE
    if (
        address := _libc.mmap(None, end - start, mmap.PROT_READ, mmap.MAP_SHARED, file, start)
    ) == -1:
        return b""
    pages = ctypes.create_string_buffer(-((start - end) // mmap.PAGESIZE))
    has_failed = _libc.mincore(address, end - start, pages)
    _libc.munmap(address, end - start)
    return b"" if has_failed else pages.raw


def _with_cached(file: int, part: Range, data: bytes | None, pages: bytes) -> bytes:
    """After a failed writeback, only the cache has what the application would read."""
    start, end = part
    if data is None:
        return os.pread(file, end - start, start)
    base = -(start % mmap.PAGESIZE)
    patched = bytearray(data) if any(pages) else None
    if patched is None:
        return data
    for run in _CACHED.finditer(pages):
        low, high = (min(max(base + page * mmap.PAGESIZE, 0), len(data)) for page in run.span())
        piece = os.pread(file, high - low, start + low)
        patched[low : low + len(piece)] = piece
    return bytes(patched)


def _read_from_disk(file: int, ranges: Sequence[Range]) -> dict[Range, bytes]:
    """Nothing if that fails. Ordinary reads follow: they work on every file system, and raise a real error again."""
    if not ranges:
        return {}
    threads = min(THREADS, -(-len(ranges) // _READS_PER_THREAD))
    shares = [ranges[first::threads] for first in range(threads)]
    try:
        direct = os.open(f"/proc/self/fd/{file}", os.O_RDONLY | os.O_NOATIME | os.O_DIRECT)
        with closing_fd(direct), ThreadPoolExecutor(THREADS) as pool:
            others = pool.map(partial(_read_direct, direct), shares[1:])
            found = _read_direct(direct, shares[0])
            for share in others:
                found |= share
    except OSError:
        return {}
    return found


def _read_direct(direct: int, ranges: Sequence[Range]) -> dict[Range, bytes]:
    found, longest = {}, max(end - start for start, end in ranges)
    # From the heap: a new mapping would cost a fault for each page.
    buffer = ctypes.create_string_buffer(longest + 3 * mmap.PAGESIZE)
    aligned = memoryview(buffer)[-ctypes.addressof(buffer) % mmap.PAGESIZE :]
    for start, end in ranges:
        low, high = start - start % mmap.PAGESIZE, end + -end % mmap.PAGESIZE
        count = os.preadv(direct, [aligned[: high - low]], low)
        found[start, end] = bytes(aligned[start - low : min(count, end - low)])
    return found


def spare_bytes() -> int:
    """Half of the memory that is free, or caches pages that were not used again."""
    text = Path("/proc/meminfo").read_text(encoding="ascii")
    return sum(map(int, re.findall(r"(?:MemFree|Inactive.file.): *([0-9]+)", text))) * 1024 // 2
