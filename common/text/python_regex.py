"""Regular expressions in Python's syntax, matched by backtracking with a step limit.

Release 0.1.0 accepted lookarounds and backreferences, which RE2 lacks. ``re`` has no limit, so it only parses the
pattern and matches single characters here.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from re import _compiler, _parser  # type: ignore[attr-defined]  # re has no public parser
from typing import Any, Final

STEPS_MAX: Final = 40_000
"""For all texts of one search together."""
_ITEMS_PER_STEP: Final = 8

_Groups = Mapping[int, tuple[int, int]]
_Match = tuple[int, _Groups]
"""The end of a match, and the spans of its groups."""
_Rest = Callable[[int, _Groups], _Match | None]
"""Matches the rest of the pattern from a position."""


class _StepLimitError(Exception):
    """The search has used all of its steps."""


def matching(pattern: str, texts: Sequence[str]) -> tuple[list[str], bool]:
    """The texts that contain a match, and whether all were searched within the limit.

    Raises:
        ValueError: the pattern is invalid.
    """
    found: list[str] = []
    try:
        search = _Search(_parser.parse(pattern))
        for text in texts:
            if search.finds(text):
                found.append(text)  # noqa: PERF401 - kept if a later text raises
    except (_StepLimitError, RecursionError):
        return found, False
    except (re.error, OverflowError) as error:
        raise ValueError(str(error)) from None
    return found, True


def _done(at: int, groups: _Groups) -> _Match:
    return at, groups


class _Search:
    """Compiles a parsed pattern to functions, each of which calls the one for the rest of the pattern."""

    def __init__(self, parsed: Any) -> None:  # noqa: ANN401 - untyped in re
        self._text, self._steps = "", 0
        self._match = self._sequence(parsed, parsed.state.flags, _done)

    def finds(self, text: str) -> bool:
        self._text = text
        return any(self._match(start, {}) for start in range(len(text) + 1))

    def _step(self, count: int = 1) -> None:
        self._steps += count
        if self._steps > STEPS_MAX:
            raise _StepLimitError

    def _sequence(self, nodes: Any, flags: int, rest: _Rest) -> _Rest:  # noqa: ANN401
        for node in reversed(nodes):
            rest = self._node(node, flags, rest)

        def counted(at: int, groups: _Groups) -> _Match | None:
            self._step(1 + len(groups) // _ITEMS_PER_STEP)  # they are copied
            return rest(at, groups)

        return counted

    def _node(self, node: Any, flags: int, rest: _Rest) -> _Rest:  # noqa: ANN401
        kind, value = node
        match kind.name:
            case "BRANCH":
                options = [self._sequence(option, flags, rest) for option in value[1]]
                return lambda at, groups: next(
                    filter(None, (option(at, groups) for option in options)), None
                )
            case "GROUPREF_EXISTS":
                yes, no = (self._sequence(option or (), flags, rest) for option in value[1:])
                return lambda at, groups: (yes if value[0] in groups else no)(at, groups)
            case "SUBPATTERN":
                return self._group(value, flags, rest)
            case "MAX_REPEAT" | "MIN_REPEAT":
                return self._repeat(value, flags, rest, is_greedy=kind.name == "MAX_REPEAT")
            case _:
                return self._once(self._atom(node, flags), rest)

    def _once(self, atom: _Rest, rest: _Rest) -> _Rest:
        def match(at: int, groups: _Groups) -> _Match | None:
            self._step()
            found = atom(at, groups)
            return found and rest(*found)

        return match

    def _atom(self, node: Any, flags: int) -> _Rest:  # noqa: ANN401
        """A node that matches in at most one way."""
        kind, value = node
        match kind.name:
            case "ATOMIC_GROUP":
                return self._sequence(value, flags, _done)
            case "POSSESSIVE_REPEAT":
                return self._repeat(value, flags, _done, is_greedy=True)
            case "ASSERT" | "ASSERT_NOT":
                return self._lookaround(value, flags, is_positive=kind.name == "ASSERT")
            case "GROUPREF":
                return self._backreference(value, ignores_case=bool(flags & re.IGNORECASE))
            case _:  # a character or an anchor
                ranges = (
                    (span for one, span in value if one.name == "RANGE")
                    if kind.name == "IN"
                    else ()
                )
                # Compiling a range visits each of its characters in the first plane.
                self._step(
                    sum(min(last - first, 0xFFFF) for first, last in ranges) // _ITEMS_PER_STEP
                )
                leaf = _compiler.compile(_parser.SubPattern(_parser.State(), [node]), flags)
                return lambda at, groups: (
                    (found := leaf.match(self._text, at)) and (found.end(), groups)
                )

    def _group(self, value: Any, flags: int, rest: _Rest) -> _Rest:  # noqa: ANN401
        number, added, removed, nodes = value
        if added & _parser.TYPE_FLAGS:
            flags &= ~_parser.TYPE_FLAGS
        flags = (flags | added) & ~removed
        if number is None:
            return self._sequence(nodes, flags, rest)
        # An open group is stored under its negated number.
        body = self._sequence(
            nodes, flags, lambda at, groups: rest(at, {**groups, number: (groups[-number][0], at)})
        )
        return lambda at, groups: body(at, {**groups, -number: (at, at)})

    def _repeat(self, value: Any, flags: int, rest: _Rest, *, is_greedy: bool) -> _Rest:  # noqa: ANN401
        least, most, nodes = value
        key = -id(value)  # of its count and its last start, among the groups

        def attempt(at: int, groups: _Groups) -> _Match | None:
            count, start = groups[key]
            if count >= least and not is_greedy and (found := rest(at, groups)):
                return found
            may_repeat = count < least or (count < most and at != start)
            found = body(at, {**groups, key: (count + 1, at)}) if may_repeat else None
            return found or (rest(at, groups) if count >= least and is_greedy else None)

        body = self._sequence(nodes, flags, attempt)
        return lambda at, groups: attempt(at, {**groups, key: (0, -1)})

    def _lookaround(self, value: Any, flags: int, *, is_positive: bool) -> _Rest:  # noqa: ANN401
        direction, nodes = value
        body = self._sequence(nodes, flags, _done)
        behind, longest = nodes.getwidth() if direction < 0 else (0, 0)
        if behind != longest:
            raise ValueError("look-behind requires fixed-width pattern")

        def match(at: int, groups: _Groups) -> _Match | None:
            found = body(at - behind, groups) if at >= behind else None
            if is_positive:
                return found and (at, found[1])
            return None if found else (at, groups)

        return match

    def _backreference(self, number: int, *, ignores_case: bool) -> _Rest:
        def match(at: int, groups: _Groups) -> _Match | None:
            if number not in groups:
                return None
            start, end = groups[number]
            self._step(end - start)
            wanted, found = self._text[start:end], self._text[at : at + end - start]
            is_equal = wanted.lower() == found.lower() if ignores_case else wanted == found
            return (at + len(found), groups) if is_equal else None

        return match
