"""The pairs of ``fake_standbys``: grants and routine syncs.

A node that is not ready counts as unreachable for its partner too. ``tests.simulation.twin_swarm`` has the other cuts.
"""

import math
from dataclasses import replace

from common.model.pair import RENEW_SECONDS, LatestSync, PairReport, PairStatus, SwarmMoment
from worker.volumes.peers.messages import Renewal
from worker.volumes.standbys.grants import FENCE_SECONDS, Grants
from worker.volumes.standbys.pair_source import PairSource
from worker.volumes.standbys.pair_target import LATE_SECONDS


class FakePair:
    """Both ends of one pair. While all is well, it acts only at the start and the end of a sync."""

    def __init__(self, agents, assigned, now):
        self._agents, self._clock = agents, agents.world.clock
        self.assigned = assigned
        self.source = PairSource(assigned.id, lambda: None, bool, self._clock)
        self._report, self._is_failing = PairReport(), False
        self._began_at = self._granted_at = now
        self._synced_at = -math.inf
        self.restart(has_rebooted=False)

    def restart(self, *, has_rebooted):
        """The target keeps what it has on its disk."""
        self._grants = Grants(self.assigned.source_id, self._clock.now())
        self._has_rebooted, self._in_transit = has_rebooted, None

    @property
    def is_fenced(self):
        return self.assigned.pair.is_revoked and self._grants.fenced_id == self.assigned.pair.id

    def step(self, now):
        """Returns when to call it again."""
        agents, assigned, terms = self._agents, self.assigned, self.assigned.pair
        is_connected = agents.is_ready(assigned.source_id) and agents.is_connected(assigned)
        if is_connected:
            renewal = Renewal(
                is_released=terms.is_revoked and not agents.has_grantees(assigned),
                has_failed=agents.has_failed(assigned),
            )
            if self._grants.answer(terms, assigned.source_id, renewal, now).pair_id:
                self._granted_at = now
            self._has_rebooted = False
        self._grants.advance(terms, now, is_stored=True)
        has_data = assigned.id in agents.stored[assigned.target_id].keys() - agents.damaged
        if terms.interval_seconds and has_data and not (self.is_fenced or assigned.sync_id):
            due = self._sync(now, is_connected=is_connected)
        else:
            due, self._in_transit = math.inf, None
        is_ending = terms.is_revoked and not self.is_fenced
        is_unlinking = not is_connected and self._grants.is_linked(now)
        return min(due, now + RENEW_SECONDS) if is_ending or is_unlinking else due

    def _due_at(self, now):
        interval = self.assigned.pair.interval_seconds
        return max(
            self._began_at + interval, now + round(self.source.wait_seconds(self.assigned.pair), 3)
        )

    def _sync(self, now, *, is_connected):
        agents, assigned = self._agents, self.assigned
        if self._in_transit is None:
            if now < (due := self._due_at(now)):
                return due
            self._began_at = now
            rows = agents.read(assigned, now)[0] if is_connected else None
            state, at = agents.world.state, agents.world.store.now()
            began = SwarmMoment(at=at, last_gap_at=state.time.last_gap_at)
            self._in_transit = rows, LatestSync(began=began, volumes=assigned.volumes)
        if now < (due := self._began_at + agents.send_seconds):
            return due
        (rows, sync), self._in_transit = self._in_transit, None
        self._is_failing = rows is None or not is_connected or assigned.target_id in agents.full
        if not self._is_failing and sync.volumes == assigned.volumes:
            agents.store_sync(assigned, f"{assigned.id}-{now}", rows, now - self._began_at)
            self._synced_at = self._began_at
            self._report = PairReport(sync=sync, sync_seconds=now - self._began_at)
        return self._due_at(now)

    def note_requested_sync(self, began_at):
        """One that the leader has requested has succeeded."""
        self._began_at, self._is_failing = began_at, False

    def report(self, now):
        limit = self.assigned.pair.interval_seconds + LATE_SECONDS
        is_limited = self.is_fenced and self._granted_at <= self._synced_at + limit
        status = PairStatus(
            granted_within_seconds=limit + FENCE_SECONDS if is_limited else 0.0,
            fenced_id=self._grants.fenced_id,
            is_linked=self._grants.is_linked(now),
            has_rebooted=self._has_rebooted,
            is_failing=self._is_failing,
        )
        return replace(self._report, status=status)
