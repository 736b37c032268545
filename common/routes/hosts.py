"""Host names, and the wildcards that routes, grants and certificates have for them. Pure."""

import re
from typing import Final

HOST_CHARACTERS_MAX: Final = 253
WILDCARD: Final = "*."
DNS_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST: Final = rf"(?:{DNS_LABEL}\.)*(?![0-9]+$){DNS_LABEL}"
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
        return "name one host, not a wildcard"
    if re.fullmatch(r"[0-9.]+|\[.*", text):
        return "use a DNS name, not an address"
    return "use letters, digits and hyphens, as in shop.example.com"


def host_pattern(text: str) -> str:
    """A host name, or ``*.`` and a name.

    Raises:
        ValueError: it is neither.
    """
    name = text.removeprefix(WILDCARD)
    if "*" in name or text == WILDCARD:
        raise ValueError(
            f"invalid host name {text[:_QUOTED_MAX]!r}: * must be the whole first label, as in *.example.com"
        )
    return text[: len(text) - len(name)] + host_name(name)


def route_host(text: str) -> str:
    """As ``host_pattern``, if a certificate can have it: clients accept no wildcard for a top-level domain."""
    pattern = host_pattern(text)
    if is_route_host(pattern):
        return pattern
    advice = (
        f"it is longer than {HOST_CHARACTERS_MAX} characters"
        if len(pattern) > HOST_CHARACTERS_MAX
        else "a wildcard needs at least two labels after the *, as in *.example.com"
    )
    raise ValueError(f"invalid host name {text[:_QUOTED_MAX]!r}: {advice}")


def is_route_host(text: str) -> bool:
    """Whether the text is a name or a wildcard as ``route_host`` returns it."""
    name = text.removeprefix(WILDCARD)
    return len(text) <= HOST_CHARACTERS_MAX and is_host_name(name) and (name == text or "." in name)


def is_wildcard(host: str) -> bool:
    """Whether it stands for all names one label below a domain."""
    return host.startswith(WILDCARD)


def wildcard_of(host: str) -> str:
    """The wildcard for the first label of a name. That of a wildcard is itself."""
    return WILDCARD + host.partition(".")[2]


def patterns_of(host: str) -> tuple[str, str]:
    """The patterns that cover a host: itself, and its wildcard."""
    return host, wildcard_of(host)
