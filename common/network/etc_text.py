"""What users may have written into a container's /etc/hosts, /etc/hostname and /etc/resolv.conf. Pure.

These files have no quotes: a newline begins another entry, a blank another word, ``#`` and ``;`` a comment. So a text
that would be read as something else is refused, by the managers for a service and by the node for every container.
"""

from typing import Final

from common.errors import InvalidInputError
from common.model.container_spec import ContainerSpec, DnsConfig

HOSTNAME_BYTES_MAX: Final = 64
"""Of the kernel."""
ALIAS_CHARACTERS_MAX: Final = 253
"""Of a name of DNS."""
_COMMENTS: Final = frozenset("#;")
_NO_DNS: Final = DnsConfig()


def is_word(text: str) -> bool:
    """Whether the text is one word of such a file: a host's name, an address."""
    return bool(text) and " " not in text and _is_in_line(text)


def _is_in_line(text: str) -> bool:
    """Whether it is words within a line."""
    return text.isprintable() and _COMMENTS.isdisjoint(text)


def check_alias(text: str) -> None:
    """Refuses an alias on a network that nothing can ask for.

    Raises:
        InvalidInputError: so it is.
    """
    if not is_word(text) or len(text) > ALIAS_CHARACTERS_MAX:
        raise InvalidInputError(f"invalid network-scoped alias: {text!r}")


def check_etc_text(spec: ContainerSpec, *, domainname: str = "") -> None:
    """Refuses names, addresses and options that cannot stand in these files.

    Raises:
        InvalidInputError: in Docker's words, where Docker has some.
    """
    hostname, dns = spec.hostname, spec.dns_config or _NO_DNS
    for what, name in (("hostname", hostname), ("domainname", domainname)):
        if name and (not is_word(name) or len(name.encode()) > HOSTNAME_BYTES_MAX):
            raise InvalidInputError(f"invalid {what} format: {name!r}")
    for line in spec.hosts:
        if not line.replace("\t", " ").isprintable():
            raise InvalidInputError(f"bad format for add-host: {line!r}")
    if dns == _NO_DNS:
        return
    faults = {
        "{!r} is not an ip address": dns.nameservers,
        "{!r} is not a valid domain": dns.search,
        "invalid DNS option {!r}": dns.options,
    }
    for message, texts in faults.items():
        for text in texts:
            if not _is_in_line(text):
                raise InvalidInputError(message.format(text))
