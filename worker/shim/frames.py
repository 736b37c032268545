"""The framing of the protocol between swarmd and its shims: length-prefixed values over a Unix stream socket.

A frame is four bytes of length, most significant first, and a value in ``marshal``'s format 2, which is the same in
all versions of Python for the plain values used here. ``marshal`` is not safe against a hostile peer: both ends make
sure that the other is root's before they read. A request is ``(number, verb, arguments)``; the reply is
``(number, "ok", value)`` or ``(number, kind of refusal, message)``. Replies come in any order.
"""

import marshal

FRAME_MAX = 8 << 20
"""A start order with the kernel's largest environment (2 MiB) and all else fits well."""
HEADER_BYTES = 4
OK = "ok"
_MARSHAL_VERSION = 2

READY = b"ready\n"
"""What such a program says on its standard output once clients can connect; else it says why not."""
CHECK = "--check"
"""Has the program say that it is ready, and end: asked of a successor before it takes over."""
TAKE_OVER = "--resume"
"""Has the program go on where the one was that executed it; so said 0.1.0, which is still running somewhere."""
FLAGS = ("-S", "-E", "-P", "-X", "utf8")
"""The interpreter's: no installed packages, nothing from the environment, names of files in UTF-8."""

HELLO = "hello"
"""Answered with a dictionary of at least "protocol" and "stamp", a number of the code that runs."""
REEXEC = "reexec"
SHUTDOWN = "shutdown"


class FrameError(ValueError):
    """A frame that is too long or not a value."""


def encode_frame(value: object) -> bytes:
    """Encodes a value.

    Raises:
        FrameError: it is longer than ``FRAME_MAX`` or not a plain value.
    """
    try:
        body = marshal.dumps(value, _MARSHAL_VERSION)  # type: ignore[arg-type]  # checked by marshal itself
    except ValueError as error:
        raise FrameError(f"not a plain value: {error}") from error
    if len(body) > FRAME_MAX:
        raise FrameError(f"a message of {len(body)} bytes exceeds the frame limit of {FRAME_MAX}")
    return len(body).to_bytes(HEADER_BYTES, "big") + body


def body_length(header: bytes) -> int:
    """Reads the length from a header.

    Raises:
        FrameError: it is longer than ``FRAME_MAX``.
    """
    length = int.from_bytes(header[:HEADER_BYTES], "big")
    if length > FRAME_MAX:
        raise FrameError(f"a frame of {length} bytes exceeds the limit of {FRAME_MAX}")
    return length


def decode_body(body: bytes) -> object:
    """Decodes a value.

    Raises:
        FrameError: it is none.
    """
    try:
        return marshal.loads(body)  # noqa: S302 - both ends check that the peer is root
    except (ValueError, EOFError, TypeError) as error:
        raise FrameError(f"invalid frame: {error}") from error


class FrameReader:
    """Decodes frames from a stream."""

    __slots__ = ("_buffer",)

    def __init__(self, rest: bytes = b"") -> None:
        self._buffer = bytearray(rest)

    @property
    def rest(self) -> bytes:
        """The incomplete frame at the end."""
        return bytes(self._buffer)

    def feed(self, piece: bytes) -> list[object]:
        """Adds data; returns the values that are complete.

        Raises:
            FrameError: what came is no frame; nothing more can be read.
        """
        self._buffer += piece
        values = []
        while len(self._buffer) >= HEADER_BYTES:
            end = HEADER_BYTES + body_length(bytes(self._buffer[:HEADER_BYTES]))
            if len(self._buffer) < end:
                break
            values.append(decode_body(bytes(self._buffer[HEADER_BYTES:end])))
            del self._buffer[:end]
        return values
