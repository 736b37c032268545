"""The functions of ``--format``: those of Go's text/template and docker's own. Pure."""

import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from cli.swarmctl.output.zero_values import NilList, NilMap

_VERB: Final = re.compile(r"%([-+# 0]*\d*(?:\.\d+)?)([a-zA-Z%])")
_ESCAPES: Final = {
    '"': '\\"', "\\": "\\\\", "\a": "\\a", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v",
}  # fmt: skip
_ASCII_MAX: Final = 0x7F
_SHORT_MAX: Final = 0xFFFF
"""The largest code that Go escapes with four digits."""


class _MissingText(str):
    __slots__ = ()


MISSING_TEXT: Final = _MissingText()
"""``index`` of a missing key. Functions get "", as in Go. It prints as ``<no value>``, which scripts test for."""


def is_nil(value: object) -> bool:
    """Whether a value is absent, so that its fields are too."""
    return value is None or value is MISSING_TEXT


def text_of(value: object) -> str:
    """A value as Go prints it."""
    return "<no value>" if is_nil(value) else _plain(value)


def _plain(value: object) -> str:
    if value is None:
        return "<nil>"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, (list, tuple)):
        return "[" + " ".join(map(_plain, value)) + "]"
    if isinstance(value, Mapping):
        return (
            "map[" + " ".join(f"{key}:{_plain(item)}" for key, item in sorted(value.items())) + "]"
        )
    return str(value)


def quoted(value: object) -> str:
    """Text within double quotes, as Go's %q writes it; lists item by item."""
    if isinstance(value, (list, tuple)):
        return "[" + " ".join(map(quoted, value)) + "]"
    if not isinstance(value, str):
        raise TypeError(f"%q requires a string, not {_plain(value)}")
    return '"' + "".join(map(_escaped, value)) + '"'


def _escaped(character: str) -> str:
    if character in _ESCAPES or character.isprintable():
        return _ESCAPES.get(character, character)
    code = ord(character)
    if code <= _ASCII_MAX:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code <= _SHORT_MAX else f"\\U{code:08x}"


def _printf(pattern: str, *values: Any) -> str:  # noqa: ANN401
    rest = list(values)

    def write(found: re.Match[str]) -> str:
        layout, verb = found.groups()
        if verb == "%":
            return "%"
        if not rest:
            raise ValueError(f"no argument for {found[0]}")
        value = rest.pop(0)
        if verb in "vst":
            return f"%{layout}s" % _plain(value)
        if verb == "q":
            return f"%{layout}s" % quoted(value)
        if verb in "xX" and isinstance(value, str):
            value = value.encode().hex()
            return f"%{layout}s" % (value.upper() if verb == "X" else value)
        return str(f"%{layout}{verb}" % value)

    text = _VERB.sub(write, pattern)
    if rest:
        raise ValueError(f"too many arguments for {pattern!r}")
    return text


def _print(*values: Any) -> str:  # noqa: ANN401
    """Go sets a blank between two values of which neither is text."""
    text = ""
    for at, value in enumerate(values):
        is_apart = at and not isinstance(value, str) and not isinstance(values[at - 1], str)
        text += " " * bool(is_apart) + _plain(value)
    return text


def _index(value: Any, *keys: Any) -> Any:  # noqa: ANN401
    for key in keys:
        if is_nil(value) and isinstance(key, str):
            value = MISSING_TEXT
        elif not isinstance(value, Mapping):
            value = value[key]
        elif key not in value and all(isinstance(item, str) for item in value.values()):
            value = MISSING_TEXT
        else:
            value = value.get(key)
    return value


def _to_json(value: object) -> str:
    if isinstance(value, (NilList, NilMap)):
        return "null"
    if isinstance(value, Mapping) and value.get("__strict__"):
        value = {
            key: item for key, item in sorted(value.items()) if key[0] != "_" and not callable(item)
        }
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


FUNCTIONS: Final[dict[str, Callable[..., Any]]] = {
    "json": _to_json,
    "join": lambda items, separator: separator.join(map(_plain, items or [])),
    "upper": lambda text: _plain(text).upper(),
    "lower": lambda text: _plain(text).lower(),
    "title": lambda text: _plain(text).title(),
    "pad": lambda text, before, after: " " * before + text + " " * after if text else text,
    "truncate": lambda text, length: text[:length],
    "len": lambda value: len(value or ()),
    "index": _index,
    "println": lambda *values: " ".join(map(_plain, values)) + "\n",
    "print": _print,
    "printf": _printf,
    "split": lambda text, separator: text.split(separator),
    "slice": lambda value, *ends: value[slice(*(ends if len(ends) > 1 else (ends[0], None)))],
    "eq": lambda first, *others: first in others,
    "ne": lambda first, second: first != second,
    "lt": lambda first, second: first < second,
    "le": lambda first, second: first <= second,
    "gt": lambda first, second: first > second,
    "ge": lambda first, second: first >= second,
    "not": lambda value: not value,
    "and": lambda *values: next((value for value in values if not value), values[-1]),
    "or": lambda *values: next((value for value in values if value), values[-1]),
}
