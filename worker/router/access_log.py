"""The access log: HAProxy sends a datagram for each request, and a thread appends it to a file as a line of JSON.

HAProxy never waits for its log. Whenever the thread does not read, the kernel drops the datagrams.
"""

import logging
import os
import socket
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from common.system.clock import Clock
from common.system.descriptors import closing_fd
from worker.router.log_format import DATAGRAM_BYTES_MAX, SOCKET, line_of

FILE_NAME: Final = "access.log"
FILE_BYTES_MAX: Final = 10 * 1024 * 1024
FILES_MAX: Final = 5
FREE_BYTES_MIN: Final = 512 * 1024 * 1024
LINES_PER_SECOND_MAX: Final = 1000
"""So that clients cannot keep swarmd busy."""
_log = logging.getLogger(__name__)


class LogFiles:
    """``access.log`` and its older files, ``access.log.1`` and so on."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE_NAME

    def append(self, lines: bytes) -> None:
        """Opens the file each time, so that it may be moved or deleted. Raises ``OSError`` if the lines are lost."""
        path = self._path
        path.parent.mkdir(mode=0o700, exist_ok=True)
        space = os.statvfs(path.parent)
        if space.f_bavail * space.f_frsize < FREE_BYTES_MIN:
            raise OSError(f"less than {FREE_BYTES_MIN >> 20} MiB are free")
        if path.exists() and path.stat().st_size + len(lines) > FILE_BYTES_MAX:
            names = [path, *(Path(f"{path}.{number}") for number in range(1, FILES_MAX))]
            for number in range(FILES_MAX - 1, 0, -1):
                with suppress(FileNotFoundError):
                    names[number - 1].rename(names[number])
        with path.open("ab") as file:
            file.write(lines)


class AccessLog:
    """Receives and writes from its creation until ``close``."""

    def __init__(self, chroot: Path, directory: Path, clock: Clock) -> None:
        """``chroot`` is HAProxy's, in the router's directory. Raises ``OSError`` if the socket cannot be created."""
        self._files, self._clock = LogFiles(directory), clock
        self._closed, self._has_failed = threading.Event(), False
        chroot.parent.mkdir(mode=0o700, exist_ok=True)
        chroot.mkdir(mode=0o711, exist_ok=True)
        (chroot / SOCKET).unlink(missing_ok=True)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            # The path of the directory may be too long for the address of a socket.
            with closing_fd(os.open(chroot, os.O_PATH | os.O_CLOEXEC)) as directory_fd:
                self._socket.bind(f"/proc/self/fd/{directory_fd}/{SOCKET}")
            (chroot / SOCKET).chmod(0o666)  # from outside the chroot, only root reaches it
        except OSError:
            self._socket.close()
            raise
        # Not of the event loop's pool: a disk that hangs must block nothing else.
        threading.Thread(target=self._run, name="access log", daemon=True).start()

    def close(self) -> None:
        """Ends the thread, and does not wait for it."""
        self._socket.shutdown(socket.SHUT_RD)
        self._closed.set()

    def _run(self) -> None:
        with self._socket:
            ends_at, count = 0.0, 0
            while (datagram := self._socket.recv(DATAGRAM_BYTES_MAX)) or not self._closed.is_set():
                if (now := self._clock.monotonic()) >= ends_at:
                    ends_at, count = now + 1, 0
                batch = [datagram, *self._queued(LINES_PER_SECOND_MAX - count - 1)]
                self._write(b"".join(line_of(one, self._clock.now()) for one in batch))
                if (count := count + len(batch)) >= LINES_PER_SECOND_MAX:
                    self._closed.wait(ends_at - self._clock.monotonic())

    def _queued(self, count_max: int) -> list[bytes]:
        found: list[bytes] = []
        with suppress(BlockingIOError):
            while len(found) < count_max and (
                datagram := self._socket.recv(DATAGRAM_BYTES_MAX, socket.MSG_DONTWAIT)
            ):
                found.append(datagram)
        return found

    def _write(self, lines: bytes) -> None:
        try:
            self._files.append(lines)
        except OSError as error:
            if not self._has_failed:
                _log.warning("dropping lines of the access log", extra={"reason": error})
            self._has_failed = True
        else:
            self._has_failed = False
