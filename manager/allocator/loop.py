"""The control loop that allocates for services and tasks; its key is a service id, or ``NO_SERVICE``."""

import logging
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from typing_extensions import override

from common.model.endpoint import PortConfig, Protocol, PublishMode
from common.model.network import Network
from common.model.node import Node
from common.model.service import Service
from common.model.task import Task, TaskState
from manager.allocator.address_book import (
    AddressBook,
    addresses_of_service,
    addresses_of_task,
    has_released,
    network_address,
)
from manager.allocator.decide import (
    ANY_CHANGE,
    Allocation,
    AllocationView,
    Networks,
    decide,
    decide_attachments,
    holder_of_service,
    needs_nothing,
)
from manager.allocator.ingress import awaits_ingress
from manager.cluster.subscriptions import Subscriptions
from manager.store.changes import AllocateTask, Update
from manager.store.decision import Decision, NewId
from manager.store.indexes import PortKey
from manager.store.state import State
from manager.store.watch import Changed

NO_SERVICE = ""
"""The key of all attachment tasks, which belong to no service."""

log = logging.getLogger(__name__)


class AllocatorLoop:
    """Allocates ports, virtual IPs and addresses for services and new tasks.

    It tracks NEW tasks, so that a reconciliation costs no more than there is to do, and what each service waits
    for, so that it is retried when that is released. Its address book holds stored and proposed allocations:
    neither is allocated twice.
    """

    name = "allocator"
    kinds = (Network, Node, Service, Task)
    settle_seconds = 0.0

    def __init__(self) -> None:
        self._waiting = PendingTasks()
        self._given = GivenPorts()
        self._book = AddressBook()

    def keys(self, state: State) -> Iterable[str]:
        """All services. Reads all tasks once, to find the new ones and the addresses in use."""
        self._waiting = PendingTasks()
        self._given.clear()
        self._load(state)
        for task in state.tasks.values():
            self._waiting.note(task)
        return [*state.services, *([NO_SERVICE] if self._waiting.has_new(NO_SERVICE) else ())]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The changed service, the service of a new task, and all services that wait for what was released."""
        match changed.new or changed.old:
            case Task() as task:
                return self._task_changed(state, task, changed)
            case Service() as service if changed.old is None and needs_nothing(service):
                return ()
            case Service() as service:
                return self._service_changed(state, service, changed)
            case Network(id=network_id):
                if network_id not in state.networks:
                    self._book.close(network_id)
                return self._waiting.for_any((network_id, ANY_CHANGE))
            case Node(id=node_id):
                self._follow_node(state, node_id)
                return ()
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Allocates for one service and its new tasks."""
        networks = self._networks(state)
        if key == NO_SERVICE:
            attachment_tasks = [
                *self._waiting.proposed_tasks(state.tasks, key),
                *self._waiting.new_tasks(state.tasks, key),
            ]
            allocation = decide_attachments(attachment_tasks, networks)
            self._waiting.record(key, (), allocation)
            return allocation.decision
        service = state.services.get(key)
        self._given.forget(key)
        if service is None:
            self._waiting.forget(key)
            return Decision()
        self._follow(service)
        tasks = self._waiting.new_tasks(state.tasks, key)
        view = AllocationView(
            service=service,
            tasks=tasks,
            proposed=self._waiting.proposed_tasks(state.tasks, key),
            waiting=self._waiting.explained_tasks(state.tasks, key),
            waiting_reason=self._waiting.reason(key),
            others=_OtherServices(state, key, self._given),
            networks=networks,
        )
        allocation = decide(view)
        if allocation.error and self._waiting.reason(key) != allocation.error:
            log.warning("service %s waits: %s", service.spec.name, allocation.error)
        self._waiting.record(key, tasks, allocation)
        self._note_ports(key, allocation)
        return allocation.decision

    # ------------------------------------------------------------------------------ changes

    def _task_changed(self, state: State, task: Task, changed: Changed) -> Iterable[str]:
        is_new = False
        if changed.new is None:
            self._waiting.note_gone(task)
        else:
            is_new = self._waiting.note(task)
        if is_new or _may_release(changed):
            self._follow_task(state.tasks.get(task.id), task.id)
        again = self._waiting.for_any(self._book.take_released())
        return (task.service_id, *again) if is_new else again

    def _follow_task(self, task: Task | None, task_id: str) -> None:
        """Updates the address book from the present task: the change itself may be outdated."""
        if task is None or has_released(task):
            self._book.leave(task_id)
        elif task.status.state == TaskState.NEW:
            self._book.follow(task_id, task.version)
        else:
            self._book.hold(task_id, addresses_of_task(task))

    def _follow_node(self, state: State, node_id: str) -> None:
        """The proxy of a node that is down may still run: its requests must not reach another service."""
        node, ingress = state.nodes.get(node_id), state.ingress_network()
        if node is None or ingress is None:
            self._book.avoid(node_id, ())
        else:
            routed = node.status.routed_addresses
            self._book.avoid(node_id, (network_address(ingress.id, one) for one in routed))

    def _service_changed(self, state: State, service: Service, changed: Changed) -> Iterable[str]:
        present = state.services.get(service.id)
        if present is None:
            self._book.leave(holder_of_service(service.id))
        else:
            self._follow(present)
        again = self._waiting.for_any(self._book.take_released())
        match changed.old, changed.new:
            case None, Service(id=service_id):
                return (service_id, *again)
            case Service() as old, Service() as new:
                if not _needs_allocation(old, new):
                    return again
                ports = self._waiting.for_any((ANY_CHANGE,))
                return {new.id: None, **dict.fromkeys((*again, *ports))}
            case _:
                return (*again, *self._waiting.for_any((ANY_CHANGE,)))

    def _follow(self, service: Service) -> None:
        """Updates the address book from the present service, keeping what was proposed for this version."""
        holder = holder_of_service(service.id)
        self._book.follow(holder, service.version, addresses_of_service(service))

    def _load(self, state: State) -> None:
        """Rebuilds the address book from the state, and keeps recent proposals, which may still be committed."""
        before, self._book = self._book, AddressBook()
        for network in state.networks.values():
            self._book.open(network)
        for task in state.tasks.values():
            if task.status.state > TaskState.NEW:
                self._book.hold(task.id, addresses_of_task(task))
            else:
                self._book.follow(task.id, task.version, before.held(task.id, task.version))
        for service in state.services.values():
            holder = holder_of_service(service.id)
            lately = before.held(holder, service.version)
            self._book.follow(holder, service.version, (*addresses_of_service(service), *lately))
        for node_id in state.nodes:
            self._follow_node(state, node_id)
        self._book.settle()

    def _networks(self, state: State) -> Networks:
        return Networks(
            stored=state.networks,
            ingress=state.ingress_network(),
            awaits_ingress=awaits_ingress(state),
            book=self._book,
        )

    def _note_ports(self, key: str, allocation: Allocation) -> None:
        for change in allocation.decision.changes:
            if isinstance(change, Update) and isinstance(change.object, Service):
                self._given.note(key, change.object.endpoint.ports)


