"""The values of ``swarmd.route.headers`` and ``swarmd.route.identity-headers``. Pure."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

HEADERS_MAX: Final = 30
BYTES_MAX: Final = 6000
"""Both are per route. HAProxy keeps this much room in the buffer of each response."""
_LINE: Final = re.compile(r"([A-Za-z0-9][A-Za-z0-9._-]{0,99}):([^\n]*)")
_BLANK: Final = "\ufeff \t\r"
_CONTROL: Final = re.compile("[\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]")
_ESCAPED_BREAK: Final = re.compile(r"\\n *[A-Za-z][A-Za-z0-9-]*:")
_OF_TRANSPORT: Final = re.compile(
    r"connection|keep-alive|upgrade|te|trailer|transfer-encoding|content-(length|encoding|range)"
    r"|proxy-(connection|authenticate)|sec-websocket-.*",
    re.IGNORECASE,
)
"""Framing and hop-by-hop headers."""
_NO_IDENTITY: Final = re.compile(
    r"host|(set-)?cookie|expect|content-type|forwarded|x-real-ip|x-swarmd-.*|x-(original|rewrite)-url"
    r"|x-forwarded-(for|proto|host|prefix|method|uri)"
)
_KNOWN_NAME: Final = (
    r"(?i:(?:x|access-control|cross-origin)-[a-z-]+|[a-z-]+-(?:policy|control|report-only)"
    r"|strict-transport-security|content-(?:type|language|disposition)|set-cookie|server|vary|link|alt-svc)"
)
_URL: Final = re.compile(r"(?:https?|wss?)://")
_SOURCE: Final = re.compile(r"(?:https?|wss?|data|blob):|(?:localhost|[\w-]+\.[\w.-]+):[0-9*]")
"""Parts of a content security policy that read like a header."""
_QUOTED_MAX: Final = 100


def parse_headers(text: str) -> tuple[str, ...]:
    """Each header as ``Name:value``; raises ``ValueError``."""
    lines: list[list[str]] = []
    for raw in text.split("\n"):
        if line := raw.strip(_BLANK):
            if lines and _continues(lines[-1][0], line, is_indented=raw[0] in " \t"):
                lines[-1].append(line)
            else:
                lines.append([line])
    if lines == [["none"]]:
        return ()
    if not lines:
        raise ValueError("list headers as lines of Name: value, or use none")
    found = tuple(re.sub(r":[ \t]*", ":", " ".join(parts), count=1) for parts in lines)
    check_headers(found)
    return found


def _continues(header: str, line: str, *, is_indented: bool) -> bool:
    """An indented ``Name: value`` is a header of its own, as in release 0.4.0."""
    if _URL.match(line):
        return True
    if _LINE.fullmatch(line):
        return header.lower().startswith("content-security-policy") and bool(_SOURCE.match(line))
    return is_indented and not re.match(rf"{_KNOWN_NAME}[ =]", line)  # that has lost its colon


def has_folded_lines(text: str) -> bool:
    """Whether a valid value has a line that release 0.4.0 refuses."""
    lines = [line for raw in text.strip().split("\n") if (line := raw.strip(_BLANK))]
    return len(lines) > HEADERS_MAX or not all(map(_LINE.fullmatch, lines[1:]))


def merged_header_faults(headers: Sequence[str]) -> Iterator[str]:
    """Names the headers that seem to have become a part of another one's value."""
    for name, _, value in (line.partition(":") for line in headers):
        if found := re.search(rf"(?:^|[\s,;])({_KNOWN_NAME}):(?![0-9]{{2}})", value):
            yield (
                f"sends {found[1]} as a part of the value of {name}: give each header its own line, "
                "in YAML with | instead of >"
            )


def identity_names(words: Sequence[str]) -> tuple[str, ...]:
    """In lower case and with hyphens, as servers may read any spelling; raises ``ValueError``."""
    if [*words] == ["none"]:
        return ()
    if not words:
        raise ValueError("list header names, or use none")
    names = {re.sub("[._]", "-", word.lower()): word for word in words}
    for name, word in names.items():
        if not re.fullmatch("[a-z0-9][a-z0-9-]{0,63}", name):
            raise ValueError(
                f"invalid header name {word[:_QUOTED_MAX]!r}: list whole names of up to 64 characters, "
                "such as X-User-Id, X-Tenant"
            )
        if name == "authorization":
            raise ValueError(f"leave out {word}: that of the auth service is always passed on")
        if _OF_TRANSPORT.fullmatch(name) or _NO_IDENTITY.fullmatch(name):
            raise ValueError(f"leave out {word}: the auth service cannot set it")
    return tuple(names)


def check_headers(headers: Sequence[str]) -> None:
    """Raises ``ValueError`` unless a router may send them all."""
    if len(headers) > HEADERS_MAX:
        raise ValueError(f"a route can have at most {HEADERS_MAX} headers")
    for line in headers:
        if (found := _LINE.fullmatch(line)) is None:
            raise ValueError(
                f"invalid header {line[:_QUOTED_MAX]!r}: write each as Name: value, "
                "and indent the further lines of a value"
            )
        name, value = found.groups()
        if _OF_TRANSPORT.fullmatch(name):
            raise ValueError(f"{name} cannot be set: it describes how a response is transferred")
        if _CONTROL.search(value):
            raise ValueError(f"the value of {name} has a control character")
        if _ESCAPED_BREAK.search(value):
            raise ValueError(
                f"the value of {name} has a literal \\n: separate headers by line breaks, "
                "such as with $'...' in bash"
            )
    if sum(len(line.encode()) for line in headers) > BYTES_MAX:
        raise ValueError(f"the headers of a route can have at most {BYTES_MAX} bytes")
