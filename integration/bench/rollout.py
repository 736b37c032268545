"""How the cost of a rolling update grows with the number of nodes: a real leader, and the agents of ``dispatcher``.

The service has a published port, so every node gets its endpoints. A batch is one update of a node's data path, which
these agents only count. Their tasks take 0.3 to 0.6 s to start.
"""

import os
from collections.abc import Iterator

from integration.bench.dispatcher import leader_with_agents
from integration.bench.rows import QUICK_VARIABLE, Row, row

PARALLELISM = 10


def measure() -> Iterator[Row]:
    """Three rows for each number of nodes."""
    if os.environ.get(QUICK_VARIABLE):
        yield from measure_nodes(5, tasks=10, samples=1)
        return
    for nodes in (20, 200, 1000):
        yield from measure_nodes(nodes, tasks=60, samples=5)


def measure_nodes(nodes: int, *, tasks: int, samples: int) -> Iterator[Row]:
    """Each sample is one update of all tasks."""
    seconds, cpu, batches = [], [], []
    with leader_with_agents(nodes, 0, has_networks=True) as stage:
        stage.leader.ask("until_served", nodes)
        stage.leader.ask("publish", tasks, PARALLELISM)
        for _ in range(samples):
            stage.agents.ask("take")
            update = stage.leader.ask("replace_all", tasks)
            seen = stage.agents.ask("take")
            assert not seen["ended"], "an agent lost its session"
            seconds.append(update["seconds"])
            cpu.append(1000 * update["cpu"] / tasks)
            batches.append(seen["batches"] / nodes / (tasks / PARALLELISM))
    yield row("rollout", f"{nodes} nodes: until all old tasks have ended", "s", seconds)
    yield row("rollout", f"{nodes} nodes: CPU of the leader", "ms/task", cpu)
    yield row("rollout", f"{nodes} nodes: updates of a node's data path", "per step", batches)
