"""Networks that overlap a route of a node. These are notes: the addresses that they hide may be unused."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Final

from common.model.network import Network
from common.model.node import Node, node_name
from common.model.stack import STACK_LABEL
from common.network.host_routes import overlapping, reported_subnets
from common.text.wording import and_more
from manager.allocator.address_book import addresses_of_task
from manager.allocator.node_routes import free_subnet, overlaps, routes_of
from manager.cluster.reasons import swarmctl
from manager.status.problems.problem import ObjectType, Problem, Severity
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.store.taken import Subnet, Taken, in_use, parsed

_SPARE_POOLS: Final = ("172.16.0.0/16", "fd00:ffff::/32")
"""For suggestions if the swarm's pools are routed. Local bridges use neither by default."""
_Routes = Mapping[Subnet, Sequence[Node]]
_note = partial(
    Problem, kind="subnet-overlap", state="subnet overlap", severity=Severity.WARNING, is_note=True
)


def subnet_notes(state: State) -> Iterator[Sequence[Problem]]:
    """The notes of one network or node at a time."""
    routes = routes_of(state.nodes.values())
    networks = list(state.networks.values()) if routes else []
    taken = cache(lambda: Taken(used for network in networks for used in in_use(network)))
    for network in networks:
        yield tuple(_network_notes(state, network, routes, taken))
    for node in () if isinstance(state, FilteredState) else list(state.nodes.values()):
        if node.description.overlapping_bridges:
            yield tuple(_bridge_notes(node))


def _network_notes(
    state: State, network: Network, routes: _Routes, taken: Callable[[], Taken]
) -> Iterator[Problem]:
    if not (found := overlaps(network, routes)):
        return
    name = network.spec.name
    if current := [subnet for subnet in found if str(subnet) not in network.retired_subnets]:
        subnet, command = current[0], swarmctl("network inspect", name)
        advice = _how_to_recreate(state, network, _suggestion(state, subnet, routes, taken()))
    elif users := _services_in(state, network, [*found]):
        subnet, command = next(iter(found)), swarmctl("service update --force", users[0])
        advice = f"new tasks get another subnet, so run `{command}`"
        advice += f", and the same for {and_more(users[1:])}" if users[1:] else ""
    else:
        return
    yield _note(
        type=ObjectType.SWARM,
        id=network.id,
        name=f"network {name}",
        command=command,
        reasons=(found[subnet], advice),
    )


def _services_in(state: State, network: Network, subnets: Sequence[Subnet]) -> list[str]:
    return sorted(
        service.spec.name
        for service in state.services_with_tasks_on(network.id)
        if any(
            address in subnet
            for task in state.tasks_of_service(service.id)
            for _, address in addresses_of_task(task)
            for subnet in subnets
        )
    )


def _suggestion(state: State, subnet: Subnet, routes: _Routes, taken: Taken) -> str:
    """Adds it to ``taken``, so that the next note suggests another."""
    cluster = state.cluster()
    pools = map(parsed, (*(cluster.default_addr_pool if cluster else ()), *_SPARE_POOLS))
    family = [pool for pool in pools if pool.version == subnet.version]
    free = free_subnet(family, subnet.prefixlen, taken, routes)
    if free is None or overlapping(free, routes):
        return "SUBNET"
    taken.add(free, "a suggestion")
    return str(free)


def _how_to_recreate(state: State, network: Network, subnet: str) -> str:
    spec = network.spec
    if stack := spec.labels.get(STACK_LABEL):
        return (
            f"to move it, give it a new `name` and `ipam: {{config: [{{subnet: {subnet}}}]}}` in the compose file, "
            f"deploy stack {stack}, and run `{swarmctl('network rm', spec.name)}`"
        )
    services = sorted(service.spec.name for service in state.services_with_tasks_on(network.id))
    flags = {
        "--ingress": spec.ingress,
        "--attachable": spec.attachable,
        "--internal": spec.internal,
        "--ipv6": spec.ipv6_enabled,
        "--scope=swarm": not network.is_overlay,
        "--opt=encrypted": network.is_encrypted,
    }
    options = [flag for flag, is_set in flags.items() if is_set]
    words = (swarmctl("network create", spec.name), "-d", spec.driver.name, *options)
    create = f"{' '.join(words)} --subnet {subnet}"
    steps = f"run `{swarmctl('network rm', spec.name)}` and `{create}`"
    if not services:
        return f"to move it, {steps}"
    what = "the ports and routes" if spec.ingress else "it"
    how = "--publish-rm and --route-rm" if spec.ingress else "--network-rm"
    return f"to move it, remove {what} from {and_more(services)} (service update {how}), {steps}, and add {what} again"


def _bridge_notes(node: Node) -> Iterator[Problem]:
    routes = reported_subnets(node.description.host_routes)
    pairs = [
        f"{subnet} (route {route})"
        for subnet in reported_subnets(node.description.overlapping_bridges)
        if (route := overlapping(subnet, routes))
    ]
    if pairs:
        yield _note(
            type=ObjectType.NODE,
            id=node.id,
            name=node_name(node),
            command=swarmctl("node ps", node.id),
            reasons=(
                f"local bridge networks overlap routes of this host: {and_more(pairs)}",
                "to move bridge or docker_gwbridge, drain the node, stop its other containers and restart swarmd",
                "remove any other network, and create it without --subnet",
            ),
        )
