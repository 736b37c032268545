"""Mutual exclusion of tasks on one node: a writable volume, a host port or an address has one running task at a time.

Managers start a task once its predecessor in the slot has stopped. They can be wrong: a node that was cut off receives
both tasks at once, the order to stop may arrive after the one to run, and managers wait for a limited time only.

Between services, a task waits only for a writer that is to stop, as after a rename. It does not wait if its service has
already run beside that writer: the two share the data by design, and a slow stop of one must not keep the other down.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Final, TypeVar

from common.model import task_errors
from common.model.policies import UpdateOrder
from common.model.task import Task
from common.services.disconnect import stop_grace_seconds
from common.services.written_data import VOLUME_PREFIX, written_data
from worker.containers.record import SERVICE_ID_LABEL, Container, ContainerConfig

STOP_MARGIN_SECONDS: Final = 60.0
"""How long a task of another service may take to stop, beyond its connection drain and its grace period."""
SHARING_SERVICES_MAX: Final = 1000
"""Remembered per container: one-off services come and go beside a database."""
K = TypeVar("K")


@dataclass(frozen=True, slots=True, kw_only=True)
class ExclusiveResource:
    """A resource of this node that a task uses."""

    what: str
    slot: str = ""
    """``service.slot`` for data, where only the wanted tasks of one slot exclude each other: replicas may share it."""

    @property
    def volume(self) -> str:
        """The name of the volume; "" for another resource."""
        return self.what.removeprefix(VOLUME_PREFIX) if self.what.startswith(VOLUME_PREFIX) else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResourceUser:
    """A task whose container runs, or is about to start."""

    task_id: str
    is_wanted: bool
    """Whether the desired state of the task is to run, as far as this node knows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Conflict:
    """Why a task's container must not start yet."""

    reason: str
    """A sentence for users."""
    limit_seconds: float | None = None
    """After this long the task is rejected. None: the managers order the two tasks, and decide when to give up."""


@dataclass(slots=True, kw_only=True)
class _Entry:
    """A container in the index."""

    config: ContainerConfig
    resources: frozenset[ExclusiveResource]
    has_run: bool = False
    shares_with: set[str] = field(default_factory=set)
    """The ids of the services that have run beside it on the same data."""

    @property
    def service_id(self) -> str:
        return self.config.labels.get(SERVICE_ID_LABEL, "")

    @property
    def data(self) -> list[str]:
        return sorted(resource.what for resource in self.resources if resource.slot)

    def note_sharing(self, service_id: str) -> None:
        if len(self.shares_with) < SHARING_SERVICES_MAX:
            self.shares_with.add(service_id)


