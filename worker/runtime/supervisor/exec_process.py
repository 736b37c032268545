"""One exec process: its descriptors, its collected output, and the request to answer."""

import os

from worker.runtime.init import terminal
from worker.runtime.init.setup_report import Report
from worker.runtime.supervisor.running_container import (
    DRAIN_BYTES_MAX,
    PUMP_BYTES,
    RunningContainer,
)
from worker.shim.eventloop import EventLoop

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from worker.shim.connections import Request


class ExecProcess:
    """An exec process."""

    __slots__ = (
        "alarm",
        "console",
        "container_id",
        "deadline_ns",
        "held",
        "is_answered",
        "is_late",
        "is_spawned",
        "output",
        "output_fd",
        "output_max",
        "pid",
        "report",
        "request",
        "started",
    )

    def __init__(
        self,
        container_id: str,
        request: "Request",
        started: "Callable[[ExecProcess, int | None], None]",
        *,
        output_max: int,
        is_spawned: bool,
    ) -> None:
        self.container_id = container_id
        self.held: RunningContainer | None = None
        """Its container, while it is set up."""
        self.request = request
        self.started = started
        """Called when the spawner has set the pid, with the wait status if the process has ended or never began."""
        self.deadline_ns = 0
        self.is_spawned = is_spawned
        """Whether its client has its descriptors, is told its pid at the start and its code at the end."""
        self.output_max = output_max
        self.output = bytearray()
        self.output_fd = -1
        self.console = -1
        """The socket by which a detached process sends its terminal."""
        self.report = Report(-1)
        self.alarm = ""
        """The name of the one that rings when its time is up."""
        self.pid = 0
        self.is_late = False
        """Whether it was killed because its time was up."""
        self.is_answered = False
        """Whether that was told before its end."""

    def pump(self) -> int:
        """Reads a piece of output; discards what exceeds the limit."""
        piece = terminal.read_piece(self.output_fd, PUMP_BYTES)
        if piece is None:
            return -1
        self.output += piece[: self.output_max - len(self.output)]
        return len(piece)

    def finish(self, loop: EventLoop) -> None:
        """Reads the rest of the output, and closes all descriptors."""
        taken = 0
        while self.output_fd >= 0 and taken < DRAIN_BYTES_MAX:
            length = self.pump()
            if length <= 0:
                break
            taken += length
        self.close_output(loop)
        self.close_console(loop)
        self.report.read()
        self.close_report(loop)

    def close_output(self, loop: EventLoop) -> None:
        """Closes the output pipe."""
        if self.output_fd >= 0:
            loop.forget(self.output_fd)
            os.close(self.output_fd)
            self.output_fd = -1

    def close_console(self, loop: EventLoop) -> None:
        """Closes the socket for the terminal."""
        if self.console >= 0:
            loop.forget(self.console)
            os.close(self.console)
            self.console = -1

    def close_report(self, loop: EventLoop) -> None:
        """Closes the report pipe."""
        if self.report.fd >= 0:
            loop.forget(self.report.fd)
            self.report.close()
