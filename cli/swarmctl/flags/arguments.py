"""Parses flag values as docker does: numbers, sizes, durations, pairs.

Every function raises ``ValueError`` if the text is invalid. Python's ``int`` and ``float`` also accept blanks and the
digits of other scripts, which docker rejects: so each text is matched against a pattern first.
"""

import os
import re
from typing import TYPE_CHECKING, Any, Final

from common.text import numbers
from common.text.numbers import digits

if TYPE_CHECKING:
    from pathlib import Path

_DECIMAL: Final = r"[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d{1,2})?"
_FRACTION: Final = r"\d{1,19}/0*[1-9]\d{0,18}"
NANO: Final = 10**9
duration = numbers.nanoseconds
"""A duration, such as "1h30m", in nanoseconds."""
whole = numbers.whole


def _match(pattern: str, text: str) -> re.Match[str] | None:
    """Compiles the pattern at its first use: most command lines need none."""
    return re.fullmatch(pattern, text, re.ASCII | re.IGNORECASE)


def count_as_text(text: str) -> str:
    """A count in decimal digits, for a label."""
    return str(count(text))


def duration_as_written(text: str) -> str:
    """A validated duration in its original spelling."""
    duration(text)
    return text


def size(text: str) -> int:
    """Docker's sizes ("64m", "1.5g", "512") in bytes, in powers of 1024."""
    if (parsed := numbers.size_bytes(text)) is None:
        raise ValueError(f"invalid size {text!r}: use a number with b, k, m, g or t")
    return parsed


def swap(text: str) -> int:
    """Swap in bytes; -1 is unlimited."""
    return -1 if text == "-1" else size(text)


def count(text: str) -> int:
    """A whole number that is not negative."""
    number = whole(text)
    if number < 0:
        raise ValueError(f"invalid number {text!r}: cannot be negative")
    return number


def ratio(text: str) -> float:
    """A number from 0 to 1."""
    if not _match(_DECIMAL, text) or not 0 <= float(text) <= 1:
        raise ValueError(f"invalid ratio {text!r}: use a number from 0 to 1")
    return float(text)


def cpus(text: str) -> int:
    """A number of CPUs ("0.5", "1/2") in billionths."""
    from fractions import Fraction  # noqa: PLC0415 - slow to load, rarely needed

    if not _match(_DECIMAL, text) and not _match(_FRACTION, text):
        raise ValueError(f"invalid number of CPUs {text!r}: use a decimal number, such as 0.5")
    nano = Fraction(text) * NANO
    if nano < 0:
        raise ValueError(f"invalid number of CPUs {text!r}: cannot be negative")
    if nano.denominator != 1:
        raise ValueError(f"invalid number of CPUs {text!r}: value is too precise")
    return int(nano)


def key_value(text: str) -> tuple[str, str]:
    """``key=value``, or ``key`` alone for an empty value."""
    key, _, value = text.partition("=")
    if not key:
        raise ValueError(f"invalid value {text!r}: use key=value")
    return key, value


def label(text: str) -> tuple[str, str]:
    """``key=value`` of a label, whose key must not contain whitespace."""
    key, value = key_value(text)
    if " " in key.lstrip() or "\t" in key.lstrip():
        raise ValueError(f"invalid label {text!r}: label {key.lstrip()!r} contains whitespaces")
    return key, value


def environment(text: str) -> str:
    """``NAME=value``; ``NAME`` alone takes the value that this process has."""
    if not text.partition("=")[0]:
        raise ValueError(f"invalid environment variable: {text}")
    is_here = "=" not in text and text in os.environ
    return sendable(f"{text}={os.environ[text]}") if is_here else text


def sendable(text: str) -> str:
    """Returns the text; raises if it is not valid UTF-8, which JSON would change."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{text!r} is not valid UTF-8") from None
    return text


def local_path(text: str) -> str:
    """Makes a path that begins with a dot absolute: swarmd has another working directory."""
    return os.path.abspath(text) if text.startswith(".") else text  # noqa: PTH100 - a text, without links


def file_path(text: str) -> "Path":
    """A path that is not a directory."""
    from pathlib import Path  # noqa: PLC0415 - slow to load, rarely needed

    if Path(text).is_dir():
        raise ValueError(f"{text!r} is a directory")
    return Path(text)


def existing_file(text: str) -> "Path":
    """The path of a file that exists."""
    if not (path := file_path(text)).exists():
        raise ValueError(f"{text!r} does not exist")
    return path


def command(text: str) -> list[str]:
    """A command line, split as a shell splits words."""
    import shlex  # noqa: PLC0415 - rarely needed

    try:
        return shlex.split(text)
    except ValueError as error:
        raise ValueError(f"invalid command {text!r}: {error}") from None


def host_address(text: str) -> tuple[str, str]:
    """``name:address`` or ``name=address``; an IPv6 address may stand in brackets."""
    name, _, address = text.partition("=" if "=" in text else ":")
    if not name or not address:
        raise ValueError(f"bad format for add-host: {text!r}: use name:address")
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    return name, address


def host_line(text: str) -> str:
    """The same as a line of /etc/hosts, which has the address first."""
    name, address = host_address(text)
    return f"{address} {name}"


def capability(text: str) -> str:
    """A capability by its full name: NET_ADMIN and net_admin are CAP_NET_ADMIN."""
    name = text.strip().upper()
    return name if name == "ALL" or name.startswith("CAP_") else f"CAP_{name}"


def preference(text: str) -> dict[str, Any]:
    """``spread=node.labels.x``."""
    strategy, _, descriptor = text.partition("=")
    if strategy != "spread" or not descriptor:
        raise ValueError(f"invalid placement preference {text!r}: use spread=node.labels.NAME")
    return {"Spread": {"SpreadDescriptor": descriptor}}


def ulimit(text: str) -> dict[str, Any]:
    """``name=soft[:hard]``; -1 is unlimited."""
    name, _, limits = text.partition("=")
    soft, colon, hard = limits.partition(":")
    found = [-1 if number == "-1" else digits(number) for number in (soft, hard if colon else soft)]
    if not name or None in found:
        raise ValueError(f"invalid ulimit {text!r}: use name=soft[:hard]")
    return {"Name": name, "Soft": found[0], "Hard": found[1]}


def generic_resource(text: str) -> dict[str, Any]:
    """``kind=number`` or ``kind=name``."""
    kind, _, value = text.partition("=")
    if not kind or not value:
        raise ValueError(f"invalid generic resource {text!r}: use kind=value")
    amount = digits(value)
    if value.startswith("-"):
        raise ValueError(f"invalid generic resource {text!r}: cannot be negative")
    if amount is None:
        return {"NamedResourceSpec": {"Kind": kind, "Value": value}}
    return {"DiscreteResourceSpec": {"Kind": kind, "Value": amount}}
