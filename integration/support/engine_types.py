"""The types of the Engine API, and what Docker's client makes of an answer: it decodes it strictly, as Go does.

``engine_types.txt`` names each type of version 1.50 with its fields, and after ``==>`` the answer of each endpoint:

```
Node = (ID str, Version ObjectVersion, CreatedAt time, …)       {T}        an object of any keys
GET /nodes ==> [Node]                                           {port T}   an object of ports ("80/tcp")
```

Go has no text for bytes (base64), moments, addresses and numbers that are too large; null is every type's zero.
A field whose name ends in ``?`` is ``omitempty``: Docker never sends it with its zero value.
"""

import base64
import ipaddress
import json
import re
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, Final

_TABLE: Final = Path(__file__).with_suffix(".txt")
_TOKENS: Final = re.compile(r"[A-Za-z0-9_.]+\??|[()\[\]{},&]")
_MOMENT: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,9})?(Z|[+-]\d\d:\d\d)")
_PORT: Final = re.compile(r"\d{1,5}(-\d{1,5})?/(tcp|udp|sctp)")
_MAC: Final = re.compile(r"([0-9a-f]{2}:){5}[0-9a-f]{2}")

Check = Callable[[Any, str], None]
"""Takes a value and its place; raises ``NotOfTypeError``."""


class NotOfTypeError(AssertionError):
    """A value that Docker's client cannot decode, or a field that the API does not have."""


def _need(is_so: object, what: str, value: object, where: str) -> None:
    if not is_so:
        raise NotOfTypeError(f"{where}: {value!r} is not {what}")


def _of_kind(kind: type, what: str) -> Check:
    return lambda value, where: _need(type(value) is kind, what, value, where)


def _number(low: int, high: int) -> Check:
    def check(value: Any, where: str) -> None:
        is_one = type(value) is int and low <= value <= high
        _need(is_one, f"a whole number from {low} to {high}", value, where)

    return check


def _text(parse: Callable[[str], object], what: str, *, may_be_empty: bool = True) -> Check:
    """A string that Go parses further; most types are their zero where it is empty."""

    def check(value: Any, where: str) -> None:
        _need(type(value) is str, what, value, where)
        if value or not may_be_empty:
            try:
                _need(parse(value), what, value, where)
            except ValueError:
                raise NotOfTypeError(f"{where}: {value!r} is not {what}") from None

    return check


def _moment(text: str) -> object:
    return _MOMENT.fullmatch(text) and datetime.fromisoformat(text)


def _base64(text: str) -> bool:
    return bool(base64.b64decode(text, validate=True))


def _prefix(text: str) -> object:
    return "/" in text and ipaddress.ip_interface(text)


SIMPLE: Final[Mapping[str, Check]] = {
    "any": lambda _value, _where: None,
    "str": _of_kind(str, "a string"),
    "bool": _of_kind(bool, "true or false"),
    "int": _number(-(2**63), 2**63 - 1),
    "u8": _number(0, 2**8 - 1),
    "u16": _number(0, 2**16 - 1),
    "u32": _number(0, 2**32 - 1),
    "u64": _number(0, 2**64 - 1),
    "float": lambda value, where: _need(type(value) in (int, float), "a number", value, where),
    "time": _text(_moment, "an RFC 3339 time", may_be_empty=False),
    "bytes": _text(_base64, "base64"),
    "addr": _text(ipaddress.ip_address, "an IP address"),
    "prefix": _text(_prefix, "an IP address with a prefix length"),
    "mac": _text(_MAC.fullmatch, "a MAC address"),
}


