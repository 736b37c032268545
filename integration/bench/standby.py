"""PostgreSQL with its default settings under ``pgbench``, with and without a standby; then the recovery from it.

A sample lasts one interval, and so contains one pass. Samples without a standby precede each series, to even out drift.

The hosts of a lab share their CPUs and their disk, so the target's writes slow the database down, which another machine
would not. So there are two series: with such a target, and with one that is kept apart from the source's hardware.
"""

import contextlib
import itertools
import operator
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cli.lab.programs import inside
from integration.bench import processes
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support import postgres
from integration.support.backed_up import in_background
from integration.support.cluster import Cluster, lab
from integration.support.cpu_group import CpuGroup
from integration.support.host import wait_for
from integration.support.links import run

PROGRAMS = "/usr/lib/postgresql/15/bin"
SERVER = f"""set -e; export PATH={PROGRAMS}:/usr/bin PGDATA={postgres.DATA}/pgdata
if [ ! -s $PGDATA/PG_VERSION ]; then
    initdb --username=postgres --auth=trust --locale=C --no-sync
    echo 'host all all all trust' >>$PGDATA/pg_hba.conf
fi
exec postgres -c listen_addresses='*' -c unix_socket_directories="""
SOURCE, APART, SHARING = "w1", "w2", "w3"
APART_DISK_BYTES = 8 * 1024**3
STANDBY_LABEL = "swarmd.volume.standby"
CLIENTS = 4
MEGABYTES_PER_SCALE = 15.7
MEMORY_POLL_SECONDS = 0.5
STEP_SECONDS_MAX = 600
MIB = 1024 * 1024


@dataclass(frozen=True, kw_only=True)
class Sample:
    """One run of pgbench."""

    rate: float
    pause_seconds: float
    """The longest time in which no transaction ended."""
    cpu_seconds: float
    """Of swarmd and its helpers on all workers."""
    memory_bytes: Sequence[int]
    """The peak on each host."""


