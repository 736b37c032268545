"""The allowance that follows from the delays of an event loop."""

import asyncio
import math

import pytest

from common.system.lag import ALLOWANCE_SECONDS_MAX, Lag, bounded_allowance
from tests.support.fake_clock import FakeClock

CASES = {  # (seconds on time, then seconds late) …: allowance
    "ordinary delays": ([(0.2, 0.09)] * 100, 0.0),
    "one long suspension": ([(0.2, 3600.0)], 0.0),
    "suspensions that are seconds apart": ([(3.0, 5.0)] * 20, 0.0),
    "each stall in a row at most doubles the lag": ([(0.0, 2.0)] * 4, 7.0),
    "it settles at ten times the excess": ([(0.1, 0.5)] * 20, 4.0),
    "it is bounded": ([(0.0, 60.0)] * 100, ALLOWANCE_SECONDS_MAX),
    "it outlasts a short calm": ([(0.1, 0.5)] * 20 + [(5.0, 0.0)], 1.5),
    "the largest is gone within half a minute": ([(0.0, 60.0)] * 100 + [(1.0, 0.0)] * 30, 0.0),
}


@pytest.mark.parametrize("case", CASES)
def test_allowance(case: str) -> None:
    delays, expected = CASES[case]
    lag, now = Lag(), 0.0
    for on_time, late in delays:
        due = now + on_time
        now = due + late
        lag.note(due, now)
    assert lag.allowance_seconds == pytest.approx(expected)


def test_a_stall_that_delays_many_timers_counts_once() -> None:
    lag = Lag()
    for number in range(10):
        lag.note(float(number), 60.0 + number / 1000)
    assert lag.allowance_seconds == 0.0


@pytest.mark.parametrize(
    ("sent", "used"), [(2.5, 2.5), (-1.0, 0.0), (math.nan, 0.0), (math.inf, ALLOWANCE_SECONDS_MAX)]
)
def test_a_peer_cannot_ask_for_any_allowance(sent: float, used: float) -> None:
    assert bounded_allowance(sent) == used


async def test_a_timer_measures_the_lag_and_its_end() -> None:
    clock, lag = FakeClock(), Lag()
    async with asyncio.TaskGroup() as group:
        measuring = group.create_task(lag.measure(clock))
        await clock.advance(0.9)
        for _ in range(20):
            clock.skip(0.6)
            await clock.advance(0.0)
        assert lag.allowance_seconds == pytest.approx(4.0)
        await clock.advance(11.0)
        assert lag.allowance_seconds == 0.0
        measuring.cancel()


async def test_the_allowance_ends_with_the_measuring() -> None:
    clock, lag = FakeClock(), Lag()
    async with asyncio.TaskGroup() as group:
        measuring = group.create_task(lag.measure(clock))
        await clock.advance(0.9)
        for _ in range(5):
            clock.skip(0.6)
            await clock.advance(0.0)
        assert lag.allowance_seconds > 0.0
        measuring.cancel()

    assert lag.allowance_seconds == 0.0
