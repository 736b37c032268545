"""swarmctl cp: copies files between a container and the local filesystem."""

import base64
import io
import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import IO, Any, NamedTuple

from typing_extensions import override

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.container_lookup import on_container
from cli.swarmctl.containers.cp_archive import (
    READ_BYTES,
    Place,
    Plan,
    absolute,
    packed,
    plan,
    split,
    split_argument,
    unpack,
)
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import NODE, argument, command, switch
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo

_STAT_HEADER = "X-Docker-Container-Path-Stat"
_GO_DIRECTORY, _GO_LINK = 1 << 31, 1 << 27
_STREAM = "-"


@command(
    argument("source", "[CONTAINER:]PATH|-", completes="container:"),
    argument("target", "[CONTAINER:]PATH|-", completes="container:"),
    switch("-a --archive", "Archive mode (copy all uid/gid information)"),
    switch("-L --follow-link", "Always follow a symbolic link in the source path"),
    switch("-q --quiet", "Suppress progress output during copy"),
    NODE,
)
def cp(source: str, target: str, *, archive: bool, follow_link: bool, quiet: bool) -> None:
    """Copy files/folders between a container and the local filesystem.

    Use "-" to read a tar archive from STDIN, or to write one to STDOUT.
    """
    from_container, from_path = split_argument(source)
    to_container, to_path = split_argument(target)
    if from_container and to_container:
        raise wrong_usage("copying between containers is not supported")
    if not from_container and not to_container:
        raise wrong_usage("must specify at least one container source")
    if not (from_path and to_path):
        raise wrong_usage("source and destination must not be empty")
    options = _CopyOptions(archive=archive, follow=follow_link)
    act = (_from_container if from_container else _to_container)(from_path, to_path, options)
    count = on_container(from_container or to_container, act)
    if not quiet and sys.stderr.isatty():
        echo(f"Successfully copied {formatting.size(count, digits=3)} to {target}", err=True)


class _CopyOptions(NamedTuple):
    archive: bool
    follow: bool


_Act = Callable[[Client, str], int]


@contextmanager
def _docker_errors() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise failure(str(error)) from None


# --------------------------------------------------------------------------------- from a container


def _from_container(path: str, target: str, options: _CopyOptions) -> _Act:
    def act(client: Client, container: str) -> int:
        source = _source_place(client, container, absolute("/", path), follow=options.follow)
        if target == _STREAM:
            return _to_stdout(client, container, source.path)
        with client.download(f"/containers/{container}/archive", path=source.path) as (
            headers,
            chunks,
        ):
            place = Place(
                path=source.path,
                exists=True,
                is_directory=bool(_stat(headers)["mode"] & _GO_DIRECTORY),
                called=source.called,
            )
            with _docker_errors():
                how = plan(place, _local_target(target))
            return unpack(io.BufferedReader(_Chunks(chunks)), how, with_owners=options.archive)

    return act


def _source_place(client: Client, container: str, path: str, *, follow: bool) -> Place:
    """The path to download: with ``-L`` the target of a symbolic link, under the link's name."""
    if follow:
        found = _stat(client.head(f"/containers/{container}/archive", path=path))
        if found["mode"] & _GO_LINK:
            directory, name = split(path)
            return Place(path=absolute(directory, found["linkTarget"]), exists=True, called=name)
    return Place(path=path, exists=True)


def _to_stdout(client: Client, container: str, path: str) -> int:
    if sys.stdout.isatty():
        raise failure("refusing to write an archive to a terminal")
    count = 0
    with client.download(f"/containers/{container}/archive", path=path) as (_, chunks):
        for chunk in chunks:
            count += sys.stdout.buffer.write(chunk)
    sys.stdout.flush()
    return count


def _local_target(text: str) -> Place:
    path = absolute(os.getcwd(), text)  # noqa: PTH109 - a text
    place = Path(path)
    if place.exists():
        return Place(path=path, exists=True, is_directory=place.is_dir())
    if not Path(split(path)[0]).is_dir():
        raise failure(f'invalid output path: directory "{split(path)[0]}" does not exist')
    if place.is_symlink():  # a dangling link: its target is created
        return Place(path=str(place.resolve()), exists=False)
    return Place(path=path, exists=False)


class _Chunks(io.RawIOBase):
    """A response body as a readable file."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks, self._rest = chunks, b""

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any) -> int:
        if not self._rest:
            self._rest = next(self._chunks, b"")
        count = min(len(buffer), len(self._rest))
        buffer[:count] = self._rest[:count]
        self._rest = self._rest[count:]
        return count


# ----------------------------------------------------------------------------------- to a container


def _to_container(path: str, target: str, options: _CopyOptions) -> _Act:
    def act(client: Client, container: str) -> int:
        place = _target_place(client, container, absolute("/", target))
        counted = _Counted()
        if path == _STREAM:
            if not place.is_directory:
                raise failure(f'destination "{container}:{target}" must be a directory')
            content = counted.through(_read(sys.stdin.buffer))
            how = Plan(directory=place.path)
        else:
            source = _local_source(path, follow=options.follow)
            with _docker_errors():
                how = plan(source, place)
            content = counted.through(packed(Path(source.path), how.new))
        asked = {"path": how.directory, "noOverwriteDirNonDir": "true"}
        client.put(
            f"/containers/{container}/archive",
            content,
            **asked,
            **({"copyUIDGID": "true"} if options.archive else {}),
        )
        return counted.bytes

    return act


def _local_source(text: str, *, follow: bool) -> Place:
    path = absolute(os.getcwd(), text)  # noqa: PTH109 - a text
    place = Path(path)
    if not place.is_symlink() and not place.exists():
        raise failure(f"lstat {path}: no such file or directory")
    called = ""
    if place.is_symlink() and (follow or path.endswith("/")):
        called = split(path)[1]
        path = str(place.resolve(strict=True))
    is_directory = Path(path).is_dir() and not Path(path).is_symlink()
    if text.endswith(("/", "/.")) and not is_directory:
        raise failure("not a directory")
    return Place(path=path, exists=True, is_directory=is_directory, called=called)


def _target_place(client: Client, container: str, path: str) -> Place:
    """The destination in the container; one symbolic link is followed here, further ones by swarmd."""
    found = _looked_at(client, container, path)
    if found is not None and found["mode"] & _GO_LINK:
        path = absolute(split(path)[0], found["linkTarget"])
        found = _looked_at(client, container, path)
    if found is None:
        return Place(path=path, exists=False)
    return Place(path=path, exists=True, is_directory=bool(found["mode"] & _GO_DIRECTORY))


def _looked_at(client: Client, container: str, path: str) -> dict[str, Any] | None:
    try:
        return _stat(client.head(f"/containers/{container}/archive", path=path))
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        client.get(
            f"/containers/{container}/json"
        )  # raises if the container is missing, not the file
        return None


def _read(file: IO[bytes]) -> Iterator[bytes]:
    while chunk := file.read(READ_BYTES):
        yield chunk


class _Counted:
    def __init__(self) -> None:
        self.bytes = 0

    def through(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Passes the chunks on and counts their bytes."""
        for chunk in chunks:
            self.bytes += len(chunk)
            yield chunk


def _stat(headers: Any) -> dict[str, Any]:  # noqa: ANN401 - the headers of an answer
    try:
        found: dict[str, Any] = json.loads(base64.b64decode(headers[_STAT_HEADER]))
    except (KeyError, ValueError):
        raise failure("unexpected response from swarmd: no file information") from None
    return found
