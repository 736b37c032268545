"""A manager's clock after a reboot."""

import pytest

from common.model.swarm_time import Boot, SwarmTime
from manager.cluster.clock.clocks import SETTING_SECONDS_MAX, SwarmClock
from manager.store.state import State
from manager.store.watch import Changed
from tests.support.fake_clock import FakeBootClock, HastyClock


@pytest.mark.parametrize(
    ("stored_boot", "seconds"), [("boot 1", 0), ("boot 0", SETTING_SECONDS_MAX)]
)
async def test_requests_wait_for_the_time_only_once(stored_boot, seconds):
    state, wall = State(), HastyClock()
    state.put(1, [Changed(None, SwarmTime(boots={"m": Boot(id=stored_boot, at=0)}))])
    clock = SwarmClock(state, "m", wall, FakeBootClock(wall))
    await clock.until_set()
    await clock.until_set()
    assert sum(wall.slept) == pytest.approx(seconds)
