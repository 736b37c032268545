"""Warnings for the fields of a create request or an update that are accepted but have no effect. Pure."""

from collections.abc import Iterator, Mapping

from common.model.container_spec import NAMESERVERS_MAX, VOLUME_DRIVERS
from common.network.driver_options import ENDPOINT_OPTIONS
from worker.api.parse.node import Node
from worker.api.parse.wire import WireCreate, WireEndpoint
from worker.containers.bundle import SHM_BYTES
from worker.containers.record import ContainerConfig
from worker.containers.resources import joined, joins_of
from worker.containers.update import ContainerUpdate
from worker.network.builtin import HOST, NONE
from worker.runtime.apparmor_profile import UNCONFINED
from worker.runtime.oci_runtimes import DOCKERS_DEFAULT, OWN


def create_warnings(wire: WireCreate, config: ContainerConfig, node: Node) -> tuple[str, ...]:
    """The warnings for a new container; in Docker's words where Docker has one."""
    has_interface = bool(joins_of(config))
    found = [
        *_true(_resources(config, node)),
        *_true(_security(wire, config, node)),
        *_true(_namespaces(config, node)),
    ]
    for name, endpoint in wire.networking_config.endpoints_config.items():
        if endpoint is not None:
            found += _true(_endpoint(name, endpoint, has_interface=has_interface))
    return tuple(found)


def update_warnings(
    wanted: ContainerUpdate, config: ContainerConfig, node: Node
) -> tuple[str, ...]:
    """The warnings for an update that has resulted in ``config``."""
    found = {
        "MemorySwap has no effect without a memory limit.": (
            (wanted.memory_swap_bytes or 0) > 0 and not config.resources.limits.memory_bytes
        ),
        "RestartPolicy has no effect on a task: update the restart policy of its service.": (
            wanted.restart is not None and config.task_id
        ),
    }
    unsupported = _unsupported(
        node, wanted.memory_bytes, wanted.memory_reservation_bytes, wanted.blkio_weight
    )
    return (*_true(found), *_true(unsupported))


def _unsupported(
    node: Node, memory: int | None, reservation: int | None, weight: int | None
) -> Mapping[str, object]:
    support = node.limit_support
    return {
        "Your kernel does not support memory limit capabilities or the cgroup is not mounted. "
        "Limitation discarded.": memory and not support.memory,
        "Your kernel does not support memory soft limit capabilities or the cgroup is not mounted. "
        "Limitation discarded.": reservation and not support.memory,
        "Your kernel does not support Block I/O weight or the cgroup is not mounted. "
        "Weight discarded.": weight and not support.io_weight,
    }


def _true(conditions: Mapping[str, object]) -> Iterator[str]:
    return (text for text, is_true in conditions.items() if is_true)


def _resources(config: ContainerConfig, node: Node) -> Mapping[str, object]:
    host, resources = config.host, config.resources
    has_v1_memory = node.cgroup_version == "1" and node.limit_support.memory
    return {
        **_unsupported(
            node,
            resources.limits.memory_bytes,
            resources.reservations.memory_bytes,
            host.blkio_weight,
        ),
        "OOM killer is disabled for the container, but no memory limit is set, this can result in "
        "the system running out of resources.": (
            host.oom_kill_disable and not config.resources.limits.memory_bytes
        ),
        "Your kernel does not support OomKillDisable. OomKillDisable discarded.": (
            host.oom_kill_disable and not has_v1_memory
        ),
        "Your kernel does not support memory swappiness capabilities or the cgroup is not mounted. "
        "Memory swappiness discarded.": host.memory_swappiness >= 0 and not has_v1_memory,
        "Device request options are discarded: the CDI specification configures the devices.": (
            any(request.options for request in host.device_requests)
        ),
    }


def _security(wire: WireCreate, config: ContainerConfig, node: Node) -> Mapping[str, object]:
    host, profile = wire.host_config, config.host.apparmor_profile
    labels = [line for line in host.security_opt if line.startswith("label")]
    modes = (mode for text in host.binds for mode in text.split(":")[2:])
    return {
        f"AppArmor is not enabled on this host. Profile {profile} discarded.": (
            profile not in ("", UNCONFINED) and not node.has_apparmor
        ),
        "SELinux is not enabled on this host. Label options discarded.": (
            any(not line.endswith("disable") for line in labels) and not node.has_selinux
        ),
        "The mount options z and Z are discarded: swarmd does not relabel files.": (
            node.has_selinux and any("z" in mode.lower().split(",") for mode in modes)
        ),
        f"Annotations are not passed to the runtime {host.runtime}.": (
            host.annotations and host.runtime not in ("", OWN, DOCKERS_DEFAULT)
        ),
        f"Volume driver {host.volume_driver} is discarded: only the local driver is supported.": (
            host.volume_driver not in VOLUME_DRIVERS
        ),
    }


def _namespaces(config: ContainerConfig, node: Node) -> Mapping[str, object]:
    host, dns = config.host, config.spec.dns_config
    is_published = host.port_bindings or host.publish_all_ports
    networks = [node.find_network(join.network_id) for join in config.joins]
    is_internal = networks and all(one is not None and one.spec.internal for one in networks)
    return {
        f"Published ports are discarded when using {config.network} network mode": (
            is_published and config.network in (HOST, NONE)
        ),
        "Ports are not published while the container is only on internal networks.": (
            is_published and is_internal
        ),
        "DNS options are discarded when using the network of another container.": (
            dns is not None and joined(config.network)
        ),
        f"Only the first {NAMESERVERS_MAX} DNS servers are used.": (
            dns and dns.nameservers[NAMESERVERS_MAX:]
        ),
        "Domainname is not set in a shared UTS namespace.": host.domainname and host.uts_mode,
        "ShmSize is discarded: the container has no private /dev/shm in this IPC mode.": (
            host.shm_bytes not in (0, SHM_BYTES)
            and host.ipc_mode not in ("", "private", "shareable")
        ),
    }


def _endpoint(name: str, endpoint: WireEndpoint, *, has_interface: bool) -> Mapping[str, object]:
    """An endpoint with an id is a copy from ``inspect``: its addresses are not meant as a request."""
    addresses, is_copy = endpoint.ipam_config, bool(endpoint.endpoint_id)
    unknown = sorted(endpoint.driver_opts.keys() - ENDPOINT_OPTIONS)
    link_local = addresses is not None and addresses.link_local_ips
    return {
        f"Endpoint options for network {name} are discarded: {', '.join(unknown)}": (
            unknown and has_interface
        ),
        f"Endpoint settings are discarded when using {name} network mode": (
            not has_interface and (endpoint.driver_opts or endpoint.gw_priority or link_local)
        ),
        f"IPAddress for network {name} is discarded: use IPAMConfig.IPv4Address.": (
            endpoint.ip_address and not is_copy and not (addresses and addresses.ipv4_address)
        ),
        f"GlobalIPv6Address for network {name} is discarded: use IPAMConfig.IPv6Address.": (
            endpoint.ipv6_address and not is_copy and not (addresses and addresses.ipv6_address)
        ),
    }
