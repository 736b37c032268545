"""Transfers between real directories, with both helper processes."""

import asyncio
import mmap
import os
import random
import stat
import subprocess
import threading
import time
from contextlib import asynccontextmanager, contextmanager, suppress

import pytest

from common.errors import SwarmdError, UnavailableError
from common.protocol.byte_stream import BOUNDS, ByteStream
from tests.support.file_trees import describe, fill_with_every_kind, mutate
from tests.support.privileges import needs_root
from tests.support.stream_pairs import stream_pair
from worker.volumes.transfer.session import Progress, TreeReceiver, send_tree


@pytest.fixture
def source(tmp_path):
    (tmp_path / "source").mkdir()
    return tmp_path / "source"


@pytest.fixture
def target(tmp_path):
    (tmp_path / "target").mkdir()
    return tmp_path / "target"


@asynccontextmanager
async def transfer(source, target, on_progress=lambda _: None):
    framed = await stream_pair(BOUNDS)
    sending = asyncio.create_task(send_tree(ByteStream(framed[0]), str(source)))
    try:
        async with TreeReceiver(ByteStream(framed[1]), str(target), on_progress) as receiver:
            receiver.connection = framed[0]
            yield receiver
    finally:
        with suppress(SwarmdError):
            await asyncio.wait_for(sending, 10)
        for one in framed:
            await one.until_ended()


@contextmanager
def repeating(change):
    stop = threading.Event()

    def run():
        while not stop.wait(0.0005):
            change()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@contextmanager
def mounted(directory, *how):
    subprocess.run(["mount", *how, directory], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", directory], check=True)


async def test_keeps_every_kind_of_file_and_metadata(source, target):
    fill_with_every_kind(source)
    os.mknod(source / "socket", stat.S_IFSOCK | 0o755)
    reports = []
    async with transfer(source, target, reports.append) as receiver:
        await receiver.copy()
        last = await receiver.finish()
    assert (target / "link").lstat().st_atime_ns == 7_000_000_001
    assert describe(target, with_atime=True) == describe(source, with_atime=True)
    assert (target / "sparse").stat().st_blocks == (source / "sparse").stat().st_blocks
    assert (last.bytes_changed, last.files_changed) == (0, 0)
    size, files = reports[-1].bytes_total, len(describe(source)) - 3
    assert 700_000 < size < 1_100_000
    assert reports[-1] == Progress(
        bytes_done=size, bytes_total=size, files_done=files, files_total=files
    )


async def test_sends_only_changed_blocks_and_sees_changes_that_keep_the_times(
    source, target, monkeypatch
):
    monkeypatch.setattr("worker.volumes.transfer.sender.SETTLE_SECONDS", 0.1)
    for name in ("rewritten", "mapped", "same"):
        (source / name).write_bytes(os.urandom(1_000_000))
    with (source / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[0:5] = b"dirty"
        await asyncio.sleep(0.2)  # the real clock: it is compared with ctime
        async with transfer(source, target) as receiver:
            await receiver.copy()
            mapped[0:5] = b"again"
            before = (source / "rewritten").stat()
            with (source / "rewritten").open("r+b") as other:
                os.pwrite(other.fileno(), b"changed", 500_000)
            os.utime(source / "rewritten", ns=(before.st_atime_ns, before.st_mtime_ns))
            result = await receiver.finish()
    assert describe(target) == describe(source)
    assert (result.bytes_changed, result.files_changed) == (2 * 16384, 2)


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "4"))))
async def test_the_copy_equals_the_source_after_random_changes(source, target, seed):
    rng = random.Random(seed)
    for _ in range(40):
        mutate(target, rng)
    async with transfer(source, target) as receiver:
        for _ in range(12):
            for _ in range(rng.choice((1, 5, 60))):
                mutate(source, rng)
            if rng.random() < 0.5:
                with repeating(lambda: mutate(source, rng)):
                    await receiver.copy()
            else:
                await receiver.copy()
                assert describe(target) == describe(source)
        await receiver.finish()
    assert describe(target, with_atime=True) == describe(source, with_atime=True)


