"""A standby that may be the last copy is never deleted, and no advice leads to its loss."""

import re

import pytest

from common.errors import ConflictError
from common.model.engine_json import rfc3339
from common.model.node import Availability, NodeState
from common.model.volume import StaleReason
from manager.api.volumes import forget_on_removed_node
from manager.data.recovery import forgetting
from manager.data.recovery.giving_up import give_up
from manager.data.recovery.plan import recovery_of
from manager.status.progress.kind import Query
from manager.status.progress.recoveries import recovery_status
from manager.store.changes import Delete
from manager.store.snapshot import unpack_snapshot
from manager.volumes.histories import history_id
from manager.volumes.warnings import abandonment_warnings
from tests.manager.data.recovery.test_node_recovery import NEW, OLD
from tests.support.fake_disks import FakeVolume
from tests.support.standby_site import FAILOVER, STANDBY, site


def forget(one, host="w1"):
    return give_up(one.state, "data", history_id(one.state.volumes.copy("data", one.ids[host])))


def summary(one):
    key = recovery_of(one.state, one.ids["w1"]).id
    return recovery_status(one.state, Query(key, 0.0), one.made.clock.now()).reason


async def test_after_the_removal_of_the_source_only_a_recovery_is_advised():
    async with site() as one:
        await one.move("w2")
        await one.made.write("b")
        await one.advance(70)
        await one.lose("w2", removes=True)
        ((kind, reason),) = one.reasons().items()
        assert kind == "volume-lost"
        assert reason.startswith("`swarmctl node recover w2` restores it from the standby on w1")
        with pytest.raises(ConflictError, match="db waits for volume data of node w2") as refusal:
            forget(one, "w2")
        assert "swarmctl node recover w2" in refusal.value.hint
        with pytest.raises(ConflictError, match="db waits for volume data of node w2"):
            await forget_on_removed_node(one.world.store, "data", "w2")
        warnings = abandonment_warnings(one.state, one.state.find_node("w1"), 0.0)
        assert "the standby of data and wal on w1 may be the last copy" in warnings
        assert (await one.recover("w2"), one.rows()) == ("", {"1@w1": NEW})


async def test_without_a_service_the_standby_is_the_last_copy_and_outlasts_volume_forget():
    async with site() as one:
        await one.move("w2")
        await one.made.write("b")
        await one.advance(70)
        await one.lose("w2", removes=True)
        await one.world.store.propose([Delete(table="service", id="db")])
        await one.advance(30)
        assert one.reasons()["volume-last-copy"].startswith("the standby on w1")
        changes, warnings = forget(one, "w2")
        assert "its standby stays on w1 as volume data-standby-DATE-TIME" in str(warnings)
        await one.world.store.propose(changes)
        await one.advance(1)
        assert one.kept("w1") == NEW
        await one.lose("w1")
        warnings = abandonment_warnings(one.state, one.state.find_node("w1"), 0.0)
        assert any("data-standby-" in text and "nowhere else" in text for text in warnings)


async def test_a_plan_names_the_old_copies_of_failovers_with_their_times_and_the_newest_first():
    async with site(FAILOVER, ("w2", "w3")) as one:
        expected = []
        for host in ("w1", "w2"):
            at = rfc3339(one.made.clock.now())[:19]
            expected.insert(0, f"(as of {at}Z): `swarmctl volume use data {host}`")
            await one.lose(host)
            await one.advance(100)
        await one.lose("w3")
        for host in ("w1", "w2"):
            await one.set_state(host, NodeState.READY)
        await one.join("w4")
        warnings = one.plan("w3", empty={"data", "wal"}).warnings
        assert re.findall(r"\(as of .* use data w.`", "\n".join(warnings)) == expected


async def test_a_standby_that_was_passed_over_becomes_volumes_that_no_prune_removes():
    async with site(others=("w2", "w3")) as one:
        await one.back_up()
        await one.made.write("b")
        await one.advance(70)
        await one.lose()
        await one.lose("w2")
        assert "its node w2 is down too" in one.plan().warnings[0]
        assert await one.recover() == ""
        await one.world.change_spec("db", labels={})
        assert one.reasons()["volume-last-copy"].startswith("the standby on w2")
        await one.set_state("w2", NodeState.READY)
        assert (one.rows(), one.standbys(), one.kept("w2")) == ({"1@w3": OLD}, {}, NEW)
        assert one.reasons()["volume-last-copy"].startswith("the copy on w2")
        for copy in list(one.state.volumes.on_node(one.ids["w2"])):
            assert one.world.disks.assigned[copy.node_id].stale(copy.name)
            await one.world.store.propose(give_up(one.state, copy.name, history_id(copy))[0])
        assert one.reasons() == {}


async def test_a_volume_that_a_recovery_leaves_out_is_kept():
    async with site() as one:
        await one.lose()
        assert await one.recover(empty=("wal",)) == ""
        assert (one.rows(), one.kept("w2")) == ({"1@w2": OLD[:1]}, OLD[1:])


async def test_a_standby_outlasts_the_empty_volume_that_replaces_a_missing_one():
    async with site() as one:
        one.world.disks.install(one.ids["w1"], "data", FakeVolume(created_at=one.made.clock.now()))
        await one.world.poke_disks(one.ids["w1"])
        await one.advance(30)
        assert (one.kept("w2"), one.standbys()) == (OLD, {"w2": OLD[1:]})


