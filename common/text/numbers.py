"""Parses numbers, sizes and durations as Go does, as Docker's users write them. Pure.

Python's ``int`` also accepts blanks and the digits of other scripts, so each text is matched against a pattern first.
Patterns are compiled at their first use: swarmctl starts sooner.
"""

import re
from contextlib import suppress
from functools import lru_cache
from typing import Final

_WHOLE: Final = r"[+-]?\d[\dA-Fa-fXxOo_]*"
_OCTAL: Final = r"^([+-]?)0(?=\d)"
_DIGITS: Final = r"\d{1,19}"
_MAX: Final = 2**63 - 1
_PART: Final = r"(\d+(?:\.\d*)?|\.\d+)(ns|us|µs|\u03bcs|ms|s|m|h)"
_SIZE: Final = r"\+?((?:\d+(?:\.\d*)?|\.\d+)(?:e\d{1,2})?) ?([kmgtp]?)(i?)b?"
_CHARACTERS_MAX: Final = 128
_UNITS: Final = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,
    "\u03bcs": 10**3,  # the Greek letter, not the micro sign
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
}
NANO: Final = 10**9


def whole(text: str) -> int:
    """A whole number, negative ones too, as Go reads it: 0x10 is hexadecimal and 020 octal.

    Raises:
        ValueError: it is none, or has more than 64 bits.
    """
    number = None
    if re.fullmatch(_WHOLE, text, re.ASCII):
        with suppress(ValueError):
            number = int(re.sub(_OCTAL, r"\g<1>0o", text, flags=re.ASCII), 0)
    if number is None or abs(number) > _MAX:
        raise ValueError(f"invalid number {text!r}: use a whole number")
    return number


def digits(text: str) -> int | None:
    """A number of decimal digits without a sign; None for anything else."""
    return int(text) if re.fullmatch(_DIGITS, text, re.ASCII) else None


def size_bytes(text: str, *, base: int = 1024, ascii_only: bool = True) -> int | None:
    """A size, such as "512", "1.5g" or "20 GB"; None for anything else. "GiB" is binary whatever the ``base``."""
    match = re.fullmatch(_SIZE, text.lower()) if len(text) <= _CHARACTERS_MAX else None
    if match is None or (ascii_only and not text.isascii()):
        return None
    number = int(match[1]) if match[1].isdigit() else float(match[1])
    return int(number * (1024 if match[3] else base) ** " kmgtp".index(match[2] or " "))


@lru_cache(maxsize=128)  # control loops read the same labels for each decision
def nanoseconds(text: str) -> int:
    """A duration, such as "1h30m" or "1.5s", in nanoseconds.

    Raises:
        ValueError: it is no duration.
    """
    if text == "0":
        return 0
    # On a long run of digits the search takes quadratic time.
    parts = re.findall(_PART, text[:_CHARACTERS_MAX], re.ASCII)
    if not parts or "".join(number + unit for number, unit in parts) != text.removeprefix("+"):
        raise ValueError(
            f"invalid duration {text!r}: use a number with ns, us, ms, s, m or h, such as 1m30s"
        )
    return round(sum(float(number) * _UNITS[unit] for number, unit in parts))


def seconds(text: str) -> float:
    """A duration in seconds.

    Raises:
        ValueError: it is no duration.
    """
    return nanoseconds(text) / NANO
