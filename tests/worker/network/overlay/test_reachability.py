"""Overlay probes between nodes, on a network that the test controls."""

import random
from collections import deque
from dataclasses import replace
from functools import partial

import pytest

from common.model.node import OVERLAY_PEERS_MAX, OverlayReport
from common.protocol.network_records import NodeRecord
from worker.network.overlay.path_mtu import BASE_MTU
from worker.network.overlay.reachability import (
    ANSWER,
    LOST_MAX,
    MEASURE_ROUNDS,
    SILENT_ROUNDS,
    Prober,
    overlay_report,
    probed_nodes,
    probed_peers,
)

FULL = 1450
BOTH = ("vxlan", "wireguard")


def record(number: int, *transports: str) -> NodeRecord:
    """Node a has the number 1. Without transports it runs an earlier release."""
    return NodeRecord(
        node_id=chr(ord("a") + number - 1),
        number=number,
        address="192.0.2.1",
        probe_port=4789 if transports else 0,
        probed_transports=transports,
    )


class Wire:
    """``mtus`` has the narrow paths by sender and receiver, such as ``ab``; an MTU of 0 cuts one."""

    def __init__(self, size: int = 3, transport: str = "vxlan", full: int = FULL, **mtus: int):
        self.mtus, self.transport, self.full = mtus, transport, full
        self.loss, self.rng, self.now, self.sent_bytes = 0.0, random.Random(0), 0.0, 0
        self.flooded = ""
        self.flying: deque[tuple[NodeRecord, str, bytes]] = deque()
        self.nodes: list[NodeRecord] = []
        self.probers: dict[str, Prober] = {}
        self.reports: dict[str, OverlayReport] = {}
        self.join(size)

    def join(self, count: int) -> None:
        for _ in range(count):
            self.nodes.append(node := record(len(self.nodes) + 1, self.transport))
            self.probers[node.node_id] = Prober(
                partial(self.send, node), lambda: self.now, self.full
            )
            self.reports[node.node_id] = OverlayReport()
        for node in self.nodes:
            wanted = probed_nodes(node, self.nodes, has_ingress=False)
            self.probers[node.node_id].follow(*wanted[self.transport])

    def send(self, sender: NodeRecord, number: int, payload: bytes) -> None:
        self.sent_bytes += len(payload)
        to = self.nodes[number - 1].node_id
        fits = len(payload) <= self.mtus.get(sender.node_id + to, self.full)
        if fits and self.rng.random() >= self.loss:
            self.flying.append((sender, to, payload))

    def run(self, rounds: int) -> dict[str, OverlayReport]:
        """The reports that are not empty, after these rounds."""
        for _ in range(rounds):
            for node in self.nodes:
                name, prober = node.node_id, self.probers[node.node_id]
                prober.round(is_complete=name != self.flooded)
                self.reports[name] = overlay_report(
                    node, {self.transport: prober}, (), self.reports[name]
                )
            for _ in range(5):
                self.step()
        return {name: report for name, report in self.reports.items() if report != OverlayReport()}

    def step(self) -> None:
        for prober in self.probers.values():
            prober.step()
        self.now += 0.03
        while self.flying:
            sender, to, payload = self.flying.popleft()
            self.probers[to].receive(sender.number, payload)

    def limits(self) -> dict[str, int]:
        probers = self.probers.items()
        return {name + to: mtu for name, prober in probers for to, mtu in prober.limits.items()}


@pytest.mark.parametrize("size", [*range(1, 12), 200])
def test_peers_are_few_and_probe_each_other(size: int) -> None:
    nodes = [NodeRecord(node_id=f"n{at}", number=3 * at + 1, address="") for at in range(size)]
    peers = {node.node_id: probed_peers(node, nodes) for node in nodes}
    for node_id, probed in peers.items():
        assert all(node_id in peers[other] for other in probed)
        assert min(size - 1, OVERLAY_PEERS_MAX - 1) <= len(probed) <= OVERLAY_PEERS_MAX


@pytest.mark.parametrize(
    ("own", "has_ingress", "expected"),
    [
        (0, True, {"vxlan": "bc", "wireguard": "b", "ingress": "d"}),
        (0, False, {"vxlan": "bc", "wireguard": "b"}),
        (2, True, {"vxlan": "ab", "ingress": "d"}),
        (3, True, {"ingress": "abc"}),
    ],
)
def test_a_node_is_probed_only_where_it_answers(
    own: int, has_ingress: bool, expected: dict[str, str]
) -> None:
    nodes = [record(1, *BOTH), record(2, *BOTH), record(3, "vxlan"), record(4)]
    found = probed_nodes(nodes[own], nodes, has_ingress=has_ingress)
    assert {name: "".join(others) for name, (others, _) in found.items()} == expected


