"""Problems of node addresses, and of overlay traffic between nodes."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from common.model.cluster import Cluster, traffic_of
from common.model.node import Node, NodeState, Role, is_down, node_name
from common.model.task import may_run
from manager.cluster.connectivity import (
    NAT_REMEDY,
    broken_paths,
    is_encrypted,
    isolation,
    overlays,
    ports_text,
)
from manager.cluster.reasons import swarmctl
from manager.cluster.traffic.nat import valid_address
from manager.status.problems.nodes import Managers
from manager.status.problems.problem import (
    ObjectType,
    Problem,
    Severity,
    listed,
    natural,
    node_problem,
)
from manager.store.filtered import unfiltered
from manager.store.indexes import networks_of_task
from manager.store.state import State

SET_ADDRESS: Final = "swarmctl swarm set-address"


class AddressCheck:
    """Checks one node after the other; then ``swarm_problems`` lists the broken paths that are no node's fault."""

    def __init__(
        self,
        nodes: Mapping[str, Node],
        cluster: Cluster | None,
        managers: Managers,
        needs_wireguard: Callable[[Node], bool] = lambda _: True,
    ) -> None:
        """All nodes probe WireGuard. For one that does not need it, closed ports are only a note."""
        self._needs_wireguard, self._is_needed_path_broken = needs_wireguard, False
        self._nodes, self._cluster, self._managers = nodes, cluster, managers
        self._paths: dict[bool, list[str]] = {False: [], True: []}
        """The broken ones, by whether they are WireGuard's."""
        self._are_behind_nat: set[bool] = set()
        """For each of them, whether an end is outgoing-only."""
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
        reasons: list[str] = []
        for encrypted, paths in self._paths.items():
            if paths:
                shown = listed(sorted(paths, key=natural), len(paths))
                reasons.append(f"no {'encrypted ' * encrypted}overlay traffic between {shown}")
        if reasons:
            transports = [encrypted for encrypted, paths in self._paths.items() if paths]
            advice = {False: self._advice(transports, "the node"), True: self._nat_advice()}
            yield Problem(
                type=ObjectType.SWARM,
                id=self._cluster.id if self._cluster else "",
                name="",
                kind="overlay-partition",
                state="overlay partitioned",
                severity=Severity.CRITICAL if self._is_needed_path_broken else Severity.WARNING,
                command=swarmctl("network verify"),
                reasons=(*reasons, *(advice[key] for key in sorted(self._are_behind_nat))),
                is_note=not self._is_needed_path_broken,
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
        # No node connects to the advertised address of such a worker.
        is_roaming = node.spec.role is Role.WORKER and traffic_of(self._cluster).encrypts
        is_unused = (
            node.is_outgoing_only or is_roaming
        ) and addresses.lost != node.description.data_path_address
        if (lost := valid_address(addresses.lost)) and not is_unused:
            is_data_path = lost == node.description.data_path_address != addresses.advertised
            is_listener = not is_data_path and lost != addresses.advertised
            flag = "data-path" if is_data_path else "listen" if is_listener else "advertise"
            reason = (
                f"the host no longer has the address {lost}: restore it, "
                f"or run `{SET_ADDRESS} --{flag}-addr ADDRESS` on that node"
            )
            yield node_problem(node, "address", "address lost", reason)

    def _overlay(self, node: Node) -> Iterator[Problem]:
        witnesses: dict[bool, list[Node]] = {}
        for encrypted, paths in self._paths.items():
            found = broken_paths(self._nodes, node, encrypted=encrypted)
            peers = [peer for peer in found if peer.status.state is NodeState.READY]
            if peers and isolation(self._nodes, node, encrypted=encrypted):
                witnesses[encrypted] = peers
                continue
            for peer in peers:
                if node.id < peer.id and not isolation(self._nodes, peer, encrypted=encrypted):
                    ends = node, peer
                    paths.append(" and ".join(sorted(map(_with_address, ends), key=natural)))
                    self._are_behind_nat.add(node.is_outgoing_only or peer.is_outgoing_only)
                    is_needed = not encrypted or all(map(self._needs_wireguard, ends))
                    self._is_needed_path_broken |= is_needed
        if witnesses:
            is_only_encrypted = all(witnesses)
            names = sorted(map(node_name, witnesses[is_only_encrypted]), key=natural)
            is_partly = is_only_encrypted and not traffic_of(self._cluster).encrypts
            where = _data_path(node) + " on encrypted networks" * is_partly
            reasons = (
                f"{listed(names, len(names))} cannot reach it at {where}",
                self._nat_advice(_suggestion(node))
                if node.is_outgoing_only
                else self._advice(witnesses, "that node", _suggestion(node)),
            )
            is_note = is_only_encrypted and not self._needs_wireguard(node)
            problem = node_problem(
                node,
                "overlay-unreachable",
                "overlay unreachable",
                *reasons,
                command=swarmctl("network verify"),
                severity=Severity.WARNING if is_note else Severity.CRITICAL,
            )
            yield replace(problem, is_note=is_note)

    def _nat_advice(self, address: str = "ADDRESS") -> str:
        if not traffic_of(self._cluster).encrypts:
            return (
                f"{NAT_REMEDY}; if its ports are forwarded, "
                f"run `{SET_ADDRESS} --advertise-addr {address}` on it"
            )
        ports = ports_text(self._cluster, encrypted=True)
        return f"allow outgoing traffic to {ports} behind NAT, and open those ports on the managers"

    def _advice(self, transports: Iterable[bool], where: str, address: str = "ADDRESS") -> str:
        ports = (ports_text(self._cluster, encrypted=encrypted) for encrypted in transports)
        return (
            f"open {' and '.join(ports)} between the nodes; if an address is wrong, "
            f"run `{SET_ADDRESS} --advertise-addr {address}` on {where}"
        )


def has_encrypted_traffic(view: State, node: Node) -> bool:
    """Whether the ingress network, or a network of one of its tasks, is encrypted."""
    state = unfiltered(view)
    tasks = filter(may_run, state.tasks_of_node(node.id))
    network_ids = (state.ingress.id, *(key for task in tasks for key in networks_of_task(task)))
    return any(is_encrypted(node, network) for network in overlays(state, network_ids))


def _data_path(node: Node) -> str:
    return (
        valid_address(node.description.data_path_address or node.status.addr)
        or "an invalid address"
    )


def _with_address(node: Node) -> str:
    return f"{node_name(node)} ({_data_path(node)})"


def _suggestion(node: Node) -> str:
    """The address from which the node connects, if it advertises another."""
    source = valid_address(node.status.addr)
    return source if source not in {"", node.description.addresses.advertised} else "ADDRESS"
