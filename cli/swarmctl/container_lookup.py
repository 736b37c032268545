"""Finds the container that a name refers to: on this node, or of a swarm task on any node."""

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from cli.swarmctl.client import ApiError, Client, current_client
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.list_flags import query

T = TypeVar("T")
_NOT_FOUND = 404


def on_container(name: str, act: Callable[[Client, str], T]) -> T:
    """Calls ``act`` for the container of this name, or else for the container of the task of this name.

    Args:
        name: A container, or a task as its id, ``service.slot`` or ``service.slot.id``.
        act: Gets a client for the container's node and the container's name or id there. It is called again for the
            task if it raises a 404: until then it must have no effect.

    Raises:
        ApiError: swarmd returns an error, or there is no such container or task.
    """
    client = current_client()
    try:
        return act(client, name)
    except ApiError as error:
        if error.status != _NOT_FOUND or client.is_on_node:
            raise
        task = _task(client, name)
        if task is None:
            raise
    container = ((task.get("Status") or {}).get("ContainerStatus") or {}).get("ContainerID", "")
    if not container or not task.get("NodeID"):
        state = (task.get("Status") or {}).get("State", "new")
        raise failure(f"task {name} has no container: it is {state}")
    return act(client.on_node(task["NodeID"]), container)


def _task(client: Client, name: str) -> Mapping[str, Any] | None:
    try:
        return _by_slot(client, name) if "." in name else _by_id(client, name)
    except ApiError:  # no such task, or no swarm at all: there is no such container either
        return None


def _by_id(client: Client, name: str) -> Mapping[str, Any]:
    task: Mapping[str, Any] = client.get(f"/tasks/{name}")
    return task


def _by_slot(client: Client, name: str) -> Mapping[str, Any] | None:
    service, _, rest = name.partition(".")
    slot, _, task_id = rest.partition(".")
    if task_id:
        return _by_id(client, task_id)
    wanted = {"service": [service], "desired-state": ["running", "complete"]}
    tasks = client.get("/tasks", **query((), **wanted))
    own = [
        task
        for task in tasks
        if slot in (str(task.get("Slot", _first_slot(task))), task.get("NodeID"))
    ]
    return max(own, key=lambda task: task.get("SwarmdRun", 0), default=None)


def _first_slot(task: Mapping[str, Any]) -> str:
    """The API omits slot 0 of a job."""
    return "0" if "JobIteration" in task else str(task.get("NodeID"))
