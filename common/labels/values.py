"""The types of label values. Pure."""

import re
from collections.abc import Callable
from functools import lru_cache
from posixpath import normpath
from typing import Any, Final, NamedTuple

from common.text.numbers import digits, seconds

REPLICAS_MAX: Final = 100_000
"""The most replicas of one service: the size for which the whole cluster is designed."""
HOST_ADDRESSES_MAX: Final = 4
OFF: Final = "off"
SHARED: Final = "shared"
DISPOSABLE: Final = "disposable"
_WHOLE_PERCENT: Final = 100
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}
_INTEGER: Final = r"\d{1,9}"
_PERCENTAGE: Final = r"([0-9]{1,5}|[0-9]{0,5}\.[0-9]{1,4})\s?(%?)"
_CPU_SET: Final = r"\d+(-\d+)?(,\d+(-\d+)?)*"
_HOUR_SECONDS: Final = 3600
_YAML_BASE: Final = 60
"""YAML 1.1 reads 2:20 as a number in this base."""


class ValueType(NamedTuple):
    """The syntax of a label's value."""

    name: str
    """As the reference page shows it."""
    parse: Callable[[str], Any]
    """Raises ``ValueError`` with a message for the user."""
    choices: tuple[str, ...] = ()
    """The values that its flag offers."""


class Action(NamedTuple):
    """A command for the rollout of a service."""

    name: str
    revision: int = 0
    """The target of a rollback; 0: the last good one."""


ACTIONS: Final = ("pause", "resume", "promote", "restart", "rollback")


def parse_action(text: str) -> Action:
    """Parses "pause" or "rollback:3"; raises ``ValueError``."""
    name, colon, number = text.partition(":")
    revision = digits(number) if name == "rollback" else None
    if name not in ACTIONS or (colon and not revision):
        raise ValueError(
            f'invalid action "{text[:100]}": use pause, resume, promote, restart, rollback, '
            "or rollback:N with a revision of 1 or more"
        )
    return Action(name, revision or 0)


def one_of(*choices: str) -> ValueType:
    """One of these words, spelled exactly."""

    def parse(text: str) -> str:
        if text not in choices:
            raise ValueError(f'invalid value "{text}": use {_alternatives(choices)}')
        return text

    return ValueType(_alternatives(tuple(f"`{word}`" for word in choices)), parse, choices)


def _alternatives(words: tuple[str, ...]) -> str:
    return " or ".join(filter(None, (", ".join(words[:-1]), words[-1])))


def duration_between(min_seconds: int, max_hours: int) -> ValueType:
    """A duration within these limits, parsed to seconds."""
    limits = f"from {min_seconds}s to {max_hours}h"

    def parse(text: str) -> float:
        value = seconds(text)
        if not min_seconds <= value <= max_hours * _HOUR_SECONDS:
            raise ValueError(f"must be {limits}")
        return value

    return ValueType(f"duration {limits}", parse)


def percentage_between(least: int, most: int) -> ValueType:
    """Parsed to a fraction. The sign is required, because 0.5 could mean either."""
    limits = f"from {least}% to {most}%"

    def parse(text: str) -> float:
        match = re.fullmatch(_PERCENTAGE, text.strip())
        if match is None or not match[2] or not least <= float(match[1]) <= most:
            cause = "the percent sign is missing; " if match and not match[2] else ""
            raise ValueError(f'invalid value "{text[:100]}": {cause}use a percentage {limits}')
        return float(match[1]) / _WHOLE_PERCENT

    return ValueType(f"percentage {limits}", parse)


def integer_between(least: int, most: int, unit: str = "") -> ValueType:
    """A whole number, which may be followed by its unit."""
    name = f"integer from {least} to {most}"

    def parse(text: str) -> int:
        number = digits(text.removesuffix(unit).strip())
        if number is None or not least <= number <= most:
            raise ValueError(f'invalid value "{text[:100]}": use an {name}')
        return number

    return ValueType(name, parse)


def or_off(inner: ValueType) -> ValueType:
    """Also accepts ``off``, which is parsed to None: a flag can set a label, but not remove it."""

    def parse(text: str) -> object:
        try:
            return None if text.lower() == OFF else inner.parse(text)
        except ValueError as error:
            raise ValueError(f"{error}, or {OFF}") from None

    return ValueType(f"`{OFF}`, or {inner.name}", parse)


def structured(syntax: str) -> ValueType:
    """A value that is parsed into model objects, and validated by the module that does so."""
    return ValueType(syntax, str)


def boolean_or(text: str, *, default: bool) -> bool:
    """The value of a stored boolean label, which may be absent or invalid: release 0.1.0 did not validate labels."""
    return _BOOLEANS.get(text.lower(), default)


