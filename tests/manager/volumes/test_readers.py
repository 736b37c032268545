"""Readers block nothing. All control loops run in virtual time, and the disks of the simulated nodes judge."""

from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.features import PROTECTION
from common.model.node import Availability
from common.model.service import Global, Replicated
from common.model.task import TaskState
from common.model.volume import MovePhase
from manager.data.moves import requests
from manager.store.changes import Update
from manager.volumes.assignments import volume_assignments
from manager.volumes.locks import running_users
from tests.manager.data.recovery.test_forgetting import fail_over, forget, names_on
from tests.manager.data.recovery.test_node_recovery import OLD
from tests.manager.data.recovery.test_node_recovery import site as site_with_backups
from tests.manager.data.standbys.test_failover_happens import hosts
from tests.support.standby_site import FAILOVER, site

MODES = pytest.mark.parametrize(
    "mode", [Global(), Replicated(replicas=2)], ids=["global", "replicated"]
)


async def add_reader(one, mode, rows=()):
    await one.made.create("agent", "data:ro", mode=mode)
    await one.advance(10)
    one.world.disks.of(one.ids["w2"])["data"].rows.extend(rows)
    await one.world.poke_disks(one.ids["w2"])
    await one.advance(1)


def set_aside(one):
    disk = one.world.disks.of(one.ids["w2"])
    return [volume.rows for name, volume in disk.items() if "-replaced-" in name]


@MODES
@pytest.mark.parametrize("rows", [[], ["own"]], ids=["empty", "with files"])
async def test_a_drain_replaces_the_copy_of_a_reader_and_keeps_its_files(mode, rows):
    async with site({}) as one:
        await add_reader(one, mode, rows)
        await one.change_node("w1", availability=Availability.DRAIN)
        await one.advance(30)
        assert (one.rows(), set_aside(one)) == ({"1@w2": OLD}, [rows] if rows else [])
        assert set(map(tuple, one.rows("agent").values())) == {("a data 1",)}
        await forget(one, "w2")
        assert (names_on(one, "w2"), one.reasons()) == (["data", "wal"], {})


@pytest.mark.parametrize("error", ["", "no space"])
async def test_readers_stop_on_both_nodes_only_for_the_final_pass(error):
    async with site({}, others=("w2", "w3")) as one:
        await add_reader(one, Global())
        copy, target = requests.source_of_move(one.state, "data", None), one.state.find_node("w2")
        await one.world.store.propose(requests.move(one.state, copy, target, "m"))
        await one.advance(5)
        assert hosts(one, "agent") == ["w1", "w2", "w3"]
        while one.state.moves["m"].phase is not MovePhase.SYNCING:
            await one.advance(0.1)
        assert hosts(one, "agent") == ["w3"]
        one.world.disks.errors[target.id] = (MovePhase.SYNCING if error else None, error)
        await one.advance(5)
        assert (one.state.moves["m"].error[4:], hosts(one, "agent")) == (error, ["w1", "w2", "w3"])
        left = volume_assignments(one.state, one.ids["w1"]).volumes
        assert [each.name for each in left if each.admits_readers] == ([] if error else ["data"])


async def test_a_reader_does_not_give_away_the_files_of_a_global_writer():
    async with site({}) as one:
        await add_reader(one, Global(), ["own"])
        await one.made.create("logger", "data", mode=Global(), image="missing")
        copy = requests.source_of_move(one.state, "data", None)
        await one.advance(1)
        await one.change_node("w1", availability=Availability.DRAIN)
        await one.advance(60)
        assert (one.on_disk("w2"), one.rows()) == ({"data": ["own"]}, {"1@w1": OLD})
        assert one.state.copies[copy.id].blocked


@pytest.mark.parametrize("host", ["w1", "w2"])
async def test_a_reader_on_an_older_node_still_prevents_a_move(host):
    async with site({}) as one:
        await add_reader(one, Global())
        node = one.state.find_node(host)
        older = tuple(each for each in node.description.features if each != PROTECTION)
        node = replace(node, description=replace(node.description, features=older))
        await one.world.store.propose([Update(object=node)])
        with pytest.raises(ConflictError, match="service agent"):
            await one.move("w2")


@MODES
async def test_a_backup_replaces_the_copy_of_a_reader(mode):
    async with site_with_backups() as one:
        await one.back_up()
        await add_reader(one, mode, ["own"])
        await one.lose()
        assert await one.recover() == ""
        await one.advance(10)
        assert (one.rows(), set_aside(one)) == ({"1@w2": OLD}, [["own"]])
        assert set(map(tuple, one.rows("agent").values())) == {("a data 1",)}


async def test_the_new_volume_of_a_reader_does_not_inherit_the_stale_mark():
    async with site({}) as one:
        await add_reader(one, Global())
        await one.move("w2")
        one.world.disks.creates_volumes = False
        one.world.disks.remove(one.ids["w1"], "data")
        await one.world.poke_disks(one.ids["w1"])
        await one.advance(1)
        one.world.disks.creates_volumes = True
        await one.world.poke_disks(one.ids["w1"])
        await one.advance(1)
        assert one.state.volumes.copy("data", one.ids["w1"]).stale is None


async def test_node_forget_deletes_the_old_copy_that_a_reader_has_mounted():
    async with site(FAILOVER) as one:
        await add_reader(one, Global())
        await fail_over(one)
        (task,) = running_users(one.state, one.ids["w1"], ("data",))
        assert await forget(one) == ["data@w1", "wal@w1"]
        assert one.state.tasks[task.id].status.state is TaskState.SHUTDOWN
        assert not any(one.on_disk("w1").values())
        assert (hosts(one, "agent"), one.reasons()) == (["w1", "w2"], {})
