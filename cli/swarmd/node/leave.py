"""``docker swarm leave`` on a manager: demotes its node and removes it from the Raft group."""

import asyncio
import logging
from dataclasses import replace

from cli.swarmd.node.state_directory import Membership
from common.errors import ConflictError, NotFoundError, SwarmdError, UnavailableError
from common.model.node import Role
from common.system.clock import Clock
from manager.node import Manager
from manager.store.changes import Update

LEAVE_SECONDS_MAX = 15.0
"""Timeout for the other managers; with ``--force`` the node leaves anyway."""
ATTEMPTS_MAX = 5
REMOVALS_MAX = 50
RETRY_SECONDS = 0.1

log = logging.getLogger("swarmd.node")


async def leave_managers(
    manager: Manager, membership: Membership, clock: Clock, *, force: bool
) -> None:
    """Demotes this node and removes it from the Raft group; does nothing if it is the only manager.

    Raises:
        UnavailableError: the other managers cannot be reached, and ``force`` is false.
    """
    if all(peer.member_id == membership.member_id for peer in manager.log.status().members):
        return
    try:
        async with asyncio.timeout(LEAVE_SECONDS_MAX):
            await _demote(manager, membership.node_id)
            await _remove_from_raft(manager, membership.member_id, clock)
    except (SwarmdError, TimeoutError) as error:
        reason = str(error) or "timeout"
        if not force:
            raise UnavailableError(f"cannot leave the Raft group: {reason}") from error
        log.warning("leaving without notifying the other managers", extra={"reason": reason})


async def _demote(manager: Manager, node_id: str) -> None:
    for attempt in range(1, ATTEMPTS_MAX + 1):
        node = manager.store.state.nodes.get(node_id)
        if node is None or node.spec.role is Role.WORKER:
            return
        demoted = replace(node, spec=replace(node.spec, role=Role.WORKER), was_manager=True)
        try:
            await manager.store.propose([Update(object=demoted)])
        except ConflictError:  # another update was faster
            if attempt == ATTEMPTS_MAX:
                raise
        else:
            return


async def _remove_from_raft(manager: Manager, member_id: str, clock: Clock) -> None:
    """Removes this member; the leader may have done so already, as it removes demoted managers."""
    for attempt in range(1, REMOVALS_MAX + 1):
        if manager.log.is_removed(member_id):
            return
        try:
            await manager.log.remove(member_id)
        except NotFoundError:
            return
        except ConflictError:  # another membership change is in progress, or there is no quorum
            if attempt == REMOVALS_MAX:
                raise
        else:
            return
        await clock.sleep(RETRY_SECONDS)
