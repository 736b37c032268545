"""Writes a swarm snapshot to a file atomically, readable by its owner only, and checks such files."""

import os
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

import click

from cli.swarmctl.output import formatting
from cli.swarmctl.output.live import LiveLines
from common.encoding.saved_cluster import SavedCluster, SavedHead
from common.errors import SwarmdError
from common.system.files import sync_directory

NEW_SUFFIX = ".new"
"""Suffix of a file that is not complete yet."""
REDRAW_BYTES = 1024 * 1024


def save(path: Path, pieces: Iterable[bytes]) -> tuple[SavedHead, int]:
    """Writes a snapshot to a temporary file, checks it and renames it; returns its header and size.

    Raises:
        click.ClickException: the data is damaged or incomplete; an existing file is unchanged.
        OSError: the disk refused.
    """
    descriptor, name = tempfile.mkstemp(NEW_SUFFIX, f".{path.name}.", path.parent)  # mode 0600
    fresh = Path(name)
    try:
        with open(descriptor, "w+b") as file:  # noqa: PTH123 - of a descriptor, for its mode
            file.writelines(_shown(pieces))
            file.flush()
            os.fsync(descriptor)
            file.seek(0)
            head, size = check(file)
        fresh.replace(path)
    except BaseException:
        fresh.unlink()
        raise
    sync_directory(path.parent)
    return head, size


def check(file: IO[bytes]) -> tuple[SavedHead, int]:
    """Reads a snapshot to its end; returns its header and size.

    Raises:
        click.ClickException: it is none, or is damaged.
    """
    try:
        saved = SavedCluster(file)
        saved.check()
    except SwarmdError as error:
        raise click.ClickException(str(error)) from None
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
