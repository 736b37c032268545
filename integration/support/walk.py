"""Walks directories in which a running swarmd makes and removes files: what goes meanwhile is left out."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path


def below(directory: Path) -> Iterator[Path]:
    """All files and directories below this one. ``Path.rglob`` fails when a directory goes while it is read."""
    for path, directories, files in os.walk(directory):
        yield from (Path(path, name) for name in (*directories, *files))


def bytes_below(directory: Path) -> int:
    """The size of all files below a directory."""
    size = 0
    for path in below(directory):
        try:
            found = path.lstat()
        except FileNotFoundError:
            continue
        size += found.st_size if stat.S_ISREG(found.st_mode) else 0
    return size


def files_containing(directory: Path, *texts: bytes) -> list[Path]:
    """The files below a directory that contain any of the texts."""
    found = []
    for path in filter(Path.is_file, below(directory)):
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            continue
        if any(text in content for text in texts):
            found.append(path)
    return found
