"""Validates one entry of a layer: its name, link target and type. Pure."""

import tarfile
from dataclasses import dataclass, field
from enum import Enum

from worker.images.archive import BadArchiveError, Content, content_of
from worker.images.limits import DEFAULT_LIMITS

PATH_BYTES_MAX = 4095
NAME_BYTES_MAX = 255
ID_MAX = 2**32 - 1
"""The largest user or group id in an archive. To chown it means "unchanged", so the file stays root's."""
_WHITEOUT = b".wh."
_OPAQUE = b".wh..wh..opq"
_XATTR = "SCHILY.xattr."
_TIME_MAX_SECONDS = 2**63 // 10**9


class Kind(Enum):
    """Types of files."""

    FILE = "file"
    DIRECTORY = "directory"
    SYMLINK = "symbolic link"
    HARDLINK = "hard link"
    FIFO = "fifo"
    WHITEOUT = "whiteout"
    OPAQUE = "opaque directory"
    DEVICE = "device node"
    """Left out: containers have their own /dev, and may use no other devices."""
    NOTHING = "nothing"
    """An entry that says nothing about the file system: its root's twin, a leftover of aufs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """A file to create below a layer's root. Paths are relative, without ``.`` and ``..``."""

    kind: Kind
    path: bytes = b""
    target: bytes = b""
    """Of a symbolic link as written; of a hard link a path below the root."""
    content: Content = field(default_factory=Content)
    mode: int = 0
    uid: int = 0
    gid: int = 0
    modified_ns: int = 0
    xattrs: tuple[tuple[str, bytes], ...] = ()


def entry_of(
    member: tarfile.TarInfo, *, is_layer: bool = True, stops_at_root: bool = False
) -> Entry:
    """Validates an entry of a tar archive: a layer's, or of a build's files.

    In the latter ``.wh.`` has no meaning. ``stops_at_root`` as of ``safe_path``.

    Raises:
        BadArchiveError: the entry is invalid.
    """
    path = safe_path(member.name, stops_at_root=stops_at_root)
    parent, _, name = path.rpartition(b"/")
    if is_layer and name.startswith(_WHITEOUT):
        return _whiteout(parent, name)
    if not path and not member.isdir():
        if is_layer:
            return Entry(kind=Kind.NOTHING)
        raise BadArchiveError(f"invalid archive: {member.name!r} is not a valid file name")
    if is_layer and member.ischr() and not (member.devmajor or member.devminor):
        return Entry(kind=Kind.WHITEOUT, path=path)  # as overlayfs stores it
    kind, target = _kind(member), b""
    if kind is Kind.HARDLINK:
        target = safe_path(member.linkname, stops_at_root=stops_at_root)
    elif kind is Kind.SYMLINK:
        target = _symlink_target(member)
    if not (0 <= member.uid <= ID_MAX and 0 <= member.gid <= ID_MAX):
        raise BadArchiveError(
            f"invalid archive: {member.name!r} has an invalid owner {member.uid}:{member.gid}"
        )
    return Entry(
        kind=kind,
        path=path,
        target=target,
        content=_content(member) if kind is Kind.FILE else Content(),
        mode=member.mode & 0o7777,
        uid=member.uid % ID_MAX,
        gid=member.gid % ID_MAX,
        modified_ns=_modified_ns(member.mtime),
        xattrs=_xattrs(member),
    )


def _content(member: tarfile.TarInfo) -> Content:
    return content_of(member, sparse_bytes_max=DEFAULT_LIMITS.sparse_file_bytes)


def safe_path(name: str, *, stops_at_root: bool = False) -> bytes:
    """The entry's name as a path relative to the root, without ``.`` and ``..``; a leading ``/`` is removed.

    Raises:
        BadArchiveError: too long, or it leads above the root and ``stops_at_root`` is not set.
    """
    parts: list[bytes] = []
    for part in name.encode("utf-8", "surrogateescape").split(b"/"):
        if part == b"..":
            if not parts and not stops_at_root:
                raise BadArchiveError(f"invalid archive: {name!r} escapes the image root")
            del parts[-1:]
        elif part not in (b"", b"."):
            parts.append(part)
    path = b"/".join(parts)
    is_long = any(len(part.removeprefix(_WHITEOUT)) > NAME_BYTES_MAX for part in parts)
    if len(path) > PATH_BYTES_MAX or b"\0" in path or is_long:
        raise BadArchiveError(f"invalid archive: the path {name[:80]!r}… is too long or malformed")
    return path


def _whiteout(parent: bytes, name: bytes) -> Entry:
    if name == _OPAQUE:
        return Entry(kind=Kind.OPAQUE, path=parent)
    hidden = name[len(_WHITEOUT) :]
    if hidden.startswith(_WHITEOUT):
        return Entry(kind=Kind.NOTHING)
    if hidden in (b"", b".", b".."):
        raise BadArchiveError(f"invalid archive: {name!r} is not a valid whiteout")
    return Entry(kind=Kind.WHITEOUT, path=b"/".join(filter(None, (parent, hidden))))


def _kind(member: tarfile.TarInfo) -> Kind:
    if member.ischr() or member.isblk():
        return Kind.DEVICE
    tests = (
        (member.isreg, Kind.FILE),
        (member.isdir, Kind.DIRECTORY),
        (member.issym, Kind.SYMLINK),
        (member.islnk, Kind.HARDLINK),
        (member.isfifo, Kind.FIFO),
    )
    for test, kind in tests:
        if test():
            return kind
    raise BadArchiveError(f"invalid archive: {member.name!r} has an unknown type {member.type!r}")


def _symlink_target(member: tarfile.TarInfo) -> bytes:
    """Any target is safe: links are only ever resolved within the root of a layer or a container."""
    target = member.linkname.encode("utf-8", "surrogateescape")
    if not target or len(target) > PATH_BYTES_MAX or b"\0" in target:
        raise BadArchiveError(f"invalid archive: {member.name!r} is a link with an invalid target")
    return target


def _modified_ns(seconds: float) -> int:
    """A time before 1970 or after 2262 becomes 1970, as in containerd."""
    return int(seconds * 1e9) if 0 <= seconds <= _TIME_MAX_SECONDS else 0


def is_kept_xattr(name: str) -> bool:
    """Whether a layer may set an extended attribute. Never ``trusted.*``: overlayfs acts on those."""
    return name == "security.capability" or name.startswith("user.")


def _xattrs(member: tarfile.TarInfo) -> tuple[tuple[str, bytes], ...]:
    return tuple(
        (name, value.encode("utf-8", "surrogateescape"))
        for key, value in member.pax_headers.items()
        if key.startswith(_XATTR) and is_kept_xattr(name := key.removeprefix(_XATTR))
    )
