"""Problems of node addresses, and of overlay traffic between nodes.

A path between two nodes counts as broken only if both are ready and each reports the other. So a node cannot accuse
another, and an older release, which neither sends nor answers probes, causes no false alarm.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from common.model.cluster import DEFAULT_DATA_PATH_PORT, Cluster
from common.model.node import OVERLAY_PEERS_MAX, Node, NodeState, Role, is_down, node_name
from common.network.addresses import ip_address
from manager.cluster.reasons import swarmctl
from manager.status.problems.nodes import Managers
from manager.status.problems.problem import (
    ObjectType,
    Problem,
    Severity,
    listed,
    natural,
    node_problem,
)

SET_ADDRESS: Final = "swarmctl swarm set-address"
WITNESSES_MIN: Final = 2
"""Peers that must fail to reach a node before it is blamed. With one, either end may be at fault."""


class AddressCheck:
    """Checks one node after the other; then ``swarm_problems`` lists the broken paths that are no node's fault."""

    def __init__(
        self, nodes: Mapping[str, Node], cluster: Cluster | None, managers: Managers
    ) -> None:
        self._nodes, self._cluster, self._managers = nodes, cluster, managers
        self._port = cluster.data_path_port if cluster else DEFAULT_DATA_PATH_PORT
        self._paths: list[str] = []
        self._have_managers_moved = bool(managers) and all(
            node_id in nodes and nodes[node_id].description.addresses.former for node_id in managers
        )

    def node_problems(self, node: Node, *, has_quorum: bool) -> Iterator[Problem]:
        """A node whose address is outdated, or that its peers cannot reach."""
        state = node.status.state
        if not has_quorum:
            yield from self._unrecorded_address(node)
        elif state is NodeState.READY:
            yield from self._lost_address(node)
            yield from self._overlay(node)
        elif is_down(node) and node.spec.role is Role.WORKER and self._have_managers_moved:
            address = min(manager.addr for manager in self._managers.values())
            reason = (
                "the managers' addresses have changed: if the node is running, "
                f"run `{SET_ADDRESS} --manager {address}` on it"
            )
            yield node_problem(node, "address", "manager moved", reason)

    def swarm_problems(self) -> Iterator[Problem]:
        """Broken paths between nodes that reach others."""
        if self._paths:
            paths = listed(sorted(self._paths, key=natural), len(self._paths))
            yield Problem(
                type=ObjectType.SWARM,
                id=self._cluster.id if self._cluster else "",
                name="",
                kind="overlay-partition",
                state="overlay partitioned",
                severity=Severity.CRITICAL,
                command=swarmctl("network verify"),
                reasons=(f"no overlay traffic between {paths}", self._advice("the node")),
            )

    def _unrecorded_address(self, node: Node) -> Iterator[Problem]:
        """This manager knows its own address; without a quorum the store still has the former one."""
        manager, stored = self._managers.get(node.id), node.description.addresses.advertised
        if manager is not None and stored and manager.addr.rpartition(":")[0].strip("[]") != stored:
            reason = (
                f"its address is now {manager.addr}. If all managers have new addresses, run "
                f"`{SET_ADDRESS} --manager ADDRESS` on each, with one --manager for every other manager"
            )
            command = swarmctl("--stale node inspect --pretty", node.id)
            yield node_problem(node, "address", "address changed", reason, command=command)

    def _lost_address(self, node: Node) -> Iterator[Problem]:
        addresses = node.description.addresses
        if lost := _valid(addresses.lost):
            is_data_path = lost == node.description.data_path_address != addresses.advertised
            is_listener = not is_data_path and lost != addresses.advertised
            flag = "data-path" if is_data_path else "listen" if is_listener else "advertise"
            reason = (
                f"the host no longer has the address {lost}: restore it, "
                f"or run `{SET_ADDRESS} --{flag}-addr ADDRESS` on that node"
            )
            yield node_problem(node, "address", "address lost", reason)

    def _overlay(self, node: Node) -> Iterator[Problem]:
        peers = self._cut_off_peers(node)
        if self._is_blamed(node):
            names = sorted(map(node_name, peers), key=natural)
            reasons = (
                f"{listed(names, len(names))} cannot reach it at {_data_path(node)}",
                self._advice("that node", _suggestion(node)),
            )
            yield node_problem(
                node,
                "overlay-unreachable",
                "overlay unreachable",
                *reasons,
                command=swarmctl("network verify"),
                severity=Severity.CRITICAL,
            )
            return
        self._paths += [
            " and ".join(sorted((_with_address(node), _with_address(peer)), key=natural))
            for peer in peers
            if node.id < peer.id and not self._is_blamed(peer)
        ]

    def _cut_off_peers(self, node: Node) -> list[Node]:
        peers = (self._nodes.get(node_id) for node_id in dict.fromkeys(_unreachable(node)))
        return [
            peer
            for peer in peers
            if peer is not None
            and peer.id != node.id
            and peer.status.state is NodeState.READY
            and node.id in _unreachable(peer)
        ]

    def _is_blamed(self, node: Node) -> bool:
        is_isolated = node.description.overlay.is_isolated
        return is_isolated and len(self._cut_off_peers(node)) >= WITNESSES_MIN

    def _advice(self, where: str, address: str = "ADDRESS") -> str:
        return (
            f"open UDP port {self._port} between the nodes; if an address is wrong, "
            f"run `{SET_ADDRESS} --advertise-addr {address}` on {where}"
        )


def _unreachable(node: Node) -> tuple[str, ...]:
    return node.description.overlay.unreachable[:OVERLAY_PEERS_MAX]


def _valid(text: str) -> str:
    """An address from an agent; "" if it is none."""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""


def _data_path(node: Node) -> str:
    return _valid(node.description.data_path_address or node.status.addr) or "an invalid address"


def _with_address(node: Node) -> str:
    return f"{node_name(node)} ({_data_path(node)})"


def _suggestion(node: Node) -> str:
    """The address from which the node connects, if it advertises another."""
    source = _valid(node.status.addr)
    return source if source not in {"", node.description.addresses.advertised} else "ADDRESS"
