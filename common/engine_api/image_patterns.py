"""The filter ``reference`` of lists of images: shell patterns for names, as Docker reads them."""

import re
from collections.abc import Callable, Collection, Iterable
from typing import Final

from common.errors import InvalidInputError
from common.images.reference import Reference

PATTERNS_MAX: Final = 200
CHARACTERS_MAX: Final = 10_000
"""Of all patterns of a request together."""
_PART: Final = re.compile(r"\[(\^?)((?:[^\]\\]|\\.)+)\]|\\(.)|([^\[\\])", re.DOTALL)
_MEMBER: Final = re.compile(r"\\(.)|(.)", re.DOTALL)


def name_selector(
    patterns: Collection[str],
) -> Callable[[Iterable[Reference]], tuple[Reference, ...]]:
    """A function that keeps the names which match a pattern, with their tag or digest or without.

    Raises:
        InvalidInputError: a pattern is invalid, or there are too many.
    """
    if len(patterns) > PATTERNS_MAX or sum(map(len, patterns)) > CHARACTERS_MAX:
        raise InvalidInputError(
            "invalid filter 'reference': too long",
            hint=f"use at most {PATTERNS_MAX} patterns with {CHARACTERS_MAX} characters in total",
        )
    compiled = [_compiled(pattern) for pattern in patterns]

    def matches(name: Reference) -> bool:
        texts = name.familiar, name.familiar_name
        return any(one.fullmatch(text) for one in compiled for text in texts)

    return lambda names: tuple(filter(matches, names))


def _compiled(pattern: str) -> re.Pattern[str]:
    """As Go's path.Match: ``*`` does not cross a slash, and the text between two stars matches at its first place.

    That needs no backtracking, which would take exponential time.
    """
    invalid = InvalidInputError(f"invalid filter 'reference={pattern}': syntax error in pattern")
    chunks, position = [""], 0
    while position < len(pattern):
        part = _PART.match(pattern, position)
        if part is None:
            raise invalid
        position = part.end()
        if part[0] == "*":
            chunks.append("")
        elif part[2]:
            members = _MEMBER.sub(
                lambda one: "-" if one[0] == "-" else re.escape(one[0][-1]), part[2]
            )
            chunks[-1] += f"[{part[1]}{members}]"
        else:
            chunks[-1] += "[^/]" if part[0] == "?" else re.escape(part[0][-1])
    middle = "".join(f"(?>[^/]*?{chunk})" for chunk in chunks[1:-1] if chunk)
    last = f"[^/]*{chunks[-1]}" if len(chunks) > 1 else ""
    try:
        return re.compile(chunks[0] + middle + last)
    except re.error:
        raise invalid from None
