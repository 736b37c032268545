"""Explains why a task has no node: SwarmKit's sentence, and what is missing where. Pure.

no suitable node (insufficient resources on 3 nodes): needs 200GiB of memory, most free is 23.5GiB (m1)
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from typing_extensions import override

from common.model.task import Task
from manager.scheduler.cluster import Cluster
from manager.scheduler.filters import Filter, all_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.requirements import Requirement

NO_NODE = "no suitable node"


@dataclass(frozen=True, slots=True)
class Explanation:
    """Why a task has no node."""

    reasons: str
    """How many nodes refuse it and why, in SwarmKit's words; empty if none does."""
    details: str = ""
    """The figures, which change more often."""

    @override
    def __str__(self) -> str:
        return f"{self.reasons}: {self.details}" if self.details else self.reasons

    def has_reasons_of(self, text: str) -> bool:
        """Whether an earlier explanation differs in its details only."""
        return text == self.reasons or text.startswith(f"{self.reasons}: ")


def explain(
    requirement: Requirement, service_id: str, cluster: Cluster, reserved: str = ""
) -> Explanation:
    """Why no node can take another such task: every node counts for the first filter that refuses it.

    ``reserved`` tells of room that it could have had.
    """
    location = requirement.site.volumes
    if location.nodes is None:
        loads, text = cluster.nodes, NO_NODE
    else:
        loads, text = list(filter(None, map(cluster.node, sorted(location.nodes)))), location.reason
    why = _explanation(requirement, cluster.service_tasks(service_id), loads)
    reasons = "; ".join(filter(None, (why.reasons, reserved)))
    details = "; ".join(filter(None, (why.details, why.reasons and location.advice)))
    return Explanation(f"{text} ({reasons})" if reasons else text, details)


def explain_preassigned(task: Task, cluster: Cluster) -> Explanation:
    """Why its node does not take a task of a global service; empty if it does."""
    load = cluster.node(task.node_id)
    nodes = [] if load is None else [load]
    return _explanation(cluster.requirement_of(task), cluster.service_tasks(task.service_id), nodes)


def _explanation(
    requirement: Requirement, service_tasks: Mapping[NodeLoad, int], nodes: Iterable[NodeLoad]
) -> Explanation:
    filters = all_filters(requirement, service_tasks)
    refused: list[list[NodeLoad]] = [[] for _ in filters]
    for load in nodes:
        number = _first_refusal(filters, load)
        if number is not None:
            refused[number].append(load)
    by_count = sorted(zip(refused, filters, strict=True), key=lambda pair: -len(pair[0]))
    refusing = [(loads, one) for loads, one in by_count if loads]
    return Explanation(
        "; ".join(one.explain(len(loads)) for loads, one in refusing),
        "; ".join(text for loads, one in refusing if (text := one.details(loads))),
    )


def _first_refusal(filters: Sequence[Filter], load: NodeLoad) -> int | None:
    for number, one in enumerate(filters):
        if not one.room(load):
            return number
    return None
