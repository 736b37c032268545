"""What the target of a failover says about writers stays true after a crash, and under delayed assignments."""

import pytest

from common.errors import ConflictError, SystemFailureError
from common.model.container_spec import Mount
from common.protocol.volume_messages import AssignedVolume, VolumeAssignments
from common.system.clock import SystemClock
from tests.worker.volumes.standbys.test_activation import KEEPS_AS, standby_beside_old_volumes
from tests.worker.volumes.test_local import volumes_in
from worker.volumes.inventory import Inventory
from worker.volumes.standbys.copy import StandbyCopy


async def boot(root):
    volumes = await volumes_in(root)
    await volumes.open(root / "state" / "assignments")
    return volumes


async def activated(root):
    await standby_beside_old_volumes(root)
    (root / "state").mkdir()
    volumes = await boot(root)
    await StandbyCopy("s1", volumes, SystemClock()).activate(KEEPS_AS)
    return volumes


def assign(volumes, **fields):
    assigned = (AssignedVolume(name="db", **fields),) if fields else ()
    volumes.membership.assign("n1", VolumeAssignments(volumes=assigned))


async def report(volumes):
    inventory = await Inventory(volumes).take(recheck=False)
    [facts] = [facts for facts in inventory.volumes if facts.name == "db"]
    return facts.is_unwritten, facts.sealed_at


async def start(volumes, *, read_only=False):
    await volumes.begin("db", "c1", destination="/data", read_only=read_only)


async def copy_files(volumes):
    async with volumes.writing(("db",)):
        pass


@pytest.mark.parametrize("write", [start, copy_files])
async def test_a_volume_that_had_a_writer_is_never_sealed(tmp_path, write):
    await write(await activated(tmp_path))
    volumes = await boot(tmp_path)
    assign(volumes, restated_at=1.0, sealed_at=5.0)
    await volumes.membership.save()
    assert await report(volumes) == (False, 0.0)
    await write(volumes)


async def test_readers_and_containers_that_never_start_do_not_count(tmp_path):
    volumes = await activated(tmp_path)
    await volumes.acquire(Mount(source="db", target="/data"), "c2", layers=())
    await start(volumes, read_only=True)
    assert await report(await boot(tmp_path)) == (True, 0.0)


async def test_no_writer_starts_while_that_cannot_be_recorded(tmp_path):
    volumes = await activated(tmp_path)
    (tmp_path / "state").rename(tmp_path / "away")
    (tmp_path / "state").touch()
    for _ in range(2):
        with pytest.raises(SystemFailureError, match="cannot record the use of volume db"):
            await start(volumes)


@pytest.mark.parametrize("write", [start, copy_files])
async def test_a_seal_is_reported_once_it_is_durable_and_only_a_later_order_lifts_it(
    tmp_path, write
):
    volumes = await activated(tmp_path)
    assign(volumes, restated_at=4.0, sealed_at=5.0)
    assert await report(volumes) == (True, 0.0)
    await volumes.membership.save()
    assert await report(volumes) == (True, 5.0)

    volumes = await boot(tmp_path)
    for fields in (
        {},
        {"sealed_at": 2.0},
        {"restated_at": 4.0},
        {"restated_at": 6.0, "stale": "moved"},
    ):
        assign(volumes, **fields)
        with pytest.raises(ConflictError, match="its failover was cancelled"):
            await write(volumes)
    assign(volumes, restated_at=7.0)
    await write(volumes)
    assert await report(volumes) == (False, 0.0)
