"""Keeps the record of swarm time while this manager leads, from the clock readings in heartbeats."""

import logging
import math
from dataclasses import replace
from typing import Final, Never

from common.aio.doorbell import Doorbell
from common.errors import SwarmdError
from common.features import HOSTS, is_enabled
from common.model.node import Role
from common.model.standby import Standby
from common.model.swarm_time import UNRECORDED_SECONDS_MAX, ClockReading, SwarmTime
from manager.cluster.clock import rules
from manager.cluster.clock.clocks import SwarmClock
from manager.store.changes import Create, Update
from manager.store.state import State
from manager.store.store import Store

ROUND_SECONDS: Final = 2.5
STALE_COPIES_SECONDS: Final = 3600.0
"""How often the time is stored while copies wait for their deletion: after a reboot, only stored time counts."""
_log = logging.getLogger("swarmd.manager")


class TimeKeeper:
    """Only managers can hasten a round, so no worker causes more than one write in each."""

    def __init__(self, state: State, clock: SwarmClock) -> None:
        self._state, self._clock = state, clock
        self._clocks: dict[str, rules.NodeClock] = {}
        self._boot_reported = Doorbell(clock)
        self._copies_checked_at = 0.0

    def take(self, node_id: str, reading: ClockReading | None) -> None:
        """Notes a reading that has just arrived. Releases before 0.5.0 send none."""
        known, node = self._clocks.get(node_id), self._state.nodes.get(node_id)
        if node and reading and (new := rules.with_reading(known, reading, self._clock.now())):
            self._clocks[node_id] = new
            if len(new.by_leader) == 1 and node.spec.role is Role.MANAGER:
                self._boot_reported.ring()

    async def begin(self, store: Store) -> None:
        """Makes this manager's time continue that of the last leader. No decision may be made before."""
        self._clocks.clear()
        if is_enabled(self._state.cluster(), HOSTS):
            time, written_at = self._state.time, self._state.last_written_at()
            new = rules.continued(time, self._clock.node_id, self._clock.reading(), written_at)
            if new is not time:
                await store.propose([Update(object=new) if time.version else Create(object=new)])

    async def run(self, store: Store) -> Never:
        """Runs after ``begin``."""
        while True:
            await self._boot_reported.wait(ROUND_SECONDS)
            try:
                await self._round(store)
            except SwarmdError as error:
                _log.warning("swarm time was not stored", extra={"reason": error})

    async def _round(self, store: Store) -> None:
        if not (time := self._state.time).version:
            await self.begin(store)
        elif (new := self._decide(time)) != time or self._is_timestamp_due():
            await store.propose([Update(object=new)])
            if step := new.offset_seconds - time.offset_seconds:
                _log.warning("the managers' clocks have been set by %+.0f s", step)

    def _decide(self, time: SwarmTime) -> SwarmTime:
        nodes, own_id = self._state.nodes, self._clock.node_id
        self.take(own_id, self._clock.reading())
        clocks = self._clocks = {key: clock for key, clock in self._clocks.items() if key in nodes}
        others = {key for key, node in nodes.items() if node.spec.role is Role.MANAGER} - {own_id}
        time = replace(
            time,
            boots={key: boot for key, boot in time.boots.items() if key in nodes or key == own_id},
            skews={key: skew for key, skew in time.skews.items() if key in nodes},
        )
        time = rules.with_calendar(time, clocks, {own_id, *others}, self._clock.now())
        time = rules.with_boots(time, {key: clocks[key] for key in sorted(others & clocks.keys())})
        return rules.with_skews(time, clocks)

    def _is_timestamp_due(self) -> bool:
        """A gap begins at the last stored timestamp, which bounds what a reboot makes unknown."""
        state, now = self._state, self._clock.now()
        written_at = max(item.updated_at for item in (state.time, *state.standbys.values()))
        longest = UNRECORDED_SECONDS_MAX - 2 * ROUND_SECONDS
        if any(_overdue_seconds(standby, now) >= longest for standby in state.standbys.values()):
            return now - written_at >= longest
        if now - max(written_at, self._copies_checked_at) < STALE_COPIES_SECONDS:
            return False
        self._copies_checked_at = now
        return any(copy.stale or copy.node_id not in state.nodes for copy in state.copies.values())


def _overdue_seconds(standby: Standby, now: float) -> float:
    """The target of a pair stores the time of each sync, which serves as well while they are punctual."""
    if standby.pair is None:
        return math.inf
    if standby.has_last_writes:
        return 0.0
    return now - standby.data_at - standby.pair.terms.interval_seconds
