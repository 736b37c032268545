"""Mutual exclusion of tasks on one node: a writable volume, a host port or an address has one running task at a time.

Managers start a task once its predecessor in the slot has stopped. They can be wrong: a node that was cut off receives
both tasks at once, the order to stop may arrive after the one to run, and managers wait for a limited time only.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from posixpath import normpath

from common.model import task_errors
from common.model.container_spec import Mount, MountType
from common.model.policies import UpdateOrder
from common.model.task import Task
from worker.containers.record import Container, ContainerConfig

_VOLUME = "volume "


@dataclass(frozen=True, slots=True, kw_only=True)
class ExclusiveResource:
    """A resource of this node that a task uses."""

    what: str
    slot: str = ""
    """``service.slot`` where only the tasks of one slot exclude each other: several replicas may share a volume."""

    @property
    def volume(self) -> str:
        """The name of the volume; "" for another resource."""
        return self.what.removeprefix(_VOLUME) if self.what.startswith(_VOLUME) else ""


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

    def sharing_volumes(self, container_id: str) -> dict[str, list[str]]:
        """The other containers of the slot that may write to this one's volumes, with those volumes."""
        found: dict[str, list[str]] = {}
        for resource in self._resources[container_id]:
            for other_id in self._containers[resource] - {container_id} if resource.volume else ():
                found.setdefault(other_id, []).append(resource.volume)
        return found

    def conflict(self, task: Task, container_id: str, writers: Collection[str] = ()) -> str:
        """Why the task's container must not start yet, as a sentence for users; "" when it may.

        ``writers`` are containers that have files of its volumes open for writing: it never runs beside them.
        """
        for resource in sorted(self._resources[container_id], key=lambda resource: resource.what):
            for other_id in sorted(self._containers[resource] - {container_id}):
                user = self._user_of(other_id)
                is_writer = bool(resource.volume) and other_id in writers
                if user is not None and (
                    is_writer or not (resource.slot and _may_overlap(task, user))
                ):
                    return task_errors.waiting_for(user.task_id, resource.what)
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
            yield ExclusiveResource(what=f"host port {binding.host_port}/{binding.protocol}")
    for join in config.joins:
        for address in filter(None, (join.address, join.address6)):
            yield ExclusiveResource(
                what=f"address {address} of network {join.network_name or join.network_id}"
            )


def _mounted_volumes(container: Container) -> Iterator[ExclusiveResource]:
    """Includes anonymous volumes, which have no name in the spec: the next task of the slot may get them."""
    for point in container.mounts:
        if point.name and not point.read_only:
            yield ExclusiveResource(what=_VOLUME + point.name, slot=_slot_of(container.config))


def _slot_of(config: ContainerConfig) -> str:
    # By the service's name, not its id: a stack that is removed and deployed again has the same volumes.
    return config.name.removesuffix(f".{config.task_id}")


def _mount_resource(mount: Mount) -> str:
    if mount.read_only or not mount.source:
        return ""
    match mount.type:
        case MountType.VOLUME:
            return _VOLUME + mount.source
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
    is_stopping = task.waits_for_writers and not user.is_wanted  # it may write its last data
    return task.update_order is UpdateOrder.START_FIRST and not is_stopping
