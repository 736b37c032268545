"""Strips escape sequences and control characters from untrusted text before it is printed to a terminal."""

import re
from typing import Final

_ESCAPES: Final = (
    r"(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]"  # colours, cursor movements
    r"|(?:\x1b[\]PX^_]|[\x90\x98\x9d-\x9f])[^\x07\x1b\x9c]*(?:\x07|\x1b\\|\x9c)?"  # titles, links, device commands
    r"|\x1b[ -/]*[0-~]?"
)
_CONTROLS: Final = r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
"""All but tabs and ends of lines; also what turns the direction of writing."""
_BREAKS: Final = r"[\t\n\v\f\r\x1c-\x1e\x85\u2028\u2029]+"


def plain(text: str) -> str:
    """The text without escape sequences and control characters."""
    if text.replace("\n", "").isprintable():  # nearly always, and then no pattern is compiled
        return text
    return re.sub(_CONTROLS, "", re.sub(_ESCAPES, "", text))


def one_line(text: str) -> str:
    """The same on one line: tabs and ends of lines become blanks."""
    return text if text.isprintable() else plain(re.sub(_BREAKS, " ", text))


def escaped(text: str) -> str:
    """The text on one line, with backslash escapes for control characters: a file's name must stay recognizable."""
    if text.isprintable():
        return text
    return re.sub(f"{_CONTROLS}|{_BREAKS}", lambda found: ascii(found[0])[1:-1], text)
