"""Local standbys, with all control loops in virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.node import Availability
from common.model.protection import Protection
from common.model.standby import StandbyProgress
from common.operation import OperationState
from common.services.disconnect import is_leased
from manager.cluster.reasons import Code
from manager.data.standbys.idle import removal_warnings
from manager.dispatcher.progress_reports import standby_updates
from manager.status.problems.drill.survival import survival
from manager.store.changes import Delete
from tests.manager.data.protection.test_protect import planned, promote, status
from tests.manager.data.standbys.test_failed_disks import set_lost
from tests.manager.data.standbys.test_one_instant import DB
from tests.manager.status.problems.test_incidents import survey_of
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site

LOCAL = Protection(failover_after_seconds=None, points_seconds=3600.0)
PINNED = "node.hostname==w1"


@asynccontextmanager
async def protected(others=(), protection=LOCAL, **service):
    async with site(SHOP, others, **service) as found:
        await protect(found.world, protection=protection)
        await found.advance(30)
        yield found


async def test_it_syncs_without_entries_and_is_healthy_but_does_not_survive_the_host():
    async with protected() as found:
        await promote(found, "w1")
        await found.made.write("b")
        await found.advance(80)  # the new row's restore point takes an entry
        [before] = found.state.standbys.values()
        await found.advance(60)
        [after] = found.state.standbys.values()
        assert (after.version, after.data_at > before.data_at) == (before.version, True)
        assert after.source.ended_id == after.target.ended_id != ""
        assert found.standbys() == {"w1": found.rows()["1@w1"]}
        assert (found.reasons(), found.deploy_warnings()) == ({}, ())
        assert status(found).state is OperationState.SUCCEEDED
        answer = survival(found.state, "shop", (), found.made.clock.now())
        assert (answer.result, answer.faults) == ("no", ())
        assert [why.code for why in answer.reasons] == [Code.LOCAL_STANDBY]
        notes = " ".join(planned(found, LOCAL)["Notes"])
        for text in ("not survive the host", "twice", "for 1h", "deleted data", "Backups:   none"):
            assert text in notes


@pytest.mark.parametrize(
    ("changes", "hint"),
    [
        ({"failover_after_seconds": 0.0}, "--failover-after never shop"),
        ({"points_seconds": 0.0}, "--off"),
    ],
)
async def test_one_host_needs_restore_points_and_no_failover(changes, hint):
    wanted = replace(LOCAL, **changes)
    async with protected(protection=wanted) as found:
        with pytest.raises(ConflictError, match="only one host") as caught:
            planned(found, wanted)
        assert (hint in caught.value.hint, found.standbys()) == (True, {})


async def test_it_stays_until_a_second_node_has_the_data_and_gives_no_lease():
    async with protected() as found:
        await found.join("w2")
        found.agents.full.add(found.ids["w2"])
        await found.advance(60)
        assert found.standbys() == {"w1": DB}
        assert "no space left" in found.reasons()["standby-local"]
        assert status(found).state is OperationState.RUNNING
        assert not any(map(is_leased, found.state.tasks.values()))
        found.agents.full.clear()
        await found.advance(120)
        assert (found.standbys(), found.kept("w1"), found.reasons()) == ({"w2": DB}, [], {})


async def test_a_node_that_is_down_gets_no_local_substitute_until_it_is_removed():
    async with protected(("w2",)) as found:
        await found.lose("w2")
        await found.advance(120)
        assert [standby.is_local for standby in found.state.standbys.values()] == [False]
        await found.lose("w2", removes=True)
        await found.advance(30)
        assert found.standbys() == {"w1": DB}


async def test_it_outlasts_an_unsuitable_node_a_new_volume_and_a_drain():
    async with protected(on=PINNED) as found:
        [key] = found.state.standbys
        await found.join("w2")
        await found.made.create("app", "files", labels=SHOP, on=PINNED)
        await found.advance(30)
        assert found.reasons() == {}
        assert [note.kind for note in survey_of(found).notes] == ["standby-local"]
        assert "does not survive" in " ".join(planned(found, LOCAL)["Notes"])
        await found.change_node("w1", availability=Availability.DRAIN)
        await found.advance(60)
        assert found.state.standbys[key].names == ("data", "files", "wal")


async def test_it_does_not_satisfy_a_protection_with_a_failover():
    async with protected(on=PINNED) as found:
        await found.join("w2")
        await protect(found.world, protection=replace(LOCAL, failover_after_seconds=0.0))
        await found.advance(30)
        assert not any(map(is_leased, found.state.tasks.values()))
        assert "standby-missing" in found.reasons()
        await set_lost(found)
        await found.advance(120)
        assert not found.state.recoveries


@pytest.mark.parametrize("lose", [set_lost, lambda found: found.lose()])
async def test_no_recovery_counts_on_it(lose):
    async with protected() as found:
        await lose(found)
        await found.join("w2")
        await found.advance(60)
        with pytest.raises(ConflictError, match="no backup or other copy"):
            found.plan()
        assert "down too" not in str(found.reasons())
        assert found.standbys() == {"w1": DB}


async def test_it_is_kept_as_a_volume_once_the_user_removes_one_that_has_disappeared():
    async with protected() as found:
        await set_lost(found, failure="")
        await found.advance(30)
        assert "keeps its local standby" in str(found.reasons())
        found.world.disks.remove(found.ids["w1"], "data")
        await found.world.poke_disks(found.ids["w1"])
        await found.advance(90)
        assert "a data 1" in found.kept("w1")


async def test_without_a_service_the_advice_ends_it_and_keeps_the_volumes():
    async with protected() as found:
        version = found.state.services["db"].version
        await found.world.store.propose([Delete(table="service", id="db", basis=version)])
        await found.advance(30)
        [warning] = removal_warnings(found.state, "db")
        assert "`swarmctl stack protect --off shop` ends it" in warning
        await protect(found.world, protection=None)
        await found.advance(60)
        assert (len(found.state.standbys), sorted(found.on_disk("w1"))) == (0, ["data", "wal"])


@pytest.mark.parametrize("others", [(), ("w2",)])
async def test_no_other_node_can_report_for_the_source(others):
    async with protected(others) as found:
        forged = dict.fromkeys(found.state.standbys, StandbyProgress(ended_id="x", error="forged"))
        assert forged
        assert standby_updates(found.state, found.ids.get("w2", "w2"), {}, forged) == []
