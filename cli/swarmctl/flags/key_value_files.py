"""Reads the files of ``--env-file`` and ``--label-file`` as docker does.

Lines end at newlines only, and values are literal, including blanks, quotes and ``#``.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from common.errors import value_errors

FILE_BYTES_MAX: Final = 4 * 1024 * 1024
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_UTF_16: Final = (b"\xff\xfe", b"\xfe\xff")


def read_env_files(files: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """The variables of env files, ``NAME=value``.

    A line that is only a name takes the value that this process has, and is left out where it has none.

    Raises:
        InvalidInputError: a line is not of that form, or the file cannot be read or is in another encoding.
    """
    found = []
    for name, value in _pairs("env", files):
        given = environment.get(name) if value is None else value
        if given is not None:
            found.append(f"{name}={given}")
    return found


def read_label_files(files: Sequence[str]) -> list[str]:
    """The labels of label files, ``key=value``, or ``key`` alone.

    Raises:
        As ``read_env_files``.
    """
    return [name if value is None else f"{name}={value}" for name, value in _pairs("label", files)]


def _pairs(kind: str, files: Sequence[str]) -> list[tuple[str, str | None]]:
    found = []
    for file in files:
        with value_errors(f"invalid {kind} file ({file})"):
            found += [_pair(line) for line in _lines(_content(file))]
    return found


def _content(file: str) -> bytes:
    try:
        with open(file, "rb") as opened:  # noqa: PTH123 - pathlib is slow to load
            content = opened.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ValueError(error.strerror) from None
    if len(content) > FILE_BYTES_MAX:
        raise ValueError(f"the file is larger than {FILE_BYTES_MAX} bytes")
    if content.startswith(_UTF_16):
        raise ValueError("the file is UTF-16: save it as UTF-8")
    return content.removeprefix(_BYTE_ORDER_MARK)


def _lines(content: bytes) -> list[str]:
    """The lines that say something, without the blanks before them."""
    found = []
    for number, line in enumerate(content.split(b"\n"), start=1):
        try:
            text = line.removesuffix(b"\r").decode().lstrip()
        except UnicodeDecodeError:
            raise ValueError(f"line {number} is not valid UTF-8: save the file as UTF-8") from None
        if "\0" in text:
            raise ValueError(f"line {number} contains a NUL byte: save the file as UTF-8")
        if text and not text.startswith("#"):
            found.append(text)
    return found


def _pair(line: str) -> tuple[str, str | None]:
    name, sign, value = line.partition("=")
    if not name:
        raise ValueError(f"no variable name on line '{line}'")
    if " " in name or "\t" in name:
        raise ValueError(f"variable '{name}' contains whitespaces")
    return name, value if sign else None
