"""``node forget``, with all control loops in virtual time. The disks of the simulated nodes judge."""

from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.node import NodeState
from common.model.service import Global
from common.model.volume import copy_id
from manager.data.recovery import forgetting
from manager.status.problems.survey import Survey
from manager.store.changes import Delete, Update
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.groups import group_of
from manager.volumes.move_checks import why_cannot_take_volumes
from manager.volumes.set_aside import name_after_move
from tests.manager.data.recovery.test_node_recovery import NEW, OLD
from tests.manager.data.recovery.test_node_recovery import site as site_with_backups
from tests.support.standby_site import FAILOVER, site


def plan_of(one, name="w1"):
    return forgetting.plan(one.state, forgetting.find_node(one.state, name))


async def forget(one, name="w1", plan=None):
    plan = plan or plan_of(one, name)
    for _ in range(forgetting.entry_count(plan)):
        if changes := forgetting.next_entry(one.state, plan, one.made.clock.now()):
            await one.world.store.propose(changes)
    await one.advance(3)
    return [f"{each.copy.name[:13]}@{each.copy.node_name}" for each in plan.copies]


async def fail_over(one, name="w1", *, returns=True):
    await one.lose(name)
    await one.advance(60)
    if returns:
        await one.set_state(name, NodeState.READY)
        await one.advance(20)


def names_on(one, host):
    return sorted(one.world.disks.of(one.ids[host]))


async def test_repeated_failovers_and_moves_leave_nothing():
    async with site(FAILOVER, others=("w2", "w3")) as one:
        await one.move("w3")
        await one.advance(70)
        for _ in range(3):
            (task,) = one.rows()
            await fail_over(one, task.partition("@")[2])
        rows = one.rows()
        assert any("-replaced-" in copy.name for copy in one.state.copies.values())
        for host in one.ids:
            await forget(one, host)
        current = next(iter(rows)).partition("@")[2]
        assert {host: names_on(one, host) for host in one.ids} == {
            host: ["data", "wal"] if host == current else [] for host in one.ids
        }
        assert (one.rows(), list(rows.values()), one.reasons()) == (rows, [OLD], {})


async def test_one_command_covers_what_its_failover_has_set_aside():
    async with site(FAILOVER) as one:
        await fail_over(one)
        await fail_over(one, "w2")
        survey = Survey(one.state, {}, one.made.clock.now(), has_quorum=True)
        list(survey.steps())
        [incident] = (each for each in survey.incidents if each.name == "w2")
        assert "which it keeps in volumes data-replaced-" in "; ".join(incident.reasons)
        assert await forget(one, "w2") == [
            "data-replaced@w1",
            "data@w2",
            "wal-replaced-@w1",
            "wal@w2",
        ]
        assert (names_on(one, "w1"), names_on(one, "w2")) == (["data", "wal"], [])
        assert (one.rows(), one.reasons(), await forget(one, "w2")) == ({"1@w1": OLD}, {}, [])


async def test_a_node_that_returns_deletes_only_once_the_current_copy_is_read():
    async with site(FAILOVER) as one:
        await one.made.write("b")
        await fail_over(one, returns=False)
        assert await forget(one) == ["data@w1", "wal@w1"]
        one.kill("w2")
        await one.set_state("w1", NodeState.READY)
        await one.advance(100)
        await one.lose("w2")
        await one.advance(100)
        assert one.on_disk("w1") == {"data": NEW[:2], "wal": NEW[2:]}
        one.dead.clear()
        one.world.disks.silent.clear()
        await one.set_state("w2", NodeState.READY)
        await one.advance(100)
        assert (names_on(one, "w1"), one.rows()) == ([], {"1@w2": OLD})


async def test_a_removed_host_that_joins_again_deletes_them():
    async with site(FAILOVER) as one:
        await fail_over(one, returns=False)
        disk = dict(one.world.disks.of(one.ids["w1"]))
        await one.world.remove_node(one.ids["w1"])
        assert await forget(one) == ["data@w1", "wal@w1"]
        assert "volume-failover" not in one.reasons()
        await one.join("w1")
        one.world.disks.of(one.ids["w1"]).update(disk)
        await one.world.poke_disks(one.ids["w1"])
        await one.advance(30)
        assert (names_on(one, "w1"), one.reasons()) == ([], {})


