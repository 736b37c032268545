"""Reads the values in secrets with lines of ``NAME=value``. Pure.

Stored secrets are parsed at each use, so a change here changes the credentials of existing swarms.
"""

import re
from typing import Final

from common.errors import InvalidInputError

QUOTED: Final = re.compile(r"""(['"])(.*?)\1(?:\s+#.*)?""")
"""A value in quotes, and its comment."""


def decode_text(data: bytes, subject: str, bytes_max: int) -> str:
    """UTF-8, or UTF-16 with a byte order mark as PowerShell writes it. Errors name the ``subject``."""
    if len(data) > bytes_max:
        raise InvalidInputError(f"{subject} exceeds {bytes_max} bytes")
    try:
        return data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
    except UnicodeDecodeError:
        raise InvalidInputError(f"{subject} is not text", hint="save it as UTF-8") from None


def parse_value(text: str) -> str:
    """The value without its quotes and its comment. As in a shell, ``#`` within a word starts no comment."""
    if quoted := QUOTED.fullmatch(text.lstrip()):
        return quoted[2]
    return re.split(r"\s#", text, maxsplit=1)[0].strip()
