"""Takes a manager's local snapshots at regular intervals, and reports failures."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from cli.swarmd.node.autolock import NodeKeys, finish_in_thread
from common.encoding.saved_cluster import SavedHead, pack_saved
from common.system.clock import Clock
from manager.store.store import Store

FIRST_SECONDS: Final = 300.0
"""The least time from a manager's start to a snapshot: it has to catch up with the log first."""
RETRY_SECONDS: Final = 60.0
CHECK_SECONDS: Final = 600.0
"""The longest sleep: a sleep does not count the time in suspend."""
log = logging.getLogger("swarmd.node")


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotSchedule:
    """How often a manager takes local snapshots, and how many it keeps."""

    interval_seconds: float = 0.0
    """0: never."""
    kept: int = 1


async def take_snapshots(
    store: Store,
    keys: NodeKeys,
    schedule: SnapshotSchedule,
    report: Callable[[str], None],
    clock: Clock,
) -> None:
    """Runs until cancelled. The interval counts from the newest snapshot on disk, so restarts do not reset it.

    ``report`` gets the reason of a failure, and "" once it is over.
    """
    interval = schedule.interval_seconds
    if not interval:
        return
    wait, due_at = min(FIRST_SECONDS, interval), None
    try:
        while True:
            await clock.sleep(wait)
            try:
                ages = await _ages(keys)
                newest = min(ages, key=lambda time: (ages[time], -time), default=0.0)
                if due_at is None:  # only the wall clock knows how long the host was off
                    age = clock.now() - newest
                    due_at = clock.monotonic() + (interval - age if age >= 0 else 0.0)
                if clock.monotonic() >= due_at or ages.get(newest, interval) >= interval:
                    await take_snapshot(store, keys, schedule.kept, clock.now())
                    due_at = clock.monotonic() + interval
                wait = min(due_at - clock.monotonic(), CHECK_SECONDS)
            except Exception as error:
                reason = error.strerror if isinstance(error, OSError) else None
                fault = f"cannot write to {keys.snapshots.path}: {reason or error}"
                log.error("local snapshot failed: %s", fault, exc_info=not reason)  # noqa: TRY400
                report(fault)
                wait = min(RETRY_SECONDS, interval)
            else:
                report("")
    finally:
        report("")


async def take_snapshot(store: Store, keys: NodeKeys, kept: int, now: float) -> None:
    """Writes this manager's state, then removes the oldest snapshots. Does nothing before it has received a state.

    Raises:
        OSError: the disk failed; no earlier snapshot is lost.
    """
    ages, state = await _ages(keys), store.state
    if (cluster := state.cluster()) is None:
        return
    head = SavedHead(cluster_id=cluster.id, index=state.index, saved_at=now, objects=state.counts())
    await finish_in_thread(
        partial(_write, keys, kept, ages, now, pack_saved(head, store.snapshot()))
    )


async def _ages(keys: NodeKeys) -> dict[float, float]:
    return await keys.snapshots.ages.track(await asyncio.to_thread(keys.snapshots.times))


def _write(
    keys: NodeKeys, kept: int, ages: Mapping[float, float], now: float, pieces: Iterable[bytes]
) -> None:
    try:
        staged = keys.snapshots.stage(now, pieces)
        keys.publish_snapshot(staged)
    finally:
        with suppress(OSError):  # the first error is the one to report
            keys.snapshots.discard_staged()
    keys.snapshots.trim(kept, ages)
    log.info("took a local snapshot", extra={"snapshot": staged.name})
