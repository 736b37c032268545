"""Who hears of what, after some have changed their minds."""

from collections.abc import Sequence

import pytest

from manager.cluster.subscriptions import Subscriptions

Changes = Sequence[tuple[str, str]]
"""Who, and the things by their letters."""
CASES: dict[str, tuple[Changes, str, list[str]]] = {
    "nobody of what nobody asked for": ([("one", "a")], "b", []),
    "all who are interested, in their order": ([("two", "a"), ("one", "ab")], "a", ["two", "one"]),
    "each once": ([("one", "ab"), ("two", "b")], "ab", ["one", "two"]),
    "not of what was before": ([("one", "ab"), ("one", "bc")], "a", []),
    "of what stays": ([("one", "ab"), ("two", "b"), ("one", "bc")], "b", ["one", "two"]),
    "nobody who has left": ([("one", "ab"), ("two", "b"), ("one", "")], "ab", ["two"]),
    "whoever has come back": ([("one", "a"), ("one", ""), ("one", "a")], "a", ["one"]),
}


@pytest.mark.parametrize("name", CASES)
def test_who_hears(name: str) -> None:
    changes, things, expected = CASES[name]
    interests: Subscriptions[str] = Subscriptions()
    for who, letters in changes:
        interests.change(who, frozenset(letters))
    assert list(interests.in_any(things)) == expected


def test_nothing_is_left_of_who_has_left() -> None:
    interests: Subscriptions[str] = Subscriptions()
    interests.change("one", frozenset("ab"))
    interests.change("one", frozenset())
    assert vars(interests) == vars(Subscriptions())
