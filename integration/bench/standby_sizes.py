"""How long a sync of a large volume pauses its writer, beside release 0.3.0.

A sample is one sync by the source's helper process. The target discards what it gets, which keeps a sample short: it
takes no part in the freeze. SIGSTOP stands for the freezer, and has no time limit.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from cli.lab.programs import run
from integration.bench import standby_writer
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.former_release import V0_3_0, checkout
from integration.support.loop_disks import loop_disk
from worker.volumes.standbys.helper import main, messages
from worker.volumes.transfer import helper
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.sender import SETTLE_SECONDS
from worker.volumes.transfer.session import needs_another_pass

MIB, GIB = 1024**2, 1024**3
DISK_MEGABYTES = 30 * 1024
SAMPLES = 5


class Case(NamedTuple):
    title: str
    file_system: str
    files: int
    file_bytes: int
    span_bytes: int
    """The part of each file that is written."""
    writes_per_commit: int


CASES = (
    Case("10 GiB, writes to 40 MiB of it", "xfs", 10, GIB, 4 * MIB, 10),
    Case("10 GiB, scattered writes", "xfs", 10, GIB, GIB, 10),
    Case("10 GiB, scattered writes", "ext4", 10, GIB, GIB, 10),
    Case("100,000 files", "ext4", 100_000, 1024, 1024, 1),
    Case("1,000,000 files", "ext4", 1_000_000, 1024, 1024, 1),
)
QUICK_CASE = Case("16 MiB, scattered writes", "ext4", 2, 8 * MIB, 8 * MIB, 10)


def measure() -> Iterator[Row]:
    """A row for each case."""
    cases, count = ((QUICK_CASE,), 1) if os.environ.get(QUICK_VARIABLE) else (CASES, SAMPLES)
    for case in cases:
        with _disk(case.file_system) as disk:
            source = Source(case, disk)
            source.fill()
            pairs = [[source.pause(is_former=one) for one in (False, True)] for _ in range(count)]
        ours, theirs = zip(*pairs, strict=True)
        name = f"{case.title}, {case.file_system}: longest pause"
        yield row("standby-sizes", name, "s", ours, Peer(name="0.3.0", samples=theirs))


@contextmanager
def _disk(kind: str) -> Iterator[Path]:
    with (
        tempfile.TemporaryDirectory() as top,
        loop_disk(kind, DISK_MEGABYTES, Path(top, "image"), Path(top, "disk")) as disk,
    ):
        # Otherwise the page cache holds everything twice.
        run("losetup", "--direct-io=on", run("findmnt", "-nvo", "SOURCE", disk).stdout.strip())
        yield disk


class Source:
    """A volume and its index, which both releases use."""

    def __init__(self, case: Case, disk: Path) -> None:
        self._case, self._disk, self._volume = case, disk, disk / "volume"
        self._digest = b""

    def fill(self) -> None:
        """Creates the files, and runs the first sync."""
        piece = b"x" * min(self._case.file_bytes, MIB)
        for number in range(self._case.files):
            path = standby_writer.path_of(self._volume, number)
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("wb") as file:
                file.writelines([piece] * (self._case.file_bytes // len(piece)))
        run("sync", "-f", self._disk)
        time.sleep(SETTLE_SECONDS)
        with self._sync(is_former=False) as step:
            step("copy")
        [index] = (self._disk / "index").iterdir()
        index.with_name("0").symlink_to(index)  # its name in release 0.3.0

    def pause(self, *, is_former: bool) -> float:
        """The longest time between two commits of the writer, from the start of a sync to its end."""
        case, seconds = self._case, list[float]()
        words = map(str, (self._volume, case.files, case.span_bytes, case.writes_per_commit))
        command = [sys.executable, "-IS", standby_writer.__file__, *words]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
            assert writer.stdout is not None
            assert writer.stdout.readline() == b"ready\n"
            with self._sync(is_former=is_former) as step:
                while needs_another_pass(seconds):
                    seconds.append(step("copy"))
                if not is_former:
                    step("prepare")
                writer.send_signal(signal.SIGSTOP)
                try:
                    os.waitid(os.P_PID, writer.pid, os.WSTOPPED)
                    step("spool")
                finally:
                    writer.send_signal(signal.SIGCONT)
            return float(writer.communicate()[0])

    @contextmanager
    def _sync(self, *, is_former: bool) -> Iterator[Callable[[str], float]]:
        """Yields a function that runs a step, and returns its seconds."""
        python, program = sys.executable, Path(main.__file__)
        if is_former:
            release = checkout(V0_3_0)
            python, program = release.python, release.source.joinpath(*program.parts[-5:])
        (data, their_data), (control, their_control) = socket.socketpair(), socket.socketpair()
        with their_data, their_control:
            process = subprocess.Popen(
                [python, "-EP", "-Xutf8", program, "send", self._disk / "index"],
                stdin=their_data.fileno(),
                stdout=their_control.fileno(),
                env=helper.MALLOC,
            )
        with data, ThreadPoolExecutor(1) as pool, process, control, control.makefile("rw") as lines:

            def step(name: str) -> float:
                began = time.monotonic()
                print(json.dumps({"step": name}), file=lines, flush=True)
                assert lines.readline(), f"the step {name} has failed"
                return time.monotonic() - began

            received = pool.submit(self._discard, messages.Peer(data, "source"))
            received.add_done_callback(lambda _: data.close())
            print(json.dumps({"paths": {"data": str(self._volume)}}), file=lines, flush=True)
            step("begin")
            yield step
            step("commit")
            received.result()

    def _discard(self, source: messages.Peer) -> None:
        source.send(messages.TreeDigest(self._digest))
        assert source.expect(messages.TreeDigest).digest == self._digest
        while not isinstance(message := source.receive(), messages.CommitRounds):
            if isinstance(message, wire.End):
                self._digest = message.digest
        source.send(wire.Confirm())
