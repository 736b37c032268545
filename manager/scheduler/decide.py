"""Assigns a group of tasks to nodes. Pure.

Decisions are made for one group at a time; the caller must ``expect`` them before the next one.
"""

from collections.abc import Iterable, Iterator
from itertools import repeat

from common.model.resources import GenericResource
from common.model.task import Task
from manager.scheduler.cluster import Cluster
from manager.scheduler.filters import MaxReplicas, all_filters, load_filters, site_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.pending import Group
from manager.scheduler.pools import NodesByTasks
from manager.scheduler.rank import Ranking, ranked, spread
from manager.store.changes import AssignTask

_EMPTY = NodesByTasks()


def decide(group: Group, cluster: Cluster, now: float) -> list[AssignTask]:
    """Assigns as many tasks of the group as there is room for, in their order."""
    node_ids = group.requirement.site.volumes.nodes
    if node_ids is not None:
        return _assignments(group, _among(node_ids, group, cluster, now))
    return _assignments(group, _nodes(group, cluster, now))


def decide_preferred(group: Group, cluster: Cluster, now: float) -> list[AssignTask]:
    """Assigns at most one task to each node that its volumes prefer."""
    preferred = group.requirement.site.volumes.preferred
    return _assignments(group, _until_repeated(_among(preferred, group, cluster, now)))


def decide_on(node_id: str, group: Group, cluster: Cluster, now: float) -> list[AssignTask]:
    """Assigns as many tasks of the group as one node has room for, unless they have been failing there."""
    if cluster.node(node_id) in cluster.failing(group.key[:2], now):
        return []
    load = cluster.node(node_id)
    filters = all_filters(group.requirement, cluster.service_tasks(group.service_id))
    room = 0 if load is None else min(one.room(load) for one in filters)
    return [] if load is None else _assignments(group, repeat(load, min(room, len(group.tasks))))


def _until_repeated(loads: Iterator[NodeLoad]) -> Iterator[NodeLoad]:
    seen: set[NodeLoad] = set()
    for load in loads:
        if load in seen:
            return
        seen.add(load)
        yield load


def _assignments(group: Group, nodes: Iterator[NodeLoad]) -> list[AssignTask]:
    if group.requirement.generic:
        return _with_claims(group, nodes)
    return [
        AssignTask(task_id=task.id, basis=task.version, node_id=load.id)
        for task, load in zip(group.tasks, nodes, strict=False)
    ]


def decide_preassigned(task: Task, cluster: Cluster) -> AssignTask | None:
    """Assigns a task of a global service to its node, if the node can take it."""
    load = cluster.node(task.node_id)
    if load is None:
        return None
    requirement = cluster.requirement_of(task)
    filters = all_filters(requirement, cluster.service_tasks(task.service_id))
    if not all(one.room(load) for one in filters):
        return None
    return AssignTask(
        task_id=task.id,
        basis=task.version,
        node_id=load.id,
        generic_resources=tuple(load.claim(requirement, ())),
    )


def _ranking(group: Group, cluster: Cluster, now: float) -> Ranking:
    service_id, version, requirement = group.key
    service_tasks = cluster.service_tasks(service_id)
    filters = load_filters(requirement)
    if requirement.max_replicas:
        filters.append(MaxReplicas(requirement.max_replicas, service_tasks))
    if outgoing := group.outgoing:
        staying = ((load, count - outgoing.get(load, 0)) for load, count in service_tasks.items())
        service_tasks = {load: count for load, count in staying if count > 0}
    failing = cluster.failing((service_id, version), now)
    if group.tasks and (unable := cluster.unable(group.tasks[0])):
        failing = {**failing, **unable}
    sites = cluster.data_sites(service_id)
    return Ranking(filters=filters, service_tasks=service_tasks, failing=failing, data_sites=sites)


def _among(
    node_ids: Iterable[str], group: Group, cluster: Cluster, now: float
) -> Iterator[NodeLoad]:
    """Ranks a few given nodes, without a pool."""
    filters, order = site_filters(group.requirement), NodesByTasks()
    for load in filter(None, map(cluster.node, sorted(node_ids))):
        if all(one.room(load) for one in filters):
            order.put(load)
    return ranked(order, _ranking(group, cluster, now))


def _nodes(group: Group, cluster: Cluster, now: float) -> Iterator[NodeLoad]:
    requirement, ranking = group.requirement, _ranking(group, cluster, now)
    pool = cluster.pool_of(requirement)
    if requirement.site.spread_over:
        return spread(pool, ranking)
    return ranked(pool.branches.get((), _EMPTY), ranking)


def _with_claims(group: Group, nodes: Iterator[NodeLoad]) -> list[AssignTask]:
    claimed: dict[NodeLoad, list[GenericResource]] = {}
    changes = []
    for task, load in zip(group.tasks, nodes, strict=False):
        already = claimed.setdefault(load, [])
        units = load.claim(group.requirement, already)
        already.extend(units)
        changes.append(
            AssignTask(
                task_id=task.id,
                basis=task.version,
                node_id=load.id,
                generic_resources=tuple(units),
            )
        )
    return changes
