"""Stops tasks on a node that no longer satisfies their constraints or reservations (SwarmKit's enforcer).

They are stopped like other tasks: their endpoints are drained first, and their resources are released once the agent
has reported the end. The scheduler places other tasks as if clones did not exist, so a task of a clone is also stopped
when one of them needs its reservations or its host port.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

from common.model.endpoint import PortConfig, PublishMode
from common.model.node import Availability, Node
from common.model.resources import GenericResource, Resources
from common.model.service import Outcome, Service
from common.model.task import Task, TaskState, may_run
from common.network.host_ports import overlap, ports_at_of
from common.services.revisions import current_revision
from manager.orchestrator.node_loss import UNSUITABLE
from manager.orchestrator.slots import age
from manager.orchestrator.tasks import satisfies_placement
from manager.store.changes import SetDesiredState
from manager.store.decision import Decision
from manager.volumes.claims import suits

DISPLACED = "another task needs its room on the node, and a clone yields"
_NOTHING_RESERVED = Resources()


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeView:
    """A node with its tasks and their services."""

    node: Node
    tasks: Collection[Task]
    services: Mapping[str, Service]
    must_stay: Callable[[Service, Task], bool] = lambda _service, _task: False
    """Whether a task stays until its volumes have moved."""


def decide(view: NodeView) -> Decision:
    """Stops the tasks that no longer satisfy their constraints, and those that no longer fit."""
    # Draining is the orchestrator's task, and a paused node keeps its tasks. But both take new ones for their volumes.
    is_active = view.node.spec.availability == Availability.ACTIVE
    if not is_active and not any(task.clone_mode for task in view.tasks):
        return Decision()
    capacity = view.node.description.resources
    units = _Units(capacity.generic_resources)
    cpus, memory = capacity.nano_cpus, capacity.memory_bytes
    stopped: list[SetDesiredState] = []
    staying: list[Task] = []
    for task in sorted(filter(_is_placed, view.tasks), key=_priority):
        service = view.services.get(task.service_id)
        reserved = _reservation(task)
        complies = not is_active or service is None or _complies(task, service, view)
        fits = reserved.nano_cpus <= cpus and reserved.memory_bytes <= memory
        if task.clone_mode is not None:
            fits = fits and not _shares_host_port(task, staying)
        stays = complies and fits and units.take(task.generic_resources)
        if not stays and (is_active or task.clone_mode):
            why = DISPLACED if complies and task.clone_mode else UNSUITABLE
            stopped.append(SetDesiredState(task_id=task.id, state=TaskState.SHUTDOWN, why=why))
            continue
        staying.append(task)
        cpus -= reserved.nano_cpus
        memory -= reserved.memory_bytes
    return Decision(changes=tuple(stopped))


def _priority(task: Task) -> tuple[bool, tuple[float, float, str]]:
    return task.clone_mode is not None, age(task)


def _shares_host_port(task: Task, others: Sequence[Task]) -> bool:
    return any(
        (port.protocol, port.published_port) == (held.protocol, held.published_port)
        and overlap(port.host_ip, held.host_ip)
        for port in _host_ports(task)
        for other in others
        for held in _host_ports(other)
    )


def _host_ports(task: Task) -> list[PortConfig]:
    ports = (*task.ports, *ports_at_of(task.spec))
    return [one for one in ports if one.publish_mode is PublishMode.HOST and one.published_port]


def _complies(task: Task, service: Service, view: NodeView) -> bool:
    """Until the current revision has succeeded, a task of an earlier one answers to its own constraints."""
    if satisfies_placement(service, view.node) or view.must_stay(service, task):
        return True
    if service.job_status is not None and task.desired_state < TaskState.RUNNING:
        return True  # the job replaces it, knowing that it never started
    revision = current_revision(service)
    is_unproven = revision.outcome is not Outcome.SUCCEEDED
    return is_unproven and task.spec_version != revision.version and suits(task.spec, view.node)


class _Units:
    """The generic resources of a node that are not assigned to a task."""

    def __init__(self, has: Sequence[GenericResource]) -> None:
        self._named = {one.named_resource_spec for one in has if one.named_resource_spec}
        counted = [one.discrete_resource_spec for one in has if one.discrete_resource_spec]
        self._counted = {one.kind: one.value for one in counted}

    def take(self, given: Sequence[GenericResource]) -> bool:
        """Takes the generic resources of a task, if all of them are available."""
        named = {one.named_resource_spec for one in given if one.named_resource_spec}
        counted = [one.discrete_resource_spec for one in given if one.discrete_resource_spec]
        if not named <= self._named:
            return False
        if any(one.value > self._counted.get(one.kind, 0) for one in counted):
            return False
        self._named -= named
        for one in counted:
            self._counted[one.kind] -= one.value
        return True


def _is_placed(task: Task) -> bool:
    return may_run(task) and task.desired_state <= TaskState.COMPLETE


def _reservation(task: Task) -> Resources:
    return task.spec.resources.reservations if task.spec.resources else _NOTHING_RESERVED
