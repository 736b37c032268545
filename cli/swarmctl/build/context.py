"""Packs the files of a build into a tar archive, without what ``.dockerignore`` leaves out."""

import os
import stat
import tarfile
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError
from common.images.dockerignore import IGNORE_FILE, IgnoreRules, parse_dockerignore

DOCKERFILE: Final = "Dockerfile"
OUTSIDE: Final = ".dockerfile.outside"
"""The name that a Dockerfile gets which is not among the files: builds read it and do not copy it."""
NAMED: Final = ".swarmctl-contexts"
"""The directory of the archive that has the named ones."""
PIECE_BYTES: Final = 256 * 1024
_BLOCK: Final = 512
_NAME_BYTES: Final = 100
"""Longer names need a second header."""
_OCTAL_MAX: Final = 8**11
"""Sizes and times from here on need a second header."""
_CHECKSUM: Final = slice(148, 156)


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalContext:
    """What is sent of a directory."""

    root: Path | None
    """None: there are no files but the Dockerfile."""
    dockerfile: str
    """Its name in the archive."""
    dockerfile_text: bytes | None = None
    """Its text, where it is not among the files."""
    has_own_rules: bool = False
    """Whether ``rules`` are those beside the Dockerfile."""
    rules: IgnoreRules = field(default_factory=lambda: IgnoreRules(()))
    named: Mapping[str, Path] = field(default_factory=dict)
    """Further directories, by the names that ``COPY --from`` uses."""

    def packed(self) -> Iterator[bytes]:
        """The archive, as it is made.

        Raises:
            OSError: something cannot be read.
        """
        return _joined(self._entries())

    def _entries(self) -> Iterator[bytes]:
        always = {self.dockerfile, IGNORE_FILE, f"{self.dockerfile}{IGNORE_FILE}"}
        if self.dockerfile_text is not None:
            yield from _text(self.dockerfile, self.dockerfile_text)
            if self.has_own_rules:
                patterns = "".join(f" {pattern}\n" for pattern in self.rules.patterns)
                yield from _text(f"{self.dockerfile}{IGNORE_FILE}", os.fsencode(patterns))
        if self.root is not None:
            for entry, name in _selected(self.root, "", self.rules, always):
                yield from _packed(entry, name)
        for context, directory in self.named.items():
            yield _header(f"{NAMED}/{context}/", directory.stat(), tarfile.DIRTYPE)
            for entry, name in _selected(directory, "", _rules(directory / IGNORE_FILE), ()):
                yield from _packed(entry, f"{NAMED}/{context}/{name}")
        yield bytes(2 * _BLOCK)


def _selected(
    directory: Path, above: str, rules: IgnoreRules, always: Collection[str]
) -> Iterator[tuple["os.DirEntry[str]", str]]:
    """The entries to send, with their paths. An ignored directory is among them if something in it is.

    ``always`` are sent even if they are ignored: the node reads them, and then removes them.
    """
    with os.scandir(directory) as listed:
        found = sorted(listed, key=lambda entry: entry.name)
    for entry in found:
        name = above + entry.name
        is_ignored = bool(rules) and name not in always and rules.ignores(name)
        if not is_ignored:
            yield entry, name
        if not entry.is_dir(follow_symlinks=False):
            continue
        below = _selected(Path(entry.path), f"{name}/", rules, always)
        if not is_ignored:
            yield from below
            continue
        is_searched = not rules.ignores_all_below(name) or any(
            one.startswith(f"{name}/") for one in always
        )
        if is_searched and (first := next(below, None)):
            yield from ((entry, name), first)
            yield from below


def local_context(
    directory: str, dockerfile: str = "", dockerfile_text: bytes | None = None
) -> LocalContext:
    """What to send of a directory.

    Args:
        directory: The files that may be copied.
        dockerfile: Its path as the user gives it, from the current directory on; "" is the one in the directory.
        dockerfile_text: Its text instead, as of standard input or of a compose file.

    Raises:
        InvalidInputError: there is no such directory or Dockerfile, or ``.dockerignore`` has a wrong pattern.
        OSError: it cannot be read.
    """
    root = Path(directory)
    if not root.is_dir():
        raise InvalidInputError(f"unable to prepare context: path {directory!r} not found")
    name, own = OUTSIDE, None
    if dockerfile_text is None:
        path = Path(dockerfile) if dockerfile else _default_dockerfile(root)
        if not path.is_file():
            raise InvalidInputError(
                f"unable to prepare context: unable to evaluate symlinks in Dockerfile path: lstat {path}: "
                "no such file or directory"
            )
        beside = Path(f"{path}{IGNORE_FILE}")
        own = beside if beside.is_file() else None
        found = None if path.is_symlink() else _inside(root, path)
        if found is None:
            dockerfile_text = path.read_bytes()
        else:
            name = found
    return LocalContext(
        root=root,
        dockerfile=name,
        dockerfile_text=dockerfile_text,
        has_own_rules=own is not None,
        rules=_rules(own or root / IGNORE_FILE),
    )