async def test_a_standby_that_a_rollback_has_forgotten_becomes_volumes():
    async with site({}) as one:
        saved = unpack_snapshot(one.world.store.snapshot()).state
        await one.world.change_spec("db", labels=STANDBY)
        await one.advance(20)
        await one.world.roll_back(saved, has_log=False)
        await one.lose()
        await one.set_state("w2", NodeState.READY)
        copies = one.state.volumes.on_node(one.ids["w2"])
        assert [copy.stale.reason for copy in copies] == [StaleReason.STANDBY] * 2
        assert one.kept("w2") == OLD


async def test_after_a_rollback_a_standby_may_be_newer_than_its_record():
    async with site(others=("w2", "w3")) as one:
        saved = unpack_snapshot(one.world.store.snapshot()).state
        await one.made.write("b")
        await one.advance(70)
        await one.world.roll_back(saved, has_log=False)
        await one.lose()
        await one.back_up()
        for host in ("w2", "w3"):
            await one.set_state(host, NodeState.READY)
        assert await one.recover(to="w3") == ""
        assert one.kept("w2") == NEW


@pytest.mark.parametrize("is_removed", [False, True])
async def test_the_order_to_delete_a_standby_waits_for_its_node(is_removed):
    async with site() as one:
        await one.lose("w2")
        await one.world.change_spec("db", labels={})
        await one.advance(100)
        assert [each.is_deleting for each in one.state.standbys.values()] == [True]
        assert one.reasons() == {}
        if is_removed:
            await one.world.remove_node(one.ids["w2"])
        else:
            await one.world.change_node(one.ids["w2"], state=NodeState.READY)
        await one.advance(1)
        assert (len(one.state.standbys), one.on_disk("w2")) == (0, {})
        assert bool(one.agents.stored[one.ids["w2"]]) == is_removed


async def test_a_node_that_was_away_keeps_what_has_become_the_last_copy():
    async with site() as one:
        await one.lose("w2")
        await one.world.change_spec("db", labels={})
        await one.advance(20)
        await one.lose()
        await one.set_state("w2", NodeState.READY)
        assert (len(one.state.standbys), one.kept("w2")) == (0, OLD)


async def test_a_node_that_was_away_deletes_what_a_failover_has_continued():
    async with site(FAILOVER, ("w2", "w3")) as one:
        await one.lose("w2")
        await one.advance(20)
        await one.lose()
        await one.advance(60)
        await one.set_state("w2", NodeState.READY)
        await one.advance(20)
        assert (one.rows(), one.standbys(), one.kept("w2")) == ({"1@w3": OLD}, {"w2": OLD}, [])
        assert len(one.agents.stored[one.ids["w2"]]) == 1


async def test_a_first_sync_that_was_never_reported_outlasts_an_empty_recovery():
    async with site({}) as one:
        await one.world.change_spec("db", labels=STANDBY)
        while not one.agents.stored[one.ids["w2"]]:
            await one.advance(0.2)
        await one.lose()
        assert (one.standbys(), await one.recover(empty=("data", "wal"))) == ({}, "")
        assert one.kept("w2") == OLD


async def test_a_name_alone_does_not_make_a_volume_a_standby():
    async with site({}) as one:
        name = "pg-standby-20260301-120000"
        one.world.disks.install(one.ids["w2"], name, FakeVolume(created_at=1.0, rows=["x"]))
        await one.world.poke_disks(one.ids["w2"])
        await one.advance(1)
        assert one.state.volumes.copy(name, one.ids["w2"]).stale is None


async def test_the_removal_of_a_recovered_node_is_advised_only_after_its_data():
    async with site(FAILOVER, others=()) as one:
        await one.made.create("files", "uploads", labels=STANDBY)
        await one.join("w2")
        await one.advance(20)
        await one.lose()
        await one.advance(60)
        assert summary(one).endswith("Keep the node: volume uploads must still be recovered.")
        assert await one.recover() == ""
        assert "only copy of writes to volumes data and wal. Keep the node until" in summary(one)


async def test_a_failover_names_only_the_copy_with_the_lost_writes():
    async with site(FAILOVER, ("w2", "w3")) as one:
        await one.move("w2")
        await one.change_node("w1", availability=Availability.DRAIN)
        await one.advance(70)
        await one.lose("w2")
        await one.advance(70)
        assert one.rows() == {"1@w3": OLD}
        assert "the old copy on w2 has them" in one.reasons()["volume-failover"]
        assert "export --node w2 wal >FILE`" in one.reasons()["volume-failover"]
        assert "volume-last-copy" not in one.reasons()


@pytest.mark.parametrize("source", ["standby", "backup"])
async def test_a_forgotten_copy_stays_forgotten_when_a_recovery_sets_it_aside(source):
    async def recover_and_forget(host):
        if source == "backup":
            await one.back_up()
        await one.lose(host)
        assert await one.recover(host) == ""
        await one.set_state(host, NodeState.READY)
        for name in ("data", "wal"):
            key = history_id(one.state.volumes.copy(name, one.ids[host]))
            await one.world.store.propose(give_up(one.state, name, key)[0])
        await one.advance(70)

    async with site(STANDBY if source == "standby" else {}) as one:
        await recover_and_forget("w1")
        await recover_and_forget("w2")
        assert sum("-replaced-" in name for name in one.on_disk("w1")) == 2
        assert (one.rows(), one.reasons()) == ({"1@w1": OLD}, {})


async def test_a_recovery_names_the_command_that_deletes_the_old_copies():
    async with site() as one:
        await one.lose()
        await one.recover()
        assert summary(one).endswith("`swarmctl node forget w1` deletes its old copies.")
        contents = {each.content for each in forgetting.plan(one.state, one.ids["w1"]).copies}
        assert contents == {"data with the writes that a recovery lost"}
