"""Parses the namespace modes of a create request: network, pid, ipc, uts, cgroup, user. Pure."""

from collections.abc import Callable
from dataclasses import dataclass

from common.errors import InvalidInputError
from worker.api.parse.joins import CONTAINER, FindNetwork, network_of
from worker.api.parse.wire import WireCreate
from worker.containers.record import Container

Find = Callable[[str], Container]


@dataclass(frozen=True, slots=True, kw_only=True)
class NamespaceModes:
    """The namespace modes, in the form of ``HostOptions``: containers by their full id."""

    network: str = "bridge"
    pid: str = ""
    ipc: str = ""
    uts: str = ""
    cgroupns: str = ""
    userns: str = ""


def namespaces_of(wire: WireCreate, find: Find, find_network: FindNetwork) -> NamespaceModes:
    """Parses the modes.

    Raises:
        InvalidInputError: a mode that there is not, or that contradicts another wish; in Docker's words.
        SwarmdError: what ``find`` raises.
    """
    host = wire.host_config
    network = _network(wire, find, find_network)
    _check_network_of_another(wire, network)
    if host.uts_mode == "host" and wire.hostname:
        raise InvalidInputError("conflicting options: hostname and the UTS mode")
    return NamespaceModes(
        network=network,
        pid=_mode("PID", host.pid_mode, ("", "host"), find),
        ipc=_mode("IPC", host.ipc_mode, ("", "none", "private", "shareable", "host"), find),
        uts=_mode("UTS", host.uts_mode, ("", "host"), find),
        cgroupns=_mode("cgroup namespace", host.cgroupns_mode, ("", "private", "host")),
        userns=_mode("user namespace", host.userns_mode, ("", "host")),
    )


def _mode(what: str, text: str, known: tuple[str, ...], find: Find | None = None) -> str:
    if text in known:
        return text
    if find is not None and text.startswith(CONTAINER):
        return _container(text, find)
    raise InvalidInputError(f"invalid {what} mode: {text}")


def _container(text: str, find: Find) -> str:
    name = text.removeprefix(CONTAINER)
    if not name:
        raise InvalidInputError(f"invalid container format {text}")
    return CONTAINER + find(name).id


# ------------------------------------------------------------------------------------------ network


def _network(wire: WireCreate, find: Find, find_network: FindNetwork) -> str:
    mode = "none" if wire.network_disabled else wire.host_config.network_mode
    if mode.startswith(CONTAINER):
        return _container(mode, find)
    return network_of(mode, wire.networking_config.endpoints_config, find_network)


def _check_network_of_another(wire: WireCreate, network: str) -> None:
    """Refuses hostname, ports and DNS options for a container in another one's network namespace."""
    if not network.startswith(CONTAINER):
        return
    host = wire.host_config
    conflicts = {
        "hostname and the network mode": wire.hostname,
        "dns and the network mode": host.dns,
        "custom host-to-IP mapping and the network mode": host.extra_hosts,
        "port publishing and the container type network mode": (
            host.port_bindings or host.publish_all_ports
        ),
        "port exposing and the container type network mode": wire.exposed_ports,
        "mac-address and the network mode": wire.mac_address,
    }
    for words, is_asked in conflicts.items():
        if is_asked:
            raise InvalidInputError(f"conflicting options: {words}")
