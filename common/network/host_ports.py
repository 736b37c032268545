"""Ports of services at one address of their hosts: the container label that asks for them, and which addresses clash.

``docker run --publish`` takes such an address, Docker's services do not. The ports are in the label alone, so that an
agent that does not know it publishes nothing, and never on all addresses.
"""

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Final

from common.labels import table
from common.model.endpoint import HostPort, Protocol, PublishMode
from common.model.task import PortMapping, Task, TaskSpec
from common.network.addresses import ip_address
from common.text.numbers import digits

LABEL: Final = table.RUN_PUBLISH.name
EVERYWHERE4, EVERYWHERE6 = "0.0.0.0", "::"  # noqa: S104 - as a published port says it
"""Of a published port: all of the host's addresses of one family."""
PORTS_MAX: Final = 1000
"""Of one label."""
_PORT_MAX: Final = 65_535


def overlap(one: str, other: str) -> bool:
    """Whether a port cannot be held on both addresses at a time; "" is on all of them."""
    return one in _covering(other) or other in _covering(one)


def _covering(address: str) -> tuple[str, ...]:
    """What an address is published with: itself, all of its family, all."""
    return (address, EVERYWHERE6 if ":" in address else EVERYWHERE4, "")


def port_text(address: str, port: int) -> str:
    """A port of the host as people write it: 80, 192.0.2.1:80, [::]:80."""
    if not address:
        return f"{port}"
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def ports_at(text: str) -> tuple[HostPort, ...]:
    """Reads the label: ``127.0.0.1:8080:80,[::1]:53:53/udp``; without the port of the host it is any free one.

    Raises:
        ValueError: with a sentence that names the item that is malformed.
    """
    found = tuple(_port_at(item.strip()) for item in text.split(",") if item.strip())
    if len(found) > PORTS_MAX:
        raise ValueError(
            f"a service can publish at most {PORTS_MAX} ports on specific host addresses"
        )
    for place, port in enumerate(found):
        for other in found[:place]:
            is_same = (other.protocol, other.published_port) == (port.protocol, port.published_port)
            if port.published_port and is_same and overlap(other.host_ip, port.host_ip):
                raise ValueError(f"{text!r} publishes port {port.published_port} twice")
    return found


def _port_at(item: str) -> HostPort:
    rest, _, protocol = item.partition("/")
    rest, _, target = rest.rpartition(":")
    address, _, published = rest.rpartition(":")
    host_ip = address[1:-1] if address.startswith("[") and address.endswith("]") else address
    numbers = digits(target), digits(published or "0")
    if not host_ip or (":" in host_ip) is (host_ip == address) or None in numbers:
        raise ValueError(f"invalid port {item!r}: use 127.0.0.1:8080:80, or [::1]:8080:80")
    try:
        host_ip = str(ip_address(host_ip, may_have_zone=True))
        kind = Protocol(protocol.lower() or "tcp")
    except ValueError as error:
        raise ValueError(f"invalid port {item!r}: {error}") from None
    if not 1 <= (numbers[0] or 0) <= _PORT_MAX or (numbers[1] or 0) > _PORT_MAX:
        raise ValueError(f"invalid port {item!r}: ports must be from 1 to {_PORT_MAX}")
    return HostPort(
        protocol=kind,
        target_port=numbers[0] or 0,
        published_port=numbers[1] or 0,
        publish_mode=PublishMode.HOST,
        host_ip=host_ip,
    )


def known_ports_at(labels: Mapping[str, str]) -> tuple[HostPort, ...]:
    """The same for what is stored: a label that an older release did not check says nothing."""
    if LABEL not in labels:
        return ()
    try:
        return ports_at(labels[LABEL])
    except ValueError:
        return ()


def ports_at_of(spec: TaskSpec) -> tuple[HostPort, ...]:
    """The ports that tasks with this spec publish at one address."""
    return known_ports_at(spec.container_spec.labels) if spec.container_spec else ()


def tcp_mappings(task: Task) -> Iterator[PortMapping]:
    """The task's published TCP ports, of any mode and address. A task on the host's network publishes none."""
    if all(network.target != "host" for network in task.spec.networks):
        for port in chain(task.ports, ports_at_of(task.spec)):
            if port.protocol is Protocol.TCP:
                yield port.published_port, port.target_port