async def test_a_rollback_of_the_swarm_ends_the_decision():
    async with site(FAILOVER) as one:
        await fail_over(one, returns=False)
        await forget(one)
        cluster = replace(one.state.cluster(), rolled_back_at=one.made.clock.now())
        await one.world.store.propose([Update(object=cluster)])
        await one.set_state("w1", NodeState.READY)
        await one.advance(100)
        assert names_on(one, "w1") == ["data", "wal"]
        assert (await forget(one), names_on(one, "w1")) == (["data@w1", "wal@w1"], [])


async def test_data_that_services_wait_for_is_not_given_up():
    async with site(FAILOVER) as one:
        await one.lose()
        assert plan_of(one).warnings == (
            "this leaves volumes data and wal for `swarmctl node recover`",
        )
        assert await forget(one) == []
        await one.advance(60)
        confirmed = plan_of(one)
        await one.lose("w2")
        assert (await forget(one), await forget(one, "w2")) == ([], [])
        assert "the current copy on w2 is unavailable" in plan_of(one).warnings[0]
        with pytest.raises(ConflictError, match="have changed"):
            await forget(one, plan=confirmed)


async def test_a_copy_that_a_global_service_writes_to_stays():
    async with site(FAILOVER) as one:
        await fail_over(one, returns=False)
        await forget(one)
        await one.made.create("agent", "wal", mode=Global())
        await one.set_state("w1", NodeState.READY)
        await one.advance(30)
        assert names_on(one, "w1") == ["wal"]


async def test_the_last_copy_of_a_removed_volume_stays():
    async with site(FAILOVER) as one:
        await fail_over(one)
        await one.world.store.propose([Delete(table="service", id="db")])
        await one.advance(20)
        one.world.disks.remove(one.ids["w2"], "data")
        await one.world.poke_disks(one.ids["w2"])
        await one.advance(1)
        kept = {each.copy.name: each.why_kept for each in plan_of(one).copies}
        assert (kept["data"][:31], kept["wal"]) == ("the volume has no current copy,", "")
        await forget(one)
        assert "data" in names_on(one, "w1")


async def test_a_recovery_after_an_empty_start_is_given_up_with_its_backups():
    async with site_with_backups() as one:
        await one.back_up()
        await one.lose(removes=True)
        await one.made.write("c")
        assert await forget(one) == []
        assert await one.recover() == ""
        assert "can then expire" in plan_of(one).warnings[0]
        assert await forget(one) == ["data-replaced@w2", "data@w1", "wal-replaced-@w2", "wal@w1"]
        (backup,) = one.state.backups.values()
        assert [volume.is_given_up for volume in backup.volumes] == [True, True]
        assert (names_on(one, "w2"), one.rows(), one.problems()) == (
            ["data", "wal"],
            {"1@w2": OLD},
            {},
        )


async def test_a_move_keeps_the_copy_of_a_later_failover_and_another_node_does_not_cover_it():
    async with site(FAILOVER, others=("w2", "w3")) as found:
        await fail_over(found, returns=False)
        await found.advance(30)
        await fail_over(found, "w2")
        old, new = (found.state.volumes.copy("data", found.ids[name]) for name in ("w2", "w3"))
        group, state = group_of(found.state, new), State()
        renamed = replace(
            old, name=name_after_move(old), id=copy_id(name_after_move(old), old.node_id)
        )
        objects = [item for table in found.state.objects().values() for item in table]
        state.put(1, [Changed(None, item) for item in (*objects, renamed)])
        assert why_cannot_take_volumes(state, group, state.find_node("w2")) == ""
        planned = forgetting.plan(state, found.ids["w1"])
        assert {item.copy.node_name for item in planned.copies} == {"w1"}


async def test_a_failover_does_not_cover_the_lost_writes_that_an_earlier_move_has_kept():
    async with site(FAILOVER) as found:
        await fail_over(found)
        for host in ("w1", "w2"):
            await found.move(host)
            await found.advance(70)
        kept = {name for name in names_on(found, "w1") if "-replaced-" in name}
        await fail_over(found, "w2")
        await forget(found, "w2")
        assert kept
        assert kept <= set(names_on(found, "w1"))
        assert kept <= {item.copy.name for item in plan_of(found).copies}