def test_both_ends_report_a_path_that_is_broken_in_one_direction_until_it_works() -> None:
    wire = Wire(ab=0)
    assert wire.run(SILENT_ROUNDS) == {}
    for _ in range(LOST_MAX - SILENT_ROUNDS):
        assert wire.run(1) == {"a": OverlayReport(silent=("b",)), "b": OverlayReport(silent=("a",))}
    assert wire.run(1) == {
        "a": OverlayReport(unreachable=("b",)),
        "b": OverlayReport(unreachable=("a",)),
    }
    wire.mtus.clear()
    assert wire.run(2) == {}
    assert wire.limits() == {}


def test_a_node_without_any_answer_is_isolated_whatever_others_forge_or_which_join() -> None:
    wire = Wire(ab=0, ac=0, ad=0)
    wire.run(LOST_MAX)
    wire.probers["a"].receive(2, ANSWER + bytes(8))
    wire.join(1)
    assert wire.run(1)["a"] == OverlayReport(unreachable=("b", "c"), is_isolated=True)


def test_a_flooded_node_reports_no_peer() -> None:
    wire = Wire(ba=0, ca=0)
    wire.flooded = "a"
    assert "a" not in wire.run(2 * LOST_MAX)


def test_wireguard_peers_are_awaited_until_they_answer_or_are_unreachable() -> None:
    wire = Wire(transport="wireguard", ab=0, ac=0)
    assert wire.run(1)["b"] == OverlayReport(encrypted_awaited=("a", "c"))
    assert wire.run(1)["b"] == OverlayReport(encrypted_awaited=("a",))
    settled = OverlayReport(encrypted_awaited=(), encrypted_unreachable=("a",))
    isolated = replace(settled, encrypted_unreachable=("b", "c"), is_encrypted_isolated=True)
    assert wire.run(LOST_MAX) == {"a": isolated, "b": settled, "c": settled}
    wire.join(1)
    assert wire.run(1)["b"] == settled


def test_a_failed_prober_knows_nothing_and_a_single_node_awaits_nothing() -> None:
    own, before = record(1, *BOTH), OverlayReport(unreachable=("b",), encrypted_awaited=())
    assert overlay_report(own, {}, BOTH, before) == OverlayReport()
    assert overlay_report(own, {}, (), OverlayReport()) == OverlayReport(encrypted_awaited=())


def test_a_path_is_limited_until_one_probe_of_full_size_has_returned() -> None:
    wire = Wire(2)
    assert wire.limits() == {"ab": BASE_MTU, "ba": BASE_MTU}
    wire.step()
    assert wire.limits() == {}
    wire.run(LOST_MAX)
    assert min(wire.probers["a"].paths["b"].round_trips) == pytest.approx(0.03)


@pytest.mark.parametrize("full", [FULL, 8950])
@pytest.mark.parametrize("mtu", [100, BASE_MTU, BASE_MTU + 1, 1230, 1350, FULL - 1])
def test_both_ends_find_the_exact_mtu_but_never_a_tiny_one(mtu: int, full: int) -> None:
    wire, found = Wire(full=full, ab=mtu), max(mtu, BASE_MTU)
    assert wire.run(5)["a"] == OverlayReport(narrow_peer="b", narrow_mtu=found + 50)
    assert wire.limits() == {"ab": found, "ba": found}


def test_every_change_is_noticed_between_nodes_that_are_no_peers() -> None:
    wire = Wire(12)
    wire.run(2)
    assert "e" not in wire.probers["a"].peers
    for mtu in (1300, 1200, 1201, 1400, FULL):
        wire.mtus["ae"] = mtu
        wire.run(2 * MEASURE_ROUNDS)
        assert wire.limits() == ({"ae": mtu, "ea": mtu} if mtu < FULL else {})


@pytest.mark.parametrize("loss", [0.05, 0.2, 0.6, 1])
def test_loss_does_not_shrink_the_mtu(loss: float) -> None:
    wire = Wire(ab=1350)
    reports = wire.run(5)
    wire.loss = loss
    for _ in range(500):
        assert wire.run(1) == reports or loss > 0.2
        assert wire.limits() == {"ab": 1350, "ba": 1350}


def test_the_traffic_of_a_node_does_not_grow_with_the_swarm() -> None:
    def sent_by_each(size: int) -> float:
        wire = Wire(size)
        wire.run(MEASURE_ROUNDS + 5)
        wire.sent_bytes = 0
        wire.run(10)
        return wire.sent_bytes / size

    assert 0 < sent_by_each(45) <= sent_by_each(15)
