"""How often a protected service is synced, and how soon it fails over."""

from dataclasses import replace
from itertools import pairwise

import pytest

from manager.data.standbys.syncs import advance
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site


@pytest.mark.parametrize(("frozen_seconds", "interval"), [(0.5, 10), (1.0, 20)])
async def test_freezes_may_take_five_percent_of_the_time(frozen_seconds, interval):
    async with site(SHOP) as one:
        one.agents.frozen_seconds = frozen_seconds
        await protect(one.world)
        await one.advance(220)
        intervals = [round(b - a) for a, b in pairwise(one.agents.freezes)]
        assert intervals[-2:] == [interval, interval]
        assert ("standby-slow" in one.reasons()) == (interval > 10)


async def test_a_database_that_was_protected_while_it_ran_fails_over_after_the_short_fence():
    async with site(SHOP) as one:
        tasks = set(one.state.tasks)
        await protect(one.world)
        await one.advance(15)
        assert set(one.state.tasks) == tasks
        await one.lose()
        await one.advance(25)
        assert one.rows() == {}
        await one.advance(5)
        assert list(one.rows()) == ["1@w2"], one.reasons()


async def test_a_failed_sync_is_retried_within_the_interval():
    async with site(SHOP) as one:
        await protect(one.world)
        await one.advance(30)
        [standby], now = one.state.standbys.values(), one.made.clock.now()
        failed = replace(standby, failures=9, sync_id="", started_at=now, ended_at=now)
        assert advance(one.state, failed, now, one.made.new_id).look_again_at <= now + 10
