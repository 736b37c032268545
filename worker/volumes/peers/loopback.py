"""Connects the target of a local standby to its source, which is in the same process."""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass

from common.protocol.byte_stream import BOUNDS, ByteStream
from common.protocol.stream import FramedStream
from worker.volumes.peers.dialing import SourceLinks

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class LoopbackLinks:
    """Implements ``SourceLinks``. A stream to this node needs no port, no certificate and no leader."""

    others: SourceLinks
    own_id: str
    serve: Callable[[ByteStream, str], Awaitable[None]]
    group: Callable[[], asyncio.TaskGroup]
    """The agent's group, which may start after this object is created."""

    async def direct(self, node_id: str, address: str) -> ByteStream:
        """Opens a stream to a node. The address of this node is ignored."""
        if node_id != self.own_id:
            return await self.others.direct(node_id, address)
        loop, streams = asyncio.get_running_loop(), []
        with ExitStack() as cleanup:
            for end in [*map(cleanup.enter_context, socket.socketpair())]:
                transport, framed = await loop.create_unix_connection(
                    lambda: FramedStream(BOUNDS), sock=end
                )
                cleanup.callback(transport.abort)
                streams.append(ByteStream(framed))
            self.group().create_task(self._serve(streams[1]))
            cleanup.pop_all()
        return streams[0]

    async def relayed(self, move_id: str) -> ByteStream:
        """Opens a stream through the leader."""
        return await self.others.relayed(move_id)

    async def _serve(self, stream: ByteStream) -> None:
        try:
            await self.serve(stream, self.own_id)
        except Exception:  # noqa: BLE001 - one request must not end the agent
            _log.exception("failed to serve a local standby")
