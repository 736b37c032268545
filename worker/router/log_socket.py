"""Receives HAProxy's log lines in a thread, at a bounded cost.

HAProxy never waits for its log. Whenever the thread does not read, the kernel drops datagrams, whichever service they
concern. So in a flood the thread keeps reading, which is cheap, and passes on a weighted sample of each kind of line.
"""

import os
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from random import Random  # noqa: TID251 - a sample, which decides nothing
from typing import Final, NamedTuple

from common.system.clock import Clock
from common.system.descriptors import closing_fd
from worker.router.log_format import DATAGRAM_BYTES_MAX, SOCKET, kind_of

LINES_PER_SECOND_MAX: Final = 1000
"""So that clients cannot keep swarmd busy. Beyond it, at most half as many again are sampled."""
KIND_PER_SECOND: Final = 20
"""In that sample."""
BATCH_MAX: Final = 128
"""HAProxy's send buffer holds at least as many lines of the usual length."""
PAUSE_SECONDS: Final = 0.004
"""After each batch of a flood. With ``BATCH_MAX``, it bounds the datagrams that are read."""
_QUEUE_LENGTH: Final = Path("/proc/sys/net/unix/max_dgram_qlen")


class Received(NamedTuple):
    """A datagram that is passed on."""

    datagram: bytes
    weight: float
    """How many it stands for."""
    is_in_excess: bool
    """It came after ``LINES_PER_SECOND_MAX``."""


class Throttle:
    """Chooses the datagrams to pass on. Pure."""

    def __init__(self, rng: Random) -> None:
        self._rng, self._ends_at, self._passed = rng, 0.0, 0
        self._counts: dict[bytes, int] = {}
        self._previous: dict[bytes, int] = {}
        """The lines in excess by kind, in this second and in the one before."""

    @property
    def is_flooded(self) -> bool:
        """Whether this second has had its lines."""
        return self._passed >= LINES_PER_SECOND_MAX

    def choose(self, datagrams: Iterable[bytes], now: float) -> tuple[list[Received], bool]:
        """Also says whether it has dropped some for which no other stands."""
        if now >= self._ends_at:
            self._previous = self._counts if now < self._ends_at + 1 else {}
            self._ends_at, self._passed, self._counts = now + 1, 0, {}
        chosen, counts = list[Received](), self._counts
        for datagram in datagrams:
            if self._passed < LINES_PER_SECOND_MAX:
                chosen.append(Received(datagram, 1.0, is_in_excess=False))
            elif self._passed >= 1.5 * LINES_PER_SECOND_MAX:
                return chosen, True
            else:
                kind = kind_of(datagram)
                count = counts[kind] = counts.get(kind, 0) + 1
                weight = max(count, self._previous.get(kind, 0)) / KIND_PER_SECOND
                if self._rng.random() * weight >= 1:
                    continue
                chosen.append(Received(datagram, max(weight, 1.0), is_in_excess=True))
            self._passed += 1
        return chosen, False


class LogSocket:
    """Receives from its creation until ``close``."""

    def __init__(
        self, chroot: Path, clock: Clock, take: Callable[[list[Received], bool], None]
    ) -> None:
        """``chroot`` is HAProxy's, in the router's directory. Raises ``OSError`` if the socket cannot be created.

        The thread calls ``take`` with each batch, and with whether lines of any service may have been lost.
        """
        self._clock, self._take, self._closed = clock, take, threading.Event()
        self._full_batch = BATCH_MAX
        with suppress(FileNotFoundError):  # older kernels hide it in a user namespace
            self._full_batch = min(int(_QUEUE_LENGTH.read_text()) + 1, BATCH_MAX)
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
        threading.Thread(target=self._run, name="request log", daemon=True).start()

    def close(self) -> None:
        """Ends the thread, and does not wait for it."""
        self._socket.shutdown(socket.SHUT_RD)
        self._closed.set()

    def _run(self) -> None:
        throttle = Throttle(Random())  # noqa: S311 - a sample
        with self._socket:
            while (datagram := self._socket.recv(DATAGRAM_BYTES_MAX)) or not self._closed.is_set():
                batch = self._with_queued(datagram)
                chosen, has_lost = throttle.choose(batch, self._clock.monotonic())
                self._take(chosen, has_lost or len(batch) >= self._full_batch)
                if throttle.is_flooded:
                    self._closed.wait(PAUSE_SECONDS)

    def _with_queued(self, first: bytes) -> list[bytes]:
        found, receive, flags = [first], self._socket.recv, int(socket.MSG_DONTWAIT)
        with suppress(BlockingIOError):
            while len(found) < BATCH_MAX and (datagram := receive(DATAGRAM_BYTES_MAX, flags)):
                found.append(datagram)
        return found
