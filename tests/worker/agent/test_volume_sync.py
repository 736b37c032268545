"""The inventory, and what the assignments protect: with a manager, without one, and after a restart."""

import shutil
from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.container_spec import Driver
from common.model.volume import MovePhase
from common.protocol.volume_messages import (
    INVENTORY_MAX,
    AssignedMove,
    AssignedVolume,
    MoveImage,
)
from tests.support.fake_clock import settle
from tests.support.volume_nodes import eventually, volume_nodes
from worker.api.volumes import render_volume
from worker.volumes.inventory import Inventory
from worker.volumes.volume import Volume

CLAIMED = AssignedVolume(name="db", services=("pg",), is_claimed=True)
STALE = AssignedVolume(name="db", stale="it was moved to b", is_replaceable=True)
EXPIRED = replace(STALE, is_expired=True)


async def pruned(node):
    return (await node.volumes.prune(lambda _: True)).names


def status(node):
    return render_volume(node.volumes.get("db"), node.volumes).get("Status")


async def test_each_session_gets_the_inventory_only_after_its_assignments(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        await a.volumes.create("")
        for _ in range(2):
            await a.volumes.contents(["db"])
            await settle()
            assert a.sent == []
            a.assign()
            await eventually(lambda: list(a.inventory()) == ["db"])
            a.new_session()


async def test_the_inventory_follows_changes_and_notices_data(tmp_path):
    async with volume_nodes(tmp_path, rate=20) as (a, *_):
        a.assign()
        await a.volumes.create("db")
        await a.volumes.create("ram", driver=Driver(options={"type": "tmpfs", "device": "tmpfs"}))
        await eventually(lambda: len(a.inventory()) == 2)
        assert not a.inventory()["db"].has_data
        assert a.inventory()["ram"].options_digest

        a.write("db", "rows")
        await eventually(lambda: a.inventory()["db"].has_data)
        await a.volumes.remove("db")
        await eventually(lambda: list(a.inventory()) == ["ram"])


async def test_the_inventory_names_the_stack_of_a_volume(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db", labels={"com.docker.stack.namespace": "shop"})
        (facts,) = (await Inventory(a.volumes).take(recheck=True)).volumes
        assert facts.stack == "shop"


async def test_a_truncated_inventory_has_the_assigned_volumes_and_backs_off(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        inventory = Inventory(a.volumes)
        await inventory.take(recheck=True)
        assert inventory.recheck_seconds is None
        for name in [*(f"a{number}" for number in range(INVENTORY_MAX)), "db"]:
            (a.directory / "volumes" / name / "_data").mkdir(parents=True)
        await a.restart()
        a.assign(CLAIMED)

        inventory = Inventory(a.volumes)
        found = await inventory.take(recheck=True)

        assert (len(found.volumes), found.is_truncated) == (INVENTORY_MAX, True)
        assert found.volumes[0].name == "db"
        assert (inventory.recheck_seconds or 0) >= 100


async def test_an_assigned_volume_is_not_pruned_until_the_node_leaves(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.assign(CLAIMED)
        await a.volumes.membership.save()
        await a.restart()
        assert await pruned(a) == ()
        assert status(a) == {"State": "current", "Services": ["pg"]}

        await a.volumes.membership.leave(is_removed=False)
        await a.restart()
        assert await pruned(a) == ("db",)


@pytest.mark.parametrize("assigned", [CLAIMED, STALE])
async def test_a_removed_node_keeps_its_copies_as_stale_until_a_manager_assigns_them(
    tmp_path, assigned
):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.assign(assigned)
        await a.volumes.membership.leave(is_removed=True)
        await a.volumes.membership.leave(is_removed=False)
        await a.restart()
        a.assign()
        assert (await pruned(a), status(a)["State"]) == ((), "stale")
        assert a.volumes.assigned.was_stale("db") is (assigned is STALE)

        a.assign(CLAIMED)
        assert status(a)["State"] == "current"


async def test_an_earlier_record_does_not_make_a_stale_copy_current(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.assign(replace(STALE, restated_at=20.0))
        a.assign()
        await a.volumes.membership.save()
        await a.restart()

        a.assign(replace(CLAIMED, restated_at=10.0))
        assert status(a)["State"] == "stale"
        await eventually(lambda: "db" in a.inventory() and a.inventory()["db"].is_outdated)
        a.assign(replace(CLAIMED, restated_at=30.0, is_outdated=True))
        assert status(a)["State"] == "stale"

        a.assign(replace(CLAIMED, restated_at=40.0))  # volume use
        assert status(a)["State"] == "current"
        await eventually(lambda: not a.inventory()["db"].is_outdated)


@pytest.mark.parametrize(
    ("assigned", "is_missing"),
    [
        (replace(CLAIMED, restated_at=10.0), True),
        (replace(CLAIMED, restated_at=30.0, is_outdated=True), True),
        (replace(CLAIMED, restated_at=30.0, is_unconfirmed=True), True),
        (replace(CLAIMED, restated_at=30.0), False),
    ],
)
async def test_no_empty_volume_replaces_an_outdated_copy_that_was_removed(
    tmp_path, assigned, is_missing
):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.assign(replace(STALE, restated_at=20.0))
        await a.volumes.remove("db")
        a.assign()
        a.assign(assigned)
        assert a.volumes.is_missing("db") is is_missing


async def test_a_copy_does_not_expire_by_a_record_from_before_it_moved_back(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.assign(replace(CLAIMED, restated_at=20.0))
        expired = replace(STALE, restated_at=10.0, is_replaceable=True, is_expired=True)
        for _ in range(2):
            a.assign(expired)
            assert a.volumes.assigned.expired() == []
            assert not a.volumes.assigned.is_replaceable("db")

        a.assign(replace(CLAIMED, restated_at=30.0))  # volume use
        a.assign(replace(expired, restated_at=40.0))
        assert a.volumes.assigned.expired() == ["db"]


async def test_registry_credentials_are_not_stored(tmp_path):
    image = MoveImage(task_id="t", image="pg", registry_auth="hunter2")
    move = AssignedMove(
        id="m1",
        volumes=("db",),
        phase=MovePhase.DONE,
        source_id="b",
        target_id="a",
        images=(image,),
    )
    async with volume_nodes(tmp_path) as (a, *_):
        a.assign(move)
        await a.volumes.membership.save()
    stored = (a.directory / "agent" / "volumes").read_bytes()
    assert b"m1" in stored
    assert b"hunter2" not in stored


async def test_no_task_starts_on_a_stale_copy_and_ended_ones_do_not_block_its_removal(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.create_container("old", "db", is_task=True)
        a.assign(STALE)
        with pytest.raises(ConflictError, match="stale: it was moved to b"):
            await a.volumes.begin("db", "old", destination="/data", read_only=False)
        with pytest.raises(ConflictError, match="stale"):
            await a.create_container("new", "db", is_task=True)

        await a.volumes.remove("db")
        assert a.on_disk() == []


async def test_an_expired_copy_is_removed_once_no_standalone_container_has_it(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.create_container("task", "db", is_task=True)
        await a.create_container("mine", "db", is_task=False)
        a.assign(EXPIRED)
        await eventually(a.inventory)
        assert a.volumes.users("db") == {"task", "mine"}

        await a.volumes.release("mine")
        await eventually(lambda: a.on_disk() == [])


async def test_a_new_volume_of_an_expired_name_is_kept(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.assign(STALE)
        await a.volumes.remove("db")
        await a.volumes.create("db")
        await a.volumes.create("other")
        await a.restart()

        a.assign(EXPIRED, replace(EXPIRED, name="other"))

        await eventually(lambda: list(a.inventory()) == ["db"])
        assert a.on_disk() == ["db"]


async def lose_disk(a):
    """A claimed volume with data, and a reboot without the disk."""
    a.assign(CLAIMED)
    await a.run_container("c1", "db", is_task=True)
    a.write("db", "rows")
    await a.stop()
    (a.directory / "volumes").rename(a.directory / "unmounted")
    await a.start()


async def test_a_missing_volume_is_reported_and_not_replaced_until_it_returns(tmp_path):
    async with volume_nodes(tmp_path, rate=20) as (a, *_):
        await lose_disk(a)
        for is_task in (True, False):
            with pytest.raises(ConflictError, match="volume db is missing"):
                await a.create_container("c2", "db", is_task=is_task)
        a.assign(CLAIMED)
        await eventually(a.inventory)
        assert (a.inventory()["db"].is_missing, a.on_disk()) == (True, [])

        (a.directory / "unmounted" / "db").rename(a.directory / "volumes" / "db")
        await eventually(lambda: a.inventory()["db"].has_data)
        await a.run_container("c3", "db", is_task=True)
        assert a.read("db") == "rows"


async def test_a_volume_that_is_claimed_without_a_service_can_be_pruned_but_not_vanish(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        for name in ("db", "old"):
            await a.volumes.create(name)
        a.assign(*(AssignedVolume(name=name, is_claimed=True) for name in ("db", "old")))
        shutil.rmtree(a.directory / "volumes" / "db")
        assert await pruned(a) == ("old",)
        assert [a.volumes.is_missing(name) for name in ("db", "old")] == [True, False]


@pytest.mark.parametrize("way", ["rm", "create", "unclaim"])
async def test_the_ways_to_give_up_a_missing_volume(tmp_path, way):
    async with volume_nodes(tmp_path) as (a, *_):
        await lose_disk(a)
        if way == "unclaim":
            a.assign(replace(CLAIMED, is_claimed=False))
        else:
            await (a.volumes.remove if way == "rm" else a.volumes.create)("db")
        a.assign(CLAIMED)

        await a.run_container("c2", "db", is_task=True)
        assert a.on_disk() == ["db"]


@pytest.mark.parametrize("gone", ["db", "db/_data"])
async def test_a_directory_that_is_deleted_while_the_daemon_runs(tmp_path, gone):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        shutil.rmtree(a.directory / "volumes" / gone)
        await a.volumes.remove("db")

        await a.volumes.create("db")
        a.assign(CLAIMED)
        shutil.rmtree(a.directory / "volumes" / gone)
        with pytest.raises(ConflictError, match="missing"):
            await a.create_container("c1", "db", is_task=True)
        await a.volumes.create("db")
        a.write("db", "rows")


async def test_an_import_does_not_replace_a_stale_copy(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.write("db", "rows")
        a.assign(STALE)
        with pytest.raises(ConflictError, match="not empty"):
            await a.volumes.staging.check_install(Volume(name="db", created_at=1.0))