def _boolean(text: str) -> bool:
    if text.lower() not in _BOOLEANS:
        raise ValueError(f'invalid value "{text}": use true or false')
    return _BOOLEANS[text.lower()]


def _on_or_off(text: str) -> bool:
    if text.lower() not in ("on", "off"):
        raise ValueError(f'invalid value "{text}": use on or off')
    return text.lower() == "on"


def _integer(text: str) -> int:
    if not re.fullmatch(_INTEGER, text, re.ASCII):
        raise ValueError(f'invalid value "{text}": use a number of up to 9 digits')
    return int(text)


def _bounds(text: str) -> tuple[int, int]:
    least, most = (digits(part.strip()) for part in text.partition(":")[::2])
    if least == 0:
        raise ValueError("only --sleep-after scales to 0: use a minimum of 1 or more")
    if least is None or most is None or not least <= most <= REPLICAS_MAX:
        cause = ""
        if least is not None and most is not None and least > most:
            cause = "the minimum exceeds the maximum; "
        elif least is not None and least >= _YAML_BASE and ":" not in text:
            written = "{}:{:02}".format(*divmod(least, _YAML_BASE))
            cause = f"some YAML tools turn {written} into this number unless it is quoted; "
        raise ValueError(
            f'invalid value "{text[:100]}": {cause}use MIN:MAX from 1 to {REPLICAS_MAX}, such as 2:20'
        )
    return least, most


@lru_cache(maxsize=256)  # each plan of DNS records reads those of all routers
def _host_addresses(text: str) -> tuple[str, ...]:
    from ipaddress import ip_address  # noqa: PLC0415 - slow to load

    items = _list(text)
    hint = f"use 1 to {HOST_ADDRESSES_MAX} addresses of this host, separated by commas"
    try:
        found = [ip_address(one) for one in items[: HOST_ADDRESSES_MAX + 1]]
    except ValueError:
        found = []
    is_unusable = "%" in text or any(
        (one.is_unspecified or one.is_loopback or one.is_link_local)
        or (one.is_multicast or one.is_reserved or getattr(one, "ipv4_mapped", None))
        for one in found
    )
    if is_unusable or not 0 < len(found) <= HOST_ADDRESSES_MAX:
        raise ValueError(f'invalid value "{text[:100]}": {hint}')
    return tuple(dict.fromkeys(map(str, found)))


def _url_path(text: str) -> str:
    if not re.fullmatch(r"/[A-Za-z0-9/._~-]{1,199}", text):
        raise ValueError(f'invalid value "{text[:100]}": use a path such as /uptime')
    return text


def _list(text: str) -> tuple[str, ...]:
    return tuple(item.strip() for item in text.split(",") if item.strip())


def _mount_declarations(text: str) -> dict[str, str]:
    found = {}
    for item in _list(text):
        path, _, word = item.rpartition(":")
        if not path.startswith("/") or word not in (SHARED, DISPOSABLE):
            raise ValueError(
                f"invalid entry {item!r}: use /PATH:{SHARED} or /PATH:{DISPOSABLE}, with the container's path"
            )
        found[normpath(path)] = word
    return found


def _cpu_set(text: str) -> str:
    if not re.fullmatch(_CPU_SET, text, re.ASCII):
        raise ValueError(f'invalid CPU set "{text}": use numbers and ranges, such as 0-2,4')
    return text


def _cgroup_path(text: str) -> str:
    if ".." in text.split("/") or "\0" in text:
        raise ValueError(f"invalid cgroup path {text!r}")
    return text


TEXT: Final = ValueType("text", str)
LIST: Final = ValueType("list", _list)
BOOLEAN: Final = ValueType("boolean", _boolean, ("true", "false"))
ON_OR_OFF: Final = ValueType("`on` or `off`", _on_or_off, ("on", "off"))
INTEGER: Final = ValueType("integer", _integer)
DURATION: Final = ValueType("duration", seconds)
BOUNDS: Final = ValueType("`MIN:MAX`", _bounds)
HOST_ADDRESSES: Final = ValueType("list of IPv4 and IPv6 addresses", _host_addresses)
URL_PATH: Final = ValueType("path", _url_path)
MOUNT_DECLARATIONS: Final = ValueType(
    "list of `PATH:shared` and `PATH:disposable`", _mount_declarations
)
CPU_SET: Final = ValueType("CPU set, such as `0-2,4`", _cpu_set)
CGROUP_PATH: Final = ValueType("cgroup path", _cgroup_path)
ACTION: Final = ValueType(
    "`pause`, `resume`, `promote`, `restart` or `rollback:REVISION`", parse_action
)
