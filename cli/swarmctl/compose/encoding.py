"""The text of a file as people and their editors save it: UTF-8, or UTF-16 as PowerShell's ``>`` writes it."""

from typing import Final

from cli.swarmctl.compose.faults import Fault, FaultyFileError, Place

_UTF16_MARKS: Final = (b"\xff\xfe", b"\xfe\xff")


def text_of(content: bytes, file: str) -> str:
    """The text, with a line feed at the end of each line.

    Raises:
        FaultyFileError: it is of another encoding.
    """
    is_wide = content.startswith(_UTF16_MARKS)
    try:
        text = content.decode("utf-16" if is_wide else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = content[: error.start].count(b"\n") + 1
        raise _not_utf8(file, line) from None
    if "\0" in text:
        raise _not_utf8(file, text.count("\n", 0, text.index("\0")) + 1)
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _not_utf8(file: str, line: int) -> FaultyFileError:
    fault = Fault(Place(file, line), "", "invalid UTF-8", "save the file as UTF-8")
    return FaultyFileError([fault])
