"""``.dockerignore``: which files of a build's context are left out, by Docker's patterns. Pure.

The last pattern that matches a file or a directory above it decides. ``**`` stands for any directories, ``*`` and
``?`` for characters of one name, ``!`` for an exception. swarmctl and the node both use this module, and BuildKit's
clients get ``IgnoreRules.patterns``.
"""

import codecs
import posixpath
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from common.errors import InvalidInputError

IGNORE_FILE: Final = ".dockerignore"
"""In the context's root. With a Dockerfile's name before it, it takes precedence for that Dockerfile."""
PATTERNS_MAX: Final = 10_000
PATTERN_CHARACTERS_MAX: Final = 4096
_GLUED_MAX: Final = 2
"""How many ``**`` of a pattern may follow something else than ``/``: each costs a search for every character."""
_TOKEN: Final = re.compile(r"\*\*/?|\*|\?|\[\^?\]?(?:\\.|[^\]\\])*\]|\\?.", re.DOTALL)
_SPECIAL: Final = re.compile(r"[*?\[\]\\]")


class IgnoreRules:
    """The patterns of a ``.dockerignore``, in order."""

    def __init__(self, patterns: Iterable[str]) -> None:
        """Raises InvalidInputError: a pattern that cannot be; names it."""
        texts = list(patterns)
        if len(texts) > PATTERNS_MAX:
            raise InvalidInputError(f".dockerignore has more than {PATTERNS_MAX} patterns")
        self._rules = [rule for text in texts if (rule := _Rule.parse(text))]
        self._exceptions = [rule for rule in self._rules if rule.is_exception]

    def __bool__(self) -> bool:
        return bool(self._rules)

    @property
    def patterns(self) -> list[str]:
        """The patterns in the normal form that Docker's matcher expects: clean paths without a leading slash."""
        return [rule.text for rule in self._rules]

    def ignores(self, path: str) -> bool:
        """Whether a file or directory is left out: a path relative to the context's root, "src/main.c"."""
        matching = self._matching(path)
        exceptions = sum(rule.is_exception for rule in matching)
        if exceptions in (0, len(matching)):
            return exceptions < len(matching)
        return _is_ignored_from_the_root(matching, path)

    def ignores_all_below(self, directory: str) -> bool:
        """Whether nothing below a directory that is left out can be an exception."""
        return not any(rule.may_fit_below(directory) for rule in self._exceptions)

    def exceptions_to_open(self, kept: Iterable[str]) -> list[str]:
        """Additional patterns without which BuildKit's clients send some of these paths as empty files.

        With ``a``, ``!a/b``, ``a`` they list ``a/b``, but check it by the last matching pattern when they open it.
        ``kept`` is in the order of a walk.
        """
        found: list[str] = []
        for path in kept if self._exceptions else ():
            if found and _is_at_or_below(path, found[-1]):
                continue
            matching = self._matching(path)
            if matching and not matching[-1].is_exception and not self.ignores(path):
                found.append(path)
        return ["!" + _SPECIAL.sub(r"\\\g<0>", path) for path in found]

    def _matching(self, path: str) -> list["_Rule"]:
        return [rule for rule in self._rules if rule.at_or_below.fullmatch(path)]


def _is_ignored_from_the_root(rules: Sequence["_Rule"], path: str) -> bool:
    """Decides one directory at a time, as Docker's clients do.

    A pattern counts for a directory's content only if it changed the decision about that directory: with ``**/*.log``
    and ``!src``, ``src/a.log`` stays excluded.
    """
    is_ignored = False
    inherited: set[int] = set()
    for prefix in _prefixes(path):
        is_ignored = False
        for number, rule in enumerate(rules):
            if number in inherited or (
                rule.is_exception == is_ignored and re.fullmatch(rule.expression, prefix, re.DOTALL)
            ):
                inherited.add(number)
                is_ignored = not rule.is_exception
    return is_ignored


def _prefixes(path: str) -> Iterator[str]:
    return accumulate(path.split("/"), lambda above, name: f"{above}/{name}")


def parse_dockerignore(data: bytes) -> IgnoreRules:
    """Reads the file, however an editor has saved it.

    Raises:
        InvalidInputError: a pattern that cannot be; names it.
    """
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = data.decode("utf-16", "replace")
    else:
        text = data.removeprefix(codecs.BOM_UTF8).decode("utf-8", "surrogateescape")
    lines = text.split("\n")
    return IgnoreRules(line.strip() for line in lines if line.strip() and not line.startswith("#"))


