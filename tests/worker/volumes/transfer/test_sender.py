"""Many passes in one process, in which unchanged files count as settled and are skipped."""

import os
import random
import time
from collections import deque
from contextlib import closing
from types import SimpleNamespace

import pytest

from common.system.descriptors import closing_fd
from tests.support.file_trees import describe, mutate
from worker.volumes.transfer import sender
from worker.volumes.transfer.receiver import Receiver

TICK_SECONDS = 0.011
"""Longer than a tick of the kernel's clock for timestamps."""


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "4"))))
def test_skipping_settled_files_misses_no_change(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(sender, "SETTLE_SECONDS", TICK_SECONDS)
    rng, queue = random.Random(seed), deque()
    source, target = tmp_path / "source", tmp_path / "target"
    source.mkdir()
    target.mkdir()
    roots = [os.open(path, os.O_RDONLY) for path in (source, target)]
    is_racing = False

    def send(operation, _payload_bytes=0):
        queue.append(operation)
        if is_racing and rng.random() < 0.3:
            mutate(source, rng)

    sending = sender.Sender(roots[0], SimpleNamespace(send=send, flush=lambda: None))
    receiving = Receiver(roots[1], iter(queue.popleft, None), lambda _: None)
    for _ in range(20):
        for _ in range(rng.choice((1, 4, 40))):
            mutate(source, rng)
        time.sleep(TICK_SECONDS)
        is_racing = rng.random() < 0.4
        sending.run_pass(is_final=False)
        receiving.run_pass()
        if not is_racing:
            assert describe(target) == describe(source)
    is_racing = False
    sending.run_pass(is_final=True)
    receiving.run_pass()
    assert describe(target, with_atime=True) == describe(source, with_atime=True)
    sending._index.close()
    receiving._index.close()
    for root in roots:
        os.close(root)


@pytest.mark.parametrize(
    ("at_start", "at_read", "next_pass", "reads"),
    [
        pytest.param(60, 60, 70, 1, id="no step"),
        pytest.param(60, 0, 70, 2, id="set back during a pass"),
        pytest.param(60, 60, -5, 2, id="set back to before the change"),
        pytest.param(-3e7, -3e7, -3e7, 1, id="written a year ahead"),
        pytest.param(-3e7, -3e7, -5, 2, id="the clock catches up"),
    ],
)
def test_a_file_is_read_again_if_its_change_time_can_recur(
    tmp_path, monkeypatch, at_start, at_read, next_pass, reads
):
    (tmp_path / "file").write_text("data")
    changed_at, calls, ages = (tmp_path / "file").stat().st_ctime, [], iter([at_start])
    read = sender.Sender._read
    monkeypatch.setattr(sender.Sender, "_read", lambda *args: calls.append(args) or read(*args))
    monkeypatch.setattr(sender.Sender, "_wait_for_writes", lambda *_: True)
    monkeypatch.setattr(sender, "tracks_mapped_writes", lambda _: True)
    with closing_fd(os.open(tmp_path, os.O_RDONLY)) as root:
        sending = sender.Sender(root, SimpleNamespace(send=lambda *_: None, flush=lambda: None))
        with closing(sending._index):
            for age in (at_read, next_pass):
                monkeypatch.setattr(sender, "now", lambda age=age: changed_at + next(ages, age))
                sending.walk()
    assert len(calls) == reads
