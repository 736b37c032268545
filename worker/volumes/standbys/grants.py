"""What the target of a pair has granted, and when that has certainly ended. It does no I/O and reads no clock."""

import math
from typing import Final

from common.model.pair import GRANT_SECONDS, PAUSE_SECONDS, PairTerms
from common.model.standby import LAST_SYNC_SECONDS_MAX
from common.services.disconnect import fence_seconds
from worker.volumes.peers.messages import Grant, Renewal

FENCE_SECONDS: Final = fence_seconds(GRANT_SECONDS, None, protected=True)
"""After a grant, until the source has paused or killed its writers."""


class Grants:
    """It starts as if it had just granted, since an earlier process may have."""

    def __init__(self, source_id: str, now: float) -> None:
        self._granted_at = {source_id: now}
        """By source: a move changes that."""
        self._heard_at = -math.inf
        self._revoked_id, self._revoked_at = "", now
        self._wish = self.fulfilled_wish = 0.0
        self._is_released = False
        self.fenced_id = ""

    def answer(self, terms: PairTerms, source_id: str, renewal: Renewal, now: float) -> Grant:
        """Takes a request. There is one stream at a time, and one request on it."""
        self._heard_at = -math.inf if renewal.has_failed else now
        self._wish, self._is_released = renewal.wish, renewal.is_released and terms.is_revoked
        is_granted = not (terms.is_revoked or renewal.has_failed)
        if is_granted:
            self._granted_at[source_id] = now
        elif self._is_released:
            self._granted_at.pop(source_id, None)
        return Grant(
            pair_id=terms.id if is_granted else "",
            is_revoked=terms.is_revoked,
            fulfilled_wish=self.fulfilled_wish,
        )

    def is_linked(self, now: float) -> bool:
        """Whether the source asks for grants, and could hand over."""
        return now < self._heard_at + PAUSE_SECONDS

    def is_sync_wished(self, now: float) -> bool:
        """Whether the source waits for a sync."""
        return self.is_linked(now) and self._wish not in (0.0, self.fulfilled_wish)

    def advance(self, terms: PairTerms, now: float, *, is_stored: bool) -> None:
        """Sets ``fenced_id``. ``is_stored``: no later process can find earlier terms on the disk."""
        if not terms.is_revoked:
            self._revoked_id = self.fenced_id = ""
            return
        if self._revoked_id != terms.id:
            self._revoked_id, self._revoked_at = terms.id, now
        have_ended = all(now >= at + FENCE_SECONDS for at in self._granted_at.values())
        can_sync = terms.interval_seconds and now < self._revoked_at + LAST_SYNC_SECONDS_MAX
        is_handing_over = self.is_linked(now) and (
            not self._is_released or self.is_sync_wished(now)
        )
        if is_stored and have_ended and not (can_sync and is_handing_over):
            self.fenced_id = terms.id
