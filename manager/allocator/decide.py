"""Decides which ports, virtual IPs and addresses a service and its NEW tasks get; the tasks become PENDING."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain

from common.model.endpoint import Endpoint, EndpointSpec, VirtualIp
from common.model.network import Network
from common.model.service import Service, ServiceSpec
from common.model.task import NetworkAttachment, NetworkAttachmentSpec, Task, TaskSpec, TaskState
from common.network.ipv6_sysctls import disables_ipv6
from common.routes.labels import routed_ports
from manager.allocator.address_book import AddressBook, NoAddressError
from manager.allocator.published_ports import OtherServices, PortsError, allocate_ports
from manager.allocator.service_networks import (
    AttachedNetwork,
    NetworkMissingError,
    attached_networks,
    networks_of_spec,
    wants_virtual_ips,
)
from manager.store.changes import AllocateTask, Change, ExplainTask, Update
from manager.store.decision import Decision

ANY_CHANGE = ""
"""A service waits for any change: a port, or a network that does not exist."""
_NO_ENDPOINT = EndpointSpec()
_NO_PLACE = NetworkAttachmentSpec()


@dataclass(frozen=True, slots=True, kw_only=True)
class Networks:
    """The cluster's networks and the addresses allocated on them."""

    stored: Mapping[str, Network] = field(default_factory=dict)
    ingress: Network | None = None
    awaits_ingress: bool = False
    """The cluster will get its first ingress network later."""
    book: AddressBook = field(default_factory=AddressBook)


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocationView:
    """A service with its NEW tasks."""

    service: Service
    tasks: Collection[Task]
    """NEW tasks without an error message."""
    proposed: Collection[Task] = ()
    """Tasks with an allocation that is proposed but not stored: they come first."""
    waiting: Collection[Task] = ()
    """Tasks whose error message is ``waiting_reason``: they are looked up only as far as needed."""
    waiting_reason: str = ""
    others: OtherServices
    networks: Networks = field(default_factory=Networks)


@dataclass(frozen=True, slots=True, kw_only=True)
class Allocation:
    """The decision, and the error if something could not be allocated."""

    decision: Decision
    error: str = ""
    waits_for: frozenset[str] = frozenset()
    """The ids of the networks that the service waits for, or ``ANY_CHANGE``."""


def decide(view: AllocationView) -> Allocation:
    """Allocates for a service and its tasks; waiting tasks get an error message.

    Allocations are kept in the book, so deciding again gives the same result.
    """
    spec, networks = view.service.spec, view.networks
    changes: list[Change] = []
    given: set[str] = set()
    service: Service | None = None
    try:
        attached, routed = _networks_of_service(spec, networks), routed_ports(spec.labels)
        service = _with_endpoint(view, attached)
        if service is not view.service:
            changes.append(Update(object=service))
        for task in filter(_waits, chain(view.proposed, view.waiting, view.tasks)):
            is_alike = task.spec is spec.task_template or task.spec == spec.task_template
            is_alike = is_alike and routed_ports(task.service_labels) == routed
            own = attached if is_alike else _networks_of_task(task, view)
            attachments = _attachments(task, own, networks.book)
            changes.append(_allocate(task, service, attachments))
            given.add(task.id)
    except (PortsError, NetworkMissingError, NoAddressError) as error:
        if service is None:
            changes += _without_endpoint(view.service, str(error))
        waits_for = ANY_CHANGE if isinstance(error, PortsError) else error.network_id
        return _blocked(view, changes, given, str(error), waits_for)
    return Allocation(decision=Decision(changes=tuple(changes)))


def decide_attachments(tasks: Collection[Task], networks: Networks) -> Allocation:
    """Allocates addresses for attachment tasks: each gets what it requests, or an error message."""
    changes: list[Change] = []
    waits_for: set[str] = set()
    for task in filter(_waits, tasks):
        try:
            attached = _networks_of_attachment(task, networks)
            attachment = task.spec.network_attachment_spec or _NO_PLACE
            given = _attachments(task, attached, networks.book, attachment.addresses)
        except (NetworkMissingError, NoAddressError) as error:
            waits_for.add(error.network_id)
            if task.status.err != str(error):
                changes.append(_explain(task, str(error)))
        else:
            changes.append(AllocateTask(task_id=task.id, basis=task.version, networks=given))
    return Allocation(decision=Decision(changes=tuple(changes)), waits_for=frozenset(waits_for))


def needs_nothing(service: Service) -> bool:
    """Whether ``decide`` changes nothing at a new service: it has no ports, routes or networks."""
    spec = service.spec
    if spec.networks or spec.task_template.networks or routed_ports(spec.labels):
        return False
    return service.endpoint == Endpoint(spec=spec.endpoint_spec or _NO_ENDPOINT)


