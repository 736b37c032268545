"""Tests whether a node behind NAT accepts connections: as a router or peer, and before it becomes a manager."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from common.aio.gather import gather_all
from common.errors import InvalidInputError, NotFoundError, StaleVersionError, SwarmdError
from common.features import MESH, is_enabled
from common.model.cluster import traffic_of
from common.model.node import Node, NodeState, is_down
from common.model.traffic import TrafficStage
from common.network.addresses import DEFAULT_SWARM_PORT
from common.pki.tls_contexts import unverified_context
from common.protocol.byte_stream import BOUNDS
from common.protocol.upgrade import StreamTarget, UpgradeRefusedError
from common.system.clock import Clock
from manager.cluster.connectivity import shown_name
from manager.cluster.forwarding.session_relay import DialManager
from manager.cluster.traffic.nat import (
    is_behind_nat,
    is_remote,
    may_be_outgoing_only,
    valid_address,
)
from manager.store.changes import Update
from manager.store.state import State
from manager.store.store import Store

CONNECT_SECONDS_MAX: Final = 3.5
"""Enough for two lost SYN packets."""
STALL_SECONDS_MAX: Final = 15.0
RETRY_SECONDS: Final = 30.0
"""By then a node that has died is down, and one that receives no VXLAN has reported it."""
REGISTER_SECONDS_MAX: Final = 5.0
_POLL_SECONDS: Final = 0.05
_REQUEST: Final = b"GET / HTTP/1.1\r\nHost: swarmd-check.invalid\r\nConnection: close\r\n\r\n"
_ROUTER_PAGE: Final = b"\r\n\r\n404 Not Found\n"


async def classify(
    store: Store, node_id: str, test: Callable[[Node], Awaitable[bool]], clock: Clock
) -> None:
    """Two failed tests mark a node as outgoing-only. The first success clears that and ends the tests."""
    has_failed = False
    while node := store.state.nodes.get(node_id):
        is_open = not may_be_outgoing_only(node) or await test(node)
        if is_open or (has_failed and _receives_vxlan(store.state, node)):
            await _mark(store, node_id, is_outgoing_only=False)
            return
        if has_failed and is_enabled(store.state.cluster(), MESH):
            await _mark(store, node_id, is_outgoing_only=True)
        has_failed = True
        await clock.sleep(RETRY_SECONDS)


def _receives_vxlan(state: State, node: Node) -> bool:
    """VXLAN packets are never replies, so NAT has forwarded them, whichever TCP ports a firewall closes."""
    report, ingress = node.description.overlay, state.ingress_network()
    is_plain = traffic_of(state.cluster()).stage is TrafficStage.PLAIN
    is_probed = is_plain and ingress is not None and not ingress.is_encrypted
    peers = filter(None, map(state.nodes.get, (*report.unreachable, *report.silent)))
    lost = (peer for peer in peers if not (is_down(peer) or peer.is_outgoing_only))
    return is_probed and not report.is_isolated and not any(lost)


async def _mark(store: Store, node_id: str, *, is_outgoing_only: bool) -> None:
    while (node := store.state.nodes.get(node_id)) and node.is_outgoing_only != is_outgoing_only:
        with suppress(StaleVersionError, NotFoundError):
            await store.propose([Update(object=replace(node, is_outgoing_only=is_outgoing_only))])


async def accepts_connections(dial: DialManager, slots: asyncio.Semaphore, node: Node) -> bool:
    """Whether its peer listener or its router answers. An open port is no proof: it may be the NAT router's own."""
    own, public = node.description, node.status.addr
    hosts = filter(
        is_remote, {public, valid_address(own.data_path_address)} if own.image_port else ()
    )
    async with slots:
        tests = [is_node_at(dial, node.id, f"[{host}]:{own.image_port}") for host in hosts]
        if own.router.is_serving:
            tests += (
                _is_router_at(public, 80, None),
                _is_router_at(public, 443, unverified_context()),
            )
        return any(await gather_all(tests))


async def is_node_at(dial: DialManager, node_id: str, address: str) -> bool:
    """Whether a listener with the node's certificate answers at ``host:port``, even with a refusal."""
    target = StreamTarget(
        address=address,
        path="/",
        protocol="none",
        server_name=node_id,
        seconds_max=CONNECT_SECONDS_MAX,
        stall_seconds=STALL_SECONDS_MAX,
    )
    try:
        (await dial(target, BOUNDS)).close()
    except (SwarmdError, OSError) as error:
        return isinstance(error, UpgradeRefusedError)
    return True


async def _is_router_at(host: str, port: int, tls: ssl.SSLContext | None) -> bool:
    try:
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            reader, writer = await asyncio.open_connection(host, port, ssl=tls)
            with closing(writer):
                writer.write(_REQUEST)
                return bool(await reader.readuntil(_ROUTER_PAGE))
    except (OSError, EOFError, asyncio.LimitOverrunError):
        return False


async def check_promotion(state: State, node_id: str, clock: Clock) -> list[str]:
    """Refuses a worker that does not answer at its advertised address. A plain swarm only warns, and only of NAT.

    A worker does not listen at the managers' port, so a reset counts as an answer. Its join of the Raft group is
    tested again, with its certificate.
    """
    # Only the first session shows from which address a node connects.
    while _is_registering(node := state.find_node(node_id), clock.now()):
        await clock.sleep(_POLL_SECONDS)
    host = valid_address(node.description.addresses.advertised)
    encrypts = traffic_of(state.cluster()).encrypts
    is_in_doubt = is_behind_nat(node) or (encrypts and is_remote(host))
    if not is_in_doubt or (is_down(node) and not node.is_outgoing_only):
        return []
    # At the private address of an outgoing-only node, some other host might answer.
    may_answer = is_remote(host) and not (node.is_outgoing_only and may_be_outgoing_only(node))
    if may_answer and await _answers(host):
        return []
    if encrypts:
        raise unreachable_manager(node, host)
    warning = (
        f"node {shown_name(node)} accepts no connection at {host}, so other nodes cannot reach it "
        "if it becomes the leader: demote it, or forward its ports"
    )
    return [warning]


def _is_registering(node: Node, now: float) -> bool:
    is_new = now < node.created_at + REGISTER_SECONDS_MAX
    return is_new and node.status.state is NodeState.UNKNOWN


async def _answers(host: str) -> bool:
    try:
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            _, writer = await asyncio.open_connection(host, DEFAULT_SWARM_PORT)
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    writer.close()
    return True


def unreachable_manager(node: Node, address: str) -> InvalidInputError:
    """The refusal of a promotion, or of a join with the manager token."""
    return InvalidInputError(
        f"node {shown_name(node)} cannot be a manager: managers must reach each other, and it "
        f"accepts no connection at {address}",
        hint=f"use it as a worker, or open its TCP port {DEFAULT_SWARM_PORT}; behind NAT, forward that "
        "port, and give the public address with --advertise-addr of `swarm join` or `swarm set-address`",
    )
