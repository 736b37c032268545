"""The parallel map gives the results of ``map``, whatever happens to its processes."""

import os
import signal
from pathlib import Path

import pytest

from worker.volumes.transfer.parallel import parallel_map

pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
ITEMS = [bytes(size) for size in range(50)]


@pytest.fixture(autouse=True)
def three_cpus(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2})


def test_each_cpu_has_a_process_that_ends_with_the_map():
    results = parallel_map(lambda _: b"%100000d" % os.getpid(), ITEMS)
    pids = {int(next(results)) for _ in range(6)}
    results.close()
    assert [Path(f"/proc/{pid}").exists() for pid in pids] == [False] * 3


def test_the_work_of_a_killed_process_is_repeated():
    parent = os.getpid()

    def work(item):
        if len(item) == 20 and os.getpid() != parent:
            signal.raise_signal(signal.SIGKILL)
        return item

    assert list(parallel_map(work, ITEMS)) == ITEMS


def test_an_error_is_raised():
    with pytest.raises(ZeroDivisionError):
        list(parallel_map(lambda item: b"%f" % (1 / (len(item) - 20)), ITEMS))


def test_it_works_at_the_limit_of_processes(monkeypatch):
    def fork():
        raise BlockingIOError

    monkeypatch.setattr(os, "fork", fork)
    assert list(parallel_map(bytes, ITEMS)) == ITEMS
