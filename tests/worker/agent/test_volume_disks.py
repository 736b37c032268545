"""Which errors of a disk lose its volumes, and which do not. Probes run without threads here, in virtual time."""

import asyncio
import errno
import os
import shutil
import tempfile
import threading
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from common.aio.gather import run_alongside
from common.errors import ConflictError, SystemFailureError
from common.model.container_spec import ContainerSpec, Mount, MountType
from common.model.task import Task, TaskSpec
from common.protocol.volume_messages import AssignedVolume
from common.services.disconnect import silence_seconds_until_stopped
from tests.support.fake_clock import FakeClock
from tests.support.volume_nodes import eventually, volume_nodes
from tests.worker.volumes.standbys import test_standbys
from worker.agent import disk, volume_disks
from worker.agent.disk import EMPTIED, LOOK_SECONDS, STALL_SECONDS_MAX, Disk
from worker.agent.volume_disks import DiskDependencies, Place, VolumeDisks
from worker.volumes.disk import Content, VolumeDisk

NAMES = ("db", "logs")
DETECTION_SECONDS = 5


@pytest.fixture
def watched(tmp_path, monkeypatch):
    """A node with two claimed volumes; ``errors`` has the error of writes by directory."""
    errors, gate, real_open, real_locate = {}, asyncio.Event(), os.open, volume_disks.locate
    gate.set()

    def fake_open(path, flags, *more, **options):
        if flags & os.O_TMPFILE == os.O_TMPFILE and (number := errors.get(path)):
            raise OSError(number, os.strerror(number))
        return real_open(path, flags, *more, **options)

    async def inline(work):
        await gate.wait()
        return work()

    monkeypatch.setattr(os, "open", fake_open)
    for module in (disk, volume_disks):
        monkeypatch.setattr(module, "in_own_thread", inline)

    @asynccontextmanager
    async def start(mounted="", with_standby=("db",)):
        async with volume_nodes(tmp_path) as (node, *_):
            for name in NAMES:
                await node.volumes.create(name)
                node.write(name, "rows")
            node.assign(*(AssignedVolume(name=one, is_claimed=True) for one in NAMES))
            path, clock, stopping = node.directory / mounted, FakeClock(), []

            def locate(directories):
                found = real_locate(directories)
                return {one: Place(int(one.is_relative_to(path))) for one in found}

            monkeypatch.setattr(volume_disks, "locate", locate)

            def publish():
                disks.publish()

            root = Disk(node.directory, clock, publish, volume_disks.probe_volumes)
            disks = VolumeDisks(
                DiskDependencies(
                    root=root,
                    volumes=node.volumes,
                    with_standby=lambda: with_standby,
                    stopping_tasks=lambda: stopping,
                    changed=lambda: None,
                    clock=clock,
                )
            )
            async with run_alongside(disks.run()), root.watched():
                await clock.advance(LOOK_SECONDS)
                yield SimpleNamespace(
                    node=node, root=root, disks=disks, path=path, errors=errors, gate=gate,
                    stopping=stopping, advance=clock.advance,
                )  # fmt: skip

    return start


@pytest.mark.parametrize(
    ("mounted", "number", "lost"),
    [
        ("", errno.EIO, {"db", "logs"}),
        ("volumes", errno.EROFS, {"db", "logs"}),
        ("volumes/db/_data", errno.EIO, {"db"}),
    ],
)
async def test_errors_lose_the_volumes_of_that_file_system_until_it_works(
    watched, mounted, number, lost
):
    async with watched(mounted) as one:
        one.errors[one.path] = number
        await one.advance(DETECTION_SECONDS)
        failure = f"{one.path}: {os.strerror(number)}"
        assert one.node.volumes.failures == dict.fromkeys(lost, failure)
        assert (bool(one.root.failure), bool(one.disks.fault)) == (
            mounted == "",
            mounted == "volumes",
        )
        await eventually(
            lambda: "db" in one.node.inventory() and one.node.inventory()["db"].failure
        )
        assert {name for name, each in one.node.inventory().items() if each.is_missing} == lost
        with pytest.raises(ConflictError, match="the disk of volume db has failed"):
            await one.node.create_container("c", "db", is_task=True)

        one.errors.clear()
        await one.advance(DETECTION_SECONDS + 1)
        await eventually(lambda: one.node.inventory()["db"].has_data)
        assert (one.node.volumes.failures, one.root.failure) == ({}, "")


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.EPERM])
async def test_a_full_disk_has_not_failed(watched, number):
    async with watched() as one:
        one.errors[one.path] = number
        await one.advance(30)
        assert (bool(one.root.fault), one.root.failure) == (True, "")


async def test_a_transient_error_fails_a_sync_and_loses_nothing(watched):
    async with watched() as one:
        for _ in range(5):
            one.errors[one.path] = errno.EIO
            with pytest.raises(SystemFailureError, match="Input/output error"):
                await one.disks.verify(["db"])
            await one.advance(2)
            one.errors.clear()
            await one.advance(1)
            assert one.node.volumes.failures == {}
        await one.disks.verify(["db"])


