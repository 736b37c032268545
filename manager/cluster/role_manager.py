"""The role manager: the leader removes members of the Raft log whose nodes were demoted or removed."""

import asyncio
import logging
from collections.abc import Collection, Iterable, Mapping
from typing import Never, Protocol

from common.aio.doorbell import Doorbell
from common.errors import NotFoundError, SwarmdError
from common.model.node import Node, Role
from common.system.clock import Clock
from manager.raft.membership import Peer, RaftStatus
from manager.store.store import Store
from manager.store.watch import Changed, Watch, WatchLaggedError

AGAIN_SECONDS = 5.0
"""The pause before a failed removal is retried.

It also runs this often without a trigger: a node may be demoted while the leader is adding it.
"""

log = logging.getLogger("swarmd.manager")


class RoleManager(Protocol):
    """The part of the replicated log that the role manager needs."""

    def status(self) -> RaftStatus:
        """The Raft status."""
        ...

    async def remove(self, member_id: str, *, force: bool = False) -> None:
        """Removes a member permanently."""
        ...


def surplus(nodes: Mapping[str, Node], members: Iterable[Peer], own: str) -> list[Peer]:
    """Members to remove: their nodes were demoted or removed. The leader itself comes last.

    A leader whose own node is not in the list stays: the swarm is just being created or restored.
    """
    found = []
    for peer in members:
        node = nodes.get(peer.node_id)
        if (node is None and peer.member_id != own) or (
            node is not None and node.spec.role is Role.WORKER
        ):
            found.append(peer)
    return sorted(found, key=lambda peer: (peer.member_id == own, peer.member_id))


async def keep_members(store: Store, members: RoleManager, clock: Clock) -> Never:
    """Removes members whose nodes are no longer managers, while this manager leads."""
    async with store.watch(Node) as watch, asyncio.TaskGroup() as group:
        bell = Doorbell(clock)
        group.create_task(_wake_on_role_changes(watch, bell))
        while True:
            status = members.status()
            wanted = surplus(store.state.nodes, status.members, status.me.member_id)
            await _remove(members, wanted)
            await bell.wait(AGAIN_SECONDS)
    raise AssertionError("runs until it is cancelled")


async def _remove(members: RoleManager, surplus: Collection[Peer]) -> None:
    for peer in surplus:
        try:
            await members.remove(peer.member_id)
        except NotFoundError:
            continue
        except SwarmdError as error:
            log.warning(
                "cannot remove a demoted manager from the Raft group yet",
                extra={"node": peer.node_id, "reason": error},
            )
            return
        log.info("removed a manager from the Raft group", extra={"node": peer.node_id})


async def _wake_on_role_changes(watch: Watch, bell: Doorbell) -> Never:
    while True:
        try:
            commits = await watch.take()
        except WatchLaggedError:
            bell.ring()
            continue
        if any(_changes_role(item) for committed in commits for item in committed.changed):
            bell.ring()


def _changes_role(item: Changed) -> bool:
    old, new = item.old, item.new
    if isinstance(old, Node) and not isinstance(new, Node):
        return True
    return isinstance(new, Node) and isinstance(old, Node) and new.spec.role is not old.spec.role
