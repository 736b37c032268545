"""This node in a swarm, as the API uses it: init, join, unlock, leave, and resume after a restart (README.md)."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar

from cli.swarmd.node.address_change import set_addresses
from cli.swarmd.node.leave import leave_managers
from cli.swarmd.node.lifecycle import Lifecycle
from cli.swarmd.node.member import LEAVE, MemberDependencies
from cli.swarmd.node.role_change import follow_role, start_member
from common.errors import ConflictError, InvalidInputError, SystemFailureError, UnavailableError
from common.pki.lock import Lock, WrongKeyError
from common.pki.renewal import CertificateFacts
from manager.api.interfaces import (
    AddressRequest,
    InitRequest,
    JoinRequest,
    LocalSnapshot,
    LocalState,
    SavedState,
)
from manager.cluster.features import downgrade_refusal
from manager.node import Manager

NOT_IN_SWARM = "This node is not part of a swarm"
LOG_GONE = f"this manager's Raft log is missing: remove the node on another manager; {LEAVE}"
SNAPSHOTS_LEFT = "If no other manager is left, see `swarmctl swarm snapshot ls` first: leaving deletes the snapshots"
NO_SNAPSHOTS = (
    "If no other manager is left, leave with --force and run `swarmctl backup restore --swarm`"
)
NOT_LOCKED = "swarm is not locked"
WRONG_KEY = "swarm could not be unlocked: invalid key provided"

log = logging.getLogger("swarmd.node")
T = TypeVar("T")


class SwarmNode:
    """Implements ``manager.api.interfaces.SwarmNode``. An async context: entering it resumes the membership on disk.

    The files on disk decide the state (README.md), so that a crash at any moment leaves the old state or the new one.
    Init, join and leave run to their end even if the client disconnects. If the manager or the agent fails, the task
    that entered the context is cancelled, and leaving the context raises the error.
    """

    def __init__(self, deps: MemberDependencies) -> None:
        self._lifecycle = Lifecycle(deps, follow_role)

    # ------------------------------------------------------------------------ state

    @property
    def node_id(self) -> str:
        """The node ID; "" if the node is not in a swarm."""
        running = self._lifecycle.running
        return running.member.membership.node_id if running else ""

    @property
    def node_addr(self) -> str:
        """The advertised address; "" if the node is not in a swarm."""
        running = self._lifecycle.running
        return running.member.membership.address if running else ""

    @property
    def manager(self) -> Manager | None:
        """This node's manager; None on a worker, outside of a swarm, and while it joins or stops."""
        running = self._lifecycle.running
        if running is None or running.is_stopping or running.member.membership.is_joining:
            return None
        return running.member.manager

    @property
    def certificate(self) -> CertificateFacts | None:
        """This node's certificate; None if the node is not in a swarm."""
        running = self._lifecycle.running
        return running.member.renewal.facts if running else None

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs work that outlives a request, at most until the daemon stops."""
        self._lifecycle.background.spawn(work)

    def local_state(self) -> LocalState:
        """The ``LocalNodeState`` of ``docker info``."""
        return self._lifecycle.state()

    def local_error(self) -> str:
        """Why this node cannot take part in its swarm; "" if it can."""
        return self._lifecycle.error()

    # ------------------------------------------------------------------------ start and stop

    async def __aenter__(self) -> Self:
        """Resumes the membership on disk, if any; does not wait for other nodes.

        Raises:
            SystemFailureError: the log, the certificate or the membership is damaged, or the address is taken.
        """
        await self._lifecycle.background.open()
        try:
            await _resume(self._lifecycle)
        except BaseException as error:
            await self._lifecycle.background.close(error)
            raise
        return self

    async def __aexit__(
        self,
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Stops the agent and the manager in order; containers keep running."""
        try:
            await self._lifecycle.stop()
        finally:
            await self._lifecycle.background.close(error)

    # ------------------------------------------------------------------------ init, join, unlock

    async def init(self, request: InitRequest) -> str:
        """Initializes a swarm with this node as its manager, or forces a new cluster; returns the node ID.

        Raises:
            InvalidInputError: an address is invalid, or there are several to choose from.
            UnavailableError: the node is already part of a swarm.
            SystemFailureError: the disk failed, or an address is in use; nothing of the swarm is left.
        """
        from cli.swarmd.node import init as init_swarm  # noqa: PLC0415 - used once

        return await self._change(lambda: init_swarm.init(self._lifecycle, request))

    async def restore(self, request: InitRequest, saved: SavedState) -> str:
        """Restores a backup of a swarm with this node as its only manager; returns the node ID.

        Raises:
            InvalidInputError: an address is invalid, or there are several to choose from, or the backup
                does not contain a whole swarm.
            UnavailableError: the node is already part of a swarm.
            SystemFailureError: the disk failed, or an address is in use; nothing of the swarm is left.
        """
        from cli.swarmd.node import init as init_swarm  # noqa: PLC0415 - used once

        return await self._change(lambda: init_swarm.restore(self._lifecycle, request, saved))

    async def join(self, request: JoinRequest) -> Sequence[str]:
        """Joins a swarm, as a manager or a worker according to the join token; returns warnings.

        Raises:
            InvalidInputError: the token or an address is invalid; nothing was changed.
            ForbiddenError: the managers reject the token.
            UnavailableError: already part of a swarm, no manager can be reached, or the join continues in background.
            SystemFailureError: the disk failed, or an address is in use; nothing of the swarm is left.
        """
        from cli.swarmd.node import join as join_swarm  # noqa: PLC0415 - used once

        return await self._change(lambda: join_swarm.join(self._lifecycle, request))

    async def unlock(self, key: str) -> None:
        """Unlocks this manager's keys and starts it.

        Raises:
            ConflictError: the manager is not locked.
            InvalidInputError: the key is wrong or malformed; nothing was changed.
            SystemFailureError: the disk failed, or an address is in use; the manager stays locked.
        """
        await self._change(lambda: unlock(self._lifecycle, key))

    async def set_addresses(self, request: AddressRequest) -> None:
        """Restarts this member with other addresses; containers keep running.

        Raises:
            InvalidInputError: an address is invalid; nothing was changed.
            UnavailableError: the node is not an active member, or no manager answers at a given address.
            SystemFailureError: the disk failed, or the listen address is in use; nothing was changed.
        """
        await self._change(lambda: set_addresses(self._lifecycle, request))

    # ------------------------------------------------------------------------ local snapshots

    async def local_snapshots(self) -> list[LocalSnapshot]:
        """This node's local snapshots, newest first.

        Raises:
            UnavailableError: it is not a manager.
            SystemFailureError: the disk failed.
        """
        paths = self._lifecycle.paths
        await asyncio.to_thread(paths.manager_membership)
        return await asyncio.to_thread(paths.snapshots.listed, paths.node_keys.lock)

    async def roll_back(self, snapshot_id: str, key: str, *, force: bool) -> str:
        """As ``manager.api.interfaces.SwarmNode.roll_back``."""
        from cli.swarmd.node.snapshot_rollback import roll_back  # noqa: PLC0415 - rarely needed

        return await self._change(lambda: roll_back(self._lifecycle, snapshot_id, key, force=force))

    # ------------------------------------------------------------------------ leave

    async def leave(self, *, force: bool) -> None:
        """Leaves the swarm: stops the tasks and removes the swarm's files.

        Raises:
            UnavailableError: not part of a swarm, or the other managers cannot be reached and ``force`` is false.
            SystemFailureError: it has left, but some files could not be removed; the next start tries again.
        """
        await self._change(lambda: self._leave(force=force))

    async def _leave(self, *, force: bool) -> None:
        lifecycle = self._lifecycle
        if self.local_state() is LocalState.INACTIVE:
            raise UnavailableError(NOT_IN_SWARM)
        node_id, member = self.node_id, lifecycle.running.member if lifecycle.running else None
        if member is not None and member.membership.is_joining:
            # A worker that is being promoted has tasks: the managers see it go down, as any other worker.
            if not member.membership.is_promoted:
                from cli.swarmd.node.join import cancel_join  # noqa: PLC0415

                await cancel_join(lifecycle.paths.certificates, member.membership)
        elif member is not None and member.manager is not None:
            await leave_managers(
                member.manager, member.membership, lifecycle.deps.clock, force=force
            )
        await lifecycle.stop()
        lifecycle.paths.membership.remove()
        lifecycle.failure, lifecycle.locked = "", None
        log.info("left the swarm", extra={"node": node_id})
        await lifecycle.forget()

    async def _change(self, change: Callable[[], Awaitable[T]]) -> T:
        """Runs one change at a time, and to its end even if the client disconnects."""

        async def work() -> T:
            async with self._lifecycle.change_lock:
                return await change()

        return await self._lifecycle.background.finish(work())