class GivenPorts:
    """Ingress ports by service, allocated in proposals that may not be committed yet."""

    def __init__(self) -> None:
        self._owners: dict[PortKey, str] = {}
        self._of: dict[str, Sequence[PortKey]] = {}

    def note(self, service_id: str, ports: Iterable[PortConfig]) -> None:
        """Replaces the ports of a service."""
        self.forget(service_id)
        given = [
            (port.protocol, port.published_port)
            for port in ports
            if port.publish_mode == PublishMode.INGRESS
        ]
        if given:
            self._of[service_id] = given
            self._owners.update(dict.fromkeys(given, service_id))

    def forget(self, service_id: str) -> None:
        """Drops the ports of a service: they are committed, or it is decided again."""
        for key in self._of.pop(service_id, ()):
            if self._owners.get(key) == service_id:
                del self._owners[key]

    def clear(self) -> None:
        """Drops all ports."""
        self._owners.clear()
        self._of.clear()

    def owner(self, protocol: Protocol, port: int) -> str:
        """The service that a port was allocated to; "" if none."""
        return self._owners.get((protocol, port), "")


class _OtherServices:
    """The ports that other services publish, in the state and in pending proposals."""

    def __init__(self, state: State, own_id: str, given: GivenPorts) -> None:
        self._state, self._own_id, self._given = state, own_id, given

    def holder(self, protocol: Protocol, port: int) -> Service | None:
        for service in self._publishing(protocol, port):
            for own in service.endpoint.ports:
                if (own.protocol, own.published_port) == (protocol, port):
                    return service
        return self._state.services.get(self._given.owner(protocol, port))

    def want(self, protocol: Protocol, port: int) -> bool:
        return bool(self._given.owner(protocol, port)) or any(self._publishing(protocol, port))

    def _publishing(self, protocol: Protocol, port: int) -> Iterable[Service]:
        publishing = self._state.services_publishing(protocol, port)
        return (service for service in publishing if service.id != self._own_id)


