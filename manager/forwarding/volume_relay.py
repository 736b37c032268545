"""Relays the streams of a volume move whose target cannot reach its source: the source dials back to the leader.

```
 target ── POST /volumes, X-Swarmd-Move: id ──▶ leader ── SendVolumes, in the agent's session ──▶ source
        ◀────────────── the stream ──────────▶        ◀── POST /reached, X-Swarmd-Call: id ─────
```
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from common.errors import ForbiddenError, UnavailableError
from common.model.volume import VolumeMove
from common.protocol.stream import FramedStream
from manager.forwarding.node_tunnel import DialBacks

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
        moves: Callable[[], Mapping[str, VolumeMove]],
        ask: Callable[[str, str, str], None],
    ) -> None:
        """``ask`` sends ``SendVolumes``; it gets the ids of the source, the request and the move."""
        self._dial_backs, self._moves, self._ask = dial_backs, moves, ask
        self._streams = Counter[str]()

    async def open(self, node_id: str, move_id: str) -> FramedStream:
        """A stream to the source of a move, for the node ``node_id``.

        Raises:
            ForbiddenError: that node is not the target of this move, or the move has ended.
            UnavailableError: the source does not answer, or has too many streams.
        """
        move = self._moves().get(move_id)
        if move is None or not move.is_active or move.target_id != node_id:
            raise ForbiddenError(f"node {node_id} is not the target of an active move {move_id}")
        source_id = move.source_id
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