@pytest.mark.parametrize(
    ("is_own", "requests", "seconds"),
    [
        (True, (0, 2), STALL_SECONDS_MAX),
        (False, (0, 2), 2 * STALL_SECONDS_MAX),
        (True, (1, 2), None),
        (False, (1, 2), None),
        (True, (0, 0), None),
        (False, (0, 0), None),
    ],
    ids=["hangs", "btrfs hangs", "is slow", "btrfs is slow", "is frozen", "btrfs is frozen"],
)
async def test_a_disk_that_completes_none_of_its_requests_has_failed(
    watched, monkeypatch, tmp_path, is_own, requests, seconds
):
    progress, in_flight = requests
    device, writes = tmp_path.stat().st_dev, count(7, progress)
    numbers = f"{os.major(device)} {os.minor(device) + (not is_own)}"

    def read_bytes():
        return f"{numbers} sda 5 0 40 1 {next(writes)} 0 56 1 {in_flight} 2 2\n".encode()

    monkeypatch.setattr(disk, "DISKSTATS", SimpleNamespace(read_bytes=read_bytes))
    async with watched("volumes") as one:
        one.gate.clear()
        await one.advance((seconds or 200) - 1)
        assert one.node.volumes.failures == {}
        await one.advance(DETECTION_SECONDS)
        assert bool(one.node.volumes.failures) is (seconds is not None)


async def test_an_empty_file_system_in_place_of_a_failed_one_is_not_its_data(watched):
    async with watched("volumes/db/_data") as one:
        one.errors[one.path] = errno.EIO
        await one.advance(DETECTION_SECONDS)
        one.errors.clear()
        (one.path / "file").unlink()
        (one.path / "lost+found").mkdir()
        await one.advance(30)
        assert list(one.node.volumes.failures) == ["db"]


async def test_an_unmounted_volume_is_not_synced_but_one_that_was_emptied_is(watched, tmp_path):
    async with watched("volumes/db/_data") as one:
        (one.path / "file").unlink()
        await one.disks.verify(["db"])
        one.path.rmdir()
        with tempfile.TemporaryDirectory(dir=other_file_system(tmp_path)) as other:
            one.path.symlink_to(other)
            with pytest.raises(SystemFailureError, match=EMPTIED):
                await one.disks.verify(["db"])


def other_file_system(path):
    return next(
        one for one in ("/dev/shm", "/tmp") if Path(one).stat().st_dev != path.stat().st_dev
    )


async def test_a_directory_that_disappears_is_noticed_without_a_sync(watched):
    async with watched() as one:
        shutil.rmtree(one.path / "volumes/db")
        await one.advance(2)
        await eventually(lambda: one.node.volumes.is_missing("db"))


async def test_at_rest_the_probes_notice_that_without_frequent_surveys(watched, monkeypatch):
    async with watched() as site:
        site.node.volumes.standbys.at_rest["s1"] = ["db"]
        await site.advance(2)
        surveys, locate = [], volume_disks.locate
        monkeypatch.setattr(
            volume_disks, "locate", lambda paths: surveys.append(1) or locate(paths)
        )
        await site.advance(LOOK_SECONDS + 4)
        assert len(surveys) == 1
        shutil.rmtree(site.path / "volumes/db")
        await site.advance(2)
        await eventually(lambda: site.node.volumes.is_missing("db"))


async def test_a_writer_that_cannot_be_stopped_fences_the_node(watched):
    mount = Mount(type=MountType.VOLUME, source="db", target="/data")
    task = Task(
        id="t",
        service_name="pg",
        spec=TaskSpec(container_spec=ContainerSpec(mounts=(mount,), stop_grace_period_seconds=30)),
        service_labels={"swarmd.disconnect.stop-after": "20s"},
    )
    async with watched("volumes") as one:
        one.errors[one.path] = errno.EIO
        await one.advance(DETECTION_SECONDS)
        one.stopping.append(task)
        await one.advance(30 + silence_seconds_until_stopped(task) - 1)
        assert one.disks.failure == ""
        await one.advance(DETECTION_SECONDS)
        assert "a task of service pg cannot be stopped" in one.disks.failure
        one.stopping.clear()
        await one.advance(2)
        assert one.disks.failure == ""


async def test_a_read_that_hangs_does_not_hold_up_the_report(tmp_path, monkeypatch):
    entered, released, contents = threading.Event(), threading.Event(), VolumeDisk.contents

    def hanging(self, names):
        if "db" in names:
            entered.set()
            released.wait(15)
        return contents(self, names)

    async with volume_nodes(tmp_path) as (node, *_), asyncio.TaskGroup() as group:
        for name in NAMES:
            await node.volumes.create(name)
        monkeypatch.setattr(VolumeDisk, "contents", hanging)
        reading = group.create_task(node.volumes.contents(NAMES))
        await eventually(entered.is_set)
        node.volumes.set_failures({"db": "no answer"})
        assert await reading == {"db": Content.ABSENT, "logs": Content.EMPTY}
        released.set()


async def test_a_sync_is_not_committed_after_a_disk_error(tmp_path):
    async def failing(_names):
        raise SystemFailureError("disk error")

    async with test_standbys.swarm(tmp_path) as leader:
        leader.a.volumes.verify_disks = failing
        leader.write("broken")
        assert (await leader.run_sync()).error
        assert leader.copied() == {"one"}


async def test_a_host_that_has_no_thread_left_is_still_probed(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    await asyncio.to_thread(int)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        assert await disk.in_own_thread(lambda: "probed") == "probed"
