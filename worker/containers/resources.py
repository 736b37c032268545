"""Resource limits, namespaces, networks and sysctls of a container, derived from its configuration. Pure."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from common.errors import ConflictError, InvalidInputError, NotImplementedHereError
from worker.containers.record import Container, ContainerConfig
from worker.network.attachment import DEFAULT_JOIN, Attachment, Join, Sandbox
from worker.network.builtin import NONE, builtin_id
from worker.runtime.bundle import CgroupLimits, Namespaces
from worker.runtime.oci_runtimes import OWN
from worker.runtime.userns_remap import Remap

CPU_PERIOD_US = 100_000
CPU_QUOTA_US_MIN = 1_000
"""The kernel takes no less."""
_NANO = 1_000_000_000
HOST = "host"
CONTAINER = "container:"
OWN_NETWORK_SYSCTLS = {
    "net.ipv4.ip_unprivileged_port_start": "0",
    "net.ipv4.ping_group_range": "0 2147483647",
}


def limits_of(config: ContainerConfig) -> CgroupLimits:
    """The cgroup limits."""
    host, resources = config.host, config.resources
    limits = resources.limits
    period = host.cpu_period_us or CPU_PERIOD_US
    quota = host.cpu_quota_us
    if limits.nano_cpus:
        quota = max(limits.nano_cpus * period // _NANO, CPU_QUOTA_US_MIN)
    swappiness = host.memory_swappiness
    if swappiness < 0 and resources.memory_swappiness is not None:
        swappiness = resources.memory_swappiness
    return CgroupLimits(
        cpu_quota_us=max(quota, 0),
        cpu_period_us=period,
        cpu_shares=host.cpu_shares,
        cpu_rt_period_us=host.cpu_rt_period_us,
        cpu_rt_runtime_us=host.cpu_rt_runtime_us,
        cpuset_cpus=host.cpuset_cpus,
        cpuset_mems=host.cpuset_mems,
        memory_bytes=limits.memory_bytes,
        memory_swap_bytes=_memory_and_swap(config),
        memory_reservation_bytes=resources.reservations.memory_bytes,
        memory_swappiness=swappiness,
        oom_kill_disable=host.oom_kill_disable,
        blkio_weight=host.blkio_weight,
        pids=limits.pids,
    )


def _memory_and_swap(config: ContainerConfig) -> int:
    """Memory and swap together: ``docker run`` gives the sum, a service the swap alone."""
    memory, swap = config.resources.limits.memory_bytes, config.resources.swap_bytes
    if config.host.memory_swap_bytes or not memory or swap is None:
        return config.host.memory_swap_bytes
    return -1 if swap < 0 else memory + swap


# -- namespaces ------------------------------------------------------------------------------------


def namespaces_of(config: ContainerConfig, remap: Remap | None = None) -> Namespaces:
    """The namespaces that the container shares.

    Args:
        config: what was asked for.
        remap: which ids of the host those of containers are, on a daemon that remaps.

    Raises:
        InvalidInputError: what it shares cannot be shared with another user namespace.
        NotImplementedHereError: its runtime is another than our own.
    """
    host = config.host
    remapped = None if host.userns_mode == HOST else remap
    if remapped is not None:
        _check_remapped(config)
    return Namespaces(
        pid=host.pid_mode,
        ipc=host.ipc_mode if host.ipc_mode not in ("private", "shareable") else "",
        uts=host.uts_mode,
        cgroup=host.cgroupns_mode if host.cgroupns_mode == HOST else "",
        uid_mappings=remapped.uids if remapped else (),
        gid_mappings=remapped.gids if remapped else (),
    )


def _check_remapped(config: ContainerConfig) -> None:
    host = config.host
    if host.runtime not in ("", OWN):
        words = f"--userns-remap under the runtime {host.runtime} is not available"
        raise NotImplementedHereError(words, hint='use --userns "host"')
    faults = {
        "privileged mode is incompatible with user namespaces. You must run the container in the host "
        "namespace when running privileged mode": host.privileged,
        "option WritableCgroups conflicts with user namespaces": bool(host.writable_cgroups),
        "cannot share the host's network namespace when user namespaces are enabled": (
            config.network == HOST
        ),
        "cannot share the host PID namespace when user namespaces are enabled": (
            host.pid_mode == HOST
        ),
    }
    for words, is_so in faults.items():
        if is_so:
            raise InvalidInputError(words, hint='use --userns "host"')


def joins_of(config: ContainerConfig) -> Sequence[Join]:
    """The networks to join; the default bridge if none is named."""
    if config.network in ("", HOST, NONE) or joined(config.network):
        return ()
    return config.joins or (DEFAULT_JOIN,)


def endpoints_of(container: Container) -> Sequence[Attachment]:
    """Where it is; one without a network of its own is on a built-in one, and one that shares another's on none."""
    network = container.config.network
    if container.attachments:
        return container.attachments
    if network in (HOST, NONE):
        return (Attachment(network=network, network_id=builtin_id(network)),)
    if container.attachment.address:  # recorded before there were several
        return (replace(container.attachment, network_id=builtin_id(container.attachment.network)),)
    return ()


def networks_of(container: Container) -> Collection[str]:
    """Ids of the networks that it is on, or is to be on once it starts."""
    return {
        *(endpoint.network_id for endpoint in endpoints_of(container)),
        *(join.network_id for join in container.config.joins),
    }


def network_of(config: ContainerConfig, sandbox: Sandbox | None) -> str:
    """The network namespace, in the form of ``Bundle.network_namespace``."""
    if sandbox is not None:
        return sandbox.namespace
    return config.network if config.network == HOST or joined(config.network) else ""


def sysctls_of(config: ContainerConfig) -> Mapping[str, str]:
    """Docker's defaults for containers with their own network (unprivileged low ports and ping), then the spec's."""
    if config.network == HOST or joined(config.network):
        return config.spec.sysctls
    return {**OWN_NETWORK_SYSCTLS, **config.spec.sysctls}


def anonymous_volumes(container: Container) -> Collection[str]:
    """The volumes that the container has not asked for by name: its own, and those of ``--volumes-from``."""
    if container.config.slot_volumes is not None:  # they belong to the service
        return ()
    named = {mount.source for mount in container.config.spec.mounts}
    named -= set(container.config.host.anonymous_volumes_from)
    return {point.name for point in container.mounts if point.name and point.name not in named}


def joined(mode: str) -> str:
    """The id in "container:<id>"; "" for other modes."""
    return mode.removeprefix(CONTAINER) if mode.startswith(CONTAINER) else ""


def hosts_of(config: ContainerConfig) -> dict[str, str]:
    """The containers whose namespaces it shares, by kind of namespace."""
    host = config.host
    modes = {"network": config.network, "PID": host.pid_mode, "IPC": host.ipc_mode}
    modes["UTS"] = host.uts_mode
    return {kind: joined(mode) for kind, mode in modes.items() if joined(mode)}


def check_joined(kind: str, container_id: str, found: Container | None) -> None:
    """Refuses to share a namespace of a container that does not run, or whose IPC namespace is private.

    Raises:
        ConflictError: it is gone, does not run, or keeps its memory to itself.
    """
    if found is None or not found.has_process:
        raise ConflictError(
            f"cannot join {kind} namespace of a non running container: {container_id}"
        )
    if kind == "IPC" and found.config.host.ipc_mode not in ("shareable", HOST):
        raise ConflictError(
            f"cannot join IPC of container {container_id}: non-shareable IPC",
            hint="use IpcMode:shareable for the donor container",
        )
