"""A manager with a new address: updates its entry in the Raft group, and helps workers that cannot find it."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
import re
from collections.abc import Callable, Sequence
from typing import Final, Never

from cli.swarmd.node.manager_client import ask, ask_any
from cli.swarmd.node.peer_links import MANAGER_MOVED, MANAGERS
from common.aio.backoff import delays
from common.errors import SwarmdError
from common.features import SUPPORTED
from common.model.node import Node, NodeState, Role, share_address
from common.pki.files import Tls
from common.system.clock import Clock
from manager.api.cluster_api import JOIN
from manager.cluster.traffic.nat import is_remote
from manager.node import Manager
from manager.raft.membership import Peer
from worker.dataplane.tunnel_sockets import TunnelSockets

CHECK_SECONDS: Final = 1.0
"""How often a manager compares its address with its entry in the Raft group."""
ASK_SECONDS_MAX: Final = 3.0
"""Timeout of one request."""
NOTIFY_AGAIN_SECONDS_MAX: Final = 30.0
"""The longest pause between two rounds of notifications."""
NOTIFIED_AT_ONCE_MAX: Final = 32
SETTLE_SECONDS: Final = 10.0
"""How long a leader must be known before the state ``ready`` is trusted: it may be from before the address change."""

log = logging.getLogger("swarmd.node")


async def keep_raft_address(
    manager: Manager, me: Peer, tls: Tls, hints: Callable[[], Sequence[str]], clock: Clock
) -> Never:
    """Runs until cancelled. ``hints`` gives addresses of managers that the Raft group may not know yet.

    Members dial each other, so one that has moved still gets its connections and can vote or lead.
    """
    body = {"MemberID": me.member_id, "Address": me.address, "Features": SUPPORTED}

    async def ask_to_update(address: str) -> None:
        await ask(address, JOIN, tls.client(), body, seconds_max=ASK_SECONDS_MAX)

    while True:
        try:
            if any(one.member_id == me.member_id and one != me for one in manager.log.members):
                if manager.leads:
                    await manager.log.add(me)
                else:
                    await ask_any([*hints(), *manager.other_addresses()], ask_to_update)
                log.info("updated this manager's address in the Raft group")
        except SwarmdError as error:
            log.info("cannot update this manager's address yet", extra={"reason": error})
        await clock.sleep(CHECK_SECONDS)


async def notify_workers(
    manager: Manager, me: Peer, tls: Tls, former: Sequence[str], clock: Clock, rng: random.Random
) -> None:
    """Sends the new address to workers that are not ready; returns once each has been ready or was removed.

    A worker learns addresses in its session, and cannot open one if all managers that it knows have moved.
    """
    body = {"Former": list(former), "Address": me.address}
    slots = asyncio.Semaphore(NOTIFIED_AT_ONCE_MAX)

    async def notify(node: Node) -> None:
        try:
            await ask(
                share_address(node),
                MANAGER_MOVED,
                tls.client(),
                body,
                seconds_max=ASK_SECONDS_MAX,
                server_name=node.id,
            )
        except SwarmdError as error:
            log.debug("cannot notify a worker", extra={"node": node.id, "reason": error})
        finally:
            slots.release()

    pauses = delays(CHECK_SECONDS, NOTIFY_AGAIN_SECONDS_MAX, rng)
    settled_at = clock.monotonic() + SETTLE_SECONDS
    pending: set[str] | None = None
    while pending is None or pending:
        await clock.sleep(next(pauses))
        absent = [
            node
            for node in manager.store.state.nodes.values()
            if node.spec.role is Role.WORKER
            and node.status.state is not NodeState.READY
            and (pending is None or node.id in pending)
        ]
        if manager.log.leader is None:
            settled_at = clock.monotonic() + SETTLE_SECONDS
        elif clock.monotonic() >= settled_at:
            pending = {node.id for node in absent}
        async with asyncio.TaskGroup() as group:
            for node in filter(share_address, absent):
                await slots.acquire()
                group.create_task(notify(node))


async def ask_peer_for_managers(tunnel: TunnelSockets, tls: Tls, rng: random.Random) -> list[str]:
    """The addresses that a random node knows. No notification reaches a worker behind NAT, so it has to ask."""
    if not (peers := tunnel.peers()):
        return []
    node_id = rng.choice(peers)
    try:
        answer = await ask(
            tunnel.address(node_id),
            MANAGERS,
            tls.client(),
            seconds_max=ASK_SECONDS_MAX,
            server_name=node_id,
            new_socket=tunnel.new_socket,
        )
    except SwarmdError as error:
        log.debug("cannot ask a node for the managers", extra={"node": node_id, "reason": error})
        return []
    found = re.findall(r"[][0-9a-f.:]{2,47}:[0-9]{1,5}", answer[:1024].decode(errors="replace"))
    return [address for address in found if is_remote(address.rpartition(":")[0].strip("[]"))]
