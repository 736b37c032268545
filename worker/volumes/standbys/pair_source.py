"""The source of a pair: asks its standby for grants, hands over when it is refused, and paces routine syncs."""

import logging
import math
from collections.abc import Callable, Collection
from typing import Final, Protocol

from common.model.pair import (
    PROTECTED_FROZEN_SHARE_MAX,
    RENEW_SECONDS,
    Grantor,
    PairTerms,
    SwarmMoment,
)
from common.model.standby import FREEZES_KEPT
from common.protocol.byte_stream import ByteStream
from common.system.clock import Clock, until_tick
from worker.volumes.peers.messages import Grant, Renewal, receive, send
from worker.volumes.standbys.pair_interval import shortest_interval

RETURN_SECONDS: Final = 8.0
"""A source that has just regained its standby may regain a leader too, and then needs no handover."""
_log = logging.getLogger(__name__)


class Writers(Protocol):
    """The tasks of this node and their leases (implemented by ``worker.agent.paired_tasks``)."""

    def now(self) -> float:
        """By the clock of leases."""
        ...

    def swarm_moment(self) -> SwarmMoment | None:
        """A swarm time that has certainly passed; None until a leader has answered."""
        ...

    def grant(self, grantor: Grantor, sent_at: float) -> None:
        """Extends the leases that name this grantor."""
        ...

    def hand_over(self, standby_id: str, *, may_stop: bool = True) -> bool:
        """Stops the tasks that need this standby's grants; returns whether none is left."""
        ...

    def ended(self, standby_id: str, volumes: Collection[str]) -> tuple[str, ...]:
        """The ids of the tasks that have written to the volumes; none while one of them can."""
        ...


class PairSource:
    """A part of ``StandbySource``."""

    def __init__(
        self,
        standby_id: str,
        writers: Callable[[], Writers | None],
        has_failed: Callable[[], bool],
        clock: Clock,
    ) -> None:
        self._id, self._writers, self._has_failed, self._clock = (
            standby_id,
            writers,
            has_failed,
            clock,
        )
        self._link: ByteStream | None = None
        self._began_at = -math.inf
        self.freezes: tuple[float, ...] = ()
        self.wish = 0.0
        """Set until the target has a sync that began after ``wish_for_sync``."""

    def wish_for_sync(self) -> None:
        """Asks the target for a sync at once."""
        self.wish = self._clock.monotonic()

    @property
    def frozen_seconds(self) -> float:
        """As in ``SourceStatus``."""
        return sum(self.freezes) / FREEZES_KEPT

    def wait_seconds(self, terms: PairTerms | None) -> float:
        """Until a routine sync may begin. So a hostile target cannot keep the writers frozen."""
        interval = shortest_interval(terms) if terms else 0.0
        shortest = self.frozen_seconds / PROTECTED_FROZEN_SHARE_MAX
        pause = 0.0 if self.wish and self._began_at < self.wish else max(interval / 2, shortest)
        return max(0.0, self._began_at + pause - self._clock.monotonic())

    def begin_sync(self, volumes: Collection[str]) -> tuple[str, ...]:
        """Returns ``SourceStatus.ended_tasks``."""
        self._began_at, writers = self._clock.monotonic(), self._writers()
        return writers.ended(self._id, volumes) if writers else ()

    def end_sync(self, frozen_seconds: float) -> None:
        """Counts a sync of any kind, even one that has failed."""
        self.freezes = (*self.freezes, frozen_seconds)[-FREEZES_KEPT:]

    async def serve_link(
        self, stream: ByteStream, is_assigned: Callable[[], bool], missed_id: Callable[[], str]
    ) -> None:
        """Runs until the stream fails, or the target opens another."""
        self._link, grant, was_released = stream, Grant(), False
        stop_at = self._clock.monotonic() + RETURN_SECONDS
        while self._link is stream and is_assigned() and (writers := self._writers()):
            may_stop = self._clock.monotonic() >= stop_at
            is_released = grant.is_revoked and writers.hand_over(self._id, may_stop=may_stop)
            if is_released and not was_released:
                _log.info("standby %s renews no lease, and its writers have stopped", self._id)
                self.wish_for_sync()
            sent_at, was_released = writers.now(), is_released
            renewal = Renewal(
                is_released=is_released,
                wish=self.wish,
                has_failed=self._has_failed(),
                missed_id=missed_id(),
            )
            await send(stream, renewal)
            grant = await receive(stream, Grant)
            if self._link is not stream:
                return  # a late grant must not follow a release on the next stream
            if grant.is_revoked:
                writers.hand_over(self._id, may_stop=may_stop)
            elif grant.pair_id:
                writers.grant(Grantor(standby_id=self._id, pair_id=grant.pair_id), sent_at)
            if grant.fulfilled_wish == self.wish:
                self.wish = 0.0
            await self._clock.sleep(until_tick(self._clock, RENEW_SECONDS))
