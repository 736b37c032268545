"""The old copies of failovers, with all control loops in virtual time."""

import pytest

from common.model.node import NodeState
from manager.status.problems.volumes import failover_problems
from manager.volumes import upkeep
from manager.volumes.histories import history_id
from manager.volumes.inventory import Inventory, OnNode
from tests.manager.data.protection.test_protect import downgrade
from tests.manager.data.standbys.test_planned_stops import scale
from tests.manager.status.problems.test_incidents import shown, survey_of
from tests.support.standby_site import FAILOVER, site

WEEK = 400


@pytest.fixture(autouse=True)
def short_week(monkeypatch):
    monkeypatch.setattr(upkeep, "STALE_SECONDS", WEEK)


async def fail_over(found, host, *, loses):
    """The host returns, and gets the new standby."""
    await found.made.write(host)
    if not loses:
        await scale(found, 0)
        await found.advance(10)
    await found.lose(host)
    await scale(found, 1)
    await found.advance(90)
    await found.set_state(host, NodeState.READY)
    await found.advance(90)
    assert [*found.standbys()] == [host]


@pytest.mark.parametrize(
    "obstacle", [None, "loss", "later write", "unreadable successor", "older node"]
)
async def test_only_a_confirmed_copy_without_lost_writes_expires(obstacle):
    async with site(FAILOVER) as found:
        await fail_over(found, "w1", loses=obstacle == "loss")
        old, new = (found.world.disks.of(found.ids[host])["data"] for host in ("w1", "w2"))
        new.is_unreadable = obstacle == "unreadable successor"
        if obstacle == "later write":
            old.changed_at = found.made.clock.now() - 170
        if obstacle == "older node":
            await downgrade(found, "w1", "pairs")
        assert "data" in found.on_disk("w1")
        await found.advance(WEEK)
        assert ("data" in found.on_disk("w1")) == bool(obstacle)
        reports = str([incident.advice for incident in survey_of(found).incidents])
        assert ("does not expire" in reports) == (
            obstacle in ("later write", "unreadable successor")
        )


async def test_later_failovers_neither_hide_nor_delete_an_earlier_loss():
    async with site(FAILOVER) as found:
        await fail_over(found, "w1", loses=True)
        lost = found.on_disk("w1")["data"]
        for host in ("w2", "w1"):
            await fail_over(found, host, loses=False)
            incident, _ = shown(found)
            assert incident.reasons[0].startswith("an earlier failover gave up at most")
        await found.advance(WEEK)
        assert sorted(found.on_disk("w2")) == ["data", "wal"]
        assert [rows for name, rows in found.on_disk("w1").items() if name.startswith("data")] == [
            lost
        ]
        reports = [problem.reasons[0][:18] for problem in failover_problems(found.state, {"db"})]
        assert reports == ["it gave up at most"] * 2


@pytest.mark.parametrize("loses", [False, True])
async def test_only_a_copy_without_lost_writes_is_a_source_for_a_recovery(loses):
    async with site(FAILOVER) as found:
        await fail_over(found, "w1", loses=loses)
        current = found.state.volumes.copy("data", found.ids["w2"])
        sources = Inventory(found.state).of("data").sources(history_id(current))
        hosts = [source.copy.node_name for source in sources if isinstance(source, OnNode)]
        assert hosts == ([] if loses else ["w1"])
