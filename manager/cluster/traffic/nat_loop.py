"""Has the leader test each node behind NAT, and again whenever its addresses or ports change."""

import asyncio
from functools import partial
from typing import Final, Never

from common.model.node import Node, NodeState, share_address
from common.system.clock import Clock
from manager.cluster.forwarding.session_relay import DialManager
from manager.cluster.traffic.nat import may_be_outgoing_only
from manager.store.store import Store
from manager.store.watch import WatchLaggedError

TESTS_MAX: Final = 32
"""Nodes that are tested at a time."""


def _conditions(node: Node | None) -> object:
    """All that can change the result of a test, apart from the router in front; None if no test is needed."""
    if node is None or node.status.state is not NodeState.READY:
        return None
    if not (node.is_outgoing_only or may_be_outgoing_only(node)):
        return None
    own = node.description
    return (
        share_address(node),
        may_be_outgoing_only(node),
        own.data_path_address,
        own.router.is_serving,
    )


async def follow_nat(store: Store, dial: DialManager, clock: Clock) -> Never:
    """Keeps ``Node.is_outgoing_only`` current while this manager leads."""
    tests: dict[str, tuple[object, asyncio.Task[None]]] = {}
    slots = asyncio.Semaphore(TESTS_MAX)
    async with store.watch(Node) as watch, asyncio.TaskGroup() as group:
        node_ids = set(store.state.nodes)
        while True:
            for node_id in node_ids:
                conditions = _conditions(store.state.nodes.get(node_id))
                if node_id in tests and tests[node_id][0] != conditions:
                    tests.pop(node_id)[1].cancel()
                if conditions and node_id not in tests:
                    from manager.cluster.traffic import inbound  # noqa: PLC0415 - only with NAT

                    test = partial(inbound.accepts_connections, dial, slots)
                    work = inbound.classify(store, node_id, test, clock)
                    tests[node_id] = conditions, group.create_task(work)
            try:
                changes = [item for commit in await watch.take() for item in commit.changed]
                node_ids = {node.id for item in changes if (node := item.new or item.old)}
            except WatchLaggedError:
                node_ids = {*tests, *store.state.nodes}
    raise AssertionError("runs until it is cancelled")
