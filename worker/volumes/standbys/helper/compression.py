"""Compresses the writes of a sync for the network, the spool and the journal.

Database pages shrink to a fraction, and compressing a byte costs less than relaying it through both daemons.
"""

from collections.abc import Callable
from typing import Final

import zstandard
from typing_extensions import override

from worker.volumes.standbys.helper.messages import CompressedWrite, Message
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.content import SEGMENT_BYTES

LEVEL: Final = -1
"""Lower levels are hardly faster, and double the size of PostgreSQL's files."""


class CompressingOutput(wire.Output):
    """Sends a ``CompressedWrite`` for each write that shrinks."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        super().__init__(write)
        self._compressor = zstandard.ZstdCompressor(level=LEVEL)

    @override
    def send(self, operation: object, payload_bytes: int = 0) -> None:
        """Queues an operation."""
        if isinstance(operation, wire.Write):
            data = self._compressor.compress(operation.data)
            if len(data) < payload_bytes:
                operation = CompressedWrite(operation.offset, data, operation.checksum)
                payload_bytes = len(data)
        super().send(operation, payload_bytes)


class Decompressor:
    """Reverses ``CompressingOutput`` for an untrusted source."""

    def __init__(self) -> None:
        self._zstd = zstandard.ZstdDecompressor()

    def expand(self, message: Message) -> Message:
        """The ``Write`` in a ``CompressedWrite``; any other message as it is.

        Raises:
            InvalidInputError: the data is invalid, or larger than a segment.
        """
        if not isinstance(message, CompressedWrite):
            return message
        try:
            # The library allocates the size that the data declares, whatever limit it is given.
            if not 0 < zstandard.frame_content_size(message.data) <= SEGMENT_BYTES:
                raise wire.protocol_error("a compressed write without a valid size")
            data = self._zstd.decompress(message.data)
        except zstandard.ZstdError as error:
            raise wire.protocol_error(f"a compressed write: {error}") from error
        return wire.Write(message.offset, data, message.checksum)
