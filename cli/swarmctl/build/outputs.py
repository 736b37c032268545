"""``swarmctl build --output``: parses it, and writes the files that the node sends as a tar archive."""

import os
import shutil
import stat
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from cli.swarmctl.flags.csv_fields import key_values
from common.errors import InvalidInputError

STDOUT: Final = "-"
_KEYS: Final = {
    "local": {"dest"},
    "tar": {"dest"},
    "image": {"name", "push"},
    "docker": {"name"},
    "registry": {"name"},
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Output:
    """One ``--output``."""

    type: str
    """"local", "tar" or "image"."""
    destination: str = ""
    names: tuple[str, ...] = ()
    pushes: bool = False


def parse_output(text: str) -> Output:
    """``type=local,dest=out``; a path alone is a directory, and "-" an archive on standard output.

    Raises:
        ValueError: it is invalid, or not supported.
    """
    if text and "=" not in text:
        return Output(type="tar" if text == STDOUT else "local", destination=text)
    fields = dict(key_values(text))
    kind = fields.pop("type", "")
    if kind not in _KEYS:
        raise ValueError(f"{text!r}: type must be one of {', '.join(_KEYS)}")
    if unknown := fields.keys() - _KEYS[kind]:
        raise ValueError(f"{text!r}: {min(unknown)} is not supported with type={kind}")
    if kind == "tar":
        return Output(type=kind, destination=fields.get("dest") or STDOUT)
    if kind == "local":
        if fields.get("dest", "") in ("", STDOUT):
            raise ValueError(f"{text!r}: type=local requires dest=DIRECTORY")
        return Output(type=kind, destination=fields["dest"])
    if fields.get("push", "true") not in ("true", "false"):
        raise ValueError(f"{text!r}: push must be true or false")
    return Output(
        type="image",
        names=tuple(filter(None, fields.get("name", "").split(","))),
        pushes=kind == "registry" or fields.get("push") == "true",
    )


@contextmanager
def receiving(output: Output) -> Iterator[IO[bytes]]:
    """A temporary file for the archive; the destination is written only if the block succeeds.

    Raises:
        OSError: the destination cannot be written.
        InvalidInputError: it is a terminal, or the archive is invalid.
    """
    if output.destination == STDOUT:
        if sys.stdout.isatty():
            raise InvalidInputError(
                "refusing to write an archive to a terminal", hint="use dest=FILE"
            )
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    destination = Path(output.destination)
    directory = destination if output.type == "local" else destination.parent
    # As with buildx, other users cannot enter a new directory: it may get setuid programs.
    directory.mkdir(0o700 if output.type == "local" else 0o777, parents=True, exist_ok=True)
    with tempfile.TemporaryFile(dir=directory if os.access(directory, os.W_OK) else None) as file:
        yield file
        file.seek(0)
        if output.type == "local":
            extract(file, destination)
        else:
            with destination.open("wb") as copy:
                shutil.copyfileobj(file, copy)


def extract(archive: IO[bytes], root: Path) -> None:
    """Adds the files to a directory, owned by the user. Follows no symbolic link, and skips device nodes.

    Raises:
        InvalidInputError: an entry is not in a directory that the archive has before it.
    """
    directories: dict[str, tarfile.TarInfo] = {}
    files: set[str] = set()
    try:
        with tarfile.open(fileobj=archive, mode="r:") as tar:
            for entry in tar:
                above, slash, name = entry.name.rpartition("/")
                is_placed = name not in ("", ".", "..") and (not slash or above in directories)
                is_new = entry.name not in directories and entry.name not in files
                if not is_placed or not is_new or (entry.islnk() and entry.linkname not in files):
                    raise InvalidInputError(f"invalid entry in the output: {entry.name!r}")
                _create(tar, entry, root)
                if entry.isdir():
                    directories[entry.name] = entry
                elif entry.isreg():
                    files.add(entry.name)
    except tarfile.TarError as error:
        raise InvalidInputError(f"invalid output archive: {error}") from error
    for entry in reversed(directories.values()):
        _set_attributes(root / entry.name, entry)


def _create(tar: tarfile.TarFile, entry: tarfile.TarInfo, root: Path) -> None:
    path = root / entry.name
    if entry.isdir() and path.is_dir() and not path.is_symlink():
        path.chmod(path.stat().st_mode | stat.S_IRWXU)
        return
    path.unlink(missing_ok=True)
    if entry.isdir():
        path.mkdir()
    elif entry.issym():
        path.symlink_to(entry.linkname)
    elif entry.islnk():
        path.hardlink_to(root / entry.linkname)
    elif entry.isfifo():
        if not hasattr(os, "mkfifo"):
            raise OSError(f"cannot create {path}: this system has no named pipes")
        os.mkfifo(path, entry.mode)
    elif content := tar.extractfile(entry):
        with path.open("xb") as file:
            shutil.copyfileobj(content, file)
        _set_attributes(path, entry)


def _set_attributes(path: Path, entry: tarfile.TarInfo) -> None:
    """Sets mode and time. A program loses setuid or setgid if its owner or group has changed."""
    mode, status = entry.mode, path.stat()
    if entry.isreg() and status.st_uid != entry.uid:
        mode &= ~stat.S_ISUID
    if entry.isreg() and status.st_gid != entry.gid:
        mode &= ~stat.S_ISGID
    path.chmod(mode)
    os.utime(path, (entry.mtime, entry.mtime))
