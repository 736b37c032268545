"""The addresses from which a node's tasks connect, and the warnings about proxies that overlap them. Pure."""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from common.model.node import SOURCE_ADDRESSES_MAX, UNVERIFIED_PROXIES_MAX, Node, node_name
from common.routes.labels import subnets as parse_subnets
from common.text.wording import named
from manager.routes.routers import routing_of
from manager.store.state import State

_LOOPBACK: Final = ("127.0.0.0/8", "::1")


def source_addresses(node: Node) -> list[str]:
    """In canonical form. They come from an agent, so invalid ones are left out."""
    description, found = node.description, []
    known = (node.status.addr, description.data_path_address, description.addresses.advertised)
    for text in filter(None, (*known, *description.source_addresses[:SOURCE_ADDRESSES_MAX])):
        with suppress(ValueError):
            found.append(str(ip_address(ip_address(text).packed)))
    return [*dict.fromkeys(found)]


def overlap_warnings(
    state: State, added: Collection[str], listed: Collection[str]
) -> Iterator[str]:
    """Where routers leave nodes out of these new subnets of a list, and where they cannot tell tasks from a proxy."""
    if not added:
        return
    subnets = [*map(ip_network, added)]
    exact, excluded = [], []
    for node in state.nodes.values():
        for own in map(ip_network, source_addresses(node)):
            if own in subnets:
                exact.append(node)
            elif str(own) not in listed and any(own[0] in one for one in subnets):
                excluded.append(node)
    if exact:
        yield (
            f"routers cannot tell a proxy on {nodes_named(exact)} from the tasks there, which can now forge a client's "
            "address: run only tasks that you trust there"
        )
    if excluded:
        yield (
            f"the addresses of {nodes_named(excluded)} are left out, because tasks connect from them. For a proxy on a "
            "node, add its exact address"
        )
    if any(one.overlaps(ip_network(loopback)) for one in subnets for loopback in _LOOPBACK):
        yield "tasks on the network host can connect from a loopback address, and forge a client's address"
    if any(one.spec.driver.name == "macvlan" for one in state.networks.values()):
        yield "a task on a macvlan network can forge a client's address if its own is in a listed subnet"


def unverified_proxies(state: State, router: Node) -> Iterator[tuple[str, Node | None]]:
    """The subnets that a router reports, each with its node; a bridge has none.

    They come from an agent, and lead to advice to trust them. So invalid and unlisted ones are left out.
    """
    reported = router.description.router.unverified_proxies[:UNVERIFIED_PROXIES_MAX]
    try:
        found = [*map(ip_network, parse_subnets(" ".join(reported))[:UNVERIFIED_PROXIES_MAX])]
    except ValueError:
        return
    listed = routing_of(state).trusted_proxies
    for subnet in found:
        nodes = state.nodes.values() if subnet.num_addresses == 1 else ()
        owner = next((node for node in nodes if str(subnet[0]) in source_addresses(node)), None)
        is_trusted = owner is not None and str(subnet) in listed
        if not is_trusted and any(map(subnet.overlaps, map(ip_network, listed))):
            yield str(subnet), owner


def nodes_named(nodes: Iterable[Node]) -> str:
    """Such as "nodes a and b"."""
    return named("node", sorted({node_name(node) for node in nodes}))
