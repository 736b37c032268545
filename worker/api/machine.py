"""Facts about the host that a create request is checked against."""

import os
from functools import cache
from pathlib import Path

from common.errors import InvalidInputError, NotFoundError
from worker.api.interfaces import NodeNetworks
from worker.api.parse.node import Node
from worker.containers.engine import LocalEngine
from worker.containers.record import Container
from worker.kernel.cgroup.detect import cgroup_version, has_realtime_limits
from worker.kernel.cgroup.support import limit_support
from worker.runtime.apparmor_profile import AppArmor

SELINUX = "/sys/fs/selinux/enforce"
# Both read the table of mounts, in which each running container has some; what they tell stays.
_cgroup_version, _has_realtime_limits = cache(cgroup_version), cache(has_realtime_limits)


def node_of(engine: LocalEngine, network: NodeNetworks) -> Node:
    """The current facts about the node."""

    def find(reference: str) -> Container:
        """A container that a request refers to. A missing one returns 400: clients read 404 as a missing image."""
        try:
            return engine.find(reference)
        except NotFoundError as error:
            raise InvalidInputError(error.message) from error

    return Node(
        find=find,
        find_network=network.find,
        cpus=os.cpu_count() or 1,
        cgroup_version=_cgroup_version(),
        has_realtime=_has_realtime_limits(),
        limit_support=limit_support(),
        has_apparmor=AppArmor().default_profile != "",
        has_selinux=Path(SELINUX).exists(),
    )


def memory_bytes() -> int:
    """The host's memory."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
