"""Takes a manager's local snapshots at regular intervals, and reports failures."""

import asyncio
import logging
from collections.abc import Callable, Iterable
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
"""The longest sleep: the wall clock may jump, as after a suspend."""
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
    wait = min(FIRST_SECONDS, interval)
    try:
        while True:
            await clock.sleep(wait)
            try:
                age = clock.now() - await asyncio.to_thread(keys.snapshots.newest_time)
                # A snapshot from the future must not suspend the schedule.
                if not 0 <= age < interval:
                    await take_snapshot(store, keys, schedule.kept, clock.now())
                    wait = interval if age < 0 else min(interval, CHECK_SECONDS)
                else:
                    wait = min(interval - age, CHECK_SECONDS)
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
    state = store.state
    if (cluster := state.cluster()) is None:
        return
    head = SavedHead(cluster_id=cluster.id, index=state.index, saved_at=now, objects=state.counts())
    await finish_in_thread(partial(_write, keys, kept, now, pack_saved(head, store.snapshot())))


def _write(keys: NodeKeys, kept: int, now: float, pieces: Iterable[bytes]) -> None:
    try:
        staged = keys.snapshots.stage(now, pieces)
        keys.publish_snapshot(staged)
    finally:
        with suppress(OSError):  # the first error is the one to report
            keys.snapshots.discard_staged()
    keys.snapshots.trim(kept, staged.name)
    log.info("took a local snapshot", extra={"snapshot": staged.name})