def measure() -> Iterator[Row]:
    """The rows of a standby."""
    megabytes, interval, count = (16, 5, 1) if os.environ.get(QUICK_VARIABLE) else (1000, 60, 3)
    name, title = f"swarmd-sb{os.getpid()}", f"{megabytes} MB database"
    with CpuGroup(name) as group, lab(name, ("m1", SOURCE, APART, SHARING)) as cluster:
        _start(cluster, group)
        database = Database(cluster)
        database.deploy(round(megabytes / MEGABYTES_PER_SCALE))
        database.load(interval // 2)
        without, series = [], {}
        for target in (APART, SHARING):
            database.remove_standby()
            without += [database.load(interval), database.load(interval)]
            series[target] = database.load_with_standby(target, interval, count)
        to_running, to_answer = database.recover(SHARING)

    def compared(name: str, unit: str, field: str, samples: Sequence[Sample]) -> Row:
        ours, theirs = ([getattr(one, field) for one in group] for group in (samples, without))
        return row("standby", name, unit, ours, Peer(name="no standby", samples=theirs))

    for target, kind in ((APART, "target apart"), (SHARING, "shared hardware")):
        samples, states, _ = series[target]
        # There are fewer if freezes have extended the interval.
        passes = len({state["DataAt"] for state in states}) - 1
        freezes, name = [state["FrozenSeconds"] for state in states[1:]], f"{title}, {kind}"
        yield row("standby", f"{name}: passes in {count} x {interval} s", "passes", [passes])
        yield compared(f"{name}: pgbench", "transactions/s", "rate", samples)
        yield compared(f"{name}: longest pause", "s", "pause_seconds", samples)
        yield row("standby", f"{name}: freeze", "s", freezes)
    samples, _, first_pass = series[SHARING]
    idle = without[-1].memory_bytes
    extra = [max(map(operator.sub, one.memory_bytes, idle)) / MIB for one in samples]
    yield compared(f"{title}: CPU time of swarmd in {interval} s", "s", "cpu_seconds", samples)
    yield row("standby", f"{title}: extra memory", "MiB", extra)
    yield row("standby", f"{title}: first pass", "s", [first_pass])
    yield row("standby", f"{title}: recover: task running", "s", [to_running])
    yield row("standby", f"{title}: recover: PostgreSQL's recovery", "s", [to_answer - to_running])


def _start(cluster: Cluster, group: CpuGroup) -> None:
    """Forms the swarm. ``APART`` gets a disk in memory, and the CPU time that the others leave."""
    root = cluster[APART].data_root
    root.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", f"size={APART_DISK_BYTES}", "swarmd-disk", root)
    with group.inherited():
        cluster.start(APART)
    group.set_lowest_weight()
    cluster.start("m1", SOURCE, SHARING)
    cluster.form(("m1",), (SOURCE, APART, SHARING))


class Database:
    """The service, which starts on ``SOURCE``."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._manager = cluster, cluster["m1"]
        self._workers = [cluster[name] for name in (SOURCE, SHARING, APART)]
        """The first one runs the database."""

    def deploy(self, scale: int) -> None:
        manager = self._manager
        (archive := manager.directory / "postgres.tar").write_bytes(postgres.image_archive())
        postgres.import_image(manager, archive)
        self._offer_only("")
        manager.ctl(
            "service", "create", "--detach", "--name", "db", "--constraint", "node.role==worker",
            "--publish", f"mode=host,published={postgres.PORT},target={postgres.PORT}",
            "--mount", f"type=volume,source=data,target={postgres.DATA}", postgres.IMAGE, "sh", "-c", SERVER,
        )  # fmt: skip
        wait_for("the database", self._answers, seconds=STEP_SECONDS_MAX)
        self._pgbench("--initialize", "--quiet", f"--scale={scale}")

    def _offer_only(self, target: str) -> None:
        for name in (APART, SHARING):
            availability = "active" if name == target else "pause"
            self._manager.ctl("node", "update", "--availability", availability, name)

    def remove_standby(self) -> None:
        if self.standby():
            self._manager.ctl("service", "update", "--detach", "--label-rm", STANDBY_LABEL, "db")
            wait_for("the standby's removal", lambda: not self.standby(), seconds=STEP_SECONDS_MAX)

    def load_with_standby(
        self, target: str, interval: int, count: int
    ) -> tuple[list[Sample], list[dict[str, Any]], float]:
        """Returns the samples, the standby before and after each, and the seconds that its first pass took."""
        self._offer_only(target)
        start = time.monotonic()
        self._manager.ctl("service", "update", "--detach", "--standby", f"{interval}s", "db")
        wait_for("the standby", lambda: self.standby().get("DataAt"), seconds=STEP_SECONDS_MAX)
        first_pass = time.monotonic() - start
        # Each pass then starts a quarter into its sample, and has a whole interval's changes.
        self.load(max(1, round(0.75 * interval - first_pass)))
        samples, states = [], [self.standby()]
        for _ in range(count):
            samples.append(self.load(interval))
            states.append(self.standby())
        return samples, states, first_pass

    def standby(self) -> dict[str, Any]:
        """Empty until there is one. A failed pass would make the figures look too good."""
        [found] = self._manager.engine.get("/swarmd/volumes").get("Standbys") or [{}]
        assert not found.get("Note"), found["Note"]
        return found

    def load(self, seconds: int) -> Sample:
        daemons = [host.daemon_pid() for host in self._workers]
        peaks, cpu_before = (
            [0] * len(daemons),
            processes.total_cpu_seconds(daemons, with_reaped=True),
        )
        with tempfile.TemporaryDirectory() as logs, ThreadPoolExecutor(1) as pool:
            options = (
                "--no-vacuum",
                f"--client={CLIENTS}",
                f"--time={seconds}",
                "--log",
                f"--log-prefix={logs}/log",
            )
            running = pool.submit(self._pgbench, *options)
            while not wait([running], MEMORY_POLL_SECONDS).done:
                now = (processes.memory_bytes(processes.with_descendants([pid])) for pid in daemons)
                peaks = list(map(max, peaks, now))
            running.result()
            [log] = Path(logs).iterdir()
            lines = map(str.split, log.read_text().splitlines())
            ends = sorted(int(fields[4]) + int(fields[5]) / 1e6 for fields in lines)
        return Sample(
            rate=len(ends) / seconds,
            pause_seconds=max(after - before for before, after in itertools.pairwise(ends)),
            cpu_seconds=processes.total_cpu_seconds(daemons, with_reaped=True) - cpu_before,
            memory_bytes=peaks,
        )

    def recover(self, target: str) -> tuple[float, float]:
        """Cuts the source's power. Returns the seconds from the command until the task runs, and until it answers."""
        engine = self._manager.engine
        target_id = engine.get(f"/nodes/{target}")["ID"]

        def is_running() -> bool:
            return any(
                (task.get("NodeID"), task["Status"]["State"]) == (target_id, "running")
                for task in engine.get("/tasks")
            )

        self._cluster.power_cut(SOURCE)
        del self._workers[0]
        wait_for(
            "the node to be down",
            lambda: engine.get(f"/nodes/{SOURCE}")["Status"]["State"] == "down",
            seconds=STEP_SECONDS_MAX,
        )
        start = time.monotonic()
        with in_background(self._manager, "node", "recover", "--yes", SOURCE) as command:
            wait_for("the task", lambda: command.poll() or is_running(), seconds=STEP_SECONDS_MAX)
            to_running = time.monotonic() - start
            wait_for(
                "the database", lambda: command.poll() or self._answers(), seconds=STEP_SECONDS_MAX
            )
            to_answer = time.monotonic() - start
            output = command.communicate(timeout=STEP_SECONDS_MAX)[0]
            assert command.returncode == 0, output
        return to_running, to_answer

    def _answers(self) -> bool:
        with contextlib.suppress(*postgres.UNAVAILABLE), postgres.Client(self._workers).connect():
            return True
        return False

    def _pgbench(self, *options: str) -> None:
        host = self._workers[0]
        done = subprocess.run(
            [*inside(host.client), f"{PROGRAMS}/pgbench", *options, f"postgresql://postgres@{host.address}/postgres"],
            capture_output=True, text=True, timeout=STEP_SECONDS_MAX, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
