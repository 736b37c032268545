"""The lifecycle of a node's membership: starts and stops the one ``Member`` that runs, and knows the node's state."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Final

from cli.swarmd.node.address_history import HistoryFile, lost_addresses, recorded, reported
from cli.swarmd.node.member import Member, MemberDependencies, Start
from cli.swarmd.node.state_directory import Membership, NodePaths
from common.aio.background import BackgroundTasks
from common.aio.backoff import delays
from common.errors import UnavailableError, brief_os_errors
from common.model.node import NodeAddresses, NodeDescription
from common.pki.files import Credentials
from manager.api.interfaces import LocalState
from manager.raft.storage.key_file import LOCKED

SWARM_EXISTS = (
    "This node is already part of a swarm. "
    'Use "docker swarm leave" to leave this swarm and join another one.'
)

PROMOTE_RETRY_SECONDS: Final = 1.0
PROMOTE_RETRY_SECONDS_MAX: Final = 60.0
"""Delay after a failed promotion: the port is taken, the disk is full, or the managers refuse."""


@dataclass(slots=True, kw_only=True)
class Running:
    """A member that runs, and its tasks."""

    member: Member
    task: asyncio.Task[None]
    joined: asyncio.Future[None]
    """Done when the node has joined; the error if it is rejected, for the request that waits."""
    role_follower: asyncio.Task[None] | None = None
    is_client_waiting: bool = False
    """Whether the API request to join still waits for ``joined``."""
    is_stopping: bool = False

    async def end(self) -> None:
        """Stops the member in order; containers keep running."""
        self.is_stopping = True
        tasks = {self.task}
        if self.role_follower is not None and self.role_follower is not asyncio.current_task():
            tasks.add(self.role_follower)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


class PromotionBackoff:
    """Delays the next attempt to promote this worker after failed ones."""

    def __init__(self, deps: MemberDependencies) -> None:
        self._deps = deps
        self.succeed()

    def succeed(self) -> None:
        """Resets the delay."""
        self._retry_at = -math.inf
        self._delays = delays(PROMOTE_RETRY_SECONDS, PROMOTE_RETRY_SECONDS_MAX, self._deps.rng)

    def fail(self) -> None:
        """Increases the delay."""
        self._retry_at = self._deps.clock.monotonic() + next(self._delays)

    def wait_seconds(self) -> float:
        """Seconds until the next attempt."""
        return max(0.0, self._retry_at - self._deps.clock.monotonic())


class Lifecycle:
    """State shared by init, join, role changes, unlock and leave. At most one member is ``running``."""

    def __init__(
        self,
        deps: MemberDependencies,
        follow_role: "Callable[[Lifecycle, Running], Coroutine[Any, Any, None]]",
    ) -> None:
        """``follow_role`` runs beside each member, and replaces it when the node's role changes."""
        self.deps = deps
        self.paths = NodePaths(deps.data_root / "swarm")
        self.history_file = HistoryFile(deps.data_root / "swarm" / "addresses")
        self.follow_addresses_at = -math.inf
        """When to try again after a member could not start with the host's new address."""
        self.running: Running | None = None
        self.failure = ""
        """Why the node cannot take part in its swarm; "" if it can."""
        self.locked: Membership | None = None
        """The membership of a locked manager, to resume after ``swarm unlock``."""
        self.background = BackgroundTasks()
        self.change_lock = asyncio.Lock()
        """Held during init, join, unlock, leave and role changes."""
        self.promotion_backoff = PromotionBackoff(deps)
        self._follow_role = follow_role

    def state(self) -> LocalState:
        """The ``LocalNodeState`` of ``docker info``."""
        if self.running is None:
            return self._state_without_member()
        member = self.running.member
        if member.failure():
            return LocalState.ERROR
        is_new = member.membership.is_joining and not member.membership.is_promoted
        return LocalState.PENDING if is_new else LocalState.ACTIVE

    def error(self) -> str:
        """The ``Error`` of ``docker info``'s swarm section."""
        if self.running is not None:
            return self.running.member.failure()
        return LOCKED if self.locked is not None else self.failure

    def _state_without_member(self) -> LocalState:
        if self.locked is not None:
            return LocalState.LOCKED
        return LocalState.ERROR if self.failure else LocalState.INACTIVE

    def refuse_in_a_swarm(self) -> None:
        """Raises UnavailableError if this node is in a swarm."""
        if self.running is not None or self.locked is not None:
            raise UnavailableError(SWARM_EXISTS)
        if self.failure:
            raise UnavailableError(f"{SWARM_EXISTS} {self.failure}")

    def is_current(self, member: Member) -> bool:
        """Whether this member still runs: another may have replaced it while the caller waited for the lock."""
        return self.running is not None and self.running.member is member

    # ------------------------------------------------------------------------ members

    def resume_dataplane(self, membership: Membership) -> None:
        """Keeps the networks of running containers working until a member starts."""
        worker = self.deps.worker
        worker.description.show_data_path(membership.data_path_address)
        worker.description.show_addresses(reported(self.history_file.read(), membership, ()))
        worker.agent.stand_in.run_dataplane(membership.node_id)

    async def start(self, membership: Membership, start: Start) -> Running:
        """Starts a member and waits until it is ready; if this raises, nothing of it runs."""
        self.deps.worker.description.show_data_path(membership.data_path_address)
        own = await self.deps.addresses()
        history = recorded(self.history_file.read(), membership, own)
        member = Member(self.deps, self.paths, membership, history, self.history_file.write)
        member.set_lost_addresses(lost_addresses(history, own))
        task = self.background.spawn(member.run(start))
        await member.started
        return Running(member=member, task=task, joined=asyncio.get_running_loop().create_future())

    def set_running(self, running: Running) -> None:
        """Makes a started member the current one."""
        self.running, self.failure, self.locked = running, "", None
        self.history_file.write(running.member.history)
        if not running.member.membership.is_joining:
            running.joined.set_result(None)
        running.role_follower = self.background.spawn(self._follow_role(self, running))

    async def stop(self) -> None:
        """Stops the current member, if any; containers keep running."""
        await self.pause()
        self.running = None

    async def pause(self) -> None:
        """Stops the current member to replace it: meanwhile the node still reports the state that it had."""
        if self.running is not None:
            await self.running.end()

    # ------------------------------------------------------------------------ on disk

    def write_certificate(self, credentials: Credentials) -> None:
        """Writes this node's certificate and key, durably.

        Raises:
            SystemFailureError: the disk refused.
        """
        with brief_os_errors("cannot write this node's certificate"):
            self.paths.make()
            self.paths.certificates.write(credentials)

    async def forget(self) -> None:
        """Removes what a former swarm has left: containers of its tasks, the Raft log, the certificate."""
        self.deps.worker.description.show_trust(None)
        self.deps.worker.description.show_data_path("")
        self.deps.worker.description.show_addresses(NodeAddresses())
        self.history_file.remove()
        await self.deps.worker.agent.forget_tasks()
        await asyncio.to_thread(self.paths.forget)

    def describe(self) -> NodeDescription:
        """This node's description: platform, resources, engine."""
        return self.deps.worker.description.describe()
