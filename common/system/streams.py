"""Bounded reads from the streams of asyncio and aiohttp."""

from typing import Protocol


class Reader(Protocol):
    """A pipe, a socket or an HTTP body."""

    async def read(self, count: int, /) -> bytes:
        """Whatever has arrived, up to ``count`` bytes; empty at the end."""
        ...


async def read_up_to(reader: Reader, count: int) -> bytes:
    """Reads until the stream ends or has given ``count`` bytes."""
    data = bytearray()
    while len(data) < count and (piece := await reader.read(count - len(data))):
        data += piece
    return bytes(data)
