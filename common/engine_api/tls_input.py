"""Reads a client's input over TLS, and keeps the connection open after the client has closed its side.

asyncio and uvloop close a TLS connection as soon as the client closes its side, but they notice it only while reading.
So reading is paused for good: the input is read directly from the TLS object, and a duplicate of the socket's
descriptor signals when there is some.
"""

import asyncio
import os
import ssl
from collections.abc import Callable
from typing import Any, Final

READ_BYTES: Final = 64 * 1024
BUFFERED_BYTES_MAX: Final = 256 * 1024
"""Of encrypted input that the transport holds before it lets the rest wait at the client."""


class TlsInput:
    """The input of a TLS connection."""

    def __init__(
        self,
        transport: asyncio.Transport,
        take: Callable[[bytes], None],
        ended: Callable[[], None],
    ) -> None:
        """``take`` gets each chunk; ``ended`` is called once, when the client has closed its side."""
        self._transport: Any = transport
        self._take, self._ended = take, ended
        self._loop = asyncio.get_running_loop()
        self._tls: ssl.SSLObject = transport.get_extra_info("ssl_object")
        self._fd = os.dup(transport.get_extra_info("socket").fileno())
        self._is_reading = self._is_due = self._is_over = False
        transport.pause_reading()

    def resume(self) -> None:
        """Starts or resumes reading."""
        if self._is_over or self._is_reading:
            return
        self._is_reading = True
        self._loop.add_reader(self._fd, self._look_soon)
        self._look_soon()

    def pause(self) -> None:
        """Pauses reading; may be called by ``take``."""
        if self._is_reading:
            self._is_reading = False
            self._loop.remove_reader(self._fd)

    def stop(self) -> None:
        """Stops reading for good."""
        if not self._is_over:
            self.pause()
            self._is_over = True
            os.close(self._fd)

    def drained(self) -> None:
        """Reads the remaining input of a closed connection."""
        if self._is_reading:
            self._look()
        if self._is_reading:  # closed without a TLS close_notify
            self._end()

    def _look_soon(self) -> None:
        """Schedules a read for the next loop iteration: in this one the transport receives the data."""
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._look)

    def _look(self) -> None:
        self._is_due = False
        while self._is_reading:
            try:
                data = self._tls.read(READ_BYTES)
            except ssl.SSLWantReadError:
                break
            except ssl.SSLError:
                data = b""
            if not data:
                self._end()
                return
            self._take(data)
        if not self._is_over:  # has the transport go on if it held too much
            self._transport.set_read_buffer_limits(high=BUFFERED_BYTES_MAX)

    def _end(self) -> None:
        self.stop()
        self._ended()
