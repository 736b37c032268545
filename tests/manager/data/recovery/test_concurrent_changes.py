"""Recoveries that meet renames, snapshot rollbacks and further losses."""

from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.node import Availability, NodeState
from common.model.service import Outcome
from common.model.stack import STACK_LABEL
from manager.store.changes import Delete, Update
from manager.volumes.inventory import Inventory
from tests.manager.data.recovery.test_node_recovery import OLD, site

SHOP = {STACK_LABEL: "shop"}


async def lose_log(one, saved, *connected):
    await one.world.roll_back(saved.state, has_log=False)
    for name in connected:
        await one.set_state(name, NodeState.READY)
    await one.advance(10)


async def test_a_service_that_is_renamed_meanwhile_gets_its_migration():
    async with site(labels=SHOP) as one:
        await one.back_up()
        await one.migrate({**SHOP, "swarmd.migration": "true"})
        await one.lose()
        await one.start()
        await one.world.store.propose([Delete(table="service", id="db")])
        await one.made.create("postgres", "data", "wal", labels=SHOP)
        assert (await one.finish(), one.rows("postgres")) == ("", {"1@w2": OLD})
        assert one.runs() == [Outcome.SUCCEEDED] * 2


async def test_data_that_was_set_aside_is_still_stale_after_a_rollback():
    async with site() as one:
        saved = await one.back_up()
        await one.lose(removes=True)
        await one.made.write("empty")
        await one.recover()
        await lose_log(one, saved, "w2")
        kept = [copy for copy in one.state.copies.values() if "-replaced-" in copy.name]
        assert [bool(copy.stale) for copy in kept] == [True, True]


async def test_a_recovery_in_a_snapshot_does_not_switch_to_old_data_again():
    async with site() as one:
        await one.join("w3")
        await one.back_up()
        await one.lose()
        await one.start(to="w2")
        saved = one.made.back_up()
        await one.finish()
        await one.world.change_node(one.ids["w2"], availability=Availability.DRAIN)
        await one.advance(30)
        await one.made.write("b")
        await lose_log(one, saved, "w2", "w3")
        assert "the swarm was rolled back" in await one.finish()
        await one.advance(5)
        with pytest.raises(ConflictError, match="is outdated"):
            one.plan()
        assert not one.rows()


async def test_an_empty_volume_gets_the_migrations_of_one_that_was_never_reported():
    async with site() as one:
        await one.migrate()
        await one.lose()
        copies = (replace(copy, facts=None, history=None) for copy in one.state.copies.values())
        await one.world.store.propose([Update(object=copy) for copy in copies])
        assert await one.recover(empty=("data", "wal")) == ""
        assert one.runs() == [Outcome.SUCCEEDED] * 2


async def test_the_source_of_a_move_is_kept_if_only_another_host_has_its_data():
    async with site() as one:
        await one.back_up()
        await one.lose(removes=True)
        await one.made.write("empty")
        await one.join("w3")
        for availability in (Availability.DRAIN, Availability.ACTIVE):
            await one.world.change_node(one.ids["w2"], availability=availability)
            await one.advance(30)
        await one.start(to="w2")
        await one.lose("w3")
        assert await one.finish() == ""
        disk = one.world.disks.of(one.ids["w2"])
        assert ["empty data 1"] in [volume.rows for volume in disk.values()]


@pytest.mark.parametrize("seconds", [0, 0.1], ids=["before the switch", "after it"])
async def test_an_empty_volume_gets_the_migration_of_a_service_that_is_renamed_meanwhile(seconds):
    async with site(labels=SHOP) as one:
        await one.migrate({**SHOP, "swarmd.migration": "true"})
        await one.lose()
        await one.start(empty=("data", "wal"))
        await one.advance(seconds)
        await one.world.store.propose([Delete(table="service", id="db")])
        await one.made.create("postgres", "data", "wal", labels=SHOP)
        assert (await one.finish(), one.runs()) == ("", [Outcome.SUCCEEDED] * 2)


async def test_an_empty_volume_lacks_the_migration_if_its_service_is_created_after_the_recovery():
    async with site(labels=SHOP) as one:
        await one.migrate({**SHOP, "swarmd.migration": "true"})
        await one.lose()
        await one.start(empty=("data", "wal"))
        await one.world.store.propose([Delete(table="service", id="db")])
        assert await one.finish() == ""
        await one.made.create("postgres", "data", "wal", labels=SHOP)
        await one.advance(10)
        assert one.state.service_named("migrate").job_status.undone_by == ("data", "wal")


@pytest.mark.parametrize("empty", [(), ("data", "wal")])
async def test_the_copy_of_a_host_that_rejoins_after_its_record_was_removed_is_stale(empty):
    async with site() as one:
        await one.back_up()
        await one.made.write("b")
        old, disks = one.ids["w1"], one.world.disks
        history = one.state.volumes.copy("data", old).history
        await one.lose()
        await one.recover(empty=empty)
        await one.world.remove_node(old)
        records = one.state.volumes.on_node(old)
        await one.world.store.propose([Delete(table="volume", id=copy.id) for copy in records])

        disks.assigned[old].leave(disks.of(old), is_removed=True)
        await one.join("w1")
        new = one.ids["w1"]
        disks.disks[new], disks.assigned[new] = disks.disks.pop(old), disks.assigned.pop(old)
        await one.advance(5)
        returned = one.state.volumes.copy("data", new)
        assert (bool(returned.stale), returned.history) == (True, history)
        assert not Inventory(one.state).of("data").histories[history.id].is_current

        await one.made.create("other", "data", on="node.hostname==w1")
        assert not one.rows("other")
