"""The filter ``name`` takes patterns as docker's does, and matches them in linear time."""

import pytest

from common.engine_api.filters import Filters, name_filter
from common.errors import InvalidInputError
from common.text.regex import CHARACTERS_MAX

NAMES = ("web", "web-2", "my.web", "db")


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("web", ["web", "web-2", "my.web"]),
        ("^web$", ["web"]),
        ("^(web|db)$", ["web", "db"]),
        ("web-[0-9]+", ["web-2"]),
        (".*b$", ["web", "my.web", "db"]),
        ("", list(NAMES)),
        ("no", []),
    ],
)
def test_a_pattern_is_looked_for_anywhere_in_the_name(pattern: str, found: list[str]) -> None:
    is_named = name_filter(Filters({"name": frozenset({pattern})}))

    assert [name for name in NAMES if is_named(name)] == found


def test_one_of_several_patterns_suffices_and_without_any_all_names_do() -> None:
    either = name_filter(Filters({"name": frozenset({"^db$", "^web$"})}))

    assert [name for name in NAMES if either(name)] == ["web", "db"]
    assert all(map(name_filter(Filters()), NAMES))


@pytest.mark.parametrize(
    "pattern",
    ["(", "[a", "*", "(?=a)b", r"(a)\1", r"\pL{1000}", "a" * (CHARACTERS_MAX + 1)],
    ids=lambda pattern: pattern[:10],
)
def test_an_invalid_or_oversized_pattern_is_refused(pattern: str) -> None:
    with pytest.raises(InvalidInputError, match="invalid filter 'name="):
        name_filter(Filters({"name": frozenset({pattern})}))


@pytest.mark.parametrize("pattern", ["(a+)+$", ".*.*.*.*.*.*x", "(a|a)" * 50 + "x"], ids=len)
def test_a_pattern_that_would_backtrack_for_years_is_matched(pattern: str) -> None:
    is_named = name_filter(Filters({"name": frozenset({pattern})}))

    assert not is_named("a" * 254 + "!")
    assert is_named("a" * 50 + "xa")
