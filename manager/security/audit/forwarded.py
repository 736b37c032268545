"""Finds the outcome of a forwarded request in the raw HTTP response of the other node."""

import re
from typing import Final

HEAD_BYTES_MAX: Final = 4096
_STATUS: Final = re.compile(rb"HTTP/1\.[01] (\d{3}) ")
_ERROR_LINE: Final = b'\n{"errorDetail"'
"""Begins the last message of a failed pull, push or build. JSON escapes it in a program's output."""
_LAST_CHUNK: Final = b"\r\n0\r\n\r\n"
_LENGTH: Final = re.compile(rb"\r\ncontent-length: (\d{1,18})\r\n")


class ForwardedResponse:
    """Keeps only the beginning and the end of the response."""

    def __init__(self) -> None:
        self.status = 0
        """0 until the status line has arrived."""
        self.has_error = False
        """A stream of JSON messages has reported an error."""
        self._start = self._end = self._head = b""
        self._size = 0

    def feed(self, piece: bytes) -> None:
        """Takes the next bytes."""
        self._size += len(piece)
        if len(self._start) < HEAD_BYTES_MAX:
            self._start += piece[:HEAD_BYTES_MAX]
            if found := _STATUS.match(self._start):
                self.status = int(found[1])
            head, separator, _ = self._start.partition(b"\r\n\r\n")
            self._head = (head + separator).lower() if separator else b""
        if b"application/json" in self._head and _ERROR_LINE in self._end + piece:
            self.has_error = True
        self._end = (self._end + piece[-len(_ERROR_LINE) :])[-len(_ERROR_LINE) :]

    @property
    def body_start(self) -> bytes:
        """The beginning of the body."""
        return self._start[len(self._head) :] if self._head else b""

    @property
    def is_complete(self) -> bool:
        """Whether the whole body has arrived."""
        if b"\r\ntransfer-encoding: chunked" in self._head:
            return self._end.endswith(_LAST_CHUNK)
        length = _LENGTH.search(self._head)
        return bool(self._head) and self._size >= len(self._head) + int(length[1] if length else 0)