class Exclusion:
    """An index of this node's containers by the resources that they use."""

    def __init__(self, user_of: Callable[[str], ResourceUser | None]) -> None:
        """``user_of`` returns the task of a container that runs or is about to, else None."""
        self._user_of = user_of
        self._entries: dict[str, _Entry] = {}
        self._containers: dict[ExclusiveResource, set[str]] = {}
        self._writers: dict[str, dict[str, set[str]]] = {}
        """By volume or directory, then by service id, so that the replicas of a service need not scan each other."""

    def add(self, container: Container) -> None:
        """Adds a task's container, running or not. Call it again when the container has changed."""
        entry = self._entries.get(container.id) or self._index(container)
        if container.is_active and not entry.has_run:
            entry.has_run = True
            for _, other, _ in self._other_writers(entry):
                entry.note_sharing(other.service_id)
                other.note_sharing(entry.service_id)

    def _index(self, container: Container) -> _Entry:
        resources = frozenset(
            (*exclusive_resources(container.config), *_mounted_volumes(container))
        )
        entry = self._entries[container.id] = _Entry(config=container.config, resources=resources)
        for resource in resources:
            self._containers.setdefault(resource, set()).add(container.id)
        for what in entry.data:
            self._writers.setdefault(what, {}).setdefault(entry.service_id, set()).add(container.id)
        return entry

    def remove(self, container_id: str) -> None:
        """Removes a container. Removing an unknown one has no effect."""
        entry = self._entries.pop(container_id, None)
        if entry is None:
            return
        for resource in entry.resources:
            _discard(self._containers, resource, container_id)
        for what in entry.data:
            _discard(self._writers[what], entry.service_id, container_id)
            if not self._writers[what]:
                del self._writers[what]

    def sharing_volumes(self, container_id: str) -> dict[str, list[str]]:
        """The other containers of the slot that may write to this one's volumes, with those volumes."""
        found: dict[str, list[str]] = {}
        for resource in self._entries[container_id].resources:
            for other_id in self._containers[resource] - {container_id} if resource.volume else ():
                found.setdefault(other_id, []).append(resource.volume)
        return found

    def conflict(
        self, task: Task, container_id: str, writers: Collection[str] = ()
    ) -> Conflict | None:
        """Why the task's container must not start yet; None when it may.

        ``writers`` are containers that have files of its volumes open for writing: it never runs beside them.
        """
        entry = self._entries[container_id]
        if found := self._stopping_writer(task, entry):
            return found
        for resource in sorted(entry.resources, key=lambda resource: resource.what):
            for other_id in sorted(self._containers[resource] - {container_id}):
                user = self._user_of(other_id)
                is_writer = bool(resource.volume) and other_id in writers
                if user is not None and (
                    is_writer or not (resource.slot and _may_overlap(task, user))
                ):
                    return Conflict(reason=task_errors.waiting_for(user.task_id, resource.what))
        return None

    def _stopping_writer(self, task: Task, entry: _Entry) -> Conflict | None:
        for what, other, user in self._other_writers(entry):
            is_stopping = not user.is_wanted or user.task_id in task.stopping_writers
            if is_stopping and entry.service_id not in other.shares_with:
                used = f"{what} (in use by {_slot_of(other.config)})"
                # The connection drain lasts at most as long as the grace period, or half the margin.
                limit = 2 * stop_grace_seconds(other.config.spec) + STOP_MARGIN_SECONDS
                return Conflict(
                    reason=task_errors.waiting_for(user.task_id, used), limit_seconds=limit
                )
        return None

    def _other_writers(self, entry: _Entry) -> Iterator[tuple[str, _Entry, ResourceUser]]:
        """The tasks of other services that run with the container's data, each after the name of that data."""
        for what in entry.data:
            for service_id, container_ids in self._writers[what].items():
                for other_id in sorted(container_ids) if service_id != entry.service_id else ():
                    if (user := self._user_of(other_id)) is not None:
                        yield what, self._entries[other_id], user


def exclusive_resources(config: ContainerConfig) -> Iterator[ExclusiveResource]:
    """What a task's container does not share: volumes and directories that it may write to, host ports, addresses."""
    slot = _slot_of(config)
    for what in written_data(config.spec):
        yield ExclusiveResource(what=what, slot=slot)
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
            yield ExclusiveResource(
                what=VOLUME_PREFIX + point.name, slot=_slot_of(container.config)
            )


def _slot_of(config: ContainerConfig) -> str:
    # By the service's name, not its id: a stack that is removed and deployed again has the same volumes.
    return config.name.removesuffix(f".{config.task_id}")


def _discard(index: dict[K, set[str]], key: K, container_id: str) -> None:
    index[key].remove(container_id)
    if not index[key]:
        del index[key]


def _may_overlap(task: Task, user: ResourceUser) -> bool:
    """Whether the service allows two copies of a task while it is updated.

    Managers of release 0.1.0 do not send this. Then it is assumed as long as both tasks are wanted.
    """
    if task.update_order is None:
        return user.is_wanted
    is_stopping = task.waits_for_writers and not user.is_wanted  # it may write its last data
    return task.update_order is UpdateOrder.START_FIRST and not is_stopping
