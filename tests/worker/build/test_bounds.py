"""A Dockerfile costs time and memory in proportion to its size, or is refused."""

import fnmatch
import re
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.errors import InvalidInputError
from worker.build.dockerfile.parser import parse_dockerfile
from worker.build.dockerfile.wildcards import STAR, Wildcards
from worker.build.dockerfile.words import expand
from worker.build.image_config import check_entries, encoded
from worker.build.stage_state import StageState

LARGE = "ENV a=aaaaaaaaaaaaaaaa\n" + "ENV a=$a$a\n" * 15
"""Half a mebibyte in ``a``."""


def followed(text: str, state: StageState | None = None) -> StageState:
    state = state or StageState({}, {}, {})
    for instruction in parse_dockerfile(f"FROM x\n{text}".encode()).stages[0].instructions:
        state.follow(instruction)
    return state


@pytest.mark.parametrize("keyword", ["ENV", "ARG", "LABEL"])
def test_an_instruction_copies_nothing_of_those_before_it(keyword: str) -> None:
    state = followed(f"{keyword} " + " ".join(f"k{number}=v" for number in range(5000)))
    tracemalloc.start()
    try:
        followed(f"{keyword} k1=$k2", state)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5000 * 8


REFUSED = {
    "a large value in many variables": (LARGE + "ENV b=$a\n" * 100, "expands to more than"),
    "a large value many times in a word": (LARGE + "ENV b=" + "$a" * 10_000, "a word has more"),
    "a large replacement": (LARGE + "ENV b=${a//a/$a}", "a word has more"),
    "a long pattern for a large value": (LARGE + "ENV b=${a#" + "?" * 50 + "}", "too long for"),
    "a large argument in many commands": (
        LARGE + "ARG b=$a\n" + "RUN x\n" * 100,
        "expands to more than",
    ),
    "a large environment": (
        LARGE + "".join(f"ENV v{number}=$a\n" for number in range(9)) + "RUN x",
        "the command and its variables",
    ),
    "many variables": (
        "ENV " + " ".join(f"k{number}=" for number in range(20_001)),
        "more than 20000 variables",
    ),
    "a directory that grows": ("WORKDIR abcdefghi\n" * 500, "a path has more than"),
    "a large source": (LARGE + "COPY $a /", "a path or option has more than"),
    "many sources": ("COPY " + "a " * 10_001 + "/", "more than 10000 sources"),
    "many flags": ("RUN " + "--mount=target=/a " * 1001 + "x", "more than 1000 flags"),
    "a long instruction": ("RUN " + "x" * 2**20, "the instruction has more than"),
    "a large file": ("#" * 2**22, "larger than 4194304 bytes"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_refuses(case: str) -> None:
    text, why = REFUSED[case]
    with pytest.raises(InvalidInputError, match=why):
        followed(text)


def test_a_dockerfile_may_have_four_mebibytes() -> None:
    text = b"FROM x\n#".ljust(4 * 2**20, b"#")
    assert len(parse_dockerfile(text).stages) == 1


def test_a_config_that_no_node_would_load_is_refused() -> None:
    with pytest.raises(InvalidInputError, match="larger than 4194304 bytes"):
        encoded({"Env": ["a" * 2**20] * 4})
    with pytest.raises(InvalidInputError, match="more than 100000 labels"):
        check_entries({"Cmd": ["a"] * 100_001})


@pytest.mark.parametrize("form", ["${v#%s}", "${v%%%%%s}", "${v/%s/x}"])
def test_patterns_do_not_backtrack(form: str) -> None:
    """As one regular expression this would never end."""
    assert expand(form % ("*a" * 30 + "b*a"), {"v": "a" * 5000}) == "a" * 5000


@given(st.text("ab*?", max_size=6), st.text("ab", max_size=8))
def test_wildcards_find_the_shortest_and_the_longest_match(pattern: str, text: str) -> None:
    wildcards = Wildcards({"*": STAR, "?": "."}.get(one, re.escape(one)) for one in pattern)
    ends = [end for end in range(len(text) + 1) if fnmatch.fnmatchcase(text[:end], pattern)]
    assert wildcards.end(text, is_longest=False) == min(ends, default=None)
    assert wildcards.end(text, is_longest=True) == max(ends, default=None)
