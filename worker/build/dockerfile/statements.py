"""Splits a Dockerfile into statements: continued lines joined, comments left out, here-documents read. Pure.

What an instruction means is ``parser``'s business.
"""

import codecs
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from common.error_codes import ErrorCode
from common.errors import InvalidInputError
from worker.build.dockerfile.instructions import Heredoc, Source
from worker.build.dockerfile.words import BLANKS

BYTES_MAX: Final = 4 * 1024 * 1024
"""Of a Dockerfile."""
INSTRUCTIONS_MAX: Final = 10_000
INSTRUCTION_CHARACTERS_MAX: Final = 1024 * 1024
"""Of one instruction with its continued lines, without its here-documents."""
EMPTY_LINES_MAX: Final = 100
"""Empty continuation lines that get a warning. One more is recorded, whose warning stands for the rest."""
_BLANK: Final = "[\t\v\f\r ]"
_DIRECTIVE: Final = re.compile(r"[ \t]*#\s*([a-zA-Z][a-zA-Z0-9]*)\s*=(.+)")
_SPACES: Final = re.compile(f"[{BLANKS}]")
_DIRECTIVE_CHARACTERS_MAX: Final = 4096
_SPACE_RUN: Final = re.compile(r"\s*")
_DIRECTIVES: Final = ("syntax", "escape", "check")
_COMMENT: Final = re.compile(r"\s*#")
_HEREDOC: Final = re.compile(r"\d*<<(-?)([^<]+)", re.DOTALL)
_QUOTED: Final = re.compile(r"""\\(.)|'([^']*)'|"((?:\\.|[^"\\])*)\"""", re.DOTALL)
_WITH_HEREDOCS: Final = re.compile(rf"(?:ONBUILD{_BLANK}+)?(?:RUN|COPY|ADD)", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """An instruction's syntax."""

    source: Source
    keyword: str
    """In capitals."""
    flags: tuple[str, ...] = ()
    """"--from=build", without quotes."""
    text: str = ""
    """What follows the flags."""
    heredocs: tuple[Heredoc, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Statements:
    """The statements of a Dockerfile."""

    all: tuple[Statement, ...]
    escape: str
    """What continues lines and escapes characters: a backslash, or a backtick by ``# escape=``."""
    empty_continued_lines: tuple[int, ...]
    """Where a continued line is followed by an empty one, which Docker has deprecated."""
    check: str = ""
    """The value of ``# check=``."""


class DockerfileError(InvalidInputError):
    """An error on a line of a Dockerfile, in Docker's words."""

    code = ErrorCode.DOCKERFILE_INVALID

    def __init__(self, line: int, reason: str, *, hint: str | None = None) -> None:
        super().__init__(f"dockerfile parse error on line {line}: {reason}", hint=hint)
        self.line, self.reason = line, reason


def is_heredoc(word: str) -> bool:
    """Whether a word begins a here-document: ``<<EOF``."""
    return _HEREDOC.fullmatch(word) is not None


def read_statements(data: bytes) -> Statements:
    """Reads a Dockerfile, however an editor has saved it: with a byte order mark, as UTF-16, with CRLF.

    Raises:
        InvalidInputError: it is none; names the line.
    """
    return _Reader(_text(data)).read()


def _text(data: bytes) -> str:
    if len(data) > BYTES_MAX:
        raise InvalidInputError(f"the Dockerfile is larger than {BYTES_MAX} bytes")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = data.decode("utf-16", "replace")
    else:
        text = data.removeprefix(codecs.BOM_UTF8).decode("utf-8", "surrogateescape")
    if "\0" in text:
        raise InvalidInputError("the Dockerfile is not a text file: it contains NUL characters")
    return text


class _Reader:
    def __init__(self, text: str) -> None:
        self._text = text
        self._offset = self._at = 0
        """Characters and lines that were read."""
        self._directives = self._read_directives()
        self._offset = self._at = 0
        self._escape = self._directives.get("escape", "\\")
        self._empty: list[int] = []

    @property
    def _has_more(self) -> bool:
        return self._offset < len(self._text)

    def _read_directives(self) -> dict[str, str]:
        """``# syntax=``, ``# escape=`` and ``# check=`` stand above everything else."""
        found: dict[str, str] = {}
        while self._has_more:
            match = _DIRECTIVE.fullmatch(self._next_line()[:_DIRECTIVE_CHARACTERS_MAX])
            name = match[1].lower() if match else ""
            if match is None or name not in _DIRECTIVES:
                break
            if name in found:
                raise DockerfileError(self._at, f"only one {name} parser directive can be used")
            found[name] = match[2].strip()
        escape = found.get("escape", "\\")
        if escape not in ("\\", "`"):
            raise InvalidInputError(f"invalid escape token '{escape}' does not match ` or \\")
        return found

    def read(self) -> Statements:
        statements = tuple(islice(self._statements(), INSTRUCTIONS_MAX + 1))
        if len(statements) > INSTRUCTIONS_MAX:
            raise InvalidInputError(f"the Dockerfile has more than {INSTRUCTIONS_MAX} instructions")
        if not statements:
            raise InvalidInputError("file with no instructions")
        return Statements(
            all=statements,
            escape=self._escape,
            empty_continued_lines=tuple(self._empty),
            check=self._directives.get("check", ""),
        )

    def _statements(self) -> Iterator[Statement]:
        while self._has_more:
            first = self._at + 1
            line = self._next_line().lstrip()
            if not line or line.startswith("#"):
                continue
            text = self._joined(line)
            if len(text) > INSTRUCTION_CHARACTERS_MAX:
                raise DockerfileError(
                    first,
                    f"the instruction has more than {INSTRUCTION_CHARACTERS_MAX} characters",
                    hint="move its text into a file",
                )
            if text.strip():
                yield self._statement(text, first)

    def _next_line(self) -> str:
        start, end = self._offset, self._text.find("\n", self._offset)
        if end < 0:
            end = len(self._text)
        self._offset, self._at = end + 1, self._at + 1
        return self._text[start:end].removesuffix("\r")

    def _joined(self, line: str) -> str:
        """The line with those that continue it; comments and empty lines between them do not count."""
        parts, mark = [], self._escape
        while (bare := line.rstrip(" \t")).endswith(mark) and not bare.endswith(mark * 2):
            parts.append(bare[:-1])
            line = ""
            while not line and self._has_more:
                line = self._next_line()
                if _COMMENT.match(line):
                    line = ""
                elif not line.strip():
                    if len(self._empty) <= EMPTY_LINES_MAX:
                        self._empty.append(self._at)
                    line = ""
        return "".join([*parts, line])

    def _statement(self, text: str, first: int) -> Statement:
        keyword, _, rest = _partition(text.strip())
        flags, rest = _flags(rest)
        heredocs: tuple[Heredoc, ...] = ()
        command = _flags(_partition(rest)[2])[1] if keyword.upper() == "ONBUILD" else rest
        if _WITH_HEREDOCS.match(text) and string_array(command, first) is None:
            heredocs = tuple(self._heredocs(text, first))
        return Statement(
            source=Source(first_line=first, last_line=self._at, text=text.strip()),
            keyword=keyword.upper(),
            flags=flags,
            text=rest.strip(),
            heredocs=heredocs,
        )

    def _heredocs(self, text: str, first: int) -> Iterator[Heredoc]:
        if "<<" not in text:
            return
        words, is_whole = split_words(text)
        for word in (
            words if is_whole else ()
        ):  # a quote without its end hides them all, as with Docker
            match = _HEREDOC.fullmatch(word)
            if match is not None:
                name = _QUOTED.sub(lambda part: part[1] or part[2] or part[3] or "", match[2])
                lines = self._lines_until(name, first, strips_tabs=bool(match[1]))
                yield Heredoc(name=name, text="".join(lines), is_expanded=name == match[2])

    def _lines_until(self, name: str, first: int, *, strips_tabs: bool) -> Iterator[str]:
        while self._has_more:
            line = self._next_line()
            if strips_tabs:
                line = line.lstrip("\t")
            if line == name:
                return
            yield line + "\n"
        raise DockerfileError(first, f"unterminated heredoc: missing terminator {name!r}")


def _partition(text: str) -> tuple[str, str, str]:
    parts = re.split(f"({_BLANK}+)", text, maxsplit=1)
    return (parts[0], parts[1], parts[2]) if len(parts) > 1 else (text, "", "")


def string_array(text: str, line: int) -> list[str] | None:
    """A JSON array of strings, whatever follows it; None: it is none, but words for a shell.

    Raises:
        InvalidInputError: an array of other things.
    """
    if not text.startswith("["):
        return None
    try:
        found, _ = json.JSONDecoder().raw_decode(text)
    except (ValueError, RecursionError):
        return None
    if not all(isinstance(item, str) for item in found):
        raise DockerfileError(
            line, "when using JSON array syntax, arrays must be comprised of strings only"
        )
    return [item.encode("utf-16", "surrogatepass").decode("utf-16", "replace") for item in found]


def split_words(text: str, escape: str = "\\") -> tuple[list[str], bool]:
    """The words of a text as written, blanks in quotes being a part of them; and whether each quote has its end.

    An escape that nothing follows is left out.
    """
    spans: list[list[int]] = []
    is_inside, is_whole, mark = False, True, re.escape(escape)
    token = re.compile(
        rf"""(?P<blank>[{BLANKS}]+)|{mark}.?|'[^']*'|"[^"{mark}]*(?:{mark}.[^"{mark}]*)*"|[^{BLANKS}'"{mark}]+|(?P<open>.+)""",
        re.DOTALL,
    )
    for match in token.finditer(text):
        if match["blank"]:
            is_inside = False
        elif match[0] == escape:
            break
        elif is_inside:
            spans[-1][1] = match.end()
        else:
            spans.append([match.start(), match.end()])
            is_inside = True
        is_whole = not match["open"]
    return [text[start:end] for start, end in spans], is_whole


def _flags(text: str) -> tuple[tuple[str, ...], str]:
    """Leading words that begin with ``--``, without quotes, and the rest; ``--`` alone ends them."""
    flags = []
    at = _after_spaces(text, 0)
    while text.startswith("--", at):
        flag, end = _unquoted(text, at)
        at = _after_spaces(text, end)
        if flag == "--":
            break
        flags.append(flag)
    return tuple(flags), text[at:]


def _after_spaces(text: str, at: int) -> int:
    match = _SPACE_RUN.match(text, at)
    return match.end() if match else at


def _unquoted(text: str, at: int) -> tuple[str, int]:
    """The word at a position, without its quotes and backslashes, and where it ends."""
    quote, found = "", []
    while at < len(text) and (quote or not _SPACES.match(text, at)):
        char = text[at]
        if char == "\\":
            at += 1
            found.append(text[at : at + 1])
        elif char == quote:
            quote = ""
        elif not quote and char in "'\"":
            quote = char
        else:
            found.append(char)
        at += 1
    return "".join(found), at
