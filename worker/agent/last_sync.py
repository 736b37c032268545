"""The last sync of this node's volumes to their standbys, before swarmd exits.

The leader learns of the exit from the node's description, and requests the syncs; a pair needs no leader. Nothing here
is needed for safety: the leader decides by itself whether a standby has the last writes.
"""

import logging
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from common.model.standby import LAST_SYNC_SECONDS_MAX
from common.protocol.volume_messages import AssignedStandby
from common.system.clock import Clock
from worker.agent.last_requests import STOP_SECONDS_MAX

if TYPE_CHECKING:
    from worker.volumes.standbys.source import StandbySource

LEADER_SECONDS: Final = 1.0
"""Before a pair asks its target: a sync counts as the last one only if it follows the leader's note of the stop."""
IDLE_SECONDS_MAX: Final = 15.0
"""How long a shutdown waits while no sync runs: there may be no leader, or the standby's node is down."""
SHUTDOWN_SECONDS_MAX: Final = STOP_SECONDS_MAX + LAST_SYNC_SECONDS_MAX
EXIT_SECONDS_MAX: Final = 10.0
"""For a sync while the writers keep running."""
EXIT_IDLE_SECONDS_MAX: Final = 3.0
_POLL_SECONDS: Final = 0.05
_log = logging.getLogger(__name__)

Standbys = Callable[[], Collection["StandbySource"]]
"""The standbys whose source is this node."""


async def await_last_writes(
    standbys: Standbys,
    has_writers: Callable[[], bool],
    has_leader: Callable[[], bool],
    clock: Clock,
) -> None:
    """Waits until the writers have stopped, and one standby of each group has their last writes."""
    deadline = clock.monotonic() + STOP_SECONDS_MAX
    while has_writers() and clock.monotonic() < deadline:
        await clock.sleep(_POLL_SECONDS)

    def is_synced(standby: AssignedStandby, *, has_pair_synced: bool) -> bool:
        return standby.has_last_writes or (has_pair_synced and not has_leader())

    if left := await _await_syncs(
        standbys, is_synced, LAST_SYNC_SECONDS_MAX, IDLE_SECONDS_MAX, clock
    ):
        _log.warning("the standbys of these volumes lack the last writes: %s", ", ".join(left))
    else:
        _log.info("the standbys have the last writes")


async def await_next_sync(standbys: Standbys, clock: Clock) -> None:
    """Waits for the end of a sync of each group that is requested from now on."""
    earlier = {"", *(one.assigned.sync_id for one in standbys())}
    awaited: dict[str, str] = {}

    def is_synced(standby: AssignedStandby, *, has_pair_synced: bool) -> bool:
        if standby.sync_id not in earlier:
            awaited.setdefault(standby.id, standby.sync_id)
        return has_pair_synced or awaited.get(standby.id, standby.sync_id) != standby.sync_id

    if left := await _await_syncs(
        standbys, is_synced, EXIT_SECONDS_MAX, EXIT_IDLE_SECONDS_MAX, clock
    ):
        _log.info("exiting without another sync of these volumes: %s", ", ".join(left))


async def _await_syncs(
    standbys: Standbys,
    is_synced: Callable[..., bool],
    seconds_max: float,
    idle_seconds_max: float,
    clock: Clock,
) -> list[str]:
    """Returns the volumes for which the time has run out. A request counts as activity only once it is served."""
    began = active_at = clock.monotonic()
    asked = set[str]()

    def is_done(source: "StandbySource") -> bool:
        has_synced = source.assigned.id in asked and not source.pair.wish
        return is_synced(source.assigned, has_pair_synced=has_synced)

    while True:
        now, found = clock.monotonic(), standbys()
        synced = {name for source in filter(is_done, found) for name in source.assigned.volumes}
        waiting = [source for source in found if not synced.issuperset(source.assigned.volumes)]
        if any(source.is_syncing for source in waiting):
            active_at = now
        for source in waiting if now >= began + LEADER_SECONDS else ():
            if source.assigned.pair and source.assigned.id not in asked:
                asked.add(source.assigned.id)
                source.pair.wish_for_sync()
        if not waiting or now >= min(began + seconds_max, active_at + idle_seconds_max):
            return sorted({name for source in waiting for name in source.assigned.volumes} - synced)
        await clock.sleep(_POLL_SECONDS)
