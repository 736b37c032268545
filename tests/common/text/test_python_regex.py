import re
from itertools import product

import pytest

from common.text.python_regex import STEPS_MAX, matching
from tests.support.steps import steps

PATTERNS = [
    r"^(?!ab)", r"^(?!.*b).*_$", r"a(?=b|_)", r"(?<=a)b", r"(?<!a|_)b+\Z", r"(a|b)\1", r"(?i)(a)\1",
    r"^(?P<x>.+)_(?P=x)$", r"^(a)?(?(1)b|_)", r"^a*+a", r"^(?>a|ab)_", r"^(a*)*b(?!.)", r"^(?:a|){2,3}?b",
    r"^(?:(?:ab?){2})+$", r"(?i:A)(?!)|\bb", r"(?x) ^ [^\W_] {,2} (?<! b) $",
]  # fmt: skip
TEXTS = ["".join(letters) for size in range(5) for letters in product("abA_", repeat=size)]


@pytest.mark.parametrize("pattern", PATTERNS)
def test_it_matches_what_python_matches(pattern: str) -> None:
    assert matching(pattern, TEXTS) == ([text for text in TEXTS if re.search(pattern, text)], True)


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        (r"(?=a)(a+)+$", "a" * 60 + "!"),
        (r"(?=a).*!", "a" * 1_000_000),
        (r"(?=a)(?:(?:){9999}){9999}!", "a"),
        (r"(?=a)" + "(|)" * 80 + "!", "a"),
    ],
    ids=["exponential", "a long text", "empty repeats", "empty branches"],
)
def test_a_slow_search_ends_with_what_it_has_found(pattern: str, text: str) -> None:
    found = []
    assert (
        steps(lambda: found.append(matching(f"^x|{pattern}", ["x", text, "xx"]))) < 150 * STEPS_MAX
    )
    assert found == [(["x"], False)]


def test_an_invalid_pattern_is_refused() -> None:
    with pytest.raises(ValueError, match="fixed-width"):
        matching("(?<=a+)b", [])


def test_compiling_counts_toward_the_limit() -> None:
    assert matching("(?=a)" + "[\0-\uffff]?" * 40, ["a"]) == ([], False)
