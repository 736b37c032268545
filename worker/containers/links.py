"""Environment variables and /etc/hosts lines of legacy links on the default bridge (``--link``). Pure."""

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from worker.containers.defaults import hostname_of
from worker.containers.record import Container, ContainerConfig
from worker.network.attachment import Attachment, Join
from worker.network.builtin import BRIDGE_ID

_TCP = "tcp"
_HOST_NAME = re.compile(r"[\w.-]+")


def with_linked(container: Container, find: Callable[[str], Container | None]) -> tuple[str, ...]:
    """The container's environment, with Docker's variables for linked containers; its own variables take precedence.

    Their environments stay theirs: passwords are in them.
    """
    attributes: dict[str, str] = {}
    for attachment in container.attachments:
        for alias, short_id in (
            attachment.links.items() if attachment.network_id == BRIDGE_ID else ()
        ):
            linked = find(short_id)
            address = _bridge_address(linked.attachments) if linked is not None else ""
            if linked is not None and address:
                attributes |= {f"{_upper(alias)}_NAME": f"/{container.config.name}/{alias}"}
                attributes |= _ports(_upper(alias), address, linked.config.host.exposed_ports)
    own = {line.partition("=")[0] for line in container.env}
    more = (f"{name}={value}" for name, value in attributes.items() if name not in own)
    return (*more, *container.env)


def link_targets(config: ContainerConfig) -> Collection[str]:
    """The short ids of the containers that it has legacy links to."""
    return {
        short_id
        for join in config.joins
        if join.network_id == BRIDGE_ID
        for short_id in join.links.values()
    }


def link_address(target: Container) -> str:
    """The address that links to the container resolve to; "" unless it runs on the default bridge."""
    return _bridge_address(target.attachments) if target.has_process else ""


def link_hosts(
    networks: Sequence[Attachment] | Sequence[Join], find: Callable[[str], Container | None]
) -> str:
    """The lines of /etc/hosts for linked containers that run: address, alias, hostname and name, as in Docker."""
    aliases: dict[str, list[str]] = {}
    for network in networks:
        for alias, short_id in network.links.items() if network.network_id == BRIDGE_ID else ():
            aliases.setdefault(short_id, []).append(alias)
    lines = []
    for short_id, (first, *others) in aliases.items():
        target = find(short_id)
        if target is not None and (address := link_address(target)):
            names = dict.fromkeys((first, hostname_of(target.config.spec, target.id), *others))
            lines.append(f"{address}\t{' '.join(filter(_HOST_NAME.fullmatch, names))}\n")
    return "".join(lines)


def _upper(alias: str) -> str:
    return alias.upper().replace("-", "_")


def _bridge_address(attachments: tuple[Attachment, ...]) -> str:
    return next(
        (attachment.address for attachment in attachments if attachment.network_id == BRIDGE_ID), ""
    )


def _ports(prefix: str, address: str, exposed: tuple[str, ...]) -> Mapping[str, str]:
    """The variables of all exposed ports; the first TCP port also has variables without its number."""
    parsed = [
        (protocol, int(port)) for port, _, protocol in (one.partition("/") for one in exposed)
    ]
    parsed.sort(key=lambda one: (one[0] != _TCP, one[1]))
    attributes = {
        f"{prefix}_PORT": f"{protocol}://{address}:{port}" for protocol, port in parsed[:1]
    }
    return attributes | dict(pair for one in parsed for pair in _port(prefix, address, *one))


def _port(prefix: str, address: str, protocol: str, port: int) -> Iterator[tuple[str, str]]:
    name = f"{prefix}_PORT_{port}_{protocol.upper()}"
    yield name, f"{protocol}://{address}:{port}"
    yield f"{name}_ADDR", address
    yield f"{name}_PORT", str(port)
    yield f"{name}_PROTO", protocol
