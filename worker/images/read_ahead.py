"""Decompresses and hashes a layer in a thread, ahead of the tar reader.

Both release the interpreter lock, so a layer uses a second processor while its files are created.
"""

import hashlib
import io
import queue
import threading
from typing import IO, Final

BLOCK_BYTES: Final = 512 * 1024
BLOCKS_MAX: Final = 4
"""That wait for the reader."""


class ReadAhead:
    """A forward-only file with the content of ``source``, which belongs to the thread until ``close`` returns."""

    def __init__(self, source: IO[bytes]) -> None:
        self._source, self._hash = source, hashlib.sha256()
        self._blocks: queue.Queue[bytes | BaseException] = queue.Queue(BLOCKS_MAX)
        """The last item is an empty block or an error."""
        self._block = io.BytesIO()
        self._end: bytes | BaseException | None = None
        self._is_closed = False
        self._thread = threading.Thread(target=self._fill, name="read-ahead")
        self._thread.start()

    def read(self, size: int) -> bytes:
        """At most ``size`` bytes; b"" at the end. An error of the source is raised when the reader reaches it."""
        while not (data := self._block.read(size)) and size and self._end is None:
            self._take()
        if not data and isinstance(self._end, BaseException):
            raise self._end
        return data

    def seekable(self) -> bool:
        """Every byte has to be hashed."""
        return False

    @property
    def digest(self) -> str:
        """Of the whole content, once ``read`` has reached the end."""
        return f"sha256:{self._hash.hexdigest()}"

    def close(self) -> None:
        """Waits until the thread has finished its current block."""
        self._is_closed = True
        while self._end is None:
            self._take()
        self._thread.join()

    def _take(self) -> None:
        item = self._blocks.get()
        if item and isinstance(item, bytes):
            self._block = io.BytesIO(item)
        else:
            self._end = item

    def _fill(self) -> None:
        try:
            while not self._is_closed and (block := self._source.read(BLOCK_BYTES)):
                self._hash.update(block)
                self._blocks.put(block)
        except BaseException as error:  # noqa: BLE001 - raised by read
            self._blocks.put(error)
        else:
            self._blocks.put(b"")
