"""Decides which nodes are routers: they run the proxy, and get the keys of the certificates. Pure."""

from collections.abc import Callable
from typing import Final, NamedTuple

from common.features import PROTECTION, ROUTES, supports
from common.model.endpoint import Protocol, PublishMode
from common.model.node import Availability, Node, is_down
from common.model.routes import ROUTING_ID, Routing
from common.model.service import Service
from common.model.task import Task, keeps_running, may_run
from common.routes.labels import routed_ports
from common.services.constraints import node_satisfies, parse_constraints
from manager.cluster.connectivity import unable_nodes
from manager.store.indexes import host_ports_of, ports_of
from manager.store.state import State

PORTS: Final = (80, 443)
FAULT_CHARACTERS_MAX: Final = 300
ROUTED_ADDRESSES_MAX: Final = 1000
_DEFAULTS: Final = Routing(id=ROUTING_ID)
_NEVER_STARTED: Final = (
    "HAProxy is not installed",
    *(f"port {port} is in use by another program" for port in PORTS),
)
"""The faults of release 0.3.0 that mean ``RouterReport.is_stopped``, which it does not report."""
Sees = Callable[[Service], bool]
"""Whether a text for the client may name a service."""


class Exclusion(NamedTuple):
    """Why a selected node is no router."""

    reason: str
    service: Service | None = None
    """The one that publishes the port."""


def routing_of(state: State) -> Routing:
    """The settings, or their defaults."""
    return state.routings.get(ROUTING_ID, _DEFAULTS)


def uses_dns(state: State) -> bool:
    """Whether there is a DNS provider, or something that one has left behind."""
    leftovers = state.dns_challenges or state.dns_names or state.dns_zones
    return bool(routing_of(state).dns.provider or leftovers)


def has_routes(state: State) -> bool:
    """Whether any service has a route."""
    return bool(state.services_by_host.keys())


def is_selected(state: State, node: Node, routing: Routing | None = None) -> bool:
    """Whether the node satisfies the constraints for routers."""
    return node_satisfies(parse_constraints((routing or routing_of(state)).constraints), node)


def exclusion_of(state: State, node: Node) -> Exclusion | None:
    """A service that publishes one of the ports keeps it, also while its task restarts."""
    if not supports(node, ROUTES):
        return Exclusion("its release of swarmd has no routes")
    for port in PORTS:
        for service in state.services_with_port(Protocol.TCP, port):
            if publish_mode(service, port) is PublishMode.INGRESS or _may_run_on(service, node):
                return Exclusion(
                    f"port {port} is published by service {service.spec.name}", service
                )
    return None


def publish_mode(service: Service, port: int) -> PublishMode | None:
    """How the service publishes a TCP port, if it does."""
    if (Protocol.TCP, port) in ports_of(service):
        return PublishMode.INGRESS
    return PublishMode.HOST if (Protocol.TCP, port) in host_ports_of(service) else None


def _may_run_on(service: Service, node: Node) -> bool:
    placement = service.spec.task_template.placement
    return node_satisfies(parse_constraints(placement.constraints if placement else ()), node)


def is_router(state: State, node_id: str) -> bool:
    """Whether the node is to run the proxy now."""
    node = state.nodes.get(node_id) if has_routes(state) or _keeps_host(state) else None
    return node is not None and is_selected(state, node) and exclusion_of(state, node) is None


def _keeps_host(state: State) -> bool:
    """A rename of the only service with a route must not stop the proxies."""
    if not state.route_hosts:
        return False
    from manager.routes.handovers import is_kept  # noqa: PLC0415 - only with routes

    return any(is_kept(state, one) for one in state.route_hosts.values())


def routed_addresses(state: State) -> tuple[str, ...]:
    """The addresses on the ingress network that a router may know, those of running tasks first.

    Those of tasks that have ended are among them: a router that is silent has missed their end.
    """
    ingress, hosts = state.ingress_network(), state.services_by_host.keys()
    services = {one.id for name in hosts for one in state.services_with_host(name)}
    tasks = [task for one in services for task in state.tasks_of_service(one) if task.running_at]
    tasks.sort(key=lambda task: (may_run(task), task.running_at, task.id), reverse=True)
    found = (
        address
        for task in tasks
        for attachment in task.networks
        if ingress is not None and attachment.network_id == ingress.id
        for address in attachment.addresses
    )
    return tuple(dict.fromkeys(found))[:ROUTED_ADDRESSES_MAX]


def choice_of(state: State) -> object:
    """All that ``is_router`` depends on, apart from the node and the routes."""
    holders = (one for port in PORTS for one in state.services_with_port(Protocol.TCP, port))
    return routing_of(state).constraints, [(one.id, one.version) for one in holders]


def selected_nodes(state: State, routing: Routing | None = None) -> list[Node]:
    """The nodes that are not down and that the settings select; by default the stored ones."""
    nodes = (one for one in state.nodes.values() if not is_down(one))
    return [node for node in nodes if is_selected(state, node, routing)]


def withdrawn_routers(state: State) -> set[str]:
    """The ids of the routers that clients should avoid, because they cannot serve the ingress network.

    None is withdrawn unless another one serves, nor one with a routed task that no other router could replace.
    """
    ingress = state.ingress_network()
    unable = unable_nodes(state, (ingress.id,) if ingress else ())
    if not unable or not any(
        node.id not in unable
        and node.spec.availability is not Availability.DRAIN
        and is_serving(state, node)
        and is_selected(state, node)
        and not is_down(node)
        for node in state.nodes.values()
    ):
        return set()

    def is_irreplaceable(task: Task) -> bool:
        replicas = filter(keeps_running, state.tasks_of_service(task.service_id))
        is_routed = keeps_running(task) and bool(routed_ports(task.service_labels))
        return is_routed and all(replica.node_id in unable for replica in replicas)

    return {key for key in unable if not any(map(is_irreplaceable, state.tasks_of_node(key)))}


def down_routers(state: State) -> list[str]:
    """The ids of the down nodes whose proxy may still run."""
    nodes = (one for one in state.nodes.values() if is_down(one) and is_selected(state, one))
    return [node.id for node in nodes if may_get_requests(state, node)]


def fault_of(state: State, node: Node, sees: Sees) -> str:
    """Why a selected node does not serve routes; "" if it does, or is about to."""
    if (exclusion := exclusion_of(state, node)) is not None:
        is_hidden = exclusion.service is not None and not sees(exclusion.service)
        return "another stack publishes port 80 or 443" if is_hidden else exclusion.reason
    fault = node.description.router.fault[:FAULT_CHARACTERS_MAX]
    return "".join(one if one.isprintable() else " " for one in fault)


def is_serving(state: State, node: Node) -> bool:
    """Whether a selected node has reported that its proxy runs."""
    return node.description.router.is_serving and exclusion_of(state, node) is None


def may_get_requests(state: State, node: Node) -> bool:
    """Whether a selected node may pass requests on: after a failed reload, its previous proxy still does."""
    report = node.description.router
    never_started = report.fault in _NEVER_STARTED and not supports(node, PROTECTION)
    return not (report.is_stopped or never_started) and exclusion_of(state, node) is None
