"""Problems that nodes have found on their own hosts: faults of the data path, and ports that they cannot publish."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.model.node import Node, NodeState
from common.model.service import Service
from common.model.task import is_serving
from common.text.warning_lists import first_warnings
from common.text.wording import named
from manager.cluster.reasons import swarmctl
from manager.services.blocked_ports import BlockedPorts
from manager.services.reachability import nodes_to_avoid
from manager.status.problems.problem import ObjectType, Problem, Severity, node_problem
from manager.store.filtered import unfiltered
from manager.store.state import State

REASONS_MAX: Final = 10


def data_path_problems(state: State, node: Node) -> Iterator[Problem]:
    """Critical if the node cannot serve a network, and a warning if it only fails to apply changes."""
    report = node.description.host
    if node.status.state is not NodeState.READY or not (report.faults or report.errors):
        return
    reasons = [fault.cause for fault in report.faults if not fault.network_id]
    networks: defaultdict[str, list[str]] = defaultdict(list)
    for fault in report.faults:
        if network := state.networks.get(fault.network_id):
            networks[fault.cause].append(network.spec.name)
    reasons += (f"{named('network', sorted(names))}: {cause}" for cause, names in networks.items())
    # An error may quote stacks that a confined client does not see.
    errors = report.errors if unfiltered(state) is state else ()
    if reasons or report.errors:
        yield node_problem(
            node,
            "data-path",
            "cannot serve networks" if reasons else "networks not updated",
            *first_warnings([*errors, *reasons], REASONS_MAX),
            command=swarmctl("node ps", node.id),
            severity=Severity.CRITICAL if reasons else Severity.WARNING,
        )


def with_stranded_services(state: State, node: Node, problem: Problem) -> Problem:
    """Adds the services that a broken data path cuts off, because they serve only on this node. Nothing moves them."""
    if problem.kind not in ("overlay-unreachable", "data-path"):
        return problem
    names = []
    service_ids = {task.service_id for task in state.tasks_of_node(node.id)}
    for service in filter(None, map(state.services.get, service_ids)):
        tasks = state.tasks_of_service(service.id)
        hosts = {task.node_id for task in tasks if is_serving(task, state.nodes)}
        if hosts == {node.id} and node.id in nodes_to_avoid(state, (service,)):
            names.append(service.spec.name)
    if not names or len(state.nodes) == 1:
        return problem
    drain = swarmctl("node drain", node.id)
    reason = f"only this node runs {named('service', sorted(names))}: repair it, or run `{drain}`"
    return replace(problem, reasons=(*problem.reasons, reason))


def port_problems(blocked: BlockedPorts, service: Service) -> Iterator[Problem]:
    """A warning only: the service's tasks run, and other nodes may publish the port."""
    if reasons := blocked.reasons(service):
        yield Problem(
            type=ObjectType.SERVICE,
            id=service.id,
            name=service.spec.name,
            kind="port-in-use",
            state="port not published",
            severity=Severity.WARNING,
            command=swarmctl("service inspect --pretty", service.spec.name),
            reasons=tuple(first_warnings(reasons, REASONS_MAX)),
        )
