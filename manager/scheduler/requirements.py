"""What a task requires of a node, cached per spec."""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from typing_extensions import override

from common.cache import BoundedCache
from common.features import ACCESS, JOBS, PROTECTION
from common.model.endpoint import PortConfig, Protocol, PublishMode
from common.model.node import OVERLAYS, Plugin
from common.model.placement import Placement, Platform
from common.model.resources import Resources
from common.model.service import Service
from common.model.task import Task, TaskSpec
from common.network.host_ports import ports_at_of
from common.services.constraints import Constraint, parse_constraints, spread_keys
from manager.volumes.location import ANYWHERE, Location
from manager.volumes.needed_features import features_of_spec, features_to_run

REQUIREMENTS_MAX = 4096
"""The cache size."""
_Asked = tuple[Placement | None, Resources | None, tuple[PortConfig, ...], bool]
HostPortKey = tuple[Protocol, int, str]
"""A port of a node, and the address that it is published at; "" is all."""


@dataclass(frozen=True, slots=True)
class Site:
    """Requirements that do not depend on the load of a node; and the spread keys."""

    constraints: tuple[Constraint, ...] = ()
    platforms: tuple[Platform, ...] = ()
    spread_over: tuple[str, ...] = ()
    plugins: tuple[Plugin, ...] = ()
    """Plugins that the engine must have."""
    wants_host_address: bool = False
    """Whether a port is published at one address of the host, as agents of release 0.1 cannot."""
    features: tuple[str, ...] = ()
    """Features that the agent must support."""
    volumes: Location = ANYWHERE
    """The nodes that the task's volumes permit."""


@dataclass(frozen=True, slots=True)
class Requirement:
    """Everything that one task requires of a node."""

    site: Site = field(default_factory=Site)
    nano_cpus: int = 0
    memory_bytes: int = 0
    generic: tuple[tuple[str, int], ...] = ()
    """Generic resources: the kind and the number of units."""
    host_ports: tuple[HostPortKey, ...] = ()
    max_replicas: int = 0
    """The most tasks of the service per node; 0: unlimited."""
    is_clone: bool = False
    """It needs room beside all tasks, but takes room only from other tasks of clones."""
    _hash: int = field(init=False, repr=False, compare=False, default=0)

    def __post_init__(self) -> None:
        values = (self.nano_cpus, self.memory_bytes, self.generic, self.host_ports)
        object.__setattr__(
            self, "_hash", hash((self.site, values, self.max_replicas, self.is_clone))
        )

    @override
    def __hash__(self) -> int:
        """Cached, as requirements are keys on the hot path."""
        return self._hash

    @property
    def takes_nothing(self) -> bool:
        """Whether it does not depend on the load of a node."""
        return not (self.nano_cpus or self.memory_bytes or self.generic or self.host_ports)


PLAIN = Requirement()
"""The requirements of a task that any ready node can take."""


_Known = tuple[TaskSpec, tuple[PortConfig, ...], bool, Requirement]


class Requirements:
    """Caches requirements by spec and, for specs that differ elsewhere, by content."""

    def __init__(self) -> None:
        self._by_spec = BoundedCache[int, _Known](REQUIREMENTS_MAX)
        self._by_request_key = BoundedCache[_Asked, Requirement](REQUIREMENTS_MAX)

    def of(self, task: Task) -> Requirement:
        """The requirements of a task."""
        if task.clone_mode is not None:  # older agents would not confine it
            plain = self.of(replace(task, clone_mode=None))
            return _needing(replace(plain, is_clone=True), PROTECTION)
        if task.volume_guard is not None:  # older agents would ignore it
            return _needing(self.of(replace(task, volume_guard=None)), ACCESS)
        if task.job_iteration is not None and task.slot:  # older agents would count it from 1
            return _needing(self.of(replace(task, job_iteration=None)), JOBS)
        features = features_of_spec(task.spec)
        if task.service_labels:
            features += features_to_run(task.service_labels)
        if features:
            return _needing(self._by_task_spec(task), *features)
        return self._by_task_spec(task)

    def _by_task_spec(self, task: Task) -> Requirement:
        spec, joins = task.spec, bool(task.networks)
        ports = task.ports + ports_at_of(spec)  # the same tuple, as a rule: it is quick to compare
        if not ports and not joins and spec.placement is None and spec.resources is None:
            return PLAIN
        known = self._by_spec.get(id(spec))
        if known is not None and known[0] is spec and known[1:3] == (ports, joins):
            return known[3]
        requirement = self._by_request(spec, ports, joins=joins)
        self._by_spec[id(spec)] = (spec, ports, joins, requirement)
        return requirement

    def _by_request(
        self, spec: TaskSpec, ports: tuple[PortConfig, ...], *, joins: bool
    ) -> Requirement:
        reserved = None if spec.resources is None else spec.resources.reservations
        request = (spec.placement, reserved, ports, joins)
        requirement = self._by_request_key.get(request)
        if requirement is None:
            requirement = self._by_request_key[request] = requirement_from(spec, ports, joins=joins)
        return requirement


def _needing(plain: Requirement, *features: str) -> Requirement:
    return replace(plain, site=replace(plain.site, features=(*plain.site.features, *features)))


def located(requirement: Requirement, location: Location) -> Requirement:
    """The requirements of a task with volumes."""
    site = replace(requirement.site, volumes=location)
    if location.ignores_constraints:
        site = replace(site, constraints=())
    return _needing(replace(requirement, site=site), *location.features)


def requirement_of_service(service: Service) -> Requirement:
    """The requirements of a task that the service does not have yet."""
    spec = service.spec.task_template
    ports = (*service.endpoint.ports, *ports_at_of(spec))
    plain = requirement_from(spec, ports, joins=bool(service.endpoint.virtual_ips))
    return _needing(plain, *features_of_spec(spec))


def requirement_from(
    spec: TaskSpec, ports: tuple[PortConfig, ...] = (), *, joins: bool = False
) -> Requirement:
    """Computes the requirements of a task from its spec and its published ports.

    Args:
        spec: the task's.
        ports: those that it publishes.
        joins: whether it is on networks of the cluster.
    """
    placement = spec.placement or Placement()
    host_ports = [
        (port.protocol, port.published_port, port.host_ip)
        for port in ports
        if port.publish_mode is PublishMode.HOST and port.published_port
    ]
    if spec.resources is None:
        return Requirement(
            site=_site(placement, ports, joins=joins),
            host_ports=tuple(host_ports),
            max_replicas=placement.max_replicas,
        )
    reserved = spec.resources.reservations
    kinds: dict[str, int] = {}
    for resource in reserved.generic_resources:
        if resource.discrete_resource_spec is not None:
            wanted = resource.discrete_resource_spec
            kinds[wanted.kind] = kinds.get(wanted.kind, 0) + wanted.value
        elif resource.named_resource_spec is not None:
            kind = resource.named_resource_spec.kind
            kinds[kind] = kinds.get(kind, 0) + 1
    return Requirement(
        site=_site(placement, ports, joins=joins),
        nano_cpus=reserved.nano_cpus,
        memory_bytes=reserved.memory_bytes,
        generic=tuple(sorted((kind, count) for kind, count in kinds.items() if count > 0)),
        host_ports=tuple(host_ports),
        max_replicas=placement.max_replicas,
    )


def _site(placement: Placement, ports: Iterable[PortConfig], *, joins: bool) -> Site:
    return Site(
        constraints=parse_constraints(placement.constraints),
        platforms=placement.platforms,
        plugins=(OVERLAYS,) if joins else (),
        wants_host_address=any(port.host_ip for port in ports),
        spread_over=spread_keys(placement),
    )