def _default_dockerfile(root: Path) -> Path:
    lower = root / DOCKERFILE.lower()
    return lower if lower.exists() and not (root / DOCKERFILE).exists() else root / DOCKERFILE


def _inside(root: Path, path: Path) -> str | None:
    """The path from the root on; None: it is elsewhere."""
    whole = path.parent.resolve() / path.name
    try:
        return whole.relative_to(root.resolve()).as_posix()
    except ValueError:
        return None


def _rules(path: Path) -> IgnoreRules:
    return parse_dockerignore(path.read_bytes()) if path.is_file() else IgnoreRules(())


# ---------------------------------------------------------------------------------------- the archive


def _packed(entry: "os.DirEntry[str]", name: str) -> Iterator[bytes]:
    """One entry: all belong to root, as Docker sends them."""
    found = entry.stat(follow_symlinks=False)
    mode = found.st_mode
    if stat.S_ISREG(mode):
        yield _header(name, found, tarfile.REGTYPE, found.st_size)
        if found.st_size:
            yield from _content(entry.path, found.st_size)
    elif stat.S_ISDIR(mode):
        yield _header(f"{name}/", found, tarfile.DIRTYPE)
    elif stat.S_ISLNK(mode):
        yield _header(name, found, tarfile.SYMTYPE, link=os.readlink(entry.path))  # noqa: PTH115 - fast
    elif stat.S_ISFIFO(mode):
        yield _header(name, found, tarfile.FIFOTYPE)


def _header(name: str, found: os.stat_result, kind: bytes, size: int = 0, link: str = "") -> bytes:
    """A header: most are made in one piece, which takes a tenth of the time that ``tarfile`` needs."""
    raw, target = os.fsencode(name), os.fsencode(link)
    modified = int(found.st_mtime)
    if (
        max(len(raw), len(target)) > _NAME_BYTES
        or size >= _OCTAL_MAX
        or not 0 <= modified < _OCTAL_MAX
    ):
        return _long_header(name, found, kind, size, link)
    head = b"%b%07o\x000000000\x000000000\x00%011o\x00%011o\x00        %b%b" % (
        raw.ljust(_NAME_BYTES, b"\0"),
        _mode(found),
        size,
        modified,
        kind,
        target.ljust(_NAME_BYTES, b"\0"),
    )
    head = (head + b"ustar\x0000").ljust(_BLOCK, b"\0")
    return head[: _CHECKSUM.start] + b"%06o\x00 " % sum(head) + head[_CHECKSUM.stop :]


def _mode(found: os.stat_result) -> int:
    """Windows has no permission bits; as with docker, all files are executable then."""
    return 0o755 if os.name == "nt" else stat.S_IMODE(found.st_mode)


def _long_header(name: str, found: os.stat_result, kind: bytes, size: int, link: str) -> bytes:
    info = tarfile.TarInfo(name)
    info.type, info.size, info.linkname = kind, size, link
    info.mode, info.mtime = _mode(found), int(found.st_mtime)
    return info.tobuf(tarfile.PAX_FORMAT)


def _content(path: str, size: int) -> Iterator[bytes]:
    """Exactly so many bytes, and what fills the last block."""
    with open(path, "rb", buffering=0) as file:  # noqa: PTH123 - ten thousand of them
        left = size
        while left and (piece := file.read(min(left, PIECE_BYTES))):
            left -= len(piece)
            yield piece
    if left:
        raise InvalidInputError(f"{path} was truncated while being read")
    yield bytes(-size % _BLOCK)


def _text(name: str, data: bytes) -> Iterator[bytes]:
    info = tarfile.TarInfo(name)
    info.size = len(data)
    yield info.tobuf(tarfile.PAX_FORMAT)
    yield data + bytes(-len(data) % _BLOCK)


def _joined(parts: Iterator[bytes]) -> Iterator[bytes]:
    """Fewer and larger pieces."""
    buffered = bytearray()
    for part in parts:
        buffered += part
        if len(buffered) >= PIECE_BYTES:
            yield bytes(buffered)
            buffered.clear()
    if buffered:
        yield bytes(buffered)
