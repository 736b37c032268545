"""What a service uses that another service of its stack may take over or wait for. Pure."""

from typing import Final, NamedTuple

from common.labels.table import DISCONNECT_STOP_AFTER
from common.model.container_spec import ContainerSpec, MountType
from common.model.endpoint import PublishMode
from common.model.resources import Resources
from common.model.service import Replicated, ServiceSpec
from common.model.stack import STACK_LABEL
from common.network.host_ports import known_ports_at
from common.routes.labels import known_routes, protection_of
from common.services.depends_on import Dependency, known_dependencies
from common.services.jobs import is_job_mode, is_labelled_migration
from common.services.written_data import written_data

_LASTING_MOUNTS: Final = (MountType.VOLUME, MountType.BIND)


class Port(NamedTuple):
    """A published port."""

    protocol: str
    number: int
    is_ingress: bool


class Footprint(NamedTuple):
    """The parts of a spec that decide when it is written. The default stands for no service."""

    exists: bool = False
    routes: frozenset[str] = frozenset()
    auth_services: frozenset[str] = frozenset()
    ports: frozenset[Port] = frozenset()
    aliases: frozenset[str] = frozenset()
    data: frozenset[str] = frozenset()
    """Its ``written_data``; empty without replicas."""
    volumes: frozenset[str] = frozenset()
    constraints: frozenset[str] = frozenset()
    dependencies: tuple[Dependency, ...] = ()
    has_public_route: bool = False
    has_replicas: bool = False
    is_job: bool = False
    has_lease: bool = False
    has_writable_mount: bool = False
    has_reservation: bool = False

    @property
    def is_exclusive(self) -> bool:
        """Whether the service must not run beside its successor."""
        return self.has_replicas and (self.has_lease or self.has_writable_mount)


def footprint_of(spec: ServiceSpec | None) -> Footprint:
    """The footprint of a spec, or of no service."""
    if spec is None:
        return Footprint()
    template, routes = spec.task_template, known_routes(spec.labels)
    container, stack = template.container_spec or ContainerSpec(), spec.labels.get(STACK_LABEL, "")
    mounts, has_replicas = container.mounts, spec.mode != Replicated(replicas=0)
    return Footprint(
        exists=True,
        routes=frozenset(route.name for route in routes),
        auth_services=frozenset(route.auth.resolved(stack)[1] for route in routes if route.auth),
        ports=ports_of(spec),
        aliases=frozenset(alias for network in template.networks for alias in network.aliases),
        data=frozenset(written_data(container) if has_replicas else ()),
        volumes=frozenset(
            mount.source for mount in mounts if mount.type is MountType.VOLUME and mount.source
        ),
        constraints=frozenset(template.placement.constraints if template.placement else ()),
        dependencies=tuple(known_dependencies(spec.labels)),
        has_public_route=not all(map(protection_of, routes)),
        has_replicas=has_replicas,
        is_job=is_job_mode(spec.mode) or is_labelled_migration(spec.labels),
        has_lease=DISCONNECT_STOP_AFTER.value_in(spec.labels) is not None,
        has_writable_mount=any(
            mount.type in _LASTING_MOUNTS and not mount.read_only for mount in mounts
        ),
        has_reservation=bool(template.resources and template.resources.reservations != Resources()),
    )


def ports_of(spec: ServiceSpec) -> frozenset[Port]:
    """The ports that a spec publishes with a fixed number."""
    container = spec.task_template.container_spec or ContainerSpec()
    published = spec.endpoint_spec.ports if spec.endpoint_spec else ()
    return frozenset(
        Port(port.protocol.value, port.published_port, port.publish_mode is PublishMode.INGRESS)
        for port in (*published, *known_ports_at(container.labels))
        if port.published_port
    )