async def test_copies_a_tree_whose_paths_exceed_path_max(source, target):
    def descend(root, *, create):
        directory = os.open(root, os.O_RDONLY)
        for _ in range(400):
            if create:
                os.mkdir("d" * 50, dir_fd=directory)
            below = os.open("d" * 50, os.O_RDONLY, dir_fd=directory)
            os.close(directory)
            directory = below
        if create:
            os.mkfifo("a", dir_fd=directory)
            os.link("a", "b", src_dir_fd=directory, dst_dir_fd=directory)
        links = os.stat("b", dir_fd=directory).st_nlink
        os.close(directory)
        return links

    descend(source, create=True)
    async with transfer(source, target) as receiver:
        await receiver.finish()
    assert descend(target, create=False) == 2


async def test_a_symbolic_link_that_replaces_a_file_or_directory_leaks_nothing(
    source, target, tmp_path
):
    (tmp_path / "host").mkdir()
    (tmp_path / "host/file").write_text("secret")
    (source / "dir").mkdir()
    (source / "file").write_text("public")
    (source / "dir.link").symlink_to(tmp_path / "host")
    (source / "file.link").symlink_to(tmp_path / "host/file")

    def swap():
        for name in ("dir", "file"):
            (source / name).rename(source / "held")
            (source / f"{name}.link").rename(source / name)
            (source / "held").rename(source / f"{name}.link")

    async with transfer(source, target) as receiver:
        with repeating(swap):
            for _ in range(15):
                await receiver.copy()
                files = [one for one in target.rglob("*") if stat.S_ISREG(one.lstat().st_mode)]
                assert {one.read_text() for one in files} <= {"public"}


async def test_finish_fails_if_the_source_still_changes(source, target):
    (source / "a-log").touch()
    (source / "large").write_bytes(bytes(40_000_000))

    def append():
        with (source / "a-log").open("a") as file:
            file.write("x")

    async with transfer(source, target) as receiver:
        with repeating(append), pytest.raises(SwarmdError, match="'a-log' changed during the"):
            await receiver.finish()
        with pytest.raises(SwarmdError):
            await receiver.finish()


DAMAGE = {
    "has a checksum mismatch": lambda path: path.write_text("DATA"),
    "has a different size, owner, mode": lambda path: path.chmod(0o400),
    "is missing": lambda path: path.unlink(),
    "does not exist on the source": lambda path: path.with_name("extra").touch(),
}


@pytest.mark.parametrize("message", DAMAGE)
async def test_finish_finds_damage_in_the_copy(source, target, message):
    (source / "file").write_text("data")
    async with transfer(source, target) as receiver:
        await receiver.copy()
        while time.time_ns() < (target / "file").stat().st_ctime_ns + 20_000_000:
            await asyncio.sleep(0.005)
        DAMAGE[message](target / "file")
        with pytest.raises(SwarmdError, match=message):
            await receiver.finish()


async def test_a_lost_connection_fails_the_pass(source, target):
    async with transfer(source, target) as receiver:
        await receiver.copy()
        receiver.connection.abort("test")
        with pytest.raises(UnavailableError, match="connection to the source node was lost"):
            await receiver.finish()


async def test_a_missing_source_is_an_error_and_not_an_empty_tree(tmp_path, target):
    async with transfer(tmp_path / "missing", target) as receiver:
        with pytest.raises(SwarmdError, match=r"on the source node: .*No such file"):
            await receiver.copy()


@needs_root
async def test_refuses_a_device_node(source, target):
    os.mknod(source / "null", stat.S_IFCHR, os.makedev(1, 3))
    async with transfer(source, target) as receiver:
        with pytest.raises(SwarmdError, match="'null' in the volume is a device node"):
            await receiver.copy()


@needs_root
@pytest.mark.parametrize("create", ["mkdir", "touch"])
async def test_refuses_a_mount_point(source, target, tmp_path, create):
    for path in (source / "inner", tmp_path / "host"):
        getattr(path, create)()
    with mounted(source / "inner", "--bind", tmp_path / "host"):
        async with transfer(source, target) as receiver:
            with pytest.raises(SwarmdError, match="'inner' in the volume is a mount point"):
                await receiver.copy()


@needs_root
@pytest.mark.parametrize("grows_later", [False, True])
async def test_keeps_a_reserve_on_the_target(source, target, grows_later):
    with mounted(target, "-t", "tmpfs", "-o", "size=20m", "tmpfs"):
        async with transfer(source, target) as receiver:
            if grows_later:
                await receiver.copy()
            (source / "large").write_bytes(bytes(30_000_000))
            with pytest.raises(SwarmdError, match="not enough space"):
                await receiver.copy()
        assert os.statvfs(target).f_bavail > 0
        assert (target / "large").exists() == grows_later
