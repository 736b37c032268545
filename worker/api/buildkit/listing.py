"""Selects from the list of files that a BuildKit client sends. Pure."""

import posixpath
import stat
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from common.images.dockerignore import IgnoreRules
from worker.build.context.synced import FileEntry

LINKS_MAX: Final = 40
"""Symbolic links on the way to one file, as in Linux."""
EXCLUDES_BYTES_MAX: Final = 128 * 1024
"""Of the headers with patterns, which are encoded on the event loop."""
_HEADER_BYTES: Final = 32

Listing = Sequence[tuple[str, FileEntry]]
"""Paths and entries, each directory before its content."""


def bounded_excludes(patterns: Sequence[str]) -> Sequence[str]:
    """The patterns for the client; none if they are too large, which leaves all filtering to ``without_ignored``."""
    size = sum(len(pattern) + _HEADER_BYTES for pattern in patterns)
    return patterns if size <= EXCLUDES_BYTES_MAX else ()


def without_ignored(listing: Listing, rules: IgnoreRules) -> Listing:
    """Applies the rules again, so that the result does not depend on the client's matcher.

    An ignored directory stays if it holds an exception.
    """
    ignored = {path for path, _ in listing if rules.ignores(path)} if rules else set()
    if not ignored:
        return listing
    for path, _ in reversed(listing):
        if path not in ignored:
            ignored.discard(path.rpartition("/")[0])
    return [
        (path, replace(entry, target=""))  # a hard link to an ignored file gets its own content
        if stat.S_ISREG(entry.mode) and entry.target in ignored
        else (path, entry)
        for path, entry in listing
        if path not in ignored
    ]


def resolve(name: str, entries: Mapping[str, FileEntry]) -> str | None:
    """The path of the regular file that a name leads to, with the listed directory as root; None if there is none."""
    path, waiting, links = "", name.split("/")[::-1], 0
    while waiting:
        above = path
        path = posixpath.normpath(posixpath.join("/", above, waiting.pop())).lstrip("/")
        entry = entries.get(path)
        if entry is not None and stat.S_ISLNK(entry.mode):
            links += 1
            if links > LINKS_MAX:
                return None
            path = "" if entry.target.startswith("/") else above
            waiting += entry.target.split("/")[::-1]
    return path if path in entries and stat.S_ISREG(entries[path].mode) else None
