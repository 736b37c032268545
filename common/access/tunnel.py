"""The preamble that carries a caller's rights through a tunnel to another node.

The manager writes it before any byte of the client, and the node binds it to the whole connection. A header would not
do: after an upgrade request the client's bytes are relayed as they are, and could hold a second request without it.
"""

from typing import Final

from common.access.caller import Caller
from common.encoding.codec import CodecError, decode, encode
from common.errors import InvalidInputError
from common.protocol.byte_stream import ByteStream

_MARK: Final = b"\0"
"""No HTTP request begins with it, so a node that knows no preamble refuses the connection."""
_HEAD_BYTES: Final = len(_MARK) + 3


def preamble(caller: Caller) -> bytes:
    """What precedes the request of a caller; nothing for one without restrictions."""
    if caller.is_admin:
        return b""
    data = encode(caller)
    return _MARK + len(data).to_bytes(_HEAD_BYTES - len(_MARK), "big") + data


async def read_preamble(stream: ByteStream) -> tuple[Caller | None, bytes]:
    """The caller, if the stream begins with one, and the input that was read beyond it.

    Raises:
        InvalidInputError: the preamble is incomplete or damaged.
        UnavailableError: the connection was lost.
    """
    data = bytearray(await stream.read())
    if not data.startswith(_MARK):
        return None, bytes(data)
    await _fill(data, stream, _HEAD_BYTES)
    end = _HEAD_BYTES + int.from_bytes(data[len(_MARK) : _HEAD_BYTES], "big")
    await _fill(data, stream, end)
    try:
        return decode(Caller, bytes(data[_HEAD_BYTES:end])), bytes(data[end:])
    except CodecError as error:
        raise InvalidInputError(f"cannot read the rights of a request: {error}") from error


async def _fill(data: bytearray, stream: ByteStream, size: int) -> None:
    while len(data) < size:
        piece = await stream.read()
        if not piece:
            raise InvalidInputError("cannot read the rights of a request: they are incomplete")
        data += piece
