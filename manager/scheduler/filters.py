"""The filters that a node must pass to get a task: SwarmKit's, in the order of its pipeline.

A filter is created for a requirement (None if there is nothing to check), and says how many more such tasks fit on a
node. The first filter that returns 0 is the reason that ``explain`` counts for that node.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from typing_extensions import override

from common.features import supports
from common.model.node import (
    HOST_ADDRESSES,
    Availability,
    Node,
    NodeState,
    Plugin,
    is_shutting_down,
)
from common.model.placement import Platform
from common.network.host_ports import overlap, port_text
from common.services.constraints import Constraint, node_satisfies, runs_on
from common.text.wording import abridged
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.requirements import HostPortKey, Requirement
from manager.volumes.location import Location

UNLIMITED = 1 << 62
"""More room than there will ever be tasks."""
NAMED_MAX = 3
"""The most nodes, constraints, platforms or ports that an explanation names."""


_CPU_WORDS = {10**9: "CPU"}
_Free = Callable[[NodeLoad], int]
_Text = Callable[[int], str]


class Filter(Protocol):
    """One condition, for one requirement."""

    def room(self, load: NodeLoad) -> int:
        """How many more such tasks the filter permits on the node; 0: refused."""
        ...


class ExplainedFilter(Filter, Protocol):
    """A filter that says why it refuses nodes."""

    def explain(self, nodes: int) -> str:
        """SwarmKit's message for that many refused nodes."""
        ...

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """What exactly these nodes lack, and which comes closest; empty if there is no more to say."""
        ...


def on_nodes(text: str, nodes: int) -> str:
    """``text on 1 node``, ``text on 3 nodes``."""
    return f"{text} on 1 node" if nodes == 1 else f"{text} on {nodes} nodes"


class _Ready:
    """The node is ready and its availability is active."""

    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        return UNLIMITED if load.is_ready else 0

    def explain(self, nodes: int) -> str:
        """SwarmKit's words."""
        return f"{nodes} node{'' if nodes == 1 else 's'} not available for new tasks"

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """The first of them by name, each with what keeps it from taking tasks."""
        named = [f"{load.name} is {_standing(load.node)}" for load in refused[:NAMED_MAX]]
        return abridged(named, len(refused), ", and ")


def _standing(node: Node | None) -> str:
    if node is None or node.status.state is not NodeState.READY:
        return "unknown" if node is None else node.status.state.value
    if is_shutting_down(node):
        return "shutting down"
    return "drained" if node.spec.availability is Availability.DRAIN else "paused"


READY = _Ready()


class _HasVolumes(_Ready):
    """The node has the task's volumes and is ready; it takes the task even while it is paused or being drained."""

    def __init__(self, node_ids: frozenset[str]) -> None:
        self._node_ids = node_ids

    @override
    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        is_up = load.node is not None and load.node.status.state is NodeState.READY
        is_up = is_up and not is_shutting_down(load.node)
        return UNLIMITED if is_up and load.id in self._node_ids else 0


def ready_filter(requirement: Requirement) -> _Ready:
    """The filter for the state of the node."""
    node_ids = requirement.site.volumes.nodes
    return READY if node_ids is None else _HasVolumes(node_ids)


