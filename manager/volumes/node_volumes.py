"""Volumes that are named after their node, such as ``data-{{.Node.Hostname}}``. No slot claims them."""

from collections.abc import Iterator
from dataclasses import dataclass

from common.model.node import is_down
from common.model.service import Service
from common.model.task import may_run
from common.services.service_volumes import (
    NamedVolume,
    name_on_node,
    node_volumes_of_service,
    node_volumes_of_task,
)
from manager.store.state import State
from manager.volumes.claims import has_had_container


@dataclass(frozen=True, slots=True)
class NodeVolume:
    """A volume on a node, and a service that mounts it under a name with that node's placeholders."""

    name: str
    node_id: str
    service: Service
    mount: NamedVolume
    """Its name is the template."""


def node_volumes(state: State) -> Iterator[NodeVolume]:
    """Those that exist, also of services without tasks. A volume may occur several times."""
    for service in state.services.values():
        if mounts := node_volumes_of_service(service):
            for node in state.nodes.values():
                for mount in mounts if not is_down(node) else ():
                    name = name_on_node(mount.name, node)
                    if state.volumes.copy(name, node.id) is not None:
                        yield NodeVolume(name, node.id, service, mount)
            yield from _of_tasks(state, service)


def _of_tasks(state: State, service: Service) -> Iterator[NodeVolume]:
    """Also finds those of other slots, on nodes that are down, or that are not reported yet."""
    for task in state.tasks_of_service(service.id):
        node = state.nodes.get(task.node_id)
        if node is None or not has_had_container(task):
            continue
        for mount in node_volumes_of_task(task):
            name = name_on_node(mount.name, node)
            if name and (may_run(task) or state.volumes.copy(name, node.id) is not None):
                yield NodeVolume(name, node.id, service, mount)
