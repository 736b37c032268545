"""The client's end of an upgraded connection: the byte stream of attach and exec."""

from _socket import SHUT_WR  # ``socket`` is slow to load
from typing import Protocol

UPGRADE_HEADERS = {"Connection": "Upgrade", "Upgrade": "tcp"}
RECEIVE_BYTES = 64 * 1024


class Connection(Protocol):
    """The part of a socket that ``Duplex`` uses."""

    def fileno(self) -> int:
        """To wait for."""
        ...

    def settimeout(self, value: float | None, /) -> None:
        """0 never waits."""
        ...

    def recv(self, size: int, /) -> bytes:
        """Nothing at the end."""
        ...

    def send(self, data: bytes, /) -> int:
        """How many it took."""
        ...

    def shutdown(self, how: int, /) -> None:
        """Ends one direction."""
        ...

    def close(self) -> None:
        """Ends it."""
        ...


class Duplex:
    """A non-blocking byte stream in both directions; callers poll its descriptor."""

    def __init__(self, sock: Connection, received: bytes = b"") -> None:
        """``received`` are the stream's first bytes, where they came together with the response."""
        sock.settimeout(0)
        self._socket, self._received = sock, received

    def fileno(self) -> int:
        """What to wait for."""
        return self._socket.fileno()

    def receive(self) -> bytes | None:
        """What has come; nothing at the end, None when nothing has come yet.

        Raises:
            OSError: it broke.
        """
        if self._received:
            data, self._received = self._received, b""
            return data
        try:
            return self._socket.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return None

    def has_more(self) -> bool:
        """Whether bytes are here that no waiting would tell of: the first ones, and those that TLS holds."""
        pending = getattr(self._socket, "pending", None)
        return bool(self._received or (pending and pending()))

    def send(self, data: bytes) -> int:
        """How many of these bytes it took.

        Raises:
            OSError: it broke.
        """
        if not data and not self.has_unsent():
            return 0
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0

    def has_unsent(self) -> bool:
        """Whether bytes that it took still have to go (of TLS): sending nothing sends them on."""
        return bool(getattr(self._socket, "has_unsent", False))

    def end_input(self) -> None:
        """Says that no more bytes will be sent; what comes is still received."""
        try:
            self._socket.shutdown(SHUT_WR)
        except OSError:
            return  # the other end is gone: reading tells

    def close(self) -> None:
        """Ends it."""
        self._socket.close()
