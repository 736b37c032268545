"""What a ``.dockerignore`` leaves out."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.errors import InvalidInputError
from common.images.dockerignore import IgnoreRules, parse_dockerignore
from tests.support.regex_steps import CountedPattern, RegexSteps

FILES = (
    "README.md",
    "a.txt",
    "docs/README.md",
    "docs/a.md",
    "docs/api/README.md",
    "docs/api/b.txt",
    "src/a.c",
    "src/build/a.o",
    "temp1",
    "temp22",
)
"""A context; each case names what is left of it."""
CASES = {
    "nothing is left out": ("# *\n\n", FILES),
    "a file": ("a.txt", [name for name in FILES if name != "a.txt"]),
    "a directory": ("/docs/", [name for name in FILES if not name.startswith("docs")]),
    "names of the first level alone": ("*.md", [name for name in FILES if name != "README.md"]),
    "of the second": (
        "*/*.md",
        [name for name in FILES if name not in ("docs/README.md", "docs/a.md")],
    ),
    "of each level": ("**/*.md", [name for name in FILES if not name.endswith(".md")]),
    "one character": ("temp?", [name for name in FILES if name != "temp1"]),
    "one of a class": ("temp[0-9]\n[^a-z].txt", [name for name in FILES if name != "temp1"]),
    "an exception": ("**\n!src/*.c\n", ["src/a.c"]),
    "the last one decides": (
        "*.md\n!README.md\nREADME.*",
        [name for name in FILES if name != "README.md"],
    ),
    "an exception in a directory that is left out": (
        "docs\n!docs/api",
        [name for name in FILES if name not in ("docs/README.md", "docs/a.md")],
    ),
    "any directories in between": (
        "docs/**/README.md",
        [name for name in FILES if name not in ("docs/README.md", "docs/api/README.md")],
    ),
    "all below": ("docs/**", [name for name in FILES if not name.startswith("docs")]),
    "not as one would write it": (
        "./docs/../src//build",
        [name for name in FILES if not name.startswith("src/build")],
    ),
    "a suffix": ("**.md", [name for name in FILES if not name.endswith(".md")]),
    "an exception with a leading slash": ("*\n!/a.txt\n! ./temp1", ["a.txt", "temp1"]),
    "an exception for a directory that was not excluded changes nothing": (
        "**/*.md\n!docs",
        [name for name in FILES if not name.endswith(".md")],
    ),
    "the root itself does not count": (".\n/", FILES),
    "a star that is meant": ("\\*.md", FILES),
    "as Windows saves it": (
        "\ufeff*.md\r\ntemp*\r\n",
        [name for name in FILES if name not in ("README.md", "temp1", "temp22")],
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_what_is_left(name):
    text, expected = CASES[name]
    rules = parse_dockerignore(text.encode())
    assert list(expected) == [path for path in FILES if not rules.ignores(path)]


FAULTS = {
    "!": "invalid pattern in .dockerignore: '!' is an empty exception",
    "a[b": "invalid pattern in .dockerignore: 'a[b': missing closing bracket",
    "a**b**c**d": "invalid pattern in .dockerignore: 'a**b**c**d': too many ** wildcards next to other characters",
    "a" * 5000: "a pattern in .dockerignore is longer than 4096 characters",
}


@pytest.mark.parametrize("pattern", FAULTS)
def test_fault(pattern):
    with pytest.raises(InvalidInputError) as error:
        IgnoreRules([pattern])
    assert FAULTS[pattern] == error.value.message


def test_a_directory_may_be_skipped_unless_an_exception_is_below():
    rules = IgnoreRules(["node_modules", "docs", "!docs/api/*.txt"])
    assert rules.ignores_all_below("node_modules")
    assert not rules.ignores_all_below("docs")
    assert not rules.ignores_all_below("docs/api")
    assert rules.ignores_all_below("docs/other")
    assert not IgnoreRules(["*", "!**/x"]).ignores_all_below("docs")


def test_clients_get_the_patterns_in_normal_form():
    rules = parse_dockerignore(b"\xef\xbb\xbf/.env\r\n# note\r\n! /app/\r\n./a/../b//c\n/\n")
    assert rules.patterns == [".env", "!app", "b/c"]


def test_exceptions_for_files_that_clients_list_and_do_not_open():
    rules = IgnoreRules(["a", "!a/b*", "a"])
    assert rules.exceptions_to_open(["a", "a/b[1]", "a/b[1]/c", "d"]) == [r"!a/b\[1\]"]
    assert IgnoreRules(["a", "!a/b"]).exceptions_to_open(["a", "a/b"]) == []


@pytest.mark.parametrize("pattern", ["**/a/" * 10 + "b", "*a" * 20 + "b", "**/*a*a*a*/" * 4 + "b"])
@pytest.mark.parametrize("path", ["a/" * 100 + "c", "/".join(["a" * 40] * 5)], ids=["deep", "long"])
def test_matching_costs_no_more_than_the_pattern_length_times_the_path_length(pattern, path):
    steps = RegexSteps(limit=len(pattern) * len(path))
    rules = IgnoreRules([pattern])
    rules._rules = [
        replace(rule, at_or_below=CountedPattern(rule.at_or_below, steps)) for rule in rules._rules
    ]
    assert not rules.ignores(path)
    assert steps.count > 0


NAMES = st.lists(st.sampled_from(["a", "b", "ab", "ba.c"]), min_size=1, max_size=4).map("/".join)
PATTERNS = st.lists(
    st.sampled_from(["a", "b", "*", "?", "a*", "*b", "**", "a*b*", "[ab]", "ba.c"]),
    min_size=1,
    max_size=4,
).map("/".join)


@given(PATTERNS, NAMES)
def test_patterns_mean_what_their_parts_mean(pattern, name):
    expected = any(
        _fits(pattern.split("/"), name.split("/")[:size]) for size in range(1, name.count("/") + 2)
    )
    assert expected == IgnoreRules([pattern]).ignores(name)


def _fits(patterns, names):
    if not patterns:
        return not names
    if patterns[0] == "**":
        if len(patterns) == 1:
            return bool(names)
        return any(_fits(patterns[1:], names[skipped:]) for skipped in range(len(names) + 1))
    return bool(names) and _fits_one(patterns[0], names[0]) and _fits(patterns[1:], names[1:])


def _fits_one(pattern, name):
    if not pattern:
        return not name
    if pattern[0] == "*":
        return any(_fits_one(pattern[1:], name[skipped:]) for skipped in range(len(name) + 1))
    if pattern.startswith("[ab]"):
        return name[:1] in ("a", "b") and _fits_one(pattern[4:], name[1:])
    return bool(name) and pattern[0] in ("?", name[0]) and _fits_one(pattern[1:], name[1:])
