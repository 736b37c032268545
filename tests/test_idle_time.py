"""The clock of tests that have short timeouts and real sockets or threads."""

import asyncio
import time

import pytest

pytestmark = pytest.mark.usefixtures("idle_time")


async def test_a_stalled_process_or_thread_makes_no_timeout_expire():
    async with asyncio.timeout(0.01):
        time.sleep(0.03)  # noqa: ASYNC251 - the stall
        await asyncio.to_thread(time.sleep, 0.03)
        await asyncio.sleep(0.001)


async def test_a_timeout_expires_in_a_loop_that_is_idle_or_never_idle():
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(asyncio.Event().wait(), 0.01)

    async def spin():
        while True:
            await asyncio.sleep(0)

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(spin(), 0.01)
