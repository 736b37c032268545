"""Handles ``attach`` requests: to running containers, and to those that are about to start."""

from worker.runtime import wire
from worker.runtime.supervisor.attached_client import Attached
from worker.runtime.supervisor.attachments import Attachments
from worker.shim.errors import NOT_FOUND, UNAVAILABLE, Refusal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any

    from worker.runtime.supervisor.running_container import RunningContainer
    from worker.shim.connections import Request, Verb
    from worker.shim.eventloop import EventLoop

ANNOUNCED_MAX = 1024
"""Containers that clients are attached to before the start."""


class AttachmentTable:
    """Clients attached to containers that have not started; a running container keeps its own."""

    def __init__(
        self, loop: "EventLoop", held: "dict[str, RunningContainer]", log: "Callable[[str], None]"
    ) -> None:
        self._loop = loop
        self._held = held
        """The supervisor's containers."""
        self._log = log
        self._announced: dict[str, Attachments] = {}

    def __iter__(self) -> "Iterator[tuple[str, Attachments]]":
        """Attachments of running containers, and of those that are about to start."""
        for one in self._held.values():
            if one.attachments is not None:
                yield one.id, one.attachments
        yield from self._announced.items()

    def verbs(self) -> "dict[str, Verb]":
        """The handlers by verb."""
        return {wire.ATTACH: self._attach}

    def _attach(self, request: "Request", arguments: "Any") -> None:  # noqa: ANN401 - from the wire
        """Turns the request's connection into a stream."""
        container_id, before_start, with_input, with_output = arguments
        held = self._held.get(container_id)
        held = held if held is not None and held.pid else None
        attachments = held.attachments if held is not None else self._announced.get(container_id)
        if attachments is None:
            attachments = Attachments(self._loop, self._log)
            self._seat(attachments, container_id, held, may_wait=before_start)
        attachments.check_room()
        fd, reader = request.take_connection()
        member = Attached(fd, reader, attachments, with_input=with_input, with_output=with_output)
        attachments.admit(member)
        member.send(request.encode(None))
        if held is not None:
            held.tell_end(member)

    def _seat(
        self,
        attachments: Attachments,
        container_id: str,
        held: "RunningContainer | None",
        *,
        may_wait: bool,
    ) -> None:
        """Stores new attachments in the running container, or here until the container starts."""
        if held is not None:
            held.gather(attachments)
            return
        if not may_wait:
            raise Refusal(NOT_FOUND, f"container {container_id} is not running")
        if len(self._announced) >= ANNOUNCED_MAX:
            raise Refusal(
                UNAVAILABLE,
                f"too many pending attaches (maximum {ANNOUNCED_MAX})",
            )
        self._announced[container_id] = attachments
        attachments.on_relief = lambda: self._forget_if_left(container_id)

    def _forget_if_left(self, container_id: str) -> None:
        """Forgets a container that no client waits for any more."""
        attachments = self._announced.get(container_id)
        if attachments is not None and not attachments.members:
            del self._announced[container_id]

    def take(self, container_id: str) -> Attachments | None:
        """Hands the clients that waited for a container over to it, when it starts."""
        return self._announced.pop(container_id, None)

    def restore(self, container_id: str, members: "list[Any]") -> None:
        """Restores the attached clients of a container after a handover."""
        attachments = Attachments(self._loop, self._log)
        self._seat(attachments, container_id, self._held.get(container_id), may_wait=True)
        for words in members:
            attachments.restore(words)
