"""When the writers are frozen, for how long, and what a sync leaves in the page cache."""

import asyncio
import os
import random
from contextlib import asynccontextmanager

import pytest

from common.errors import SystemFailureError
from common.system.clock import SystemClock
from common.system.stopwatch import Stopwatch
from tests.worker.volumes.standbys.test_helper import pair, settle
from worker.kernel.fs.file_ranges import write_back
from worker.kernel.fs.page_cache import cached_pages, read_ranges
from worker.volumes.standbys import instant
from worker.volumes.standbys.helper import receiving
from worker.volumes.standbys.helper.results import ROUNDS_MAX
from worker.volumes.standbys.session import SourceSession
from worker.volumes.transfer import blocks, sender
from worker.volumes.transfer import session as transfer
from worker.volumes.transfer.tree_sync import sync_tree

__all__ = ["pair", "settle"]
SIZE = 8 * 1024 * 1024 + 100


class Site:
    """The helper and the freezer. The first ``slow`` frozen rounds end only after the thaw."""

    def __init__(self, *, slow=0, forecast=0.0):
        self.log, self._slow, self._forecast, self._thawed = [], slow, forecast, asyncio.Event()

    async def send_line(self, step):
        self.log.append(step)

    async def next_line(self):
        step = self.log[-1]
        if step == "try_spool" and self.log.count(step) <= self._slow:
            await self._thawed.wait()
        return {"result": {"prepare": self._forecast, "try_spool": True}.get(step)}

    async def wait(self, _names, _limits):
        return False

    @asynccontextmanager
    async def freeze(self, _names, _limits, on_thawed):
        self._thawed.clear()
        self.log.append("[")
        yield
        self.log.append("]")
        self._thawed.set()
        on_thawed(0.01)

    async def read(self, *, is_tracked=True):
        reader = instant.InstantReader(self, None, SystemClock())
        await reader.read(SourceSession(self, reader.tracking if is_tracked else None), ["db"])
        return " ".join(self.log)


@pytest.fixture
def passes(monkeypatch):
    monkeypatch.setattr(instant, "SHORT_FREEZE_SECONDS", 0.1)
    return lambda count: monkeypatch.setattr(
        transfer, "needs_another_pass", lambda seconds, _: len(seconds) < count
    )


async def test_a_freeze_that_takes_too_long_is_thawed_and_repeated(passes):
    passes(1)
    short, last = "copy prepare [ try_spool ]", "copy prepare [ spool ]"
    assert await Site(slow=1).read() == f"{short} resume {short}"
    assert await Site(slow=9).read() == f"{short} resume " * 3 + last
    assert await Site(slow=9).read(is_tracked=False) == last


@pytest.mark.parametrize("count", [3, 4, 5])
async def test_retries_send_no_more_rounds_than_a_target_accepts(passes, count):
    passes(count)
    steps = await Site(slow=9).read()
    assert steps.endswith("copy prepare [ spool ]")
    assert steps.count("copy") + steps.count("spool") + 1 <= ROUNDS_MAX


async def test_a_freeze_that_would_expire_is_not_begun():
    site = Site(forecast=14.0)
    with pytest.raises(SystemFailureError, match="takes about 14 s"):
        await site.read(is_tracked=False)
    assert "[" not in site.log


def test_the_forecast_is_the_time_for_the_files_that_have_changed_again(pair, settle, monkeypatch):
    seconds = [0.0]

    def slow_read(*arguments, **options):
        seconds[0] += 7
        return read_ranges(*arguments, **options)

    for name in "abc":
        (pair.db / name).write_bytes(bytes(100_000))
    settle()
    with pair.connected() as source:
        monkeypatch.setattr(blocks, "read_ranges", slow_read)
        monkeypatch.setattr(Stopwatch, "read", lambda _: seconds[0])
        source.copy()
        for name in "ab":
            (pair.db / name).write_bytes(b"x" * 100_000)
        assert source.prepare() == pytest.approx(14)
        source.spool()


@pytest.fixture
def table(pair):
    """A file of which only some pages are cached, and its content."""
    content = random.Random(1).randbytes(SIZE)
    with (pair.db / "table").open("w+b", buffering=0) as file:
        file.write(content)
        write_back(file.fileno())
        for advice in (os.POSIX_FADV_DONTNEED, os.POSIX_FADV_RANDOM):
            os.posix_fadvise(file.fileno(), 0, 0, advice)
        for offset in range(0, SIZE, 400_000):
            os.pread(file.fileno(), 20_000, offset)
        if 0 not in cached_pages(file.fileno(), 0, SIZE):
            pytest.skip("the temporary directory is in memory")
        yield file.fileno(), content


@pytest.mark.parametrize("is_direct", [False, True])
def test_any_range_reads_the_same_past_the_cache(table, is_direct):
    file, content = table
    rng = random.Random(2)
    starts = (*rng.sample(range(SIZE), 200), 0, SIZE - 1, SIZE + 5)
    ranges = [(start, start + rng.randint(1, 70_000)) for start in starts]
    cached = cached_pages(file, 0, SIZE)
    assert read_ranges(file, ranges, is_direct=is_direct) == [content[a:b] for a, b in ranges]
    assert cached_pages(file, 0, SIZE) == cached


def test_a_sync_without_spare_memory_leaves_both_caches_as_they_were(pair, table, monkeypatch):
    monkeypatch.setattr(sender, "spare_bytes", lambda: 0)
    monkeypatch.setattr(os, "fsync", write_back)  # the fixtures skip it, and dirty pages stay
    monkeypatch.setattr(receiving, "sync_tree", sync_tree)
    before = cached_pages(table[0], 0, SIZE)
    pair.run_sync()
    assert cached_pages(table[0], 0, SIZE) == before
    with (pair.directory.tree("db") / "table").open("rb") as copy:
        assert not any(cached_pages(copy.fileno(), 0, SIZE))
        assert copy.read() == table[1]
