"""Attachments of this node's own containers (``docker run``) to networks of the cluster.

For each attachment the managers keep a task of runtime "attachment". It belongs to this node from the request until the
container leaves the network. An attachment without a container (swarmd ended in between) is released.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from common.aio.gather import run_alongside
from common.aio.pending import PendingRequests
from common.errors import InvalidInputError, NotFoundError, SwarmdError, UnavailableError
from common.model.task import (
    ATTACHMENT,
    ContainerStatus,
    NetworkAttachment,
    Task,
    TaskState,
    TaskStatus,
)
from common.protocol.messages import (
    ATTACHMENTS_AT_ONCE_MAX,
    AttachNetwork,
    DetachNetwork,
    NetworkAttached,
)
from common.system.clock import Clock
from worker.agent.dataplane_sync import DataplaneSync
from worker.agent.reporter import Reporter
from worker.containers.record import Container
from worker.network.attachment import Attachment, Join

ATTACH_SECONDS_MAX: Final = 20.0
"""How long the managers may take to attach a container; they time out earlier themselves."""
NO_MANAGER: Final = "cannot attach to the network: no manager is reachable; try again"
_ERRORS: Final[Mapping[int, type[SwarmdError]]] = {400: InvalidInputError, 404: NotFoundError}
_log = logging.getLogger(__name__)

Send = Callable[[AttachNetwork | DetachNetwork], None]


def is_attachment_task(task: Task) -> bool:
    """Whether the task stands for the attachment of a container, and has no container of its own."""
    return task.spec.runtime == ATTACHMENT


def attached_tasks(containers: Iterable[Container]) -> frozenset[str]:
    """The tasks that stand for the attachments of these containers."""
    held: set[str] = set()
    for container in containers:
        if not container.config.task_id:
            held.update(join.task_id for join in container.config.joins)
            held.update(place.task_id for place in container.attachments)
    return frozenset(held)


class NetworkAttachments:
    """Implements ``worker.network.drivers.AttachableNetworks``. It outlives the agent's sessions."""

    def __init__(self, clock: Clock, new_id: Callable[[], str]) -> None:
        self._clock, self._new_id = clock, new_id
        self._dataplane_sync: DataplaneSync | None = None
        self._send: Send | None = None
        self._pending = PendingRequests[str, AttachNetwork, str]()
        self._tasks: Mapping[str, Task] = {}
        self._attached: set[str] = set()
        """Attached by this process: the container's record may not name the attachment yet."""
        self._released: set[str] = set()
        """The managers may not know yet that these are free."""

    # -------------------------------------------------------------------------- for the engine

    async def attach(
        self,
        network: str,
        container_id: str,
        addresses: Sequence[str],
        aliases: Sequence[str],
        *,
        without_ipv6: bool = False,
    ) -> Join:
        """Requests an attachment from the managers. When it returns, this node has the network with all of its records.

        Raises:
            NotFoundError: there is no such network, or it is not attachable, or this node is in no swarm.
            InvalidInputError: a requested address is not available.
            UnavailableError: no manager answers.
        """
        dataplane_sync = self._dataplane_sync
        if dataplane_sync is None:
            raise NotFoundError(f"network {network} not found")
        task_id = await self._request(
            AttachNetwork(
                request_id=self._new_id(),
                network=network,
                container_id=container_id,
                addresses=tuple(addresses),
                aliases=tuple(aliases),
                without_ipv6=without_ipv6,
            )
        )
        try:
            await dataplane_sync.settle()
        except asyncio.CancelledError:
            self.detach(task_id)
            raise
        from worker.agent.container_config import joins_of  # noqa: PLC0415 - only with containers

        task = self._tasks.get(task_id)
        joins = joins_of(task, dataplane_sync.network_name) if task is not None else ()
        if not joins:
            self.detach(task_id)
            raise UnavailableError(f"the attachment to network {network} was removed: try again")
        return joins[0]

    def detach(self, task_id: str) -> None:
        """Releases the attachment, now or in the next session. Releasing an unknown one has no effect."""
        self._attached.discard(task_id)
        self._released.add(task_id)
        if self._send is not None:
            self._send(DetachNetwork(task_id=task_id))

    async def _request(self, request: AttachNetwork) -> str:
        send = self._send
        if send is None:
            raise UnavailableError(NO_MANAGER)
        if len(self._pending) >= ATTACHMENTS_AT_ONCE_MAX:
            raise UnavailableError("too many concurrent network attachments: try again")
        with self._pending.expect(request.request_id, request) as answer:
            async with run_alongside(self._time_out(request.request_id)):
                send(request)
                await asyncio.wait([answer])
        return answer.result()

    async def _time_out(self, request_id: str) -> None:
        await self._clock.sleep(ATTACH_SECONDS_MAX)
        self._pending.fail(request_id, UnavailableError(NO_MANAGER))

    # --------------------------------------------------------------------------- for the agent

    def serve(self, dataplane_sync: DataplaneSync | None) -> None:
        """Called when the node joins a swarm; None when it leaves."""
        self._dataplane_sync = dataplane_sync
        self._tasks, self._attached, self._released = {}, set(), set()

    def open(self, send: Send) -> None:
        """Called when a session begins with a manager that supports networks; sends the pending releases again."""
        self._send = send
        for task_id in sorted(self._released):
            send(DetachNetwork(task_id=task_id))

    def close(self) -> None:
        """Called when the session ends: all pending requests fail."""
        self._send = None
        for request_id in self._pending.waiting():
            self._pending.fail(request_id, UnavailableError(NO_MANAGER))

    def handle_response(self, message: NetworkAttached) -> None:
        """Handles the managers' response. An attachment that no request waits for any more is released."""
        if self._pending.get(message.request_id) is None:
            if message.task_id:
                self.detach(message.task_id)
        elif message.error:
            error = _ERRORS.get(message.status, UnavailableError)
            self._pending.fail(message.request_id, error(message.error))
        else:
            self._attached.add(message.task_id)
            self._pending.resolve(message.request_id, message.task_id)

    def assign(self, tasks: Mapping[str, Task], held: frozenset[str]) -> None:
        """Takes all attachments of this node that the managers know; ``held`` are those that its containers use."""
        self._tasks = tasks
        self._released &= tasks.keys()
        if self._send is None:
            return
        for task_id in tasks.keys() - held - self._attached - self._released:
            if not self._pending:  # else it may be the answer that is on its way
                _log.info(
                    "releasing the network attachment of a removed container: task %s", task_id
                )
                self.detach(task_id)


