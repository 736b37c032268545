"""The interfaces of the rest of the worker that the agent uses."""

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from typing import Any, Never, Protocol

from common.model.endpoint import PortConfig
from common.protocol.channel import Channel
from common.protocol.network_records import Record
from common.services.service_labels import PullPolicy
from worker.balancer.table import Backend, PortFault, PublishedPort
from worker.containers.logs import LogQuery, LogRecord
from worker.containers.record import Container, ContainerConfig, ContainerFile


class ContainerRemovedError(Exception):
    """A task has had a container, which was removed with its log."""

    def __init__(self, ended_at: float) -> None:
        super().__init__(ended_at)
        self.ended_at = ended_at


class Containers(Protocol):
    """The local engine (implemented by ``worker.containers.engine``)."""

    async def create(self, config: ContainerConfig) -> Container:
        """Creates a container. The same name with the same task again returns the existing one.

        If the call is cancelled, the container may still be created; ``changed`` then yields it.

        Raises:
            NotFoundError: "No such image: x:1".
            InvalidInputError: the spec asks for something that cannot be.
            SystemFailureError: the machine refused.
        """
        ...

    async def start(
        self, container_id: str, files: Sequence[ContainerFile] = (), secret_env: Sequence[str] = ()
    ) -> Container:
        """Starts the container, with ``files`` for the secrets and configs of its spec.

        A running one is left as it is.
        """
        ...

    async def stop(self, container_id: str, *, grace_seconds: float) -> Container:
        """Sends the stop signal, and SIGKILL to all processes after the grace period.

        Returns once the container has ended.
        """
        ...

    async def let_run_until(self, moments: Mapping[str, tuple[float, float]]) -> None:
        """Has containers stopped and killed at these times since boot, even if swarmd is dead by then.

        A later call replaces the times; containers that are gone are ignored.
        """
        ...

    async def suspend(self, container_id: str) -> None:
        """Pauses a container until ``release``, also across restarts of swarmd; returns once nothing runs. Idempotent.

        A stop kills a suspended container without letting it run.

        Raises:
            SystemFailureError: it cannot be frozen, and is not suspended.
        """
        ...

    async def release(self, container_id: str) -> None:
        """Ends a suspension, but not a user's pause. Idempotent."""
        ...

    def is_suspended(self, container_id: str) -> bool:
        """Whether a suspension has frozen all of its processes."""
        ...

    async def remove(self, container_id: str) -> None:
        """Removes the container, killing it if it runs; named volumes stay. Removing an unknown one has no effect."""
        ...

    async def processes(self, container_id: str) -> Sequence[int]:
        """The pids of all processes of a running container, on the host."""
        ...

    def get(self, container_id: str) -> Container | None:
        """The container's current state; None if it does not exist."""
        ...

    def all(self) -> Sequence[Container]:
        """All containers of this node."""
        ...

    def changed(self) -> AsyncIterator[Container]:
        """Each container whenever its state or health changes; slow readers get only the latest of each."""
        ...

    def log_details(self, container_id: str) -> Mapping[str, str]:
        """The attributes that the container's log options select."""
        ...

    def logs(self, container_id: str, query: LogQuery) -> AsyncIterator[LogRecord]:
        """Lines of its log, oldest first; with ``follow`` until it has ended and been read to the end."""
        ...


class Images(Protocol):
    """The node's images (implemented by ``worker.images.pull``)."""

    async def pinned(self, image: str, task_id: str) -> str:
        """The image of a task that has only a tag, with the digest that the leader gives to all tasks of its revision.

        It is returned as it is if the leader knows no digest: this node may still reach the registry.

        Raises:
            NotFoundError: the leader finds no image with the tag, or several.
            UnavailableError: the leader does not answer.
        """
        ...

    async def ensure(
        self,
        image: str,
        *,
        policy: PullPolicy | None,
        auth: str,
        task_id: str = "",
        tell: Callable[[str], None] = lambda _: None,
    ) -> str:
        """Returns once the image is on this node. Simultaneous calls for one image share one download.

        Gives where it came from: the names of nodes, or the host of its registry; "" if it was here.

        Cancelling a call ends the download unless another call waits for it.

        Args:
            image: "x:1", "x:1@sha256:…".
            policy: when to pull; None: a tag is pulled, and what is here will do when that fails; what is named by a
                digest is pulled only when it is not here.
            auth: the value of ``X-Registry-Auth``; "" for no credentials.
            task_id: the task that needs it: other nodes of the swarm may give it to this one.
            tell: gets how far the download is, in words, often.

        Raises:
            NotFoundError: "No such image: x:1": neither a registry nor this node has it.
            UnauthorizedError: the registry wants other credentials.
            ForbiddenError: these may not pull it.
            UnavailableError: the registry cannot be reached, or asks to wait, and the image is not here. Trying again
                may help.
            InvalidInputError: this is no image, or none for this machine.
            SystemFailureError: the disk is full, or the registry sends what it should not.
        """
        ...


class PublishedPorts(Protocol):
    """The node's published ports (implemented by ``worker.balancer``). Level-triggered."""

    async def sync(self, wanted: Sequence[PublishedPort]) -> Sequence[PortFault]:
        """Publishes exactly these ports. When it returns, new connections go only to the given backends."""
        ...

    async def reserve(self, ports: Sequence[PortConfig]) -> Sequence[PortFault]:
        """Tries to take the listening sockets of these ports, ahead of the first backend."""
        ...

    async def drained(self, backends: Collection[Backend], *, limit_seconds: float) -> bool:
        """Waits until no connection to these backends is open; returns False if the limit passed first.

        To be called after ``sync`` has removed the backends.
        """
        ...


class Connections(Protocol):
    """Open connections to a process in its network namespace (implemented by ``worker.kernel.net.established``)."""

    async def drained(self, pid: int, *, limit_seconds: float) -> bool:
        """Waits until no client is connected to the process; returns False if the limit passed first."""
        ...

    async def requests_ended(self, pid: int, *, limit_seconds: float) -> bool:
        """As ``drained``, for the connections of routers only."""
        ...

    async def listening_ports(self, pid: int) -> set[int]:
        """The TCP ports on which the process's network namespace listens, except on loopback addresses."""
        ...

    async def accepts(self, address: str, port: int) -> bool:
        """Whether a router could connect to a task's address on the ingress network."""
        ...


class AssignmentHandler(Protocol):
    """The agent's side of an assignment kind other than tasks. ``worker.node`` lists them."""

    @property
    def messages(self) -> tuple[type, ...]:
        """The classes of the messages that ``handle`` takes."""
        ...

    def handle(self, message: Any) -> None:  # noqa: ANN401 - one of ``messages``
        """Takes a message without waiting: the task assignments that follow it may depend on it."""
        ...

    async def run(self) -> Never:
        """Does the assigned work for as long as the agent runs, with or without a session."""
        ...

    async def report(self, channel: Channel) -> Never:
        """Sends reports during a session, but none before its first assignments: older managers do not know them."""
        ...

    def end_session(self) -> None:
        """The session has ended, or could not be opened."""
        ...


class Dataplane(Protocol):
    """The data path between nodes (implemented by ``worker.dataplane``): overlays, DNS, virtual IPs, routing mesh."""

    async def apply(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Applies records to the kernel and the name servers; they are in force when it returns.

        Args:
            records: all of them by key; what is absent is no longer so.
            changed: the keys of those that came, changed or went since the last call. The first call names all.

        Raises:
            SystemFailureError: the kernel refused some of it; the rest is done, and all is tried again before long.
        """
        ...
