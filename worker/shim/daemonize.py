"""Daemonizes a shim: detaches it, opens its log, takes its lock, and serves."""

import fcntl
import os
import resource
import sys
import time

from worker.kernel import syscalls
from worker.shim import frames
from worker.shim.errors import describe

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Never, Protocol

    class Program(Protocol):
        """The program of a shim."""

        def run(self) -> "Never":
            """Serves until it is asked to end. It must handle all errors: with it, all that it keeps would end."""
            ...


LOCK_TRIES_MAX = 500
PAUSE_SECONDS = 0.002
LOG_MAX_BYTES = 1 << 20
OOM_SCORE = -999
"""The kernel takes almost anything else first. Docker's shim has the same."""


class Home:
    """The shim's files: ``<exec root>/<name>.sock``, and so on."""

    def __init__(self, exec_root: str, name: str, title: str = "") -> None:
        self._stem = f"{exec_root}/{name}"
        self.title = title or name

    @property
    def socket(self) -> str:
        """The path of the socket."""
        return f"{self._stem}.sock"

    def take(self) -> int:
        """Takes the lock, which only one such process can hold; returns its descriptor.

        Raises:
            OSError: another one has it.
        """
        os.makedirs(os.path.dirname(self._stem), 0o755, exist_ok=True)
        path = f"{self._stem}.lock"
        lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        for _ in range(LOCK_TRIES_MAX):  # A child of one that was killed may have it for a moment.
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                time.sleep(PAUSE_SECONDS)
            else:
                return lock
        os.close(lock)
        raise OSError(11, f"another {self.title} has locked {path}")

    def settle(self) -> None:
        """Writes the pid file, and protects the process from the OOM killer."""
        try:
            _write_file("/proc/self/oom_score_adj", str(OOM_SCORE))
        except OSError as error:
            self.log(f"not protected from the out-of-memory killer: {describe(error)}")
        _write_file(f"{self._stem}.pid", f"{os.getpid()}\n")

    def leave(self) -> "Never":
        """Ends the process, and removes its files."""
        for path in (self.socket, f"{self._stem}.pid"):
            os.unlink(path)
        os._exit(0)

    def log(self, words: str) -> None:
        """Writes a record to the log; truncates the log when it is too long. If the disk is full the record is lost.

        Only a record's first line begins at the margin, whatever text it has.
        """
        try:
            fd = self._open_log()
            if os.fstat(fd).st_size > LOG_MAX_BYTES:
                os.ftruncate(fd, 0)
            indented = "\n    ".join(words.rstrip().splitlines())
            line = f"{format_time(time.time_ns())} {indented}\n"
            os.write(fd, line.encode(errors="replace"))
            os.close(fd)
        except OSError:
            return

    def log_error(self) -> None:
        """Logs the current exception with its position, and sleeps a moment, should it repeat."""
        import traceback  # noqa: PLC0415 - a megabyte that is rarely needed

        self.log(traceback.format_exc())
        time.sleep(PAUSE_SECONDS)

    def leave_starter(self) -> None:
        """Detaches from the starter's descriptors; standard error goes to the log."""
        null = os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
        log = self._open_log()
        for fd, number in ((null, 0), (null, 1), (log, 2)):
            os.dup2(fd, number)
        os.close(null)
        os.close(log)
        os.chdir("/")

    def _open_log(self) -> int:
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        return os.open(f"{self._stem}.log", flags, 0o600)


def serve(home: Home, make: "Callable[[int], Program]") -> "Never":
    """Daemonizes and serves, or takes over from the former program of this process.

    Args:
        home: where it will live.
        make: makes the program, out of the memory that its predecessor left; -1 when there is none.
    """
    memory = _left_memory()
    if memory < 0:
        if os.fork():
            os._exit(0)
        os.setsid()
    try:
        program = make(memory)
    except OSError as error:
        words = f"the {home.title} cannot start: {describe(error)}\n"
        os.write(1, words.encode(errors="replace"))
        home.log(words)
        os._exit(1)
    if memory < 0:
        os.write(1, frames.READY)
    home.leave_starter()
    program.run()


def _left_memory() -> int:
    is_successor = len(sys.argv) > 2 and sys.argv[-2] == frames.TAKE_OVER  # noqa: PLR2004 - the last two words
    return int(sys.argv[-1]) if is_successor else -1


def raise_descriptors() -> tuple[int, int]:
    """Raises the limit of open files to the maximum; returns the former limits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return soft, hard


def hide(process_name: bytes) -> None:
    """Sets the process name, and makes the process undumpable; children inherit that."""
    syscalls.set_process_name(process_name)
    syscalls.make_undumpable()


def _write_file(path: str, text: str) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o644)
    try:
        os.write(fd, text.encode())
    finally:
        os.close(fd)


_NANOSECONDS = 1_000_000_000


def format_time(at_ns: int) -> str:
    """RFC 3339 with nanoseconds, in UTC."""
    seconds, rest = divmod(at_ns, _NANOSECONDS)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{rest:09d}Z"
