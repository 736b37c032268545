"""A manager's own ``GET`` request to the API of a node, through a tunnel."""

from collections.abc import Awaitable
from contextlib import closing
from typing import Final

from common.errors import UnavailableError
from common.protocol.byte_stream import ByteStream

STATUS_CHARACTERS_MAX: Final = 100


async def get_from_node(opening: Awaitable[ByteStream], target: str, bytes_max: int) -> bytes:
    """The body of a successful response. The caller sets a timeout.

    Raises:
        UnavailableError: the node cannot be reached, or its response is an error or too large.
    """
    stream, response = await opening, bytearray()
    with closing(stream):
        await stream.write(
            f"GET {target} HTTP/1.1\r\nHost: swarmd\r\nConnection: close\r\n\r\n".encode()
        )
        while piece := await stream.read():
            response += piece
            if len(response) > bytes_max:
                raise UnavailableError("the response is too large")
    head, _, body = bytes(response).partition(b"\r\n\r\n")
    status = head.partition(b"\r\n")[0].partition(b" ")[2][:STATUS_CHARACTERS_MAX]
    if status.partition(b" ")[0] != b"200":
        raise UnavailableError(f"unexpected status {status.decode(errors='replace')!r}")
    return body
