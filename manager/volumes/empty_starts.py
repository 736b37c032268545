"""Predicts which services start without their data if a node is given up, by asking the scheduler's ``Locator``."""

from copy import copy as shallow_copy

from common.model.task import Task
from manager.store.state import State
from manager.volumes.claims import LiveUser, has_options, same_directory
from manager.volumes.location import Locator
from manager.volumes.losses import waiting_users


def empty_starts(state: State, node_id: str) -> dict[str, list[str]]:
    """The names of the services by the name of each volume, both sorted. A removal and a drain have the same effect.

    It includes those that are delayed for another reason, such as a constraint that only this node satisfies.
    """
    after = shallow_copy(state)  # it shares all other tables, and is only read
    after.nodes = {key: node for key, node in state.nodes.items() if key != node_id}
    found = {}
    for copy in sorted(state.volumes.on_node(node_id), key=lambda copy: copy.name):
        if copy.stale or not copy.is_created or has_options(copy) or same_directory(state, copy):
            continue
        locator = Locator(after)
        names = {
            user.service.spec.name
            for user in waiting_users(state, copy)
            if not locator.affinity(user.service, _next_task(user), user.volume).waits
        }
        if names:
            found[copy.name] = sorted(names)
    return found


def _next_task(user: LiveUser) -> Task:
    service = user.service
    return Task(
        id="",
        service_id=service.id,
        service_name=service.spec.name,
        slot=user.slot,
        spec=service.spec.task_template,
    )
