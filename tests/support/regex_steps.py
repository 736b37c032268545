"""Counts the steps of regular expressions, which run in C where ``steps`` cannot see them.

A small backtracking matcher runs the parsed pattern in the same order as ``re``, without its shortcuts. Every result is
compared with that of ``re``.
"""

import re
from collections.abc import Callable, Iterator
from itertools import chain, islice
from re import _compiler, _parser  # type: ignore[attr-defined]
from types import ModuleType
from typing import Any

import pytest

_Groups = dict[int, tuple[int, int]]
_Ends = Iterator[tuple[int, _Groups]]


class RegexSteps:
    """Adds up the steps of the patterns that it wraps, and fails as soon as they exceed ``limit``."""

    def __init__(self, limit: int) -> None:
        self.count, self._limit = 0, limit

    def watch(self, module: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
        """Wraps all compiled patterns among a module's globals."""
        for name, value in list(vars(module).items()):
            if isinstance(value, re.Pattern):
                monkeypatch.setattr(module, name, CountedPattern(value, self))

    def step(self) -> None:
        self.count += 1
        assert self.count <= self._limit, f"more than {self._limit} regex steps"


class CountedPattern:
    """Stands in for a compiled pattern."""

    def __init__(self, pattern: re.Pattern[str], steps: RegexSteps) -> None:
        self._pattern, self._steps = pattern, steps
        self._tree = _parser.parse(pattern.pattern, pattern.flags)
        self._leaves: dict[int, Callable[[str, int], re.Match[str] | None]] = {}

    def match(self, text: str, start: int = 0) -> re.Match[str] | None:
        end = next((end for end, _ in self._sequence(self._tree.data, text, start, {})), None)
        found = self._pattern.match(text, start)
        assert end == (found.end() if found else None)
        return found

    def fullmatch(self, text: str) -> re.Match[str] | None:
        fits = any(end == len(text) for end, _ in self._sequence(self._tree.data, text, 0, {}))
        found = self._pattern.fullmatch(text)
        assert fits == bool(found)
        return found

    def finditer(self, text: str) -> Iterator[re.Match[str]]:
        start = 0
        while start <= len(text):
            found = self.match(text, start)
            if found:
                yield found
            start = max(start + 1, found.end() if found else 0)

    def search(self, text: str) -> re.Match[str] | None:
        return next(self.finditer(text), None)

    def sub(self, replacement: str, text: str) -> str:
        list(self.finditer(text))
        return self._pattern.sub(replacement, text)

    def _sequence(self, nodes: list[Any], text: str, start: int, groups: _Groups) -> _Ends:
        """Every way in which the nodes match at ``start``, best first."""
        stack: list[_Ends] = [iter([(start, groups)])]
        while stack:
            state = next(stack[-1], None)
            if state is None:
                stack.pop()
            elif len(stack) > len(nodes):
                yield state
            else:
                stack.append(self._node(nodes[len(stack) - 1], text, *state))

    def _node(self, node: Any, text: str, start: int, groups: _Groups) -> _Ends:
        self._steps.step()
        match str(node[0]), node[1]:
            case "BRANCH", (_, branches):
                ends = (self._sequence(one.data, text, start, groups) for one in branches)
                yield from chain.from_iterable(ends)
            case "SUBPATTERN", (number, 0, 0, inner):
                for end, found in self._sequence(inner.data, text, start, groups):
                    yield end, {**found, number: (start, end)}
            case "MAX_REPEAT" | "MIN_REPEAT", _:
                yield from self._repeat(node, text, start, groups)
            case "ATOMIC_GROUP", inner:
                yield from islice(self._sequence(inner.data, text, start, groups), 1)
            case "ASSERT", (1, inner):
                for _, found in islice(self._sequence(inner.data, text, start, groups), 1):
                    yield start, found
            case _:
                end = self._end_of_leaf(node, text, start, groups)
                if end is not None:
                    yield end, groups

    def _end_of_leaf(self, node: Any, text: str, start: int, groups: _Groups) -> int | None:
        if str(node[0]) == "GROUPREF":
            captured = text[slice(*groups[node[1]])]
            return start + len(captured) if text.startswith(captured, start) else None
        assert str(node[0]) in ("LITERAL", "NOT_LITERAL", "ANY", "IN", "AT"), f"unsupported: {node}"
        if id(node) not in self._leaves:
            leaf = _parser.SubPattern(self._tree.state, [node])
            self._leaves[id(node)] = _compiler.compile(leaf, self._pattern.flags).match
        found = self._leaves[id(node)](text, start)
        return found.end() if found else None

    def _repeat(self, node: Any, text: str, start: int, groups: _Groups) -> _Ends:
        is_lazy, (least, most, inner) = str(node[0]) == "MIN_REPEAT", node[1]
        stack: list[tuple[tuple[int, _Groups], _Ends]] = []
        state: tuple[int, _Groups] | None = (start, groups)
        while state or stack:
            if state:
                if is_lazy and len(stack) >= least:
                    yield state
                more = self._sequence(inner.data, text, *state) if len(stack) < most else iter(())
                stack.append((state, more))
            else:
                exhausted, _ = stack.pop()
                if not is_lazy and len(stack) >= least:
                    yield exhausted
            state = next(stack[-1][1], None) if stack else None
