"""Host names of routes, and the patterns that grants and certificates have for them. Pure."""

import re
from typing import Final

HOST_CHARACTERS_MAX: Final = 253
WILDCARD: Final = "*."
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST: Final = rf"(?:{_LABEL}\.)*(?![0-9]+$){_LABEL}"
_QUOTED_MAX: Final = 100


def host_name(text: str) -> str:
    """The name in lower case, without a final dot.

    Raises:
        ValueError: it is no DNS name.
    """
    name = text.lower().removesuffix(".")
    if text.isascii() and is_host_name(name):
        return name
    raise ValueError(f"invalid host name {text[:_QUOTED_MAX]!r}: {_advice(text)}")


def is_host_name(text: str) -> bool:
    """Whether the text is a name as ``host_name`` returns it."""
    return len(text) <= HOST_CHARACTERS_MAX and re.fullmatch(_HOST, text) is not None


def _advice(text: str) -> str:
    if not text.isascii():
        return "write an international name in its xn-- form"
    if "/" in text:
        return "leave out the scheme and the path"
    if "*" in text:
        return "name each host; wildcards are only for certificates and grants"
    if re.fullmatch(r"[0-9.]+|\[.*", text):
        return "use a DNS name, not an address"
    return "use letters, digits and hyphens, as in shop.example.com"


def host_pattern(text: str) -> str:
    """A host name, or ``*.`` and a name.

    Raises:
        ValueError: it is neither.
    """
    name = text.removeprefix(WILDCARD)
    if "*" in name:
        raise ValueError(
            f"invalid host name {text[:_QUOTED_MAX]!r}: * must be the whole first label, as in *.example.com"
        )
    return text[: len(text) - len(name)] + host_name(name)


def patterns_of(host: str) -> tuple[str, str]:
    """The patterns that cover a host: itself, and the wildcard for its first label, as in certificates."""
    return host, WILDCARD + host.partition(".")[2]