def _needs_allocation(old: Service, new: Service) -> bool:
    """Whether a service may need another allocation: not because it was told why it waits."""
    was, now = old.endpoint, new.endpoint
    return old.spec is not new.spec or (was is not now and replace(was, err=now.err) != now)


def _may_release(changed: Changed) -> bool:
    """Whether the change of a task may release or hold an address, or is the answer to an allocation."""
    match changed.old, changed.new:
        case Task() as old, Task() as new:
            return old.status.state == TaskState.NEW or has_released(new)
        case _:
            return True


class PendingTasks:
    """NEW tasks by service, apart those that already have an error message; and what each service waits for."""

    def __init__(self) -> None:
        self._new: dict[str, dict[str, None]] = {}
        self._explained: dict[str, dict[str, None]] = {}
        self._proposed: dict[str, dict[str, None]] = {}
        self._reasons: dict[str, str] = {}
        self._waits_for: Subscriptions[str] = Subscriptions()

    def note(self, task: Task) -> bool:
        """Takes in a changed task; returns whether it is NEW and has no error message yet."""
        apart = [
            tasks
            for kept in (self._explained, self._proposed)
            if (tasks := kept.get(task.service_id)) is not None and task.id in tasks
        ]
        if task.status.state != TaskState.NEW:
            for tasks in apart:
                del tasks[task.id]
            return False
        if apart:
            return False
        self._new.setdefault(task.service_id, {})[task.id] = None
        return True

    def note_gone(self, task: Task) -> None:
        """Drops a deleted task."""
        for kept in (self._new, self._explained, self._proposed):
            if task.service_id in kept:
                kept[task.service_id].pop(task.id, None)

    def has_new(self, key: str) -> bool:
        """Whether the service may have NEW tasks."""
        return key in self._new

    def new_tasks(self, stored: Mapping[str, Task], key: str) -> Collection[Task]:
        """The service's NEW tasks without an error message."""
        known = self._new.pop(key, {})
        tasks = [stored[task_id] for task_id in known if task_id in stored]
        tasks = [task for task in tasks if task.status.state == TaskState.NEW]
        if tasks:
            self._new[key] = {task.id: None for task in tasks}
        return tasks

    def explained_tasks(self, stored: Mapping[str, Task], key: str) -> Collection[Task]:
        """The NEW tasks with an error message, looked up one by one."""
        return _Stored(stored, self._explained.get(key, {}))

    def proposed_tasks(self, stored: Mapping[str, Task], key: str) -> Collection[Task]:
        """The tasks with an allocation that is proposed but not stored yet, or was refused."""
        return _Stored(stored, self._proposed.get(key, {}))

    def reason(self, key: str) -> str:
        """Why the service waits; "": it does not."""
        return self._reasons.get(key, "")

    def record(self, key: str, tasks: Iterable[Task], allocation: Allocation) -> None:
        """Records the allocation for a service and these new tasks."""
        self._waits_for.change(key, allocation.waits_for)
        if allocation.error:
            self._reasons[key] = allocation.error
        else:
            self._reasons.pop(key, None)
        given = {
            change.task_id: None
            for change in allocation.decision.changes
            if isinstance(change, AllocateTask)
        }
        explained = {
            task.id: None
            for task in tasks
            if task.status.err == allocation.error != "" and task.id not in given
        }
        self._move(key, given, self._proposed)
        self._move(key, explained, self._explained)

    def _move(self, key: str, ids: Mapping[str, None], to: dict[str, dict[str, None]]) -> None:
        if not ids:
            return
        for kept in (self._new, self._explained, self._proposed):
            tasks = kept.get(key)
            if tasks is not None and kept is not to:
                for task_id in tasks.keys() & ids.keys():
                    del tasks[task_id]
        to.setdefault(key, {}).update(ids)

    def forget(self, key: str) -> None:
        """Drops a removed service."""
        self._waits_for.change(key, frozenset())
        for kept in (self._new, self._explained, self._proposed, self._reasons):
            kept.pop(key, None)

    def for_any(self, things: Iterable[str]) -> list[str]:
        """The services that wait for one of these."""
        return list(self._waits_for.in_any(things))


class _Stored(Collection[Task]):
    """Tasks by id, looked up in the present state."""

    def __init__(self, stored: Mapping[str, Task], ids: Mapping[str, None]) -> None:
        self._stored, self._ids = stored, ids

    @override
    def __iter__(self) -> Iterator[Task]:
        return (self._stored[task_id] for task_id in self._ids if task_id in self._stored)

    @override
    def __len__(self) -> int:
        return len(self._ids)

    @override
    def __contains__(self, item: object) -> bool:
        return isinstance(item, Task) and item.id in self._ids
