"""The facts about the node that the parsers of container requests need."""

from collections.abc import Callable
from dataclasses import dataclass, field

from worker.api.parse.joins import FindNetwork
from worker.containers.record import Container
from worker.kernel.cgroup.support import LimitSupport


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """What a request can refer to on the node: containers, networks, its number of processors."""

    find: Callable[[str], Container]
    """A container by name or id; raises an error where there is none."""
    cpus: int
    find_network: FindNetwork = lambda _: None
    """One of its networks by name or id."""
    cgroup_version: str = "1"
    has_realtime: bool = False
    """Whether its kernel limits real-time processes."""
    limit_support: LimitSupport = field(default_factory=LimitSupport)
    has_apparmor: bool = False
    has_selinux: bool = False
