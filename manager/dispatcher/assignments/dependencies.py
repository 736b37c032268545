"""The secrets and configs that a node's tasks depend on."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping

from common.features import PROTECTION, supports
from common.labels.table import ARCHIVE
from common.model.config import Config
from common.model.copy import changed
from common.model.secret import Secret
from common.model.task import Task, TaskState
from manager.dispatcher.assignments.diffs import DependencyDiff, Key
from manager.dispatcher.assignments.tasks import is_assigned
from manager.store.state import State

NOTHING: frozenset[Key] = frozenset()


def needs_of(task: Task | None, node_id: str) -> frozenset[Key]:
    """The secrets and configs that the task needs on that node: all that its spec names, while it is to run."""
    if (
        task is None
        or not is_assigned(task, node_id)
        or task.status.state > TaskState.RUNNING
        or task.desired_state > TaskState.RUNNING
    ):
        return NOTHING
    container = task.spec.container_spec
    if container is None or not (container.secrets or container.configs):
        return NOTHING
    return frozenset(
        [("secret", item.secret_id) for item in container.secrets]
        + [("config", item.config_id) for item in container.configs]
    )


class Dependencies:
    """The secrets and configs sent in one session, with a reference count of the tasks that need them."""

    def __init__(self) -> None:
        self._needs: dict[str, frozenset[Key]] = {}
        self._tasks: Counter[Key] = Counter()
        self._given: set[Key] = set()

    def settle(
        self,
        needs: Mapping[str, frozenset[Key]],
        find: Callable[[Key], Secret | Config | None],
    ) -> DependencyDiff:
        """Updates the needs of some tasks. Secrets and configs that do not exist are left out."""
        touched: dict[Key, None] = {}  # an ordered set
        for task_id, needed in needs.items():
            before = self._needs.pop(task_id, NOTHING)
            if needed:
                self._needs[task_id] = needed
            self._tasks.update(needed - before)
            self._tasks.subtract(before - needed)
            touched.update(dict.fromkeys(sorted(before | needed)))
        wanted = [key for key in touched if self._tasks[key] > 0 and key not in self._given]
        found = [(key, find(key)) for key in wanted]
        given = [(key, item) for key, item in found if item is not None]
        taken = [key for key in touched if not self._tasks[key] and key in self._given]
        for key in touched:
            if not self._tasks[key]:
                del self._tasks[key]
        self._given.update(key for key, _ in given)
        self._given.difference_update(taken)
        return DependencyDiff(given=tuple(item for _, item in given), taken=tuple(taken))


def needs_among(
    task_ids: Iterable[str], tasks: Mapping[str, Task], node_id: str
) -> dict[str, frozenset[Key]]:
    """The needs of some tasks on that node; a deleted task needs nothing."""
    return {task_id: needs_of(tasks.get(task_id), node_id) for task_id in task_ids}


def find_in(state: State, node_id: str) -> Callable[[Key], Secret | Config | None]:
    """Looks up a secret or config as agents get it: without labels. They never get the DNS provider's secret."""

    def find(key: Key) -> Secret | Config | None:
        kind, item_id = key
        if kind == "secret":
            is_withheld = any(one.dns.secret_id == item_id for one in state.routings.values())
            secret = None if is_withheld else state.secrets.get(item_id)
            return secret and changed(secret, spec=changed(secret.spec, labels={}))
        config, node = state.configs.get(item_id), state.nodes.get(node_id)
        if (
            config
            and ARCHIVE.name in config.spec.labels
            and not (node and supports(node, PROTECTION))
        ):
            return (
                None  # downgraded since the assignment: the task must fail, not get the packed data
            )
        return config and changed(config, spec=changed(config.spec, labels={}))

    return find
