"""Regular expressions from users: Go's syntax (RE2), matched in linear time.

Python's ``re`` backtracks and cannot be interrupted, so a pattern such as ``(a|a)*b`` would block the event loop.
"""

import re
from collections.abc import Callable, Collection
from typing import Final

CHARACTERS_MAX: Final = 4096
"""Of all patterns together."""
PROGRAM_BYTES_MAX: Final = 256 * 1024
"""RE2's memory limit. It bounds the size of the program, and so the matching time per character."""
_PLAIN: Final = re.compile(r"\^?(/\?)?[\w./-]{0,256}\$?", re.ASCII)
"""A name, as clients usually send it. It cannot backtrack, so RE2 need not be loaded."""


def matcher(patterns: Collection[str]) -> Callable[[str], bool]:
    """A predicate for texts that contain a match of any pattern.

    Raises:
        ValueError: a pattern is invalid, or they are too large.
    """
    if sum(map(len, patterns)) > CHARACTERS_MAX:
        raise ValueError(f"longer than {CHARACTERS_MAX} characters")
    if len(patterns) == 1 and _PLAIN.fullmatch(only := next(iter(patterns))):
        plain = re.compile(only)
        return lambda text: plain.search(text) is not None
    import re2  # noqa: PLC0415 - rarely needed

    options = re2.Options()
    options.max_mem, options.log_errors, options.never_capture = PROGRAM_BYTES_MAX, False, True
    joined = "|".join(f"(?:{pattern})" for pattern in patterns)
    try:
        found = re2.compile(joined if len(patterns) > 1 else "".join(patterns), options)
    except re2.error as error:
        reason = error.args[0]
        raise ValueError(
            reason.decode(errors="replace") if type(reason) is bytes else reason
        ) from None
    re2.purge()  # its cache would keep 128 programs
    return lambda text: found.search(text.encode(errors="replace")) is not None
