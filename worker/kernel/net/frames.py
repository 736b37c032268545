"""A packet socket: Ethernet frames of one type on one link. They bypass the host's IP firewall."""

import errno
import fcntl
import socket
import struct
import time
from collections.abc import Iterator

_SOL_PACKET, _STATISTICS = 263, 6
_COUNTS = struct.Struct("=II")
_SIOCGSTAMPNS, _TIMESPEC = 0x8907, struct.Struct("ll")


class Frames:
    """Sends and receives without blocking."""

    def __init__(self, link: str, ether_type: int) -> None:
        """Opens the socket.

        Raises:
            OSError: the kernel refused, or there is no such link.
        """
        self._place = link, ether_type
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, 0)
        try:
            self._socket.bind(self._place)
        except OSError:
            self._socket.close()
            raise

    def send(self, mac: bytes, payload: bytes) -> None:
        """Sends one frame; it is lost if a queue is full.

        Raises:
            OSError: the link is down or gone.
        """
        try:
            self._socket.sendto(payload, (*self._place, 0, 0, mac))
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.ENOBUFS):
                raise

    def fileno(self) -> int:
        """For the event loop."""
        return self._socket.fileno()

    def receive(self, count_max: int, bytes_max: int) -> Iterator[tuple[bytes, bytes]]:
        """The sender's MAC address and the payload of frames that have arrived.

        Raises:
            OSError: the link went down or was deleted.
        """
        for _ in range(count_max):
            try:
                payload, (*_, mac) = self._socket.recvfrom(bytes_max)
            except BlockingIOError:
                return
            yield mac, payload

    def waited_seconds(self) -> float:
        """How long ago the kernel got the last received frame. It stamps frames only after the first call."""
        stamp = fcntl.ioctl(self._socket, _SIOCGSTAMPNS, bytes(_TIMESPEC.size))
        seconds, nanoseconds = _TIMESPEC.unpack(stamp)
        return max(time.time() - float(seconds + nanoseconds / 1e9), 0.0)  # noqa: TID251 - the clock of the stamp

    def dropped(self) -> int:
        """The frames that did not fit into the buffer since the last call."""
        counts = self._socket.getsockopt(_SOL_PACKET, _STATISTICS, _COUNTS.size)
        return int(_COUNTS.unpack(counts)[1])

    def close(self) -> None:
        """Closes the socket."""
        self._socket.close()
