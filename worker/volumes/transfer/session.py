"""The two ends of a volume transfer in the daemon. The target pulls; one stream carries all passes over one tree."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol, Self


class Stream(Protocol):
    """A reliable byte stream to the other node, such as ``common.protocol.byte_stream.ByteStream``."""

    async def read(self) -> bytes:
        """The next input; b"" after the peer has closed its side."""

    async def write(self, data: bytes) -> None:
        """Sends data; waits while the buffer is full."""

    async def end(self) -> None:
        """Closes the output."""

    def close(self) -> None:
        """Closes both directions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How much of the tree the target has. The totals are estimates while the source changes."""

    bytes_done: int = 0
    bytes_total: int = 0
    files_done: int = 0
    files_total: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PassResult:
    """What one pass had to transfer, and how long it took."""

    bytes_changed: int
    files_changed: int
    seconds: float


async def send_tree(stream: Stream, directory: str) -> None:
    """Serves passes over ``directory`` until the target closes the stream, then closes it too.

    Raises:
        SwarmdError: the tree cannot be read, or the connection was lost.
    """
    raise NotImplementedError


class TreeReceiver:
    """Makes the existing directory ``staging`` equal to the source's. Leaving the context closes the stream."""

    def __init__(
        self, stream: Stream, staging: str, on_progress: Callable[[Progress], None]
    ) -> None:
        self._stream, self._staging, self._on_progress = stream, staging, on_progress

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        self._stream.close()

    async def copy(self) -> PassResult:
        """One pass while the source may change. Repeat it until a pass is short.

        Raises:
            SwarmdError: the transfer has failed and cannot continue.
        """
        raise NotImplementedError

    async def finish(self) -> PassResult:
        """The last pass, over a frozen source. Afterwards the copy is complete, verified and on disk.

        Raises:
            SwarmdError: the transfer has failed, the source still changes, or the copy differs from it.
        """
        raise NotImplementedError
