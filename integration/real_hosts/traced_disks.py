"""Tests of the block trace that need the machine of ``observing.py``, which runs them."""

import fcntl
import mmap
import os
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from cli.lab.programs import run
from common.errors import ConflictError
from common.system.descriptors import closing_fd
from integration.support.host import wait_for
from integration.volumes.test_disk_trace import MOUNTS, PAGE, SIZE, Traced, mounted
from worker.kernel.fs.extent_map import read_map

FS_IOC_SETFLAGS, EXTENTS, JOURNAL_DATA = 0x40086602, 0x80000, 0x4000
SCSI_IOCTL_SEND_COMMAND = 1
REBUILD = (
    "mdadm /dev/md1 --fail /dev/sda3 && until mdadm /dev/md1 --remove /dev/sda3; do sleep 1; done && "
    "mdadm /dev/md1 --add /dev/sda3 && until grep -qx 0 /sys/block/md1/md/degraded; do sleep 1; done"
)


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


def test_a_journaled_file_has_no_map_and_its_writes_are_traced_when_that_ends(cleanup):
    traced = Traced(cleanup.enter_context(mounted("ext4", options="nodelalloc")), cleanup)
    fcntl.ioctl(traced.file, FS_IOC_SETFLAGS, struct.pack("Q", EXTENTS | JOURNAL_DATA))
    os.pwrite(traced.file, b"n" * PAGE, 0)
    assert read_map(traced.file, SIZE) is None
    fcntl.ioctl(traced.file, FS_IOC_SETFLAGS, struct.pack("Q", EXTENTS))
    assert traced.changes() == [(0, PAGE)]


@pytest.mark.parametrize("name", ["multipath", "raid0"])
def test_devices_that_trace_only_some_writes_are_refused(cleanup, name):
    with pytest.raises(ConflictError, match="not tested on devices"):
        Traced(Path("/srv/refused", name), cleanup)


def test_a_query_of_the_disk_is_no_write(cleanup):
    traced = Traced(MOUNTS / "scsi", cleanup)
    reply, inquiry = mmap.mmap(-1, 1024), bytes([0x12, 0, 0, 2, 0, 0])
    reply.write(struct.pack("II", 0, 512) + inquiry)
    with closing_fd(os.open(f"/dev/{traced.disk.path.name}", os.O_RDONLY)) as device:
        assert fcntl.ioctl(device, SCSI_IOCTL_SEND_COMMAND, reply) == 0
    assert all(end < 2**63 for _, end in traced.trace.drain())


def test_a_write_that_waits_is_reported_until_it_completes(cleanup):
    traced = Traced(MOUNTS / "lvm-striped", cleanup)
    with ThreadPoolExecutor() as pool, ExitStack() as suspended:
        run("dmsetup", "suspend", "--nolockfs", "test-striped")
        suspended.callback(run, "dmsetup", "resume", "test-striped")
        pool.submit(traced.write, 0, 64 * PAGE)
        wait_for("the write to be queued", lambda: traced.changes() == [(0, 64 * PAGE)])
    assert traced.changes() == [(0, 64 * PAGE)]
    assert traced.changes() == []


@pytest.mark.parametrize(
    ("name", "script"),
    [
        ("lvm", "pvmove -i1 -n linear /dev/vdc2 /dev/sda2 && pvmove -i1 -n linear /dev/sda2 /dev/vdc2"),
        ("lvm", "lvcreate -s -L64m -n copy test/linear && lvremove -y test/copy"),
        ("raid1", REBUILD),
        ("virtio", "chcpu -d 1 && sleep 1 && chcpu -e 1"),
    ],
    ids=["pvmove", "snapshot", "rebuild", "hotplug"],
)  # fmt: skip
def test_maintenance_loses_no_write(cleanup, name, script):
    traced = Traced(MOUNTS / name, cleanup)
    with ThreadPoolExecutor() as pool:
        maintenance = pool.submit(run, "sh", "-c", script)
        while not maintenance.done():
            traced.check_writes()
    maintenance.result()
    traced.check_writes()
