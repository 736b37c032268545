"""The old copies of failovers, with all control loops in virtual time."""

import pytest

from common.model.node import NodeState
from common.model.volume import Comparison, copy_id
from manager.dispatcher.volume_reports import comparison_updates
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
    monkeypatch.setattr(upkeep, "RECHECK_SECONDS", 60)


async def fail_over(found, host, *, loses, meanwhile=lambda _: None):
    """The host returns, and gets the new standby."""
    await found.made.write(host)
    if not loses:
        await scale(found, 0)
        await found.advance(10)
    await found.lose(host)
    await scale(found, 1)
    await found.advance(90)
    meanwhile(found.world.disks.of(found.ids[host])["data"])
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


def miss_write(volume):
    volume.rows.append("missed")


def break_disk(volume):
    volume.is_unreadable = True


async def test_a_copy_that_differs_is_a_problem_at_once_and_outlasts_later_failovers():
    def problems():
        listed = failover_problems(found.state, {"db"})
        return [(problem.kind, problem.name[:13]) for problem in listed if not problem.is_note]

    async with site(FAILOVER) as found:
        await fail_over(found, "w1", loses=False, meanwhile=miss_write)
        assert problems() == [("volume-differs", "data")]
        assert "lost no writes" not in str([item.reasons for item in survey_of(found).incidents])
        await fail_over(found, "w2", loses=False)
        await found.advance(WEEK)
        assert problems() == [("volume-differs", "data-replaced")]
        assert sum("missed" in rows for rows in found.on_disk("w1").values()) == 1


async def test_a_copy_stays_until_its_own_node_has_compared_it_even_under_another_name():
    async with site(FAILOVER) as found:
        await fail_over(found, "w1", loses=False, meanwhile=break_disk)
        await found.advance(WEEK)
        assert sorted(found.on_disk("w1")) == ["data"]
        assert "until its node has compared it" in str(shown(found)[0].advice)
        claimed = {copy_id("data", key): Comparison.EQUAL for key in found.ids.values()}
        assert not comparison_updates(found.state, found.ids["w2"], claimed)
        await fail_over(found, "w2", loses=False)  # the copy that this sets aside is readable
        assert sorted(found.on_disk("w1")) == ["data", "wal"]


async def test_a_copy_stays_if_an_older_target_has_reported_no_digest():
    async with site(FAILOVER) as found:
        await downgrade(found, "w2", "pairs")
        await fail_over(found, "w1", loses=False)
        await found.advance(WEEK)
        assert sorted(found.on_disk("w1")) == ["data", "wal"]
        assert "no digest" in str(shown(found)[0].advice)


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