@dataclass(frozen=True, slots=True, kw_only=True)
class _Rule:
    text: str
    is_exception: bool
    expression: str
    """Matches the paths that the pattern names."""
    at_or_below: re.Pattern[str]
    """Matches these, and all below them."""
    fixed: str
    """Directories above everything that fits: the beginning without wildcards."""

    @classmethod
    def parse(cls, text: str) -> "_Rule | None":
        """None: it names the root, which no pattern excludes."""
        is_exception = text.startswith("!")
        name = text[is_exception:].strip()
        if not name:
            raise InvalidInputError(
                f"invalid pattern in .dockerignore: {text!r} is an empty exception"
            )
        if len(name) > PATTERN_CHARACTERS_MAX:
            raise InvalidInputError(
                f"a pattern in .dockerignore is longer than {PATTERN_CHARACTERS_MAX} characters"
            )
        clean = posixpath.normpath(name).lstrip("/").strip()
        if clean in ("", "."):
            return None
        if clean.startswith("!") and not is_exception:
            clean = f"\\{clean}"
        try:
            expression = _expression(clean)
            at_or_below = re.compile(f"(?:{expression})(?:/.*)?", re.DOTALL)
        except (ValueError, re.error) as error:
            raise InvalidInputError(
                f"invalid pattern in .dockerignore: {text!r}: {error}"
            ) from error
        fixed = _SPECIAL.split(clean, maxsplit=1)[0]
        return cls(
            text="!" * is_exception + clean,
            is_exception=is_exception,
            expression=expression,
            at_or_below=at_or_below,
            fixed=clean if fixed == clean else fixed.rpartition("/")[0],
        )

    def may_fit_below(self, directory: str) -> bool:
        return f"{self.fixed}/".startswith(f"{directory}/") or _is_at_or_below(
            directory, self.fixed
        )


def _is_at_or_below(path: str, directory: str) -> bool:
    return not directory or f"{path}/".startswith(f"{directory}/")


def _expression(pattern: str) -> str:
    """The pattern as a regular expression that takes no longer than the path's length times its own.

    Once a piece between two wildcards has been found, it stays where it is: a later place could not help. Python has no
    such groups that work in all its releases, but a lookahead is one.
    """
    if pattern.startswith("**") and pattern[2:3] != "/" and not _SPECIAL.search(pattern, 2):
        return f".*{re.escape(pattern[2:])}"  # Docker takes "**.log" as a suffix
    chunks: list[list[str]] = [[]]
    glued = 0
    tokens = _TOKEN.findall(pattern)
    for number, token in enumerate(tokens):
        if token.startswith("**"):
            glued += number > 0 and tokens[number - 1][-1] != "/"
            chunks.append([])
        else:
            chunks[-1].append(token)
    if glued > _GLUED_MAX:
        raise ValueError("too many ** wildcards next to other characters")
    if len(chunks) > 1 and not chunks[-1]:
        return _joined(chunks[:-1]) + ".*"
    return _joined(chunks)


def _joined(chunks: list[list[str]]) -> str:
    parts = [_chunk(chunks[0], "c0")]
    for number, chunk in enumerate(chunks[1:], start=1):
        part = "(?:.*?/)??" + _chunk(chunk, f"c{number}")
        is_kept = number < len(chunks) - 1 and chunk[-1:] == ["/"]
        parts.append(_kept(part, f"k{number}") if is_kept else part)
    return "".join(parts)


def _chunk(tokens: list[str], name: str) -> str:
    """What stands between two ``**``."""
    parts: list[str] = []
    star = None
    """Where the last ``*`` of this name stands."""
    for token in tokens:
        if token == "*":  # noqa: S105 - a wildcard
            if star is not None:
                parts[star:] = [_kept("".join(parts[star:]), f"{name}s{star}")]
            star = len(parts)
            parts.append("[^/]*?")
            continue
        if token == "/":  # noqa: S105 - a separator
            star = None
        parts.append(_character(token))
    return "".join(parts)


def _kept(expression: str, name: str) -> str:
    return f"(?=(?P<{name}>{expression}))(?P={name})"


def _character(token: str) -> str:
    if token == "?":  # noqa: S105 - a wildcard
        return "[^/]"
    if token == "[":  # noqa: S105 - a class without its end
        raise ValueError("missing closing bracket")
    if token.startswith("[") and len(token) > 1:
        inner = re.sub(
            r"\\?(.)", lambda one: one[1] if one[0] in "-^" else re.escape(one[1]), token[1:-1]
        )
        return f"(?!/)[{inner}]"
    return re.escape(token[-1])