async def _resume(lifecycle: Lifecycle) -> None:
    with lifecycle.paths.naming_recovery():
        membership = lifecycle.paths.membership.read()
    if membership is None:
        await lifecycle.forget()  # left by a crash during init, join or leave
        return
    if membership.removed:
        log.error("this node was removed from the swarm", extra={"reason": membership.removed})
        lifecycle.failure = membership.removed
        return
    if membership.member_id and not membership.is_joining and not lifecycle.paths.has_log():
        # With an empty log it could elect a leader that lacks entries which this manager has acknowledged.
        log.error(LOG_GONE)
        lifecycle.resume_dataplane(membership)
        has_snapshots = await asyncio.to_thread(lifecycle.paths.snapshots.names)
        lifecycle.failure = f"{LOG_GONE}. {SNAPSHOTS_LEFT if has_snapshots else NO_SNAPSHOTS}"
        return
    if membership.member_id:
        if reason := downgrade_refusal(lifecycle.paths.features.read()):
            log.error(reason)
            lifecycle.failure = reason
            return
        lifecycle.resume_dataplane(membership)
    with lifecycle.paths.naming_recovery():
        if membership.member_id:
            if await asyncio.to_thread(lifecycle.paths.node_keys.is_locked):
                log.warning("this manager is locked", extra={"node": membership.node_id})
                lifecycle.locked = membership
                return
            await asyncio.to_thread(lifecycle.paths.node_keys.open)
        if lifecycle.paths.certificates.open() is None:
            raise SystemFailureError(
                "this node's certificate is missing: other nodes will not accept it"
            )
    if not membership.member_id:
        await asyncio.to_thread(lifecycle.paths.forget_log)  # left by a crash during a demotion
    lifecycle.set_running(await start_member(lifecycle, membership))


async def unlock(lifecycle: Lifecycle, key: str) -> None:
    """Implements ``SwarmNode.unlock``; the caller holds ``lifecycle.change_lock``."""
    membership, node_keys = lifecycle.locked, lifecycle.paths.node_keys
    if membership is None:
        raise ConflictError(NOT_LOCKED)
    lock = Lock.parse(key)
    try:
        await asyncio.to_thread(node_keys.unlock, lock)
        lifecycle.set_running(await start_member(lifecycle, membership))
    except WrongKeyError:
        raise InvalidInputError(WRONG_KEY) from None
    except BaseException:
        node_keys.forget()
        raise
    log.info("unlocked this manager", extra={"node": membership.node_id})
