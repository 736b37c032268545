"""The ratio of a benchmark's row."""

import pytest

from integration.bench.rows import Peer, row


@pytest.mark.parametrize(
    ("unit", "is_paired", "ratio"),
    [("s", False, 4), ("s", True, 2), ("requests/s", False, 0.25), ("requests/s", True, 0.5)],
)
def test_paired_samples_cancel_a_change_of_the_machines_speed(unit, is_paired, ratio):
    """The machine becomes half as fast between the two samples of the second pair."""
    peer = Peer(name="peer", samples=[2, 4, 4], is_paired=is_paired)
    assert row("bench", "name", unit, [1, 1, 2], peer).ratio == ratio


def test_an_absent_peer_has_no_ratio():
    assert row("bench", "name", "s", [1], Peer(name="peer", samples=[])).ratio is None
