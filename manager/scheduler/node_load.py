"""One node: its resources and what its tasks use of them."""

from collections import Counter
from collections.abc import Sequence

from common.model.endpoint import Protocol
from common.model.node import Node, is_open, node_name
from common.model.resources import (
    DiscreteResource,
    GenericResource,
    NamedResource,
    Resources,
)
from manager.scheduler.requirements import Requirement

_NOTHING = Resources()


class NodeLoad:
    """A node with the sum of its tasks' reservations; compared by identity."""

    __slots__ = (
        "free_memory_bytes",
        "free_nano_cpus",
        "host_ports",
        "id",
        "is_ready",
        "node",
        "occupants",
        "taken_generic",
        "tasks",
    )

    def __init__(self, node_id: str) -> None:
        self.id = node_id
        self.node: Node | None = None
        """None before the node is known, and after it was removed while it still has tasks."""
        self.is_ready = False
        self.tasks = 0
        """The number of tasks that are to run here, by which nodes are ranked."""
        self.occupants = 0
        """The number of tasks that use resources here, including those being stopped."""
        self.free_nano_cpus = 0
        self.free_memory_bytes = 0
        self.host_ports: dict[tuple[Protocol, int], list[str]] = {}
        """The addresses at which tasks have them; "" is all."""
        self.taken_generic: list[GenericResource] = []

    @property
    def name(self) -> str:
        """What users call the node."""
        return self.id if self.node is None else node_name(self.node)

    def set_node(self, node: Node | None) -> None:
        """Sets the node object; the load is kept."""
        before, after = _capacity(self.node), _capacity(node)
        self.free_nano_cpus += after.nano_cpus - before.nano_cpus
        self.free_memory_bytes += after.memory_bytes - before.memory_bytes
        self.node = node
        self.is_ready = node is not None and is_open(node)

    def take(self, requirement: Requirement, generic: Sequence[GenericResource]) -> None:
        """Adds the reservations of a task."""
        self.occupants += 1
        if requirement.takes_nothing:
            return
        self.free_nano_cpus -= requirement.nano_cpus
        self.free_memory_bytes -= requirement.memory_bytes
        for protocol, port, address in requirement.host_ports:
            self.host_ports.setdefault((protocol, port), []).append(address)
        self.taken_generic.extend(generic)

    def give_back(self, requirement: Requirement, generic: Sequence[GenericResource]) -> None:
        """Removes the reservations of a task."""
        self.occupants -= 1
        if requirement.takes_nothing:
            return
        self.free_nano_cpus += requirement.nano_cpus
        self.free_memory_bytes += requirement.memory_bytes
        for protocol, port, address in requirement.host_ports:
            held = self.host_ports[protocol, port]
            held.remove(address)
            if not held:
                del self.host_ports[protocol, port]
        for resource in generic:
            self.taken_generic.remove(resource)

    def without(self, requirement: Requirement, generic: Sequence[GenericResource]) -> "NodeLoad":
        """A copy without the reservations of one task, as far as they are counted here."""
        freed = NodeLoad(self.id)
        freed.node, freed.is_ready = self.node, self.is_ready
        freed.free_nano_cpus = self.free_nano_cpus + requirement.nano_cpus
        freed.free_memory_bytes = self.free_memory_bytes + requirement.memory_bytes
        for key, addresses in self.host_ports.items():
            if kept := [one for one in addresses if (*key, one) not in requirement.host_ports]:
                freed.host_ports[key] = kept
        freed.taken_generic = list((Counter(self.taken_generic) - Counter(generic)).elements())
        return freed

    def free_generic(self, kind: str) -> int:
        """The free units of a generic resource."""
        return self._free_discrete(kind) + len(self._free_named(kind))

    def claim(
        self, requirement: Requirement, claimed: Sequence[GenericResource]
    ) -> list[GenericResource]:
        """Selects the units of generic resources for a task, besides those ``claimed`` in the same decision.

        The caller has checked before that there are enough.
        """
        units: list[GenericResource] = []
        for kind, count in requirement.generic:
            named = [unit for unit in self._free_named(kind) if unit not in claimed][:count]
            units.extend(named)
            if rest := count - len(named):
                discrete = DiscreteResource(kind=kind, value=rest)
                units.append(GenericResource(discrete_resource_spec=discrete))
        return units

    def _free_discrete(self, kind: str) -> int:
        has = sum(_discrete(unit, kind) for unit in _capacity(self.node).generic_resources)
        return has - sum(_discrete(unit, kind) for unit in self.taken_generic)

    def _free_named(self, kind: str) -> list[GenericResource]:
        return [
            unit
            for unit in _capacity(self.node).generic_resources
            if _named_kind(unit.named_resource_spec) == kind and unit not in self.taken_generic
        ]


def _capacity(node: Node | None) -> Resources:
    return _NOTHING if node is None else node.description.resources


def _discrete(unit: GenericResource, kind: str) -> int:
    spec = unit.discrete_resource_spec
    return spec.value if spec is not None and spec.kind == kind else 0


def _named_kind(spec: NamedResource | None) -> str | None:
    return None if spec is None else spec.kind
