"""Reads the report of a child's set-up: success just before ``execve``, or an error."""

import os

from worker.runtime.init.child import SIGNALLED
from worker.runtime.init.process import READY
from worker.shim.errors import SYSTEM, Refusal, decode_refusal

REPORT_MAX = 8192


class Report:
    """The read end of a child's report pipe."""

    __slots__ = ("content", "fd")

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.content = b""

    def read(self) -> bool:
        """Reads available data; True at the end."""
        while self.fd >= 0:
            try:
                piece = os.read(self.fd, REPORT_MAX)
            except BlockingIOError:
                return False
            self.content = (self.content + piece)[:REPORT_MAX]
            if not piece:
                return True
        return True

    @property
    def has_executed(self) -> bool:
        """Whether the program was executed."""
        return self.content == READY or self.born > 0

    @property
    def born(self) -> int:
        """The pid of the container's process, if it is not the child itself; else 0."""
        pid = self.content.removeprefix(READY)
        return int(pid) if len(pid) < len(self.content) and pid.isdigit() else 0

    def refusal(self, status: int) -> Refusal:
        """The reason for a failed start, given the child's exit status."""
        words = self.content.removeprefix(READY)
        if words:
            return decode_refusal(words)
        code = exit_code(status)
        hint = ": the memory limit is too small" if code == SIGNALLED + 9 else ""
        return Refusal(SYSTEM, f"container setup exited with code {code}{hint}")

    def close(self) -> None:
        """Closes the pipe."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1


def exit_code(status: int) -> int:
    """The exit code for a status of waitpid: 0-255, 128 + signal."""
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else SIGNALLED - code
