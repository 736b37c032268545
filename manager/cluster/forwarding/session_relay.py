"""Relays agent sessions from a follower to the leader, for nodes that cannot dial the leader.

```
 agent ── POST /dispatch, X-Swarmd-Pass-On ──▶ this manager ── POST /dispatch, X-Swarmd-For: <node id> ──▶ leader
       ◀────────────── frames, as they are ──────────────▶   ◀────────────── frames, as they are ──────────▶
```

The node id is that of the agent's certificate, as this manager has seen it; the leader believes it of managers only. A
frame is passed on whole and not looked into. A slow reader makes the other side wait: the buffer of a session is
what its two streams hold.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

from aiohttp import web

from common.cluster_listener import Caller, closed_when_expired
from common.errors import SwarmdError, UnavailableError
from common.protocol.stream import FramedStream, StreamBounds
from common.protocol.tls_channel import AGENT_END, MANAGER_END, PROTOCOL
from common.protocol.upgrade import StreamTarget, accept, serve
from common.system.clock import Clock

PASS_ON: Final = "X-Swarmd-Pass-On"  # noqa: S105 - the name of a header
"""Set by an agent that cannot dial the leader itself."""
FOR: Final = "X-Swarmd-For"
"""Set by a relaying manager: the id of the agent's node."""
FROM: Final = "X-Swarmd-From"
"""Set by a relaying manager: the IP address of the agent."""
RELAYS_MAX: Final = 1000
"""Concurrently relayed sessions."""

DialManager = Callable[[StreamTarget, StreamBounds], Awaitable[FramedStream]]
"""Opens a stream to another manager and verifies its certificate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayedStream:
    """The parameters of a relayed stream; by default an agent session."""

    path: str
    protocol: str = PROTOCOL
    agent_end: StreamBounds = AGENT_END
    manager_end: StreamBounds = MANAGER_END
    headers: Mapping[str, str] = field(default_factory=dict)


class SessionRelay:
    """Relays streams to the leader."""

    def __init__(self, dial: DialManager, clock: Clock) -> None:
        self._dial, self._clock = dial, clock
        self._count = 0

    async def relay(
        self, request: web.Request, caller: Caller, leader: str, relayed: RelayedStream
    ) -> web.StreamResponse:
        """Relays the stream of a request to the leader at ``host:port``, until it ends.

        Raises:
            UnavailableError: the leader cannot be reached from here, either, or refuses, or too much is passed on.
        """
        if self._count >= RELAYS_MAX:
            raise UnavailableError("this manager is relaying too many sessions")
        self._count += 1
        try:
            outbound = await self._open(caller, leader, relayed)
            try:
                inbound = accept(request, relayed.protocol, relayed.manager_end)
            except SwarmdError:
                outbound.abort("the agent disconnected")
                raise
            join(inbound, outbound)
            with closing(outbound):
                return await self._serve(inbound, caller)
        finally:
            self._count -= 1

    async def _serve(self, stream: FramedStream, caller: Caller) -> web.StreamResponse:
        async with closed_when_expired(stream.close, caller, self._clock):
            return await serve(stream)
        raise AssertionError("it has returned or raised")

    async def _open(self, caller: Caller, leader: str, relayed: RelayedStream) -> FramedStream:
        headers = {**relayed.headers, FOR: caller.identity.node_id, FROM: caller.address}
        door = StreamTarget(
            address=leader, path=relayed.path, protocol=relayed.protocol, headers=headers
        )
        try:
            return await self._dial(door, relayed.agent_end)
        except (SwarmdError, OSError) as error:
            raise UnavailableError(f"the manager at {leader} cannot be reached: {error}") from error


def join(one: FramedStream, other: FramedStream) -> None:
    """Connects two streams: frames are copied both ways, and both end together."""
    there, back = _Direction(one, other), _Direction(other, one)
    one.attach(there.take, ended=lambda _: other.close(), room=back.go_on)
    other.attach(back.take, ended=lambda _: one.close(), room=there.go_on)


class _Direction:
    """Copies frames from one stream to another, buffering at most one read of the source."""

    def __init__(self, source: FramedStream, target: FramedStream) -> None:
        self._source, self._target = source, target
        self._waiting: deque[bytes] = deque()

    def take(self, frame: bytes) -> None:
        """Copies a frame, or buffers it when the target is full."""
        if self._waiting or not self._target.send(frame):
            self._waiting.append(frame)
            self._source.pause_reading()

    def go_on(self) -> None:
        """Sends buffered frames when the target has room again."""
        while self._waiting and self._target.send(self._waiting[0]):
            self._waiting.popleft()
        if not self._waiting:
            self._source.resume_reading()
