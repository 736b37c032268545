"""Overlay probes between nodes, on a link that the test controls."""

import pytest

from common.model.node import OVERLAY_PEERS_MAX, OverlayReport
from common.network.data_path import mesh_address
from common.protocol.network_records import NodeRecord
from worker.network.overlay.plan import packed_mac
from worker.network.overlay.reachability import ANSWER, LOST_MAX, Prober, probed_peers

NUMBERS = {"a": 1, "b": 2, "c": 3}


def mac(name: str) -> bytes:
    return packed_mac(mesh_address(NUMBERS[name]))


class End:
    def __init__(self, name: str, wire: "Wire") -> None:
        self.name, self.wire = name, wire
        self.frames: list[tuple[bytes, bytes]] = []
        self.is_complete = True

    def send(self, to: bytes, payload: bytes) -> None:
        for end in self.wire.ends.values():
            if mac(end.name) == to and (self.name, end.name) not in self.wire.cuts:
                end.frames.append((mac(self.name), payload))

    def receive(self):
        frames, self.frames = self.frames, []
        return frames, self.is_complete


class Wire:
    def __init__(self, *cuts: tuple[str, str]) -> None:
        self.cuts = set(cuts)
        self.ends = {name: End(name, self) for name in NUMBERS}
        self.probers = {name: Prober(end) for name, end in self.ends.items()}

    def run(self, rounds: int) -> dict[str, OverlayReport]:
        """The reports that name a node, after these rounds."""
        reports = {}
        for _ in range(rounds):
            for name, prober in self.probers.items():
                reports[name] = prober.round({k: v for k, v in NUMBERS.items() if k != name})
        return {name: report for name, report in reports.items() if report != OverlayReport()}


@pytest.mark.parametrize("size", [*range(1, 12), 200])
def test_peers_are_few_and_probe_each_other(size: int) -> None:
    nodes = [NodeRecord(node_id=f"n{at}", number=3 * at + 1, address="") for at in range(size)]
    peers = {node.node_id: probed_peers(node, nodes) for node in nodes}
    for node_id, probed in peers.items():
        assert all(node_id in peers[other] for other in probed)
        assert min(size - 1, OVERLAY_PEERS_MAX - 1) <= len(probed) <= OVERLAY_PEERS_MAX


def test_both_ends_report_a_path_that_is_broken_in_one_direction_until_it_works() -> None:
    wire = Wire(("a", "b"))
    assert wire.run(LOST_MAX) == {}
    assert wire.run(1) == {
        "a": OverlayReport(unreachable=("b",)),
        "b": OverlayReport(unreachable=("a",)),
    }
    wire.cuts.clear()
    assert wire.run(3) == {}


def test_a_node_without_any_answer_is_isolated_whatever_others_forge() -> None:
    wire = Wire(("a", "b"), ("a", "c"))
    wire.run(LOST_MAX)
    wire.ends["a"].frames.append((mac("b"), ANSWER + bytes(8)))
    assert wire.run(1)["a"] == OverlayReport(unreachable=("b", "c"), is_isolated=True)


def test_a_flooded_node_reports_no_peer() -> None:
    wire = Wire(("b", "a"), ("c", "a"))
    wire.ends["a"].is_complete = False
    assert "a" not in wire.run(2 * LOST_MAX)
