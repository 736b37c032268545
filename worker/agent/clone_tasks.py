"""What a node does to the tasks of clones, whatever their specs say: they yield to other tasks, and are isolated."""

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError
from common.model.network import OVERLAY, NetworkSpec
from common.model.task import CloneMode
from worker.agent.disk import in_own_thread, is_almost_full
from worker.containers.oom_order import KILLED_FIRST
from worker.containers.record import ContainerConfig
from worker.containers.resources import HOST
from worker.network.builtin import BRIDGE
from worker.runtime.capabilities import canonical_capability

CPU_SHARES: Final = 2
IO_WEIGHT: Final = 10
"""The kernel's lowest weights."""
NETWORK_CAPABILITIES: Final = ("CAP_NET_ADMIN", "CAP_NET_RAW")
"""With either, a process could get past the rules in its own network namespace."""
LOOK_SECONDS: Final = 0.25
"""Between two checks of the free space."""


def confined(
    config: ContainerConfig, mode: CloneMode, spec_of: Callable[[str], NetworkSpec | None]
) -> ContainerConfig:
    """The container of such a task; ``spec_of`` finds a network by its id. Pure.

    Raises:
        InvalidInputError: it is to be isolated, and cannot be.
    """
    reservations = replace(config.resources.reservations, memory_bytes=0)  # they prevent reclaim
    config = replace(
        config,
        spec=replace(config.spec, oom_score_adj=KILLED_FIRST),
        resources=replace(config.resources, reservations=reservations),
        # A weight counts only among siblings.
        host=replace(config.host, cpu_shares=CPU_SHARES, blkio_weight=IO_WEIGHT, cgroup_parent=""),
    )
    return _isolated(config, spec_of) if mode is CloneMode.ISOLATED else config


def _isolated(
    config: ContainerConfig, spec_of: Callable[[str], NetworkSpec | None]
) -> ContainerConfig:
    joins, spec = config.joins, config.spec
    if config.host.port_bindings:
        joins = tuple(replace(join, needs_gateway=True) for join in joins)
    own = tuple(join.network_id for join in joins if _is_closed(spec_of(join.network_id)))
    is_on_node_network = not joins and config.network in (BRIDGE, HOST)
    if is_on_node_network or len(own) < len(joins) or config.host.port_bindings:
        if config.network == HOST or config.host.privileged:
            raise InvalidInputError(
                "a clone cannot be isolated on the host network, nor if it is privileged and has a port or a route",
                hint="remove that from the service, or clone with --allow-outbound",
            )
        added = (
            one
            for one in spec.capability_add
            if canonical_capability(one) not in NETWORK_CAPABILITIES
        )
        dropped = (*spec.capability_drop, *NETWORK_CAPABILITIES)
        spec = replace(spec, capability_add=tuple(added), capability_drop=dropped)
    return replace(config, spec=spec, joins=joins, isolated_to=own)


def _is_closed(network: NetworkSpec | None) -> bool:
    """An internal bridge still leads to the host, and a macvlan network to its parent's."""
    if network is None or network.driver.name != OVERLAY:
        return False
    return network.internal and not network.ingress


async def disk_shortage(directories: Sequence[Path]) -> str:
    """Why a clone's task must not write to these directories; "" if they have enough free space."""
    return await in_own_thread(partial(_shortage, directories)) if directories else ""


def _shortage(directories: Sequence[Path]) -> str:
    for directory in directories:
        try:
            space = os.statvfs(directory)
        except FileNotFoundError:  # a volume that the task is yet to create
            continue
        except OSError as error:
            return f"cannot check the free space for a clone at {directory}: {error.strerror}"
        if error_text := shortage_of(directory, space):
            return error_text
    return ""


def shortage_of(directory: Path, space: os.statvfs_result) -> str:
    """Clones stop at twice the level at which the node reports a full disk, so that they do not cause that. Pure."""
    if not is_almost_full(space, had_fault=True):
        return ""
    free = space.f_bavail * space.f_frsize >> 20
    return (
        f"no disk space for a clone: {directory} has {free} MiB and {space.f_favail} inodes left, "
        "which are kept for other stacks; free some space, or remove the clone"
    )
