"""Mutual exclusion of tasks on one node: a writable volume, a host port or an address has one running task at a time.

Managers start a task once its predecessor in the slot has stopped. They can be wrong: a node that was cut off receives
both tasks at once, the order to stop may arrive after the one to run, and managers wait for a limited time only.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from posixpath import normpath

from common.model.container_spec import Mount, MountType
from common.model.policies import UpdateOrder
from common.model.task import Task
from worker.containers.record import Container, ContainerConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class ExclusiveResource:
    """A resource of this node that a task uses."""

    what: str
    slot: str = ""
    """``service.slot`` where only the tasks of one slot exclude each other: several replicas may share a volume."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResourceUser:
    """A task whose container runs, or is about to start."""

    task_id: str
    is_wanted: bool
    """Whether the desired state of the task is to run, as far as this node knows."""


class Exclusion:
    """An index of this node's containers by the resources that they use."""

    def __init__(self, user_of: Callable[[str], ResourceUser | None]) -> None:
        """``user_of`` returns the task of a container that runs or is about to, else None."""
        self._user_of = user_of
        self._resources: dict[str, frozenset[ExclusiveResource]] = {}
        self._containers: dict[ExclusiveResource, set[str]] = {}

    def add(self, container: Container) -> None:
        """Adds a task's container, running or not. Adding it again has no effect."""
        if container.id not in self._resources:
            self._resources[container.id] = resources = frozenset(
                (*exclusive_resources(container.config), *_mounted_volumes(container))
            )
            for resource in resources:
                self._containers.setdefault(resource, set()).add(container.id)

    def remove(self, container_id: str) -> None:
        """Removes a container. Removing an unknown one has no effect."""
        for resource in self._resources.pop(container_id, ()):
            self._containers[resource].remove(container_id)
            if not self._containers[resource]:
                del self._containers[resource]

    def conflict(self, task: Task, container_id: str) -> str:
        """Why the task's container must not start yet, as a sentence for users; "" when it may."""
        for resource in sorted(self._resources[container_id], key=lambda resource: resource.what):
            for other_id in sorted(self._containers[resource] - {container_id}):
                user = self._user_of(other_id)
                if user is not None and not (resource.slot and _may_overlap(task, user)):
                    return f"waiting for task {user.task_id} to stop, which uses {resource.what}"
        return ""


def exclusive_resources(config: ContainerConfig) -> Iterator[ExclusiveResource]:
    """What a task's container does not share: volumes and directories that it may write to, host ports, addresses."""
    slot = _slot_of(config)
    for mount in config.spec.mounts:
        place = _mount_resource(mount)
        if place:
            yield ExclusiveResource(what=place, slot=slot)
    for binding in config.host.port_bindings:
        if binding.host_port:
            yield ExclusiveResource(what=f"port {binding.host_port}/{binding.protocol} of the host")
    for join in config.joins:
        for address in filter(None, (join.address, join.address6)):
            yield ExclusiveResource(
                what=f"address {address} of network {join.network_name or join.network_id}"
            )


def _mounted_volumes(container: Container) -> Iterator[ExclusiveResource]:
    """Includes anonymous volumes, which have no name in the spec: the next task of the slot may get them."""
    for point in container.mounts:
        if point.name and not point.read_only:
            yield ExclusiveResource(what=f"volume {point.name}", slot=_slot_of(container.config))


def _slot_of(config: ContainerConfig) -> str:
    # By the service's name, not its id: a stack that is removed and deployed again has the same volumes.
    return config.name.removesuffix(f".{config.task_id}")


def _mount_resource(mount: Mount) -> str:
    if mount.read_only or not mount.source:
        return ""
    match mount.type:
        case MountType.VOLUME:
            return f"volume {mount.source}"
        case MountType.BIND:
            return f"directory {normpath(mount.source)}"
        case _:
            return ""


def _may_overlap(task: Task, user: ResourceUser) -> bool:
    """Whether the service allows two copies of a task while it is updated.

    Managers of release 0.1.0 do not send this. Then it is assumed as long as both tasks are wanted.
    """
    if task.update_order is None:
        return user.is_wanted
    return task.update_order is UpdateOrder.START_FIRST
