"""Where the hosts of a lab, and its CA, send their DNS queries."""

import ipaddress
import re
from pathlib import Path

from integration.support.links import run

CA_NAME = "ca.test"
CA_RESOLVER_PORT = 8053
"""On the loopback interface of the lab's switch."""


def machine_resolver() -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """The first in /etc/resolv.conf, which the hosts share with the machine."""
    listed = re.findall(r"^nameserver\s+(\S+)", Path("/etc/resolv.conf").read_text(), re.MULTILINE)
    return ipaddress.ip_address(listed[0] if listed else "127.0.0.1")


def capture_queries(namespace: str) -> None:
    """Gives a namespace the resolver's address on its own loopback interface, so that no query leaves it."""
    if not (resolver := machine_resolver()).is_loopback:
        run("ip", "-n", namespace, "addr", "replace", str(resolver), "dev", "lo")
