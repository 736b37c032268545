"""Matches shell patterns without backtracking, in at most the text's length times the pattern's. Pure.

``*a*a*a*b`` as one regular expression takes exponential time, and holds Python's global lock meanwhile.
"""

import re
from collections.abc import Iterable
from typing import Final

STAR: Final = ".*"


class Wildcards:
    """A pattern: pieces of fixed length, with any text between them."""

    def __init__(self, tokens: Iterable[str]) -> None:
        """Each token is ``STAR`` or a regular expression for one character.

        Raises:
            re.error: a token is malformed.
        """
        pieces: list[list[str]] = [[]]
        for token in tokens:
            if token == STAR:
                pieces.append([])
            else:
                pieces[-1].append(token)
        self.first, *self._rest = (re.compile("".join(piece), re.DOTALL) for piece in pieces)
        self.has_star = bool(self._rest)
        self._to_last = re.compile(STAR + "".join(pieces[-1]), re.DOTALL)

    def end(self, text: str, start: int = 0, *, is_longest: bool) -> int | None:
        """Where the shortest or longest match that begins at ``start`` ends; None if there is none."""
        match = self.first.match(text, start)
        for number, piece in enumerate(self._rest, 1):
            if match is None:
                break
            is_greedy = is_longest and number == len(self._rest)
            match = (self._to_last.match if is_greedy else piece.search)(text, match.end())
        return None if match is None else match.end()

    def matches(self, text: str) -> bool:
        """Whether the pattern matches the whole text."""
        return self.end(text, is_longest=True) == len(text)
