"""The mounts that no backup, standby or move copies: binds and anonymous volumes. Pure."""

from collections.abc import Iterator
from typing import NamedTuple

from common.model.container_spec import MountType
from common.model.host_checks import CheckKind, CheckResult, HostCheck
from common.model.service import Service
from common.services.volume_labels import declaration_of
from manager.cluster.reasons import Code, Reason
from manager.store.state import State
from manager.volumes.anonymous import current_anonymous_volumes, shown_path
from manager.volumes.host_needs import guards_binds, services_under


class UncoveredMount(NamedTuple):
    """A bind, or without a source an anonymous volume."""

    source: str
    target: str
    kind: str
    is_data: bool
    """The service may write data there that is neither shared nor disposable."""


def uncovered_mounts(state: State, service: Service) -> Iterator[UncoveredMount]:
    """Those of the spec, then those of the image."""
    container = service.spec.task_template.container_spec
    anonymous = {volume.path: volume for volume in current_anonymous_volumes(state, service)}
    for mount in container.mounts if container else ():
        if mount.type is MountType.BIND:
            is_data = not (
                mount.read_only
                or declaration_of(service.spec.labels, mount.target)
                or _is_socket_or_device(state, service, mount.source)
            )
            yield UncoveredMount(mount.source, mount.target, "bind mount", is_data)
        elif volume := anonymous.get(shown_path(mount.target)):
            yield UncoveredMount("", mount.target, "anonymous volume", not volume.is_scratch)
    for volume in anonymous.values():
        if volume.is_from_image:
            yield UncoveredMount("", volume.path, "VOLUME of the image", not volume.is_scratch)


def uncovered_data(state: State, stack: str) -> list[Reason]:
    """Names each mount of a protected stack whose data a failover leaves behind."""
    found: list[Reason] = []
    for service in services_under(state, stack):
        of_bind = Code.UNCOVERED_BIND if guards_binds(state, service) else Code.UNGUARDED_BIND
        found += (
            Reason(
                of_bind if mount.source else Code.UNCOVERED_ANONYMOUS,
                services=(service.spec.name,),
                detail=" at ".join(map(shown_path, filter(None, (mount.source, mount.target)))),
            )
            for mount in uncovered_mounts(state, service)
            if mount.is_data
        )
    return found


def _is_socket_or_device(state: State, service: Service, path: str) -> bool:
    key = HostCheck(CheckKind.DATA, path).key
    nodes = (state.nodes.get(task.node_id) for task in state.tasks_of_service(service.id))
    return {node.check_results.get(key) for node in nodes if node} - {None} == {CheckResult.PRESENT}
