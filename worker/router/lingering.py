"""Counts the connections of replaced HAProxy workers. They have no runtime API, but keep websockets for hours."""

import socket
import sys
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

_PEER, _INODE = 2, 9
"""Columns of ``/proc/net/tcp``."""
_GONE: Final = (FileNotFoundError, ProcessLookupError)


def connections_by_peer(pids: Iterable[int]) -> Counter[str]:
    """The IPv4 connections of these processes, by the peer's address. It blocks."""
    found = Counter[str]()
    for pid in pids:
        with suppress(*_GONE):
            files = _open_files(pid)
            for row in map(str.split, Path(f"/proc/{pid}/net/tcp").read_text().splitlines()[1:]):
                if f"socket:[{row[_INODE]}]" in files:
                    address = int(row[_PEER].partition(":")[0], 16).to_bytes(4, sys.byteorder)
                    found[socket.inet_ntoa(address)] += 1
    return found


def _open_files(pid: int) -> set[str]:
    found = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(*_GONE):
            found.add(str(link.readlink()))
    return found
