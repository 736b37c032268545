"""Relays the streams of a move or a standby whose target cannot reach its source, which dials back to the leader.

```
 target ── POST /volumes, X-Swarmd-Move: id ──▶ leader ── SendVolumes, in the agent's session ──▶ source
        ◀────────────── the stream ──────────▶        ◀── POST /reached, X-Swarmd-Call: id ─────
```
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from common.errors import ForbiddenError, UnavailableError
from common.protocol.stream import FramedStream
from manager.cluster.forwarding.node_tunnel import DialBacks
from manager.store.state import State

VOLUMES: Final = "/volumes"
"""The path at a manager, and at the source's own listener."""
MOVE: Final = "X-Swarmd-Move"
STREAMS_PER_SOURCE_MAX: Final = 16
"""Below ``node_tunnel.CALLS_PER_NODE_MAX``: the source's API must stay reachable."""


class VolumeRelay:
    """The streams that the leader relays."""

    def __init__(
        self,
        dial_backs: DialBacks,
        state: Callable[[], State],
        ask: Callable[[str, str, str], None],
    ) -> None:
        """``ask`` sends ``SendVolumes``; it gets the ids of the source, the request and the move."""
        self._dial_backs, self._state, self._ask = dial_backs, state, ask
        self._streams = Counter[str]()

    async def open(self, node_id: str, move_id: str) -> FramedStream:
        """A stream to the source of a move, or of a standby during a sync, for the node ``node_id``.

        Raises:
            ForbiddenError: that node is not the target of this move, or the move has ended.
            UnavailableError: the source does not answer, or has too many streams.
        """
        source_id = _source_for(self._state(), node_id, move_id)
        if self._streams[source_id] >= STREAMS_PER_SOURCE_MAX:
            raise UnavailableError(
                f"too many volume streams from node {source_id} are being relayed"
            )
        one = Counter((source_id,))

        def release(_why: str = "") -> None:
            self._streams -= one

        self._streams += one
        try:
            stream = await self._dial_backs.open(
                source_id, lambda node, request_id: self._ask(node, request_id, move_id)
            )
        except BaseException:
            release()
            raise
        stream.on_end(release)
        return stream


def _source_for(state: State, node_id: str, key: str) -> str:
    move, standby = state.moves.get(key), state.standbys.get(key)
    if move is not None and move.is_active and move.target_id == node_id:
        return move.source_id
    if standby is not None and (standby.sync_id or standby.pair) and standby.target_id == node_id:
        return standby.source_id
    if archive := state.archives.get(key):
        successor = state.standbys.get(archive.successor_id)
        if successor is not None and successor.target_id == node_id:
            return archive.node_id
    raise ForbiddenError(f"node {node_id} is not the target of an active move or sync {key}")
