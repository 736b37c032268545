"""Expands the words of an instruction as Docker does: ``$name``, ``${name:-default}``, quotes and escapes. Pure.

It is close to what a POSIX shell does, without commands, arithmetic, and the values of quotes inside ``${…}``.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from common.errors import InvalidInputError
from worker.build.dockerfile.wildcards import STAR, Wildcards

DEPTH_MAX: Final = 32
"""Of substitutions in each other."""
RESULT_CHARACTERS_MAX: Final = 1024 * 1024
"""Of one word; variables that double themselves reach it soon."""
BUDGET_CHARACTERS: Final = 32 * 1024 * 1024
"""Of all that one Dockerfile expands to."""
PATTERN_CHARACTERS_MAX: Final = 1024
MATCH_STEPS_MAX: Final = 4 * 1024 * 1024
"""The length of a value times that of the pattern that is searched in it."""

BLANKS: Final = "\t\n\v\f\r \x85\xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000"
"""What separates words, as a set of a regular expression."""
_BLANK: Final = re.compile(f"[{BLANKS}]")
_NAME: Final = re.compile(r"[0-9]+|[@*#?$!-]|\w+")
_PLAIN: Final = re.compile(r"""[^'"$\\`}/]*""")
"""Characters that have no special meaning anywhere."""
_MODIFIERS: Final = "+-?"
_COMPILE_COST: Final = 32
"""What one character of a pattern takes from the budget."""

Piece = tuple[str, bool]
"""Text, and whether it is kept in one word, for it was quoted."""


class Budget:
    """Bounds the memory and CPU time of one Dockerfile: a short one can expand to gigabytes."""

    def __init__(self) -> None:
        self._left = BUDGET_CHARACTERS

    def spend(self, characters: int) -> None:
        """Raises InvalidInputError: the budget is used up."""
        self._left -= characters
        if self._left < 0:
            raise InvalidInputError(
                f"the Dockerfile expands to more than {BUDGET_CHARACTERS} characters",
                hint="keep large values in files, not in variables",
            )


def expand(
    text: str, variables: Mapping[str, str], *, escape: str = "\\", budget: Budget | None = None
) -> str:
    """One word with its variables replaced, and without its quotes.

    Raises:
        InvalidInputError: a quote or brace has no end, a substitution is wrong, or ``${name:?}`` finds nothing.
    """
    pieces = _Expansion(text, variables, escape, budget or Budget()).pieces()
    return _joined(piece for piece, _ in pieces)


def expand_words(
    text: str, variables: Mapping[str, str], *, escape: str = "\\", budget: Budget | None = None
) -> tuple[str, ...]:
    """The words of a text; blanks in values of variables separate words, too, where they are not quoted.

    Raises:
        InvalidInputError: as of ``expand``.
    """
    words: list[list[str]] = []
    is_inside = False
    for piece, is_whole in _Expansion(text, variables, escape, budget or Budget()).pieces():
        parts = [piece] if is_whole else _BLANK.split(piece)
        for number, part in enumerate(parts):
            is_inside = is_inside and number == 0
            if is_inside:
                words[-1].append(part)
            elif part or is_whole:
                words.append([part])
                is_inside = True
    return tuple(map(_joined, words))


def _joined(pieces: Iterable[str]) -> str:
    found, size = [], 0
    for piece in pieces:
        size += len(piece)
        _check_size(size)
        found.append(piece)
    return "".join(found)


def _check_size(characters: int) -> None:
    if characters > RESULT_CHARACTERS_MAX:
        raise InvalidInputError(f"a word has more than {RESULT_CHARACTERS_MAX} characters")


class _Expansion:
    """Reads a text once from its beginning to its end."""

    def __init__(
        self, text: str, variables: Mapping[str, str], escape: str, budget: Budget
    ) -> None:
        self._text, self._variables, self._escape = text, variables, escape
        self._at = self._depth = 0
        self._budget = budget

    def pieces(self, end: str = "", *, keeps_escapes: bool = False) -> Iterator[Piece]:
        """The text up to a character, which is read as well; "" is the text's end."""
        while char := self._next():
            if char == end:
                return
            if char == "'":
                yield self._single_quoted(), True
            elif char == '"':
                yield _joined(self._double_quoted()), True
            elif char == "$":
                yield self._variable(), False
            elif char == self._escape:
                yield (char if keeps_escapes else "") + self._next(), True
            else:
                yield char + self._plain(), False
        if end:
            raise InvalidInputError(f"syntax error: missing {end!r} in {self._text!r}")

    def _next(self) -> str:
        """The next character; "" at the end."""
        char = self._peek()
        self._at += 1
        return char

    def _plain(self) -> str:
        """The characters up to the next one that may have a special meaning."""
        match = _PLAIN.match(self._text, self._at)
        found = match[0] if match else ""
        self._at += len(found)
        return found

    def _peek(self) -> str:
        return self._text[self._at : self._at + 1]

    def _single_quoted(self) -> str:
        end = self._text.find("'", self._at)
        if end < 0:
            raise InvalidInputError(f"unterminated single quote in {self._text!r}")
        inner, self._at = self._text[self._at : end], end + 1
        return inner

    def _double_quoted(self) -> Iterator[str]:
        while char := self._next():
            if char == '"':
                return
            if char == "$":
                yield self._variable()
            elif char == self._escape and self._peek() in ('"', "$", self._escape):
                yield self._next()
            else:
                yield char + self._plain()
        raise InvalidInputError(f"unterminated double quote in {self._text!r}")

    def _variable(self) -> str:
        if self._peek() != "{":
            name = self._name()
            return (self._value(name) or "") if name else "$"
        self._next()
        name = self._name()
        if not name:
            raise InvalidInputError(f"syntax error: bad substitution in {self._text!r}")
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise InvalidInputError(f"substitutions are nested more than {DEPTH_MAX} deep")
        value = self._substituted(name)
        self._depth -= 1
        return value

    def _value(self, name: str) -> str | None:
        value = self._variables.get(name)
        self._budget.spend(len(value or ""))
        return value

    def _name(self) -> str:
        match = _NAME.match(self._text, self._at)
        if match is None:
            return ""
        self._at = match.end()
        return match[0]

    def _substituted(self, name: str) -> str:
        value = self._value(name)
        match self._next():
            case "}":
                return value or ""
            case ":" if self._peek() and self._peek() in _MODIFIERS:
                return self._modified(name, value or None, self._next(), "empty")
            case modifier if modifier and modifier in _MODIFIERS:
                return self._modified(name, value, modifier, "unset")
            case "#":
                return self._without(value or "", "#")
            case "%":
                return self._without(value or "", "%")
            case "/":
                return self._replaced(value or "")
            case "":
                raise InvalidInputError(f"syntax error: missing '}}' in {self._text!r}")
            case other:
                raise InvalidInputError(
                    f"unsupported modifier ({other}) in substitution: {self._text!r}"
                )

    def _modified(self, name: str, value: str | None, modifier: str, state: str) -> str:
        """``value`` is None where the word after the modifier counts for an absent one."""
        word = self._until("}")
        if modifier == "+":
            return "" if value is None else word
        if value is not None:
            return value
        if modifier == "?":
            raise InvalidInputError(f"{name}: {word or f'is not allowed to be {state}'}")
        return word

    def _until(self, end: str, *, keeps_escapes: bool = False) -> str:
        return _joined(piece for piece, _ in self.pieces(end, keeps_escapes=keeps_escapes))

    def _without(self, value: str, side: str) -> str:
        """``${name#pattern}`` and ``%``: without the shortest beginning or end; doubled, without the longest."""
        is_longest = self._peek() == side
        if is_longest:
            self._next()
        step = 1 if side == "#" else -1  # an end is the beginning of the reversed text
        text = value[::step]
        pattern = Wildcards(self._pattern("}", value)[::step])
        return text[pattern.end(text, is_longest=is_longest) or 0 :][::step]

    def _replaced(self, value: str) -> str:
        """``${name/pattern/text}``; with two slashes, each place."""
        is_all = self._peek() == "/"
        if is_all:
            self._next()
        pattern = Wildcards(self._pattern("/", value))
        text = self._until("}")
        if not pattern.has_star:
            parts = pattern.first.split(value, maxsplit=0 if is_all else 1)
            _check_size(len(text) * (len(parts) - 1))
            self._budget.spend(len(text) * (len(parts) - 1))
            return text.join(parts)
        first = pattern.first.search(value)  # the longest match leaves no room for a second one
        end = pattern.end(value, first.start(), is_longest=True) if first else None
        return (
            value if first is None or end is None else value[: first.start()] + text + value[end:]
        )

    def _pattern(self, end: str, value: str) -> list[str]:
        """The tokens of a shell pattern: ``*`` and ``?`` are wildcards unless they are escaped."""
        pattern = self._until(end, keeps_escapes=True)
        if len(pattern) > PATTERN_CHARACTERS_MAX or len(pattern) * len(value) > MATCH_STEPS_MAX:
            raise InvalidInputError(
                f"a pattern of {len(pattern)} characters is too long for a value of {len(value)}"
            )
        self._budget.spend(len(pattern) * _COMPILE_COST)
        wild = {"*": STAR, "?": "."}
        parts = re.findall(r"\\?.", pattern, re.DOTALL)
        return [wild.get(part) or re.escape(part[-1]) for part in parts]
