import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.text.plain_text import plain

TEXTS = {
    "colours": ("\x1b[1;31mred\x1b[0m", "red"),
    "a moved cursor": ("a\x1b[2K\x1b[1Ab\rc", "abc"),
    "a window's title": ("\x1b]0;owned\x07x", "x"),
    "a link": ("\x1b]8;;http://x\x1b\\text\x1b]8;;\x1b\\", "text"),
    "escapes of eight bits": ("\x9b31mred\x9d0;t\x9cx", "redx"),
    "an escape without an end": ("a\x1b", "a"),
    "a reset": ("\x1bca", "a"),
    "bells and backspaces": ("a\x07\x08b\x7f", "ab"),
    "text that turns round": ("a\u202eb\u2066c", "abc"),
    "what is text": ("é\t1\n2 — „x“ 漢", "é\t1\n2 — „x“ 漢"),
}


@pytest.mark.parametrize(("text", "expected"), TEXTS.values(), ids=TEXTS)
def test_a_terminal_has_nothing_to_obey(text: str, expected: str) -> None:
    assert plain(text) == expected


@given(st.text(alphabet=st.sampled_from("\x1b[]m;0\\\x07\x9b\x9c\rab\n")))
def test_no_control_character_is_left(text: str) -> None:
    assert not set(plain(text)) & set("\x1b\x07\x9b\x9c\r")
