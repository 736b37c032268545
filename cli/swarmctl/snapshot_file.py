"""Writes a swarm snapshot to a file atomically, readable by its owner only, and checks such files."""

import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

from cli.swarmctl.errors import failure
from cli.swarmctl.output import formatting
from cli.swarmctl.output.live import LiveLines
from common.encoding.saved_cluster import SavedCluster, SavedHead
from common.errors import SwarmdError
from common.system.files import replacing

NEW_SUFFIX = ".new"
"""Suffix of a file that is not complete yet."""
REDRAW_BYTES = 1024 * 1024


def save(path: Path, pieces: Iterable[bytes]) -> tuple[SavedHead, int]:
    """Writes a snapshot to a temporary file, checks it and renames it; returns its header and size.

    Raises:
        FailureError: the data is damaged or incomplete; an existing file is unchanged.
        OSError: the disk refused.
    """
    with replacing(path) as file:
        file.writelines(_shown(pieces))
        file.seek(0)
        return check(file)


def check(file: IO[bytes]) -> tuple[SavedHead, int]:
    """Reads a snapshot to its end; returns its header and size.

    Raises:
        FailureError: it is none, or is damaged.
    """
    try:
        saved = SavedCluster(file)
        saved.check()
    except SwarmdError as error:
        raise failure(str(error)) from None
    return saved.head, saved.bytes


def _shown(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Passes the pieces on; on a terminal it shows the bytes received so far."""
    live = LiveLines(sys.stderr)
    count = drawn = 0
    for piece in pieces:
        yield piece
        count += len(piece)
        if count - drawn >= REDRAW_BYTES:
            drawn = count
            live.draw([formatting.size(count)])
    live.draw(())
