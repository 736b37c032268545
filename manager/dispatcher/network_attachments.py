"""Attaches standalone containers to cluster networks: each attachment is a task of runtime ``attachment``."""

from collections import deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from common.encoding.codec import encode
from common.errors import InvalidInputError, NotFoundError, SwarmdError, UnavailableError
from common.model.task import (
    ATTACHMENT,
    NetworkAttachmentConfig,
    NetworkAttachmentSpec,
    Task,
    TaskSpec,
    TaskState,
    TaskStatus,
)
from common.network.addresses import ip_address
from common.network.ipv6_sysctls import WITHOUT_IPV6
from common.protocol.messages import ATTACHMENTS_AT_ONCE_MAX, AttachNetwork, NetworkAttached
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.changes import Change, Create, Delete
from manager.store.state import State

ANSWER_SECONDS_MAX: Final = 10.0
"""How long an attachment may take before the agent gets an error."""
ATTACH_REQUEST_BYTES_MAX: Final = 16 * 1024
ATTACHMENTS_PER_NODE_MAX: Final = 1000
"""Attachments of standalone containers on one node."""
_STATUSES: Final[Mapping[type[SwarmdError], int]] = {InvalidInputError: 400, NotFoundError: 404}


def attachment_task(
    state: State, node_id: str, requested: AttachNetwork, task_id: str, now: float
) -> Task:
    """Creates the attachment task for a request.

    Raises:
        NotFoundError: there is no such network, or it is not attachable.
        InvalidInputError: the request is too large, or an address is invalid.
        UnavailableError: the node has too many attachments already.
    """
    if len(encode(requested)) > ATTACH_REQUEST_BYTES_MAX:
        raise InvalidInputError("a container has too many addresses or aliases on a network")
    for address in requested.addresses:
        _refuse_unless_address(address)
    network = state.find_network(requested.network)
    if network is None:
        raise NotFoundError(f"network {requested.network} not found")
    if not network.spec.attachable:
        raise NotFoundError(f"network {network.spec.name} not manually attachable")
    places = sum(1 for task in state.tasks_of_node(node_id) if is_attachment(task))
    if places >= ATTACHMENTS_PER_NODE_MAX:
        raise UnavailableError(
            f"this node already has {ATTACHMENTS_PER_NODE_MAX} containers attached to swarm networks"
        )
    config = NetworkAttachmentConfig(
        target=network.id,
        aliases=requested.aliases,
        driver_opts=dict(WITHOUT_IPV6) if requested.without_ipv6 else {},
    )
    spec = TaskSpec(
        runtime=ATTACHMENT,
        networks=(config,),
        network_attachment_spec=NetworkAttachmentSpec(
            container_id=requested.container_id, addresses=requested.addresses
        ),
    )
    status = TaskStatus(timestamp=now, state=TaskState.NEW, message="created")
    return Task(id=task_id, node_id=node_id, spec=spec, status=status)


def _refuse_unless_address(text: str) -> None:
    try:
        ip_address(text)
    except ValueError:
        raise InvalidInputError(f"{text!r} is not a valid address") from None


def is_attachment(task: Task) -> bool:
    """Whether a task is an attachment task, which stands for a standalone container on a network."""
    return task.spec.runtime == ATTACHMENT


def create_attachment(task: Task) -> StatusUpdate:
    """The update that creates an attachment task."""

    def change(seen: State) -> Change | None:
        return None if task.id in seen.tasks else Create(object=task)

    return StatusUpdate(key=task.id, change=change)


def delete_attachment(node_id: str, task_id: str) -> StatusUpdate:
    """The update that deletes an attachment task of that node; other tasks are left alone."""

    def change(seen: State) -> Change | None:
        task = seen.tasks.get(task_id)
        if task is None or task.node_id != node_id or not is_attachment(task):
            return None
        return Delete(table="task", id=task_id)

    return StatusUpdate(key=task_id, change=change)


def refusal(request_id: str, error: SwarmdError) -> NetworkAttached:
    """The answer to a failed request."""
    status = _STATUSES.get(type(error), 503)
    return NetworkAttached(request_id=request_id, error=error.message, status=status)


@dataclass(frozen=True, slots=True)
class _Waiting:
    request_id: str
    until: float


class Attachments:
    """The pending attachment requests of one session."""

    def __init__(self) -> None:
        self._asked: deque[AttachNetwork] = deque()
        self._waiting: dict[str, _Waiting] = {}
        self._detached: dict[str, None] = {}

    def ask(self, request: AttachNetwork) -> bool:
        """Queues a request; False: too many requests are pending."""
        if len(self._asked) + len(self._waiting) >= ATTACHMENTS_AT_ONCE_MAX:
            return False
        self._asked.append(request)
        return True

    def leave(self, task_id: str) -> None:
        """Queues a detachment."""
        self._detached[task_id] = None

    def is_detached(self, task_id: str) -> bool:
        """Whether a detachment of that task is queued."""
        return task_id in self._detached

    def next_request(self) -> AttachNetwork | None:
        """The next queued request."""
        return self._asked.popleft() if self._asked else None

    def next_detached(self) -> str | None:
        """The next queued detachment."""
        return self._detached.popitem()[0] if self._detached else None

    def expect(self, task_id: str, request_id: str, now: float) -> None:
        """The attachment task was created; it is answered once the agent was sent the task."""
        self._waiting[task_id] = _Waiting(request_id, now + ANSWER_SECONDS_MAX)

    def answers(
        self, tasks: Mapping[str, Task], sent_task_ids: Collection[str], now: float
    ) -> list[NetworkAttached]:
        """The answers that are ready; failed attachments are detached."""
        found = []
        for task_id, waiting in [*self._waiting.items()]:
            task = tasks.get(task_id)
            if task_id in sent_task_ids:
                found.append(NetworkAttached(request_id=waiting.request_id, task_id=task_id))
            elif task is None or task.status.err or now >= waiting.until:
                error = UnavailableError(
                    (task and task.status.err) or "timed out while attaching to the network"
                )
                found.append(refusal(waiting.request_id, error))
                self.leave(task_id)
            else:
                continue
            del self._waiting[task_id]
        return found

    @property
    def has_detached(self) -> bool:
        """Whether a detachment is queued."""
        return bool(self._detached)
