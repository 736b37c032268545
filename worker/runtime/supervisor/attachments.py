"""The clients attached to one container: each gets a copy of the output, and can write to the input.

What a client has not taken yet waits in a bounded buffer. While one is full, the container's output is not read, so
that nothing is lost; a client that takes nothing for a long time is cut off, so that it cannot hold the container up
for ever.
"""

from worker.runtime.supervisor.attached_client import Attached
from worker.runtime.wire import END
from worker.shim.errors import UNAVAILABLE, Refusal
from worker.shim.eventloop import EventLoop
from worker.shim.frames import FrameReader, encode_frame

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from worker.runtime.supervisor.stdin import Stdin

MEMBERS_MAX = 16
"""Attached to one container."""


class Attachments:
    """All clients attached to one container."""

    __slots__ = ("_input", "is_open", "log", "loop", "members", "on_relief", "on_size")

    def __init__(self, loop: EventLoop, log: "Callable[[str], None]") -> None:
        self.loop = loop
        self.log = log
        self.members: list[Attached] = []
        self.is_open = False
        """Whether the container runs."""
        self.on_relief: Callable[[], None] | None = None
        """Called when no member is full any more."""
        self.on_size: Callable[[int, int], None] | None = None
        self._input: Stdin | None = None

    @property
    def is_full(self) -> bool:
        """Whether a client has so much unread output that the container has to wait."""
        return any(member.is_full for member in self.members)

    def open(self, standard_input: "Stdin | None") -> None:
        """The container has started: ``standard_input`` takes the clients' input."""
        self.is_open = True
        self._input = standard_input
        if standard_input is not None:
            standard_input.on_drained = self._listen
        self._listen()

    def restore(self, words: "Any") -> None:  # noqa: ANN401 - from marshal
        """Restores a client from ``Attached.words``."""
        fd, (with_input, with_output, is_hung_up), outgoing, rest = words
        reader = FrameReader(rest)
        member = Attached(fd, reader, self, with_input=with_input, with_output=with_output)
        self.admit(member)
        member.resume(outgoing, is_hung_up=is_hung_up)

    def check_room(self) -> None:
        """Checks the limit; drops disconnected clients that only have input left first.

        Raises:
            Refusal: too many are attached.
        """
        if len(self.members) >= MEMBERS_MAX:
            for member in [one for one in self.members if one.is_hung_up]:
                member.close()
        if len(self.members) >= MEMBERS_MAX:
            raise Refusal(
                UNAVAILABLE,
                f"too many attached clients (maximum {MEMBERS_MAX})",
            )

    def admit(self, member: Attached) -> None:
        """Adds a client."""
        self.members.append(member)
        member.listen(reads=self._takes_input)

    def tell(self, stream: int, piece: bytes) -> None:
        """Sends a piece of output to all clients."""
        frame = encode_frame((stream, piece))
        for member in list(self.members):
            if member.with_output:
                member.send(frame)

    def end_output(self) -> None:
        """Sends the end of the output; the container may go on."""
        frame = encode_frame((END, b""))
        for member in list(self.members):
            member.send(frame)

    def finish(self) -> None:
        """Closes all clients: the container has ended, or could not be started."""
        self.is_open = False
        self.on_relief = self.on_size = None
        if self._input is not None:
            self._input.on_drained = None
            self._input = None
        for member in list(self.members):
            member.finish()

    @property
    def _takes_input(self) -> bool:
        return self.is_open and (self._input is None or not self._input.is_full)

    def _listen(self) -> None:
        for member in list(self.members):
            member.listen(reads=self._takes_input)

    def write(self, piece: bytes) -> None:
        """Writes a client's input to the container."""
        if self._input is not None:
            self._input.write(piece)
            if self._input.is_full:
                self._listen()

    def end_input(self) -> None:
        """Ends the container's input."""
        if self._input is not None:
            self._input.end()

    def resize(self, rows: int, columns: int) -> None:
        """Resizes the container's terminal."""
        if self.on_size is not None:
            self.on_size(rows, columns)

    def resume_reading(self) -> None:
        """Resumes reading the container's output, if no client is full."""
        if self.on_relief is not None and not self.is_full:
            self.on_relief()

    def leave(self, member: Attached) -> None:
        """Removes a client."""
        if member in self.members:
            self.members.remove(member)
        if member.with_input and self._input is not None and self._input.ends_with_first:
            self._input.end()
        self.resume_reading()
