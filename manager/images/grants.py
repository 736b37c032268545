"""What each node may have: the blobs of the images of its tasks, and of images that it is to keep."""

from collections.abc import Callable
from dataclasses import dataclass

from common.model.task import TaskState, may_run
from manager.store.state import State
from manager.volumes.assignments import is_copied_to


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """A node may have the blobs of this image, as long as the task is its own and not over."""

    blobs: frozenset[str]
    is_local: bool
    """No registry has the image."""


def needs_image(state: State, node_id: str, task_id: str) -> bool:
    """Whether the task belongs to that node, or its volumes are copied there, and it has not ended."""
    task = state.tasks.get(task_id)
    return (
        task is not None
        and (task.node_id == node_id or is_copied_to(state, task, node_id))
        and node_id in state.nodes
        and may_run(task)
        and task.desired_state <= TaskState.RUNNING
    )


class Grants:
    """By node and task. A task id may also be the name of an image that the node keeps."""

    def __init__(self, is_valid: Callable[[str, str], bool]) -> None:
        """``is_valid`` says it of a node and a task."""
        self._is_valid = is_valid
        self._of: dict[str, dict[str, Grant]] = {}

    def add(self, node_id: str, task_id: str, grant: Grant) -> None:
        """Gives a grant; those that are not valid (any more) go, also this one: it took some time to find."""
        self._of.setdefault(node_id, {})[task_id] = grant
        self.prune(node_id)

    def prune(self, node_id: str) -> None:
        """Drops what the node may no longer have: all of it once the node is removed."""
        valid = {
            task_id: grant
            for task_id, grant in self._of.pop(node_id, {}).items()
            if self._is_valid(node_id, task_id)
        }
        if valid:
            self._of[node_id] = valid

    def has(self, node_id: str, task_id: str) -> bool:
        """Whether there is a grant for a task."""
        return task_id in self._of.get(node_id, ())

    def find(self, node_id: str, task_id: str, digest: str) -> Grant | None:
        """The grant by which a node may have a blob for a task."""
        found = self._of.get(node_id, {}).get(task_id)
        if found is None or digest not in found.blobs:
            return None
        return found if self._is_valid(node_id, task_id) else None

    def allows(self, node_id: str, digest: str) -> bool:
        """Whether a node may have a blob."""
        return any(
            digest in one.blobs and self._is_valid(node_id, task_id)
            for task_id, one in self._of.get(node_id, {}).items()
        )
