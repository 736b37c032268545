"""Pure: the published ports that a task serves, and those that its successor waits for.

``manager.orchestrator.readiness`` describes the whole exchange.
"""

from collections.abc import Container
from heapq import nsmallest

from common.model.task import AWAITED_PORTS_MAX, ListeningPorts, Task
from common.network.host_ports import tcp_mappings


def listening_report(task: Task, listening: Container[int]) -> ListeningPorts:
    """The answer to the task's port query, given the ports on which its container listens."""
    served = (mapping for mapping in tcp_mappings(task) if mapping[1] in listening)
    return ListeningPorts(query=task.port_query, ports=tuple(nsmallest(AWAITED_PORTS_MAX, served)))


def awaited_targets(task: Task) -> set[int]:
    """The container ports on which the task must listen before it runs.

    A published port that remains may have a new target. One that is dynamic or has moved is matched by its target.
    """
    targets: dict[int, set[int]] = {}
    for published, target in tcp_mappings(task):
        targets.setdefault(published, set()).add(target)
    every_target = {target for group in targets.values() for target in group}
    awaited: set[int] = set()
    for published, target in task.awaited_ports:
        if published and published in targets and target not in targets[published]:
            awaited |= targets[published]
        elif target in every_target:
            awaited.add(target)
    return awaited
