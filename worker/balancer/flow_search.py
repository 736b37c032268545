"""Spares a node whose published ports get no connections the search for unanswered ones.

The search walks the conntrack table of the whole machine, on every node and for each step of an update. Most nodes of a
large swarm have no clients.
"""

import socket
from collections.abc import Callable, Collection
from typing import NamedTuple

from worker.balancer.rules import PUBLISHED
from worker.kernel.net import conntrack
from worker.kernel.nft.nftables import packed_rules


class StaleFlows(NamedTuple):
    """The flows to removed backends."""

    is_stale: conntrack.FlowPredicate
    addresses: Collection[bytes] | None
    """Of the backends; None: any."""
    protocols: Collection[int]
    """Empty if no backend was removed."""


class FlowSearch:
    """Deletes stale flows. Valid until the base rules are written again, which resets their counter."""

    def __init__(self) -> None:
        self._idle_at: object = None
        """The counter and the address families of the last search, if it saw no unanswered connection."""

    def forget(self, stale: StaleFlows, is_suspected: Callable[[conntrack.Server], bool]) -> None:
        """As ``conntrack.forget_flows``."""
        mark = None
        if stale.addresses is not None and set(stale.protocols) == {socket.IPPROTO_TCP}:
            mark = packed_rules(PUBLISHED), set(map(len, stale.addresses))
            if mark == self._idle_at:
                return

        def is_stale(asked: conntrack.Server, server: conntrack.Server) -> bool:
            nonlocal mark
            mark = None  # its backend may be the next one that is removed
            return stale.is_stale(asked, server)

        conntrack.forget_flows(is_stale, stale.addresses, is_suspected, stale.protocols)
        self._idle_at = mark
