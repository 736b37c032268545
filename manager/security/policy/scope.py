"""Computes what a node must know of the swarm to confine a ``deploy`` credential. Pure."""

from collections.abc import Iterator
from dataclasses import replace

from common.access.caller import Caller, NodeScope
from common.images.reference import parse_reference
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.services.jobs import stack_of
from manager.orchestrator.spec_changes import image_of
from manager.security.policy.ownership import Ownership
from manager.security.policy.rules import Subject, subject_of
from manager.security.policy.specs import is_allowed
from manager.store.state import State


def on_node(state: State, caller: Caller, node_id: str) -> Caller:
    """The caller with its scope on a node; other roles than ``deploy`` need none."""
    if not caller.is_confined:
        return caller
    ownership = Ownership(state, caller)
    scope = NodeScope(
        tasks=_tasks(ownership, node_id),
        other_stacks=ownership.other_stacks,
        other_images=tuple(sorted(set(_other_images(ownership)))),
        other_volumes=ownership.other_volumes,
        undecided_volumes=tuple(
            copy.name
            for copy in state.volumes.on_node(node_id)
            if copy.stale and copy.stale.awaits_decision and ownership.sees_volume(copy.name)
        ),
    )
    return replace(ownership.caller, scope=scope)


def _tasks(ownership: Ownership, node_id: str) -> dict[str, bool]:
    state = ownership.state
    checked: dict[tuple[str, int], bool] = {}
    tasks = {}
    for task in filter(ownership.owns, state.tasks_of_node(node_id)):
        key = task.service_id, id(task.spec)
        if key not in checked:
            service = state.services.get(task.service_id)
            subject = (
                subject_of(ownership, service)
                if service
                else Subject(ownership, task.service_name, task.service_labels[STACK_LABEL])
            )
            checked[key] = is_allowed(subject, task.spec)
        tasks[task.id] = checked[key]
    return tasks


def _other_images(ownership: Ownership) -> Iterator[str]:
    """A new image for a service that the caller could not have written would get that service's rights."""
    for stack in ownership.stacks:
        for service in ownership.state.services_with_image_like(stack):
            image = parse_reference(image_of(service.spec))
            if ownership.owns_image(image) and not controls(
                _with_clone(ownership, service), service
            ):
                yield image.familiar_name


def _with_clone(ownership: Ownership, service: Service) -> Ownership:
    """A clone runs the images of its source, which must not stop the source's builds."""
    clone = ownership.state.clone_named(stack_of(service))
    is_of_own = clone is not None and clone.source in ownership.stacks
    return ownership.including(stack_of(service)) if is_of_own else ownership


def controls(ownership: Ownership, service: Service) -> bool:
    """Whether a service is the caller's, and its containers have nothing that the caller was not granted."""
    template = service.spec.task_template
    return ownership.owns(service) and is_allowed(subject_of(ownership, service), template)