class _UnusableCopies:
    """The node has no copy of a volume that the task must not use."""

    def __init__(self, location: Location) -> None:
        self._location = location

    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        return 0 if load.id in self._location.excluded else UNLIMITED

    def explain(self, nodes: int) -> str:
        """The reason."""
        return on_nodes("volume is stale or being moved", nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """The volumes and the first nodes."""
        names = ", ".join(load.name for load in refused[:NAMED_MAX])
        return f"{self._location.reason} on {names}; `swarmctl volume use` or `volume rm` frees a stale copy"


def unusable_copy_filter(requirement: Requirement) -> _UnusableCopies | None:
    """The filter, if there are such copies."""
    location = requirement.site.volumes
    return _UnusableCopies(location) if location.excluded else None


class _Features:
    """The node's release has the features that the task needs."""

    def __init__(self, features: tuple[str, ...]) -> None:
        self._features = features

    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        node = load.node
        has_all = node is not None and all(supports(node, name) for name in self._features)
        return UNLIMITED if has_all else 0

    def explain(self, nodes: int) -> str:
        """The reason."""
        return on_nodes("the task needs a newer swarmd", nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """The first of them by name."""
        return f"upgrade {', '.join(load.name for load in refused[:NAMED_MAX])}"


def feature_filter(requirement: Requirement) -> _Features | None:
    """The filter, if the task needs features."""
    return _Features(requirement.site.features) if requirement.site.features else None


class _Resources:
    """The node has enough of each reserved resource; limits do not count."""

    def __init__(self, requirement: Requirement) -> None:
        self._nano_cpus = requirement.nano_cpus
        self._memory_bytes = requirement.memory_bytes
        self._generic = requirement.generic

    def room(self, load: NodeLoad) -> int:
        """How many times the reservation fits."""
        room = UNLIMITED
        if self._nano_cpus:
            room = load.free_nano_cpus // self._nano_cpus
        if self._memory_bytes:
            room = min(room, load.free_memory_bytes // self._memory_bytes)
        for kind, count in self._generic:
            room = min(room, load.free_generic(kind) // count)
        return max(room, 0)

    def explain(self, nodes: int) -> str:
        """SwarmKit's words."""
        return on_nodes("insufficient resources", nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """Each resource that none of them has enough of, and the most that one has."""
        needs: list[tuple[int, _Free, _Text, str]] = [
            (
                self._nano_cpus,
                lambda load: load.free_nano_cpus,
                _cpus,
                _CPU_WORDS.get(self._nano_cpus, "CPUs"),
            ),
            (self._memory_bytes, lambda load: load.free_memory_bytes, _gib, "of memory"),
            *((count, _free_of(kind), str, kind) for kind, count in self._generic),
        ]
        lacks = []
        for needed, free, text, unit in needs:
            best = max(refused, key=free)
            if free(best) < needed:
                most = f"most free is {text(max(free(best), 0))} ({best.name})"
                lacks.append(f"needs {text(needed)} {unit}, {most}")
        both = ", ".join(f"{text(needed)} {unit}" for needed, _, text, unit in needs if needed)
        return "; ".join(lacks) or f"needs {both} on one node"


def _free_of(kind: str) -> _Free:
    return lambda load: load.free_generic(kind)


def _cpus(nano_cpus: int) -> str:
    return f"{nano_cpus / 1e9:.4g}"


def _gib(count: int) -> str:
    return f"{count / 2**30:.3g} GiB" if count >= 2**30 else f"{count / 2**20:.3g} MiB"


class _BesideClones:
    """A filter on the load, for a task of a clone."""

    def __init__(self, inner: ExplainedFilter, requirement: Requirement) -> None:
        self._inner, self._requirement = inner, requirement

    def room(self, load: NodeLoad) -> int:
        """What the other clones leave."""
        return self._inner.room(load.seen_by(self._requirement))

    def explain(self, nodes: int) -> str:
        """As for any task."""
        return self._inner.explain(nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """As for any task."""
        return self._inner.details([load.seen_by(self._requirement) for load in refused])


def _on_load(inner: ExplainedFilter, requirement: Requirement) -> ExplainedFilter:
    return _BesideClones(inner, requirement) if requirement.is_clone else inner


def resource_filter(requirement: Requirement) -> ExplainedFilter | None:
    """The filter, if resources are reserved."""
    reserves = requirement.nano_cpus or requirement.memory_bytes or requirement.generic
    return _on_load(_Resources(requirement), requirement) if reserves else None


class _Plugins:
    """The node has all required plugins."""

    def __init__(self, plugins: tuple[Plugin, ...]) -> None:
        self._plugins = plugins

    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        has = () if load.node is None else load.node.description.engine.plugins
        return UNLIMITED if all(plugin in has for plugin in self._plugins) else 0

    def explain(self, nodes: int) -> str:
        """SwarmKit's words."""
        return on_nodes("missing plugin", nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:  # noqa: ARG002 - the same for all of them
        """The plugins."""
        return f"needs {', '.join(f'{plugin.type}/{plugin.name}' for plugin in self._plugins)}"


def plugin_filter(requirement: Requirement) -> _Plugins | None:
    """The filter, if plugins are required."""
    return _Plugins(requirement.site.plugins) if requirement.site.plugins else None


class _HostAddresses:
    """The node can publish a port at one address of the host; others would publish nothing."""

    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        has = () if load.node is None else load.node.description.engine.plugins
        return UNLIMITED if HOST_ADDRESSES in has else 0

    def explain(self, nodes: int) -> str:
        """The reason and the cause."""
        return on_nodes("ports at a host address need a newer swarmd", nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """The first of them by name."""
        return f"upgrade {', '.join(load.name for load in refused[:NAMED_MAX])}"


def host_address_filter(requirement: Requirement) -> _HostAddresses | None:
    """The filter, if a port has such an address."""
    return _HostAddresses() if requirement.site.wants_host_address else None


class _Constraints:
    """The node satisfies all placement constraints."""

    def __init__(self, constraints: tuple[Constraint, ...]) -> None:
        self._constraints = constraints

    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        is_match = load.node is not None and node_satisfies(self._constraints, load.node)
        return UNLIMITED if is_match else 0

    def explain(self, nodes: int) -> str:
        """SwarmKit's words."""
        return on_nodes("scheduling constraints not satisfied", nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """How many of them each constraint excludes, the strictest first."""
        nodes = [load.node for load in refused if load.node is not None]
        counts = [
            (sum(not node_satisfies([one], node) for node in nodes), one)
            for one in self._constraints
        ]
        counts.sort(key=lambda pair: -pair[0])
        return ", ".join(
            f"{one} excludes {count} node{'' if count == 1 else 's'}"
            for count, one in counts[:NAMED_MAX]
            if count
        )


def constraint_filter(requirement: Requirement) -> _Constraints | None:
    """The filter, if there are constraints."""
    return _Constraints(requirement.site.constraints) if requirement.site.constraints else None


class _Platforms:
    """The node has one of the image's platforms."""

    def __init__(self, platforms: tuple[Platform, ...]) -> None:
        self._platforms = platforms

    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        if load.node is None:
            return 0
        has = load.node.description.platform
        return UNLIMITED if any(runs_on(image, has) for image in self._platforms) else 0

    def explain(self, nodes: int) -> str:
        """SwarmKit's words."""
        return on_nodes("unsupported platform", nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:  # noqa: ARG002 - the same for all of them
        """The platforms of the image."""
        names = [f"{one.os or 'any'}/{one.architecture or 'any'}" for one in self._platforms]
        return f"the image is for {', '.join(names[:NAMED_MAX])}"


def platform_filter(requirement: Requirement) -> _Platforms | None:
    """The filter, if the image has platforms."""
    return _Platforms(requirement.site.platforms) if requirement.site.platforms else None


class _HostPorts:
    """All host-mode ports are free on the node."""

    def __init__(self, ports: tuple[HostPortKey, ...]) -> None:
        self._ports = ports

    def room(self, load: NodeLoad) -> int:
        """1 or 0."""
        return 0 if any(_is_taken(port, load) for port in self._ports) else 1

    def explain(self, nodes: int) -> str:
        """SwarmKit's words."""
        return on_nodes("host-mode port already in use", nodes)

    def details(self, refused: Sequence[NodeLoad]) -> str:
        """The ports in use."""
        taken = [port for port in self._ports if any(_is_taken(port, load) for load in refused)]
        return ", ".join(
            f"{port_text(address, number)}/{protocol.value}"
            for protocol, number, address in taken[:NAMED_MAX]
        )


def _is_taken(port: HostPortKey, load: NodeLoad) -> bool:
    protocol, number, address = port
    return any(overlap(address, held) for held in load.host_ports.get((protocol, number), ()))


def host_port_filter(requirement: Requirement) -> ExplainedFilter | None:
    """The filter, if there are host-mode ports."""
    ports = requirement.host_ports
    return _on_load(_HostPorts(ports), requirement) if ports else None


class MaxReplicas:
    """The node has fewer tasks of the service than ``max_replicas``."""

    def __init__(self, limit: int, service_tasks: Mapping[NodeLoad, int]) -> None:
        self._limit = limit
        self._service_tasks = service_tasks

    def room(self, load: NodeLoad) -> int:
        """The rest of the limit."""
        return max(self._limit - self._service_tasks.get(load, 0), 0)

    def explain(self, nodes: int) -> str:  # noqa: ARG002 - SwarmKit names no number here
        """SwarmKit's words."""
        return "max replicas per node limit exceed"

    def details(self, refused: Sequence[NodeLoad]) -> str:  # noqa: ARG002 - the same for all of them
        """The limit."""
        return f"at most {self._limit} on each node"


SITE_FILTERS: tuple[Callable[[Requirement], Filter | None], ...] = (
    ready_filter,
    unusable_copy_filter,
    feature_filter,
    plugin_filter,
    host_address_filter,
    constraint_filter,
    platform_filter,
)
"""Filters on the node object alone: pools cache their results."""

LOAD_FILTERS: tuple[Callable[[Requirement], Filter | None], ...] = (
    resource_filter,
    host_port_filter,
)
"""Filters on the load of the node, which every decision evaluates."""


def site_filters(requirement: Requirement) -> list[Filter]:
    """The filters on the node object."""
    return [made for make in SITE_FILTERS if (made := make(requirement)) is not None]


def load_filters(requirement: Requirement) -> list[Filter]:
    """The filters on the load."""
    return [made for make in LOAD_FILTERS if (made := make(requirement)) is not None]


def all_filters(
    requirement: Requirement, service_tasks: Mapping[NodeLoad, int]
) -> list[ExplainedFilter]:
    """All filters in SwarmKit's order, in which reasons are counted."""
    made = (
        ready_filter(requirement),
        unusable_copy_filter(requirement),
        feature_filter(requirement),
        resource_filter(requirement),
        plugin_filter(requirement),
        host_address_filter(requirement),
        constraint_filter(requirement),
        platform_filter(requirement),
        host_port_filter(requirement),
        MaxReplicas(requirement.max_replicas, service_tasks) if requirement.max_replicas else None,
    )
    return [one for one in made if one is not None]
