"""Confirmations of deployments on any manager: only the leader has sessions, so a follower asks it."""

import asyncio
import math
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

from common.cache import ExpiringCache
from common.encoding.codec import CodecError, decode, encode
from common.errors import SwarmdError, UnavailableError
from common.protocol.byte_stream import BOUNDS, ByteStream
from common.protocol.upgrade import StreamTarget, UpgradeRefusedError
from common.system.clock import Clock
from manager.cluster.forwarding.node_tunnel import PROTOCOL
from manager.cluster.forwarding.session_relay import DialManager
from manager.store.confirmation import Confirmations, Unconfirmed
from manager.store.store import Store

CONFIRM: Final = "/confirm"
WAIT_SECONDS_MAX: Final = 5.0
TRANSFER_SECONDS_MAX: Final = 5.0
MESSAGE_BYTES_MAX: Final = 1024 * 1024
CACHE_SECONDS: Final = 1.0
"""How long a follower keeps the names of late nodes: each request to the leader costs a TLS handshake."""
CACHE_ENTRIES_MAX: Final = 1000


@dataclass(frozen=True, slots=True)
class _Query:
    service_ids: tuple[str, ...]
    since: int
    seconds: float
    asks: bool
    age_seconds: float


class ClusterConfirmations:
    """``Confirmations`` on the leader or a follower."""

    def __init__(
        self,
        leader: Callable[[], str | None],
        local: Confirmations,
        dial: DialManager,
        store: Store,
        clock: Clock,
    ) -> None:
        """``leader`` gives ``host:port`` of the leader, None if it is this manager, or raises."""
        self._leader, self._local, self._dial, self._store = leader, local, dial, store
        self._late = ExpiringCache[tuple[str, ...], Unconfirmed](CACHE_ENTRIES_MAX, clock.monotonic)

    async def unconfirmed(
        self,
        service_ids: Sequence[str],
        since: int,
        *,
        seconds: float,
        asks: bool = True,
        age_seconds: float = math.inf,
    ) -> Unconfirmed:
        """As in ``Confirmations``."""
        leader = self._leader()
        if leader is None:
            return await self._local.unconfirmed(
                service_ids, since, seconds=seconds, asks=asks, age_seconds=age_seconds
            )
        query = _Query(tuple(service_ids), since, min(seconds, WAIT_SECONDS_MAX), asks, age_seconds)
        if asks:
            nodes = await self._ask(leader, query)
            await self._store.up_to_date()
            return nodes
        if (late := self._late.get(query.service_ids)) is not None:
            return late
        return self._late.put(query.service_ids, await self._ask(leader, query), CACHE_SECONDS)

    async def answer(self, stream: ByteStream) -> None:
        """Answers a follower. If this raises, the stream ends without an answer, and the follower's client retries.

        Raises:
            SwarmdError: this manager no longer leads, or the query is invalid.
            TimeoutError: the follower is silent.
        """
        with closing(stream):
            async with asyncio.timeout(TRANSFER_SECONDS_MAX):
                query = decode(_Query, await _read_all(stream))
            seconds = min(query.seconds, WAIT_SECONDS_MAX)
            nodes = await self._local.unconfirmed(
                query.service_ids,
                query.since,
                seconds=seconds,
                asks=query.asks,
                age_seconds=query.age_seconds,
            )
            await stream.write(encode(nodes))
            await stream.end()

    async def _ask(self, leader: str, query: _Query) -> Unconfirmed:
        target = StreamTarget(address=leader, path=CONFIRM, protocol=PROTOCOL)
        try:
            with closing(ByteStream(await self._dial(target, BOUNDS))) as stream:
                async with asyncio.timeout(query.seconds + TRANSFER_SECONDS_MAX):
                    await stream.write(encode(query))
                    await stream.end()
                    return decode(Unconfirmed, await _read_all(stream))
        except (SwarmdError, OSError) as error:
            if isinstance(error, UpgradeRefusedError) and error.status == HTTPStatus.NOT_FOUND:
                return Unconfirmed()  # a leader of release 0.2.0 or earlier does not ask nodes
            reason = str(error) or "no response"
            raise UnavailableError(f"cannot query the leader at {leader}: {reason}") from error


async def _read_all(stream: ByteStream) -> bytes:
    data = bytearray()
    while piece := await stream.read():
        data += piece
        if len(data) > MESSAGE_BYTES_MAX:
            raise CodecError("the message is too large")
    return bytes(data)
