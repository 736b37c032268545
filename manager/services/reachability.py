"""Whether the tasks of a service reach the others on their networks, which a deploy's success includes. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from common.features import HOSTS, is_enabled, supports
from common.model.network import Network
from common.model.node import OVERLAY_PEERS_MAX, Node, Role, is_down
from common.model.service import Outcome, Service
from common.model.task import is_serving
from common.routes.labels import plain_routes
from common.services.jobs import stack_of
from common.text.warning_lists import first_warnings
from manager.allocator.service_networks import uses_ingress
from manager.cluster.connectivity import (
    Impairment,
    broken_paths,
    is_encrypted,
    overlays,
    unable_nodes,
    why_cannot_reach,
    why_cannot_serve,
)
from manager.cluster.reasons import Code, Reason
from manager.orchestrator.convergence import PENDING, SUCCEEDED, Convergence
from manager.routes.routers import selected_nodes
from manager.store.filtered import unfiltered
from manager.store.indexes import TROUBLED, networks_of
from manager.store.state import State

SETTLE_SECONDS: Final = 3.0
"""How long reports must stand before they fail a deploy: those about a node that has just returned are outdated."""
FIRST_REPORT_SECONDS: Final = 10.0
"""How long after the creation of an encrypted network a node may take to start probing it."""
WAIT_SECONDS_MAX: Final = 30.0
"""How long after the start of its last task a deploy waits for reports."""
UNDECIDED_MAX: Final = 3 * OVERLAY_PEERS_MAX
"""The peers that an honest node can report as silent or awaited."""
WARNINGS_MAX: Final = 5


class Unreachable(NamedTuple):
    """Connections that fail."""

    reason: Reason
    impairment: Impairment


class _Flow(NamedTuple):
    """Connections that have to work."""

    network: Network
    clients: Sequence[Node]
    servers: Sequence[Node]
    reason: Reason
    needs_all_clients: bool = True


def nodes_to_avoid(view: State, services: Iterable[Service]) -> dict[str, Impairment]:
    """By id, the nodes that cannot serve a network of these services."""
    state = unfiltered(view)
    return unable_nodes(state, (key for service in services for key in _networks(state, service)))


def why_unreachable(state: State, service: Service) -> Unreachable | None:
    """The first connections to or from the service that no load balancer can route around an impairment."""
    for flow in _flows(state, service) if state.nodes_by_report.of(TROUBLED) else ():
        if impairment := _impairment(state, flow):
            detail = f"on network {flow.network.spec.name}: {impairment.text(state.cluster())}"
            return Unreachable(replace(flow.reason, detail=detail), impairment)
    return None


def judge_reachability(view: State, service: Service, since: float, now: float) -> Convergence:
    """The outcome for a service that has converged. It is pending while probes between its nodes are undecided."""
    state = unfiltered(view)
    if found := why_unreachable(state, service):
        result = Convergence(Outcome.FAILED, found.reason.text(view))
        nodes = (found.impairment.node, *found.impairment.peers)
        due = max(node.updated_at for node in nodes) + SETTLE_SECONDS
    elif _awaits_probes(state, service, now):
        result, due = SUCCEEDED, now + SETTLE_SECONDS
    else:
        return SUCCEEDED
    starts = (task.running_at for task in state.tasks_of_service(service.id))
    due = min(due, max((since, *starts)) + WAIT_SECONDS_MAX)
    return result if now >= due else replace(PENDING, look_again_at=due)


def network_warnings(view: State, services: Sequence[Service]) -> tuple[str, ...]:
    """The nodes that the services avoid, and the broken paths of their tasks' nodes, which may be why a task fails."""
    state = unfiltered(view)
    if not state.nodes_by_report.of(TROUBLED):
        return ()
    found: list[Impairment | None] = [*nodes_to_avoid(state, services).values()]
    for service in services:
        node_ids = {task.node_id for task in state.tasks_of_service(service.id)}
        found += (
            why_cannot_reach(state.nodes, node, peer, network)
            for network in overlays(state, _networks(state, service))
            for node in filter(None, map(state.nodes.get, node_ids))
            for peer in broken_paths(state.nodes, node, encrypted=is_encrypted(node, network))
            if not (is_down(node) or is_down(peer))
        )
    texts = {impairment.text(state.cluster()) for impairment in found if impairment}
    return tuple(first_warnings(sorted(texts), WARNINGS_MAX))


