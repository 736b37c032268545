"""Docker's ``config.json``: reads it, and edits single members of its text without changing anything else."""

import json
import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from common.errors import InvalidInputError
from common.system.files import replacing

CONFIG_BYTES_MAX: Final = 4 * 1024 * 1024
_BYTE_ORDER_MARK: Final = "\ufeff"
_DIRECTORY_MODE: Final = 0o700
INDENT: Final = "\t"
"""Docker's indentation, for a document that has none."""
_SPACE: Final = re.compile(r"[ \t\r\n]*")
_DECODER: Final = json.JSONDecoder()


def config_path(environment: Mapping[str, str]) -> Path:
    """Where it is: in ``DOCKER_CONFIG``, else in ``~/.docker``."""
    directory = environment.get("DOCKER_CONFIG")
    return (Path(directory) if directory else Path.home() / ".docker") / "config.json"


class ConfigFile:
    """A configuration file, which may not exist."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> dict[str, Any]:
        """Its content.

        Raises:
            InvalidInputError: it is damaged.
            OSError: it cannot be read.
        """
        return self._parsed(self._text())

    def change(self, edit: Callable[[str], str]) -> None:
        """Edits its text atomically. If it is a symbolic link, the target is replaced.

        Raises:
            InvalidInputError: it is damaged; nothing is changed.
            OSError: it cannot be read or written; nothing is changed.
        """
        text = self._text()
        self._parsed(text)
        mark = _BYTE_ORDER_MARK if text.startswith(_BYTE_ORDER_MARK) else ""
        former = text.removeprefix(mark)
        edited = edit(former if former.strip() else "{}")
        if edited == former:
            return
        target = Path(os.path.realpath(self.path))
        target.parent.mkdir(parents=True, exist_ok=True, mode=_DIRECTORY_MODE)
        with replacing(target) as file:
            _keep_owner(target, file.fileno())
            file.write((mark + edited).encode())

    def _text(self) -> str:
        """The text with its original line endings."""
        try:
            with self.path.open("rb") as file:
                data = file.read(CONFIG_BYTES_MAX + 1)
        except FileNotFoundError:
            return ""
        if len(data) > CONFIG_BYTES_MAX:
            raise self._damaged(f"it is larger than {CONFIG_BYTES_MAX} bytes")
        try:
            return data.decode()
        except UnicodeDecodeError:
            raise self._damaged("it is not UTF-8") from None

    def _parsed(self, text: str) -> dict[str, Any]:
        text = text.removeprefix(_BYTE_ORDER_MARK)
        if not text.strip():
            return {}
        try:
            found = json.loads(text)
        except json.JSONDecodeError as error:  # its text would repeat nothing of the file
            raise self._damaged(
                f"{error.msg} at line {error.lineno}, column {error.colno}"
            ) from None
        except RecursionError:
            raise self._damaged("its objects are nested too deeply") from None
        if not isinstance(found, dict):
            raise self._damaged("it is not a JSON object")
        return found

    def _damaged(self, reason: str) -> InvalidInputError:
        return InvalidInputError(
            f"cannot use the configuration file {self.path}: {reason}", hint="repair or remove it"
        )


def _keep_owner(path: Path, descriptor: int) -> None:
    """Keeps the file's owner when root writes it through sudo."""
    try:
        former = path.stat()
    except FileNotFoundError:
        return
    if hasattr(os, "geteuid") and os.geteuid() == 0:
        os.fchown(descriptor, former.st_uid, former.st_gid)


class _Member(NamedTuple):
    key: str
    start: int
    """Where the key stands."""
    value: int
    end: int


class _Object(NamedTuple):
    start: int
    """Just after its brace."""
    members: list[_Member]
    end: int
    """Where its last brace stands."""


def with_member(text: str, path: Sequence[str], value: object) -> str:
    """The text of an object in which the member at ``path`` has this value.

    Args:
        text: Valid JSON whose outermost value is an object.
        path: The keys that lead there; an object that is missing on the way is made.
        value: What stands there afterwards.
    """
    return _set(text, _object(text, 0), path, value, depth=1)


def without_member(text: str, path: Sequence[str]) -> str:
    """The text of an object without the member at ``path``; the same text where there is none."""
    found = _object(text, 0)
    for key in path[:-1]:
        inner = _last(found, key)
        if inner is None or text[inner.value] != "{":
            return text
        found = _object(text, inner.value)
    places = [at for at, member in enumerate(found.members) if member.key == path[-1]]
    if not places:
        return text
    return without_member(_cut(text, found, places[-1]), path)  # a key may stand there twice


def _set(text: str, into: _Object, path: Sequence[str], value: object, *, depth: int) -> str:
    key, rest = path[0], path[1:]
    member = _last(into, key)
    if member is not None and rest and text[member.value] == "{":
        return _set(text, _object(text, member.value), rest, value, depth=depth + 1)
    for missing in reversed(rest):
        value = {missing: value}
    if member is not None:
        return text[: member.value] + _dump(text, value, depth) + text[member.end :]
    fresh = f"{json.dumps(key)}: {_dump(text, value, depth)}"
    if into.members:
        last, before = into.members[-1], _gap(text, into)
        return f"{text[: last.end]},{before}{fresh}{text[last.end :]}"
    line, unit = _layout(text)
    before, after = (line + unit * depth, line + unit * (depth - 1)) if line else ("", "")
    return f"{text[: into.start]}{before}{fresh}{after}{text[into.end :]}"


def _cut(text: str, found: _Object, at: int) -> str:
    members = found.members
    if len(members) == 1:
        return text[: found.start] + text[found.end :]
    if at == len(members) - 1:
        return text[: members[at - 1].end] + text[members[at].end :]
    return text[: members[at].start] + text[members[at + 1].start :]


def _dump(text: str, value: object, depth: int) -> str:
    line, unit = _layout(text)
    if not line:
        return json.dumps(value)
    return json.dumps(value, indent=unit).replace("\n", line + unit * depth)


def _layout(text: str) -> tuple[str, str]:
    """How the document ends its lines, and what it puts before a member of the outermost object.

    No end of line: it is all on one.
    """
    outermost = _object(text, 0)
    line = "\r\n" if "\r\n" in text else "\n"
    if not outermost.members:
        return line, INDENT
    before = _gap(text, outermost)
    return (line, before.rpartition("\n")[2]) if "\n" in before else ("", "")


def _gap(text: str, found: _Object) -> str:
    """What stands before the object's last key, since its comma or brace."""
    start = found.members[-1].start
    return text[len(text[:start].rstrip(" \t\r\n")) : start]


def _last(found: _Object, key: str) -> _Member | None:
    """The member that readers heed."""
    return next((member for member in reversed(found.members) if member.key == key), None)


def _object(text: str, at: int) -> _Object:
    """The object whose brace is the first character at or after ``at``."""
    start = _skip(text, at) + 1
    members = []
    at = _skip(text, start)
    while text[at] != "}":
        key, after = _DECODER.raw_decode(text, at)
        value = _skip(text, _skip(text, after) + 1)
        _, end = _DECODER.raw_decode(text, value)
        members.append(_Member(key, at, value, end))
        at = _skip(text, end)
        if text[at] == ",":
            at = _skip(text, at + 1)
    return _Object(start, members, at)


def _skip(text: str, at: int) -> int:
    match = _SPACE.match(text, at)
    return match.end() if match else at
