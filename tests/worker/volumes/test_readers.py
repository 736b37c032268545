"""Tasks that only read: they may run on a stale copy, and keep it neither from a removal nor from a move."""

import asyncio

import pytest

from common.errors import ConflictError
from common.model.container_spec import Mount, MountType
from common.protocol.volume_messages import AssignedVolume
from tests.support.volume_nodes import eventually, volume_nodes
from worker.volumes.volume import Volume


async def run(node, key, modes=(True,), *, is_task=True):
    for read_only in modes:
        mount = Mount(type=MountType.VOLUME, source="db", target="/data", read_only=read_only)
        await node.volumes.acquire(mount, key, layers=(), is_task=is_task)
    await node.volumes.begin("db", key, destination="/data", read_only=modes[0])


def stale(**fields):
    return AssignedVolume(name="db", stale="it was moved to b", **fields)


@pytest.mark.parametrize(
    ("is_admitted", "modes"), [(False, [True]), (True, [False]), (True, [True, False])]
)
async def test_other_tasks_do_not_start_on_a_stale_copy(tmp_path, is_admitted, modes):
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.assign(stale(admits_readers=is_admitted))
        with pytest.raises(ConflictError, match="is stale"):
            await run(a, "c1", modes)


async def test_a_deletion_ends_the_reader_and_its_successor_gets_an_empty_volume(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_), asyncio.TaskGroup() as group:
        await a.volumes.create("db")
        a.write("db", "old")
        a.assign(stale(admits_readers=True))
        await run(a, "c1")

        async def kill(key):
            group.create_task(run(a, "c2"))
            await a.volumes.end(key)
            await a.volumes.release(key)

        a.volumes.remove_container = kill
        a.assign(stale(admits_readers=True, is_expired=True))
        await eventually(lambda: a.volumes.running("db") == ["c2"])
        assert not (tmp_path / a.volumes.path("db") / "file").exists()


@pytest.mark.parametrize(("read_only", "is_task"), [(False, True), (True, False)])
async def test_a_writer_or_a_standalone_container_keeps_the_copy(tmp_path, read_only, is_task):
    async with volume_nodes(tmp_path) as (a, *_):
        await run(a, "reader")
        moved = Volume(name="db", created_at=0.0, move_id="m")
        await a.volumes.staging.check_install(moved, ignores_readers=True)
        await run(a, "other", [read_only], is_task=is_task)
        with pytest.raises(ConflictError, match="in use"):
            await a.volumes.staging.check_install(moved, ignores_readers=True)
        a.assign(stale(admits_readers=True))
        with pytest.raises(ConflictError, match="in use"):
            await a.volumes.remove("db")
        assert a.volumes.users("db") == {"reader", "other"}
