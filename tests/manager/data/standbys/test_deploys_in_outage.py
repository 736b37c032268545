"""What a protected stack is given around the death of its host neither keeps it down nor splits its instant."""

import pytest

from common.model.node import Availability, NodeState, Role
from common.model.service import Replicated
from common.model.stack import Release
from manager.services.stacks import releases
from manager.store.changes import Delete, Update
from tests.manager.data.standbys.test_failed_disks import set_lost
from tests.manager.data.standbys.test_one_instant import DB, deploy, hosts, lose, mount, shop, until
from tests.support.protected import protect


async def remove(one, *names):
    await one.world.store.propose([Delete(table="service", id=name) for name in names])


@pytest.mark.parametrize("renames", [1, 2])
async def test_it_fails_over_with_fewer_services_than_it_had_under_any_name(renames):
    async with shop() as one:
        one.kill()
        await remove(one, "db", "app")
        await deploy(one, first="data")
        if renames == 2:
            await remove(one, "first")
            await deploy(one, second="data")
        await lose(one)
        assert one.rows(("first", "second")[renames - 1]) == {"1@w2": DB[:1]}


async def test_it_fails_over_after_a_stop_and_a_start_on_the_dead_host():
    async with shop() as one:
        one.kill()
        for replicas in (0, 1):
            for name in ("db", "app"):
                await one.world.change_spec(name, mode=Replicated(replicas=replicas))
            await one.advance(2)
        await lose(one)
        assert one.rows() == {"1@w2": DB}


@pytest.mark.parametrize("pause", [0, 5])
@pytest.mark.parametrize(("is_one_release", "rows"), [(True, {"1@w2": DB[:1]}), (False, {})])
async def test_a_rename_that_the_death_interrupts_is_no_planned_stop(pause, is_one_release, rows):
    async with shop() as one:
        one.agents.unreachable.add(one.ids["w2"])
        if is_one_release:
            draft = Release(id="r", stack="shop", number=0)
            changes = releases.started(one.state, draft, one.made.clock.now(), lambda: "baseline")
            await one.world.store.propose(changes)
        await remove(one, "db", "app")
        await one.advance(0.5 + pause)
        one.kill()
        await deploy(one, store="data")
        if is_one_release:
            written = [Update(object=one.state.services["store"])]
            await one.world.store.propose(releases.recorded(one.state, "r", written, 0.0))
        await lose(one)
        assert one.rows("store") == rows


@pytest.mark.parametrize("is_synced", [True, False])
async def test_a_stack_that_is_removed_in_steps_fails_over_only_with_its_last_writes(is_synced):
    async with shop() as swarm:
        await remove(swarm, "app")
        await swarm.advance(20)
        if not is_synced:
            swarm.agents.unreachable.add(swarm.ids["w2"])
        await swarm.made.write("last")
        await remove(swarm, "db")
        await swarm.advance(10)
        rows = swarm.on_disk("w1")["data"]
        swarm.kill()
        await deploy(swarm, store="data")
        await lose(swarm)
        assert swarm.rows("store") == ({"1@w2": rows} if is_synced else {})


@pytest.mark.parametrize("removes", [True, False])
async def test_a_volume_that_has_just_lost_its_service_returns_from_the_same_instant(removes):
    async with shop() as one:
        await one.made.write("b")
        one.kill()
        await (remove(one, "db") if removes else mount(one, "db", "data"))
        await lose(one)
        assert set(hosts(one).values()) == {"w2"}

        one.dead.clear()
        one.world.disks.silent.clear()
        await one.set_state("w1", NodeState.READY)
        await deploy(one, log="wal")
        assert one.rows("log") == {"1@w2": DB[1:]}


async def test_a_renamed_service_fails_over_from_a_failed_disk():
    async with shop() as one:
        await remove(one, "db", "app")
        await one.advance(10)
        await set_lost(one)
        await deploy(one, store="data")
        assert one.rows("store") == {"1@w2": DB[:1]}


async def test_a_volume_that_its_host_has_not_reported_yet_starts_empty():
    async with shop() as one:
        one.world.disks.silent.add(one.ids["w1"])
        await mount(one, "db", "data", "wal", "log")
        await one.advance(1)
        assert one.state.volumes.copy("log", one.ids["w1"]).is_created
        await lose(one)
        assert one.rows() == {"1@w2": DB}


async def spread(swarm):
    """Gives app a second replica with its own copy. One that is added under protection would share the first."""
    await protect(swarm.world, protection=None)
    await swarm.world.change_spec("app", mode=Replicated(replicas=2))
    await swarm.advance(10)
    await protect(swarm.world)
    await swarm.made.write("of 2")
    assert sorted(swarm.rows("app")) == ["1@w1", "2@w2"]


async def test_the_copy_of_a_replica_that_is_gone_gives_way_to_the_standby():
    async with shop() as one:
        await spread(one)
        await one.world.change_spec("app", mode=Replicated(replicas=1))
        await one.advance(10)
        await one.made.write("of 1")
        await one.advance(30)
        rows, left = one.rows("app")["1@w1"], one.on_disk("w2")["files"]
        await lose(one)
        assert one.rows("app") == {"1@w2": rows}
        assert [kept for name, kept in one.on_disk("w2").items() if "-replaced-" in name] == [left]


async def test_a_new_user_of_a_spread_volume_takes_the_copy_of_its_group():
    async with shop() as one:
        await spread(one)
        await deploy(one, thumbnails="files")
        assert [*one.rows("thumbnails")] == ["1@w1"]


@pytest.mark.parametrize(("role", "host"), [(Role.WORKER, "third"), (Role.MANAGER, "w2")])
async def test_a_drain_keeps_the_standby_if_a_third_node_can_be_lost(role, host):
    async with shop() as one:
        one.ids["third"] = await one.made.join("third", role)
        await one.change_node("w1", availability=Availability.DRAIN)
        await until(one, lambda: set(hosts(one).values()) == {host})
        if host == "third":
            await lose(one, host)
            assert one.rows() == {"1@w2": DB}
