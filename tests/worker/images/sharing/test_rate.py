"""How fast a node gives images to others."""

import asyncio

import pytest

from common.errors import InvalidInputError
from tests.support.fake_clock import FakeClock, HastyClock
from worker.images.sharing.rate import BURST_SECONDS, ShareRate, bytes_per_second

TEXTS = {"100MB": 10**8, "100 mb/s": 10**8, "5k": 5000, "2G": 2 * 10**9, "7": 7, "0": 0}


@pytest.mark.parametrize("text", TEXTS)
def test_a_rate_is_read(text: str) -> None:
    assert bytes_per_second(text) == TEXTS[text]


@pytest.mark.parametrize("text", ["", "fast", "-1", "0.5", "10MBit", "9" * 200])
def test_what_is_no_rate_is_refused(text: str) -> None:
    with pytest.raises(InvalidInputError, match="invalid share-rate"):
        bytes_per_second(text)


async def test_all_readers_together_get_the_rate() -> None:
    clock = FakeClock()
    rate, began, done = ShareRate(1000, clock), clock.monotonic(), []

    async def take(name: str) -> None:
        for _ in range(5):
            await rate.take(100)
            done.append(name)

    async with asyncio.TaskGroup() as group:
        for name in ("a", "b"):
            group.create_task(take(name))
        await clock.advance(0.55)
        assert abs(done.count("a") - done.count("b")) <= 1
        assert len(done) == 5 or len(done) == 6
        await clock.advance(1.0)

    assert len(done) == 10
    assert clock.monotonic() - began >= 1.0 - BURST_SECONDS


async def test_time_without_readers_is_not_saved_up() -> None:
    clock = HastyClock()
    rate = ShareRate(1000, clock)
    await clock.sleep(100.0)
    began = clock.monotonic()

    for _ in range(10):
        await rate.take(100)

    assert clock.monotonic() - began == pytest.approx(1.0 - BURST_SECONDS)


async def test_zero_is_no_limit() -> None:
    clock = HastyClock()

    await ShareRate(0, clock).take(10**12)

    assert clock.slept == []