class Types:
    """All of them, and the answers."""

    def __init__(self) -> None:
        text = re.sub(r"\n +", " ", _TABLE.read_text())
        lines = [line for line in text.splitlines() if line and not line.startswith("#")]
        pairs = (line.split(" = ", 1) for line in lines if " ==> " not in line)
        self._texts = dict(pairs)
        self._known: dict[str, Check] = {}
        answers = (line.split(" ==> ", 1) for line in lines if " ==> " in line)
        self.answers: Mapping[str, str] = dict(answers)
        """Type by endpoint ("GET /nodes"); "-" where there is no body, or one that is no JSON."""

    def check(self, value: object, type_: str, where: str) -> None:
        """Decodes a value as that type.

        Raises:
            NotOfTypeError: Docker's client could not.
        """
        self._read(iter(_TOKENS.findall(type_)))(value, where)

    def fields(self, type_: str) -> Iterator[tuple[str, str]]:
        """The innermost fields with their types, such as ``("Ports[].Name", "str")``; maps are not entered."""
        found = self._fields(iter(_TOKENS.findall(type_)), "")
        return ((path.replace("?", ""), kind) for path, kind in found)

    def omitted(self, type_: str, *, innermost: bool = False) -> set[str]:
        """The paths of the ``omitempty`` fields; ``innermost`` leaves out objects and lists of objects."""
        return {
            path[: mark.start()].replace("?", "")
            for path, _ in self._fields(iter(_TOKENS.findall(type_)), "")
            for mark in re.finditer(r"\?(?!.*\.)" if innermost else r"\?", path)
        }

    def _fields(self, tokens: Iterator[str], path: str) -> Iterator[tuple[str, str]]:
        match next(tokens):
            case "[":
                yield from self._fields(iter([*_until(tokens, "[", "]")]), f"{path}[]")
            case "{":
                yield path, "{" + " ".join(_until(tokens, "{", "}")) + "}"
            case "(":
                rest = _until(tokens, "(", ")")
                for name in rest:
                    if name != ",":
                        yield from self._fields(rest, f"{path}.{name}".lstrip("."))
            case name if name in SIMPLE:
                yield path, name
            case name:
                yield from self._fields(iter(_TOKENS.findall(self._parts(name)[0])), path)

    def _read(self, tokens: Iterator[str]) -> Check:
        """One type; of one in brackets also the closing one is taken."""
        match next(tokens):
            case "[":
                return _list_of(self._inner(tokens, "]"))
            case "{":
                return self._mapping(tokens)
            case "(":
                return self._structure(tokens)
            case name:
                return SIMPLE.get(name) or self._named(name)

    def _inner(self, tokens: Iterator[str], end: str) -> Check:
        found = self._read(tokens)
        assert next(tokens) == end
        return found

    def _mapping(self, tokens: Iterator[str]) -> Check:
        rest = list(_until(tokens, "{", "}"))
        keys = _PORT if rest[0] == "port" else re.compile(".*", re.DOTALL)
        values = self._read(iter(rest[1:] if rest[0] == "port" else rest))

        def check(value: Any, where: str) -> None:
            _need(type(value) is dict, "an object", value, where)
            for key, item in value.items():
                _need(keys.fullmatch(key), "a port", key, where)
                _unless_null(values, item, f"{where}.{key}")

        return check

    def _structure(self, tokens: Iterator[str]) -> Check:
        rest = _until(tokens, "(", ")")
        fields: dict[str, Check] = {}
        for name in rest:
            if name != ",":
                fields[name] = self._read(rest)
        return _structure_of(fields)

    def _named(self, name: str) -> Check:
        """A type with a name may hold itself, so it is read when it is met."""

        def check(value: Any, where: str) -> None:
            if name not in self._known:
                parts = [self._read(iter(_TOKENS.findall(part))) for part in self._parts(name)]
                self._known[name] = parts[0]
            self._known[name](value, where)

        return check

    def _parts(self, name: str) -> list[str]:
        """A structure that begins with another one has the fields of both."""
        first, *more = self._texts[name].split(" & ")
        if not more:
            return [first]
        inner = self._texts[first]
        return [f"{inner[:-1]}, {more[0][1:]}"]


def _until(tokens: Iterator[str], start: str, end: str) -> Iterator[str]:
    depth = 1
    for token in tokens:
        depth += (token == start) - (token == end)
        if not depth:
            return
        yield token


def _list_of(item: Check) -> Check:
    def check(value: Any, where: str) -> None:
        _need(type(value) is list, "a list", value, where)
        for place, one in enumerate(value):
            _unless_null(item, one, f"{where}[{place}]")

    return check


def _structure_of(fields: Mapping[str, Check]) -> Check:
    """Names of fields match in any case, as in Go."""
    known = {name.lower().rstrip("?"): item for name, item in fields.items()}
    omitted = {name.lower().rstrip("?") for name in fields if name.endswith("?")}

    def check(value: Any, where: str) -> None:
        _need(type(value) is dict, "an object", value, where)
        for key, item in value.items():
            _need(key.lower() in known, "a field of it", key, where)
            _need(item or key.lower() not in omitted, "omitted", item, f"{where}.{key}")
            _unless_null(known[key.lower()], item, f"{where}.{key}")

    return check


def _unless_null(check: Check, value: object, where: str) -> None:
    if value is not None:
        check(value, where)


def lines_of(text: bytes) -> list[Any]:
    """The values of a stream of JSON."""
    return [json.loads(line) for line in text.splitlines() if line.strip()]
