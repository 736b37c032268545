"""Words with variables, quotes and escapes."""

import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.errors import InvalidInputError
from worker.build.dockerfile.words import expand, expand_words

VARIABLES = {"a": "x", "b": "y z", "empty": "", "path": "/usr/lib/lib.so.1", "star": "*"}

WORDS = {
    "plain": ("abc", "abc"),
    "a variable": ("$a-${a}", "x-x"),
    "one that is not set": ("[$none${none}]", "[]"),
    "a dollar alone": ("5$ $", "5$ $"),
    "single quotes keep all": ("'$a \\n'", "$a \\n"),
    "double quotes": ('"$a \\$a \\" \\n"', 'x $a " \\n'),
    "escapes": ("\\$a\\ \\n", "$a n"),
    "an escape at the end": ("a\\", "a"),
    "a default": ("${none:-d} ${empty:-d} ${empty-d} ${a:-d}", "d d  x"),
    "an alternative": ("${a:+d} ${none:+d} ${empty:+d} ${empty+d}", "d   d"),
    "one in another": ("${none:-${empty:-${a}}}", "x"),
    "a default with quotes": ("${none:-'}'}", "}"),
    "without a beginning": ("${path#*/} ${path##*/}", "usr/lib/lib.so.1 lib.so.1"),
    "without an end": ("${path%.*} ${path%%.*}", "/usr/lib/lib.so /usr/lib/lib"),
    "replaced": ("${path/lib/LIB} ${path//lib/LIB}", "/usr/LIB/lib.so.1 /usr/LIB/LIB.so.1"),
    "a pattern that is escaped": ("${star#\\*}|${path#\\*}", "|/usr/lib/lib.so.1"),
}


@pytest.mark.parametrize("name", WORDS)
def test_word(name):
    text, expected = WORDS[name]
    assert expected == expand(text, VARIABLES)


FAULTS = {
    "a quote": ("'a", 'unterminated single quote in "\'a"'),
    "a double quote": ('"a', "unterminated double quote in '\"a'"),
    "a brace": ("${a", "syntax error: missing '}' in '${a'"),
    "a brace after a default": ("${a:-b", "syntax error: missing '}' in '${a:-b'"),
    "no name": ("${}", "syntax error: bad substitution in '${}'"),
    "an unknown modifier": ("${a^}", "unsupported modifier (^) in substitution: '${a^}'"),
    "a variable that is needed": ("${none:?}", "none: is not allowed to be empty"),
    "a variable that is needed, with a reason": ("${none?give it}", "none: give it"),
    "too many in each other": (
        "${n:-" * 40 + "}" * 40,
        "substitutions are nested more than 32 deep",
    ),
}


@pytest.mark.parametrize("name", FAULTS)
def test_fault(name):
    text, expected = FAULTS[name]
    with pytest.raises(InvalidInputError) as error:
        expand(text, VARIABLES)
    assert expected == error.value.message


def test_a_variable_that_doubles_itself_is_bounded():
    value = "x" * 1000
    with pytest.raises(InvalidInputError, match="more than 1048576 characters"):
        expand("$v" * 2000, {"v": value})


SEVERAL = {
    "words": ("a  b", ("a", "b")),
    "the value of a variable": ("1${b}2 $b", ("1y", "z2", "y", "z")),
    "not with quotes": ("\"$b\" '$b' a\\ b", ("y z", "$b", "a b")),
    "an empty word": ('"" $empty', ("",)),
}


@pytest.mark.parametrize("name", SEVERAL)
def test_words(name):
    text, expected = SEVERAL[name]
    assert expected == expand_words(text, VARIABLES)


def test_a_backtick_escapes_where_the_file_says_so():
    assert expand("c:\\x `$a", VARIABLES, escape="`") == "c:\\x $a"


PARTS = [
    "a",
    "lib",
    "/",
    "$a",
    "${b}",
    "${none}",
    "${none:-d}",
    "${a:+e}",
    "${empty-f}",
    "'$a '",
    '"$b"',
    "\\$",
    "\\\\",
]


@given(
    st.lists(
        st.sampled_from([*PARTS, "${path%.*}", "${path##*/}", "${path/lib/x}"]), max_size=8
    ).map("".join)
)
def test_words_are_those_of_a_shell(text):
    """Without splitting, as in an assignment."""
    script = f'v={text}; printf %s "$v"'
    shell = subprocess.run(
        ["bash", "-c", script], env=VARIABLES, capture_output=True, text=True, check=True
    )
    assert shell.stdout == expand(text, VARIABLES)
