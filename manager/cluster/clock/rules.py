"""Decides how the record of swarm time follows the clocks of the nodes. Pure.

A leader's own boot never changes while it leads, so its time never steps. Other managers take the time from it, and
continue it when they lead. A wall clock changes the calendar only if most managers agree, and never swarm time.
"""

import heapq
import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final

from common.model.swarm_time import Boot, ClockReading, Period, SwarmTime

TOLERANCE_SECONDS: Final = 2.0
"""Clocks that differ by less count as equal: a message may have taken that long."""
READINGS_KEPT: Final = 12
"""Of each node. The one with the shortest delay counts."""
READINGS_MIN: Final = 3
FIRST_DELAY_SECONDS_MAX: Final = 10.0
"""With fewer readings, a clock that seems to be behind by less than this is taken for a slow message."""
PERIODS_MAX: Final = 64
SKEWS_MAX: Final = 256
_READING_SECONDS_MAX: Final = 2.0**36
_BOOT_ID_CHARS_MAX: Final = 64
_GAP_SECONDS_MIN: Final = 0.001


@dataclass(frozen=True, slots=True)
class NodeClock:
    """When a node has booted: by its own wall clock, and in swarm time plus the delay of each of its last readings."""

    boot_id: str
    by_wall: float
    by_leader: tuple[float, ...]

    def skew(self, offset: float) -> float:
        """How far its wall clock is ahead of the calendar; 0.0 if they count as equal."""
        skew = self.by_wall - min(self.by_leader) - offset
        is_new = len(self.by_leader) < READINGS_MIN
        behind_max = FIRST_DELAY_SECONDS_MAX if is_new else TOLERANCE_SECONDS
        return 0.0 if -behind_max < skew < TOLERANCE_SECONDS else skew


def with_reading(known: NodeClock | None, reading: ClockReading, now: float) -> NodeClock | None:
    """Adds a reading that has just arrived, unless it is absurd."""
    seconds = reading.boot_seconds, reading.wall_seconds
    is_valid = all(0 <= value < _READING_SECONDS_MAX for value in seconds)
    if not is_valid or len(reading.boot_id) > _BOOT_ID_CHARS_MAX:
        return known
    earlier = known.by_leader if known and known.boot_id == reading.boot_id else ()
    return NodeClock(
        reading.boot_id,
        reading.wall_seconds - reading.boot_seconds,
        (*earlier, now - reading.boot_seconds)[-READINGS_KEPT:],
    )


def continued(time: SwarmTime, leader_id: str, own: ClockReading, written_at: float) -> SwarmTime:
    """The record with which a leader begins; ``written_at`` is the latest stored timestamp.

    There is a gap if its host has rebooted, or has been paused so that its boot clock has missed some time.
    """
    boot = time.boots.get(leader_id)
    earliest = written_at - 2 * TOLERANCE_SECONDS  # two managers may be off in opposite directions
    if boot and boot.id == own.boot_id and boot.at + own.boot_seconds >= earliest:
        return time
    estimate = own.wall_seconds - time.offset_of(leader_id)
    now = max(estimate, written_at + _GAP_SECONDS_MIN)
    period = Period(began_at=now, offset_seconds=time.offset_seconds, gap_seconds=now - written_at)
    return replace(
        time,
        periods=(*time.periods, period)[-PERIODS_MAX:] if time.version else (Period(began_at=now),),
        # The other managers' boots are not comparable with this estimate.
        boots={key: Boot(id="", at=0.0) for key in time.boots}
        | {leader_id: Boot(id=own.boot_id, at=now - own.boot_seconds)},
    )


def with_calendar(
    time: SwarmTime, clocks: Mapping[str, NodeClock], manager_ids: Collection[str], now: float
) -> SwarmTime:
    """Moves the calendar as far as a majority of the managers agrees. One that is silent votes against."""
    offset = time.offset_seconds
    skews = sorted(clocks[key].skew(offset) if key in clocks else 0.0 for key in manager_ids)
    low, high = skews[(len(skews) - 1) // 2], skews[len(skews) // 2]
    if not (step := max(low, 0.0) + min(high, 0.0)):
        return time
    # With a binary fraction, the instants of schedules convert in both directions without rounding.
    new = (
        0.0 if abs(offset + step) < TOLERANCE_SECONDS / 2 else round((offset + step) * 1024) / 1024
    )
    periods = *time.periods, Period(began_at=now, offset_seconds=new)
    return replace(time, periods=periods[-PERIODS_MAX:], skews={})


def with_boots(time: SwarmTime, followers: Mapping[str, NodeClock]) -> SwarmTime:
    """Gives the time to managers that have none, or have drifted."""
    boots = dict(time.boots)
    for key, clock in followers.items():
        # A right wall clock is more exact than a message.
        is_right = not clock.skew(time.offset_seconds)
        at = clock.by_wall - time.offset_seconds if is_right else min(clock.by_leader)
        old = boots.get(key)
        error = old.at - at if old and old.id == clock.boot_id else math.inf
        # A delay only ever makes the stored boot seem too early.
        is_behind = error < -TOLERANCE_SECONDS and len(clock.by_leader) == READINGS_KEPT
        if error > TOLERANCE_SECONDS or is_behind:
            boots[key] = Boot(id=clock.boot_id, at=at)
    return replace(time, boots=boots)


def with_skews(time: SwarmTime, clocks: Mapping[str, NodeClock]) -> SwarmTime:
    """Records the wall clocks that are furthest off. The margins keep varying delays from causing writes."""
    skews = dict(time.skews)
    for key, clock in clocks.items():
        skew = clock.skew(time.offset_seconds)
        margin = TOLERANCE_SECONDS if key in skews else 2 * TOLERANCE_SECONDS
        if not skew:
            skews.pop(key, None)
        elif abs(skew - skews.get(key, 0.0)) > margin:
            skews[key] = float(round(skew))
    largest = heapq.nlargest(SKEWS_MAX, skews.items(), lambda item: (abs(item[1]), item[0]))
    return replace(time, skews=dict(largest))