class AttachmentReports:
    """Reports each attachment once, and again when its container is renamed: other containers find it by its names."""

    def __init__(self, reporter: Reporter, clock: Clock) -> None:
        self._reporter, self._clock = reporter, clock
        self._tasks: Mapping[str, Task] = {}
        self.statuses: dict[str, TaskStatus] = {}
        """The latest status of each attachment."""

    def assign(self, tasks: Mapping[str, Task], containers: Iterable[Container]) -> None:
        """Takes the tasks that stand for all attachments of this node."""
        self._tasks = tasks
        for task_id in self.statuses.keys() - tasks.keys():
            del self.statuses[task_id]
            self._reporter.forget(task_id)
        for container in containers:
            self.container_changed(container)
        for task_id in tasks.keys() - self.statuses.keys():
            self._report(task_id, None)

    def container_changed(self, container: Container) -> None:
        """Reports the container's attachments if their status has changed."""
        for held in container.attachments:
            if held.task_id in self._tasks:
                self._report(held.task_id, held)

    def _report(self, task_id: str, held: Attachment | None) -> None:
        status = status_of(self._tasks[task_id], held, self._clock.now())
        known = self.statuses.get(task_id)
        if known is None or known.places != status.places:
            self.statuses[task_id] = status
            self._reporter.put(task_id, status)


def status_of(task: Task, held: Attachment | None, now: float) -> TaskStatus:
    """Pure: the status of an attachment: RUNNING until it is released.

    ``held`` is the attachment in the container's record, if it has one by now.
    """
    place = task.spec.network_attachment_spec
    return TaskStatus(
        timestamp=now,
        state=TaskState.RUNNING,
        message="attached",
        container_status=ContainerStatus(container_id=place.container_id if place else ""),
        places=_unassigned(task, held) if held is not None else (),
    )


def _unassigned(task: Task, held: Attachment) -> tuple[NetworkAttachment, ...]:
    """What the managers do not know: addresses that this node gave, names of a container that was renamed since."""
    return tuple(
        NetworkAttachment(
            network_id=place.network_id,
            addresses=() if place.addresses else held.interfaces,
            aliases=() if place.aliases == held.names else held.names,
        )
        for place in task.networks
        if place.network_id == held.network_id
        and not (place.addresses and place.aliases == held.names)
    )