def holder_of_service(service_id: str) -> str:
    """The holder name of a service's virtual IPs in the address book."""
    return f"service/{service_id}"


# ----------------------------------------------------------------------------------------- the service


def _with_endpoint(view: AllocationView, attached: Sequence[AttachedNetwork]) -> Service:
    service, book = view.service, view.networks.book
    requested = service.spec.endpoint_spec or _NO_ENDPOINT
    ports = service.endpoint.ports
    if service.endpoint.spec != requested:
        ports = allocate_ports(service, view.others)
    addresses: tuple[VirtualIp, ...] = ()
    if wants_virtual_ips(service.spec):
        holder = holder_of_service(service.id)
        networks = [join.network for join in attached if join.network.is_overlay]
        without_ipv6 = _without_ipv6(service.spec.task_template, attached)
        given = book.give(holder, service.version, networks, without_ipv6=without_ipv6)
        addresses = tuple(
            VirtualIp(network_id=network.id, addr=str(interface))
            for network, interfaces in zip(networks, given, strict=True)
            for interface in interfaces
        )
    endpoint = Endpoint(spec=requested, ports=ports, virtual_ips=addresses)
    return service if endpoint == service.endpoint else replace(service, endpoint=endpoint)


def _without_endpoint(service: Service, error: str) -> Sequence[Change]:
    """Tells at the service why it has no other endpoint."""
    if service.endpoint.err == error:
        return ()
    return (Update(object=replace(service, endpoint=replace(service.endpoint, err=error))),)


# ------------------------------------------------------------------------------------------- its tasks


def _waits(task: Task) -> bool:
    return task.status.state == TaskState.NEW and task.desired_state <= TaskState.COMPLETE


def _networks_of_task(task: Task, view: AllocationView) -> Sequence[AttachedNetwork]:
    """For a task of a former spec."""
    spec = replace(view.service.spec, task_template=task.spec, labels=task.service_labels)
    return _networks_of_service(spec, view.networks)


def _networks_of_service(spec: ServiceSpec, networks: Networks) -> Sequence[AttachedNetwork]:
    return networks_of_spec(
        spec, networks.stored, networks.ingress, awaits_ingress=networks.awaits_ingress
    )


def _networks_of_attachment(task: Task, networks: Networks) -> Sequence[AttachedNetwork]:
    attached = attached_networks(task.spec.networks, networks.stored)
    if not attached:
        target = next((config.target for config in task.spec.networks), "")
        raise NetworkMissingError(f"network {target} not found")
    return attached


def _without_ipv6(spec: TaskSpec, attached: Sequence[AttachedNetwork]) -> Collection[str]:
    """The ids of the networks on which sysctls disable IPv6."""
    sysctls = spec.container_spec.sysctls if spec.container_spec else {}
    return {join.network.id for join in attached if disables_ipv6(sysctls, join.config.driver_opts)}


def _attachments(
    task: Task,
    attached: Sequence[AttachedNetwork],
    book: AddressBook,
    requested: Sequence[str] = (),
) -> tuple[NetworkAttachment, ...]:
    networks = [join.network for join in attached]
    given = book.give(
        task.id, task.version, networks, requested, _without_ipv6(task.spec, attached)
    )
    return tuple(
        NetworkAttachment(
            network_id=join.network.id,
            addresses=tuple(map(str, interfaces)),
            aliases=join.config.aliases,
            driver_opts=join.config.driver_opts,
        )
        for join, interfaces in zip(attached, given, strict=True)
    )


def _allocate(
    task: Task, service: Service, attachments: tuple[NetworkAttachment, ...]
) -> AllocateTask:
    return AllocateTask(
        task_id=task.id, basis=task.version, ports=service.endpoint.ports, networks=attachments
    )


def _blocked(
    view: AllocationView,
    changes: Sequence[Change],
    given: Collection[str],
    error: str,
    waits_for: str,
) -> Allocation:
    explained_tasks = chain(
        view.proposed, view.tasks, () if error == view.waiting_reason else view.waiting
    )
    explained = (
        _explain(task, error)
        for task in explained_tasks
        if _waits(task) and task.id not in given and task.status.err != error
    )
    decision = Decision(changes=(*changes, *explained))
    return Allocation(decision=decision, error=error, waits_for=frozenset({waits_for}))


def _explain(task: Task, err: str) -> ExplainTask:
    return ExplainTask(task_id=task.id, basis=task.version, err=err)
