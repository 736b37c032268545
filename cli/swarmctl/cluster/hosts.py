"""A host as the user names it: ``[USER@]HOST[:PORT][,advertise-addr=IP]``. Pure."""

import ipaddress
import re
from dataclasses import dataclass
from typing import Final

_DESTINATION: Final = re.compile(
    r"(?:(?P<user>\w[\w.@$-]*)@)?(?:(?P<name>\w[\w.-]*)|\[(?P<ipv6>[0-9a-fA-F:.]+)\])(?::(?P<port>\d{1,5}))?",
    re.ASCII,
)
_PORT_MAX: Final = 65_535


@dataclass(frozen=True, slots=True)
class Host:
    """Where ssh connects to, and the address at which other nodes reach the host."""

    destination: str
    advertise_addr: str = ""
    """Empty for the default: the host's own address of the ssh connection."""

    @property
    def ssh_arguments(self) -> list[str]:
        """The last options of ssh, and its destination."""
        parts = _DESTINATION.fullmatch(self.destination)
        if parts is None:
            raise ValueError(f"invalid host {self.destination!r}")
        user = ["-l", parts["user"]] if parts["user"] else []
        port = ["-p", parts["port"]] if parts["port"] else []
        return [*user, *port, "--", parts["name"] or parts["ipv6"]]


def parse_host(text: str) -> Host:
    """Reads the value of ``--manager``, ``--worker`` or ``--member``.

    Raises:
        ValueError: it is invalid.
    """
    destination, *options = text.strip().removeprefix("ssh://").split(",")
    parts = _DESTINATION.fullmatch(destination)
    if parts is None or not 0 < int(parts["port"] or 22) <= _PORT_MAX:
        raise ValueError(
            f"invalid host {destination!r}: use [USER@]HOST[:PORT], with brackets around an IPv6 address"
        )
    address = ""
    for option in options:
        key, _, value = option.partition("=")
        if key != "advertise-addr":
            raise ValueError(
                f"unknown option {key!r}: use HOST,advertise-addr=IP, and repeat the flag for each host"
            )
        try:
            address = str(ipaddress.ip_address(value))
        except ValueError:
            raise ValueError(f"advertise-addr must be an IP address, not {value!r}") from None
    return Host(destination, address)
