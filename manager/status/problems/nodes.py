"""Problems of nodes and of the quorum."""

from collections.abc import Iterable, Iterator, Mapping

from common.model.cluster import Cluster
from common.model.node import (
    Availability,
    ManagerStatus,
    Node,
    NodeState,
    Reachability,
    is_down,
    is_down_or_disconnected,
    node_name,
)
from common.model.task import Task, TaskState
from manager.cluster.features import outdated_nodes
from manager.cluster.reasons import swarmctl
from manager.status.problems.problem import (
    ObjectType,
    Problem,
    Severity,
    listed,
    natural,
    node_problem,
)
from manager.store.state import State

Managers = Mapping[str, ManagerStatus]


def node_problems(node: Node, tasks: Iterable[Task], managers: Managers) -> Iterator[Problem]:
    """A node that is down, faulty, unreachable or without snapshots as a manager, or drained and not yet empty.

    The state ``unknown`` is not a problem: every node has it for a few seconds after a leader change.
    """
    state, message = node.status.state, node.status.message
    show_tasks, show_disk = swarmctl("node ps", node.id), swarmctl("system df --node", node.id)
    if is_down_or_disconnected(node):
        yield node_problem(node, "down", state.value, message, command=show_tasks)
    elif state is NodeState.READY and (fault := node.description.disk_fault or message):
        command = show_disk if node.description.disk_fault else ""
        yield node_problem(node, "fault", state.value, fault, command=command)
    manager = managers.get(node.id)
    if manager is not None and manager.reachability is not Reachability.REACHABLE:
        yield node_problem(
            node, "unreachable", "manager unreachable", command=swarmctl("--stale node ls")
        )
    if manager is not None and state is NodeState.READY and node.description.snapshot_fault:
        yield node_problem(
            node,
            "snapshot-failed",
            "snapshot failed",
            node.description.snapshot_fault,
            command=show_disk,
        )
    if manager is not None and state is NodeState.READY and node.description.audit_fault:
        reason = f"{node.description.audit_fault}: credentials cannot make changes on this manager"
        yield node_problem(
            node, "audit-failed", "audit log not writable", reason, command=show_disk
        )
    if node.spec.availability is Availability.DRAIN and not is_down(node):
        names = sorted(
            f"{task.service_name}.{task.slot or node_name(node)}"
            for task in tasks
            if task.service_id and task.status.state is TaskState.RUNNING
        )
        if names:
            yield node_problem(
                node,
                "draining",
                "draining",
                f"still runs {listed(names, len(names))}",
                command=show_tasks,
            )


def newest_version(nodes: Iterable[Node]) -> str:
    """The highest version that a node reports."""
    return max({node.description.engine.engine_version for node in nodes}, default="", key=natural)


def upgrade_problems(
    node: Node, newest: str, cluster: Cluster | None, managers: Managers
) -> Iterator[Problem]:
    """A node with an older release; one that is not ready only if it keeps a feature disabled."""
    version = node.description.engine.engine_version
    outdated = next(iter(outdated_nodes([node], cluster, managers)), None)
    reasons = [f"others run {newest}"] if version != newest else []
    if outdated is not None and outdated.blocks:
        reasons.append(f"upgrade this manager to enable {_features(outdated.blocks)}")
    elif node.status.state is not NodeState.READY:
        return
    elif outdated is not None:
        reasons.append(f"upgrade this node, which lacks {_features(outdated.missing)}")
    if reasons:
        command = swarmctl("cluster upgrade --dry-run")
        yield node_problem(
            node, "outdated", f"version {version}", "; ".join(reasons), command=command
        )


def quorum_problems(state: State, managers: Managers, *, has_quorum: bool) -> Iterator[Problem]:
    """A quorum that is lost, or that the loss of one more manager would end."""
    reachable = sum(one.reachability is Reachability.REACHABLE for one in managers.values())
    cluster, details = state.cluster(), list[str]()
    if not has_quorum:
        from manager.status.problems.lost_quorum import lost_quorum_reasons  # noqa: PLC0415 - rarely needed

        kind, details = "no-quorum", [*lost_quorum_reasons(state, managers)]
        reason = "no leader: the swarm cannot accept changes, and this list may be out of date"
    elif reachable < len(managers) and reachable <= len(managers) // 2 + 1:
        kind, reason = "quorum-at-risk", "if one more is lost, the swarm cannot accept changes"
    else:
        return
    yield Problem(
        type=ObjectType.SWARM,
        id=cluster.id if cluster else "",
        name="",
        kind=kind,
        state=f"{reachable}/{len(managers)} managers",
        severity=Severity.WARNING if has_quorum else Severity.CRITICAL,
        command=swarmctl("--stale node ls"),
        reasons=(reason, *details),
    )


def _features(names: tuple[str, ...]) -> str:
    return f"the feature{'s' * (len(names) > 1)}: {', '.join(names)}"
