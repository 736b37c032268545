"""Waits for a file descriptor."""

import asyncio
import socket


async def until_readable(descriptor: socket.socket | int) -> None:
    """Consumes nothing, so it can be cancelled: a cancelled ``sock_accept`` could lose a connection."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)
