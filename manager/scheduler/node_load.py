"""One node: its resources and what its tasks use of them."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from common.model.endpoint import Protocol
from common.model.node import Node, is_open, node_name
from common.model.resources import (
    DiscreteResource,
    GenericResource,
    NamedResource,
    Resources,
)
from manager.scheduler.requirements import PLAIN, Requirement

_NOTHING = Resources()
_Reserved = tuple[Requirement, tuple[GenericResource, ...]]


class NodeLoad:
    """A node with the sum of its tasks' reservations; compared by identity."""

    __slots__ = (
        "clones",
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
        """The number of tasks that are to run here, except those of clones; nodes are ranked by it."""
        self.occupants = 0
        """The number of tasks that use resources here, including those being stopped."""
        self.free_nano_cpus = 0
        self.free_memory_bytes = 0
        self.host_ports: dict[tuple[Protocol, int], list[str]] = {}
        """The addresses at which tasks have them; "" is all."""
        self.taken_generic: list[GenericResource] = []
        self.clones: tuple[_Reserved, ...] = ()
        """What the tasks of clones reserve. The fields above leave that out, so that it delays no other task."""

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
        if requirement.is_clone:
            self.clones += ((replace(requirement, site=PLAIN.site), tuple(generic)),)
        else:
            self._subtract(requirement, generic)

    def _subtract(self, requirement: Requirement, generic: Sequence[GenericResource]) -> None:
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
        if requirement.is_clone:
            self.clones = self._other_clones(requirement, generic)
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
        if requirement.is_clone:
            freed = self.without(PLAIN, ())
            freed.clones = self._other_clones(requirement, generic)
            return freed
        freed = NodeLoad(self.id)
        freed.node, freed.is_ready, freed.clones = self.node, self.is_ready, self.clones
        freed.free_nano_cpus = self.free_nano_cpus + requirement.nano_cpus
        freed.free_memory_bytes = self.free_memory_bytes + requirement.memory_bytes
        for key, addresses in self.host_ports.items():
            if kept := [one for one in addresses if (*key, one) not in requirement.host_ports]:
                freed.host_ports[key] = kept
        freed.taken_generic = list((Counter(self.taken_generic) - Counter(generic)).elements())
        return freed

    def _other_clones(
        self, requirement: Requirement, generic: Sequence[GenericResource]
    ) -> tuple[_Reserved, ...]:
        """The site is not compared: that of a task with volumes has their location only until it is assigned."""
        wanted = replace(requirement, site=PLAIN.site), tuple(generic)
        others = list(self.clones)
        if wanted in others:
            others.remove(wanted)
        return tuple(others)

    def seen_by(self, requirement: Requirement) -> "NodeLoad":
        """The load that such a task must fit beside: for one of a clone, a copy that counts the other clones too."""
        if not (requirement.is_clone and self.clones):
            return self
        whole = self.without(PLAIN, ())
        whole.clones = ()
        for reserved in self.clones:
            whole._subtract(*reserved)  # noqa: SLF001 - the same class
        return whole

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
            free = self.seen_by(requirement)._free_named(kind)  # noqa: SLF001 - the same class
            named = [unit for unit in free if unit not in claimed][:count]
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