def _networks(state: State, service: Service) -> Iterator[str]:
    yield from networks_of(service)
    if uses_ingress(service.spec) and (ingress := state.ingress_network()):
        yield ingress.id


def _flows(state: State, service: Service) -> Iterator[_Flow]:
    """Within a stack, each service needs each other one. Beyond it, nothing tells which one it needs."""
    own, name = _nodes_of(state, (service,)), service.spec.name
    for network in overlays(state, _networks(state, service)) if own else ():
        if network.spec.ingress:
            entries = _entry_nodes(state, service, network)
            reason = Reason(Code.NO_PATH_FROM_INGRESS, services=(name,))
            yield _Flow(network, entries, own, reason, needs_all_clients=False)
            continue
        users = state.services_using_network(network.id)
        others = [other for other in users if other.id != service.id]
        related = [other for other in others if stack_of(other) == stack_of(service)]
        for other in sorted(related, key=lambda other: other.spec.name):
            reason = Reason(Code.NO_PATH_BETWEEN, services=(name, other.spec.name))
            theirs = _nodes_of(state, (other,))
            yield _Flow(network, own, theirs, reason)
            yield _Flow(network, theirs, own, reason)
        if not related:
            reason = Reason(Code.NO_PATH_TO_OTHERS, services=(name,))
            yield _Flow(network, own, _nodes_of(state, others), reason)


def _nodes_of(state: State, services: Iterable[Service]) -> list[Node]:
    """Where they serve. A job's own result says whether it has reached what it needs."""
    servers = (service for service in services if service.job_status is None)
    tasks = (task for service in servers for task in state.tasks_of_service(service.id))
    node_ids = {task.node_id for task in tasks if is_serving(task, state.nodes)}
    return [state.nodes[node_id] for node_id in sorted(node_ids)]


def _entry_nodes(state: State, service: Service, ingress: Network) -> Sequence[Node]:
    """Where requests arrive; the managers among them, so that a worker cannot fail the deploys of others."""
    up = (node for node in state.nodes.values() if not is_down(node))
    nodes = selected_nodes(state) if plain_routes(service.spec.labels) else list(up)
    used = _in_use(state, nodes, ingress)
    return [node for node in used if node.spec.role is Role.MANAGER] or used


def _in_use(state: State, nodes: Sequence[Node], network: Network) -> Sequence[Node]:
    """Those that load balancers choose."""
    return [node for node in nodes if not why_cannot_serve(state.nodes, node, network)] or nodes


def _impairment(state: State, flow: _Flow) -> Impairment | None:
    found, local = None, {node.id for node in flow.servers}
    for client in _in_use(state, flow.clients, flow.network):
        for server in (client,) if client.id in local else flow.servers:
            if not (found := why_cannot_reach(state.nodes, client, server, flow.network)):
                break
        if bool(found) == flow.needs_all_clients:
            break
    return found


def _awaits_probes(state: State, service: Service, now: float) -> bool:
    new = {
        network.id
        for network in overlays(state, _networks(state, service))
        if network.is_encrypted and now < network.created_at + FIRST_REPORT_SECONDS
    }
    for flow in _flows(state, service) if new or state.nodes_by_report.of(TROUBLED) else ():
        ends = {node.id: node for node in (*flow.clients, *flow.servers)}
        for node in ends.values() if len(ends) > 1 else ():
            report = node.description.overlay
            awaited = report.encrypted_awaited if is_encrypted(node, flow.network) else ()
            if awaited is None and flow.network.id in new and _probes_wireguard(state, node):
                return True
            if not ends.keys().isdisjoint((*report.silent, *(awaited or ()))[:UNDECIDED_MAX]):
                return True
    return False


def _probes_wireguard(state: State, node: Node) -> bool:
    is_supported = is_enabled(state.cluster(), HOSTS) and supports(node, HOSTS)
    return is_supported and bool(node.description.wireguard_key)
