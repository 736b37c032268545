"""PostgreSQL with its default settings under ``pgbench``, with and without a standby; then the recovery from it.

A sample lasts one interval, and so contains one sync. The machine's speed drifts by as much as a standby costs, so
each sample with one is compared with the samples without one before and after it.
"""

import contextlib
import itertools
import os
import subprocess
import tempfile
import time
from collections import Counter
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
from integration.support.host import wait_for

PROGRAMS = "/usr/lib/postgresql/15/bin"
SERVER = f"""set -e; export PATH={PROGRAMS}:/usr/bin PGDATA={postgres.DATA}/pgdata
if [ ! -s $PGDATA/PG_VERSION ]; then
    initdb --username=postgres --auth=trust --locale=C --no-sync
    echo 'host all all all trust' >>$PGDATA/pg_hba.conf
fi
exec postgres -c listen_addresses='*' -c unix_socket_directories="""
SOURCE, TARGET = "w1", "w2"
CLIENTS = 4
MEGABYTES_PER_SCALE = 15.7
MEMORY_POLL_SECONDS = 0.5
STEP_SECONDS_MAX = 600
MIB = 1024 * 1024


@dataclass(frozen=True, kw_only=True)
class Sample:
    """One run of pgbench."""

    rate: float
    slowest_rate: int
    """Of a single second."""
    pause_seconds: float
    """The longest time in which no transaction ended."""
    cpu_seconds: float
    """Of swarmd and its helpers on both hosts."""
    memory_bytes: Sequence[int]
    """The peak on each host."""


def measure() -> Iterator[Row]:
    """The rows of a standby."""
    megabytes, interval, count = (16, 5, 1) if os.environ.get(QUICK_VARIABLE) else (1000, 60, 8)
    loaded, states, first_syncs, syncs = [], [], [], 0
    with lab(f"swarmd-sb{os.getpid()}", ("m1", SOURCE, TARGET)) as cluster:
        database = Database(cluster)
        database.deploy(round(megabytes / MEGABYTES_PER_SCALE))
        database.load(interval)
        without = [database.load(interval)]
        for _ in range(count):
            # The next sync then starts in the middle of the sample.
            with database.under_load(interval // 2):
                first_syncs.append(database.add_standby(interval))
            before = database.standby()
            loaded.append(database.load(interval))
            states.append(database.standby())
            syncs += states[-1]["DataAt"] != before["DataAt"]
            with database.under_load(interval // 5):
                database.remove_standby()
            without.append(database.load(interval))
        with database.under_load(interval // 2):
            database.add_standby(interval)
        to_running, to_answer = database.recover()

    def compared(name: str, unit: str, field: str) -> Row:
        ours, theirs = ([getattr(one, field) for one in group] for group in (loaded, without))
        return row(
            "standby", f"{title}: {name}", unit, ours, Peer(name="no standby", samples=theirs)
        )

    title = f"{megabytes} MB database"
    extra = [
        max(now - then for now, then in zip(one.memory_bytes, without[0].memory_bytes, strict=True))
        / MIB
        for one in loaded
    ]
    ratios = [
        one.rate / ((earlier.rate + later.rate) / 2)
        for one, (earlier, later) in zip(loaded, itertools.pairwise(without), strict=True)
    ]
    freezes = [state["FrozenSeconds"] for state in states]
    # There are fewer syncs than samples if freezes have extended the interval.
    yield row("standby", f"{title}: syncs in {len(loaded)} x {interval} s", "syncs", [syncs])
    yield compared("pgbench", "transactions/s", "rate")
    yield row("standby", f"{title}: pgbench, relative to adjacent samples", "times", ratios)
    yield compared("slowest second", "transactions/s", "slowest_rate")
    yield compared("longest pause", "s", "pause_seconds")
    yield compared(f"CPU time of swarmd in {interval} s", "s", "cpu_seconds")
    yield row("standby", f"{title}: freeze", "s", freezes)
    yield row("standby", f"{title}: extra memory", "MiB", extra)
    yield row("standby", f"{title}: first sync", "s", first_syncs)
    yield row("standby", f"{title}: recover: task running", "s", [to_running])
    yield row("standby", f"{title}: recover: PostgreSQL's recovery", "s", [to_answer - to_running])


class Database:
    """The service, which starts on ``SOURCE``."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._manager = cluster, cluster["m1"]
        self._workers = [cluster[SOURCE], cluster[TARGET]]
        """The first one runs the database."""

    def deploy(self, scale: int) -> None:
        manager = self._manager
        self._cluster.start()
        self._cluster.form(("m1",), (SOURCE, TARGET))
        (archive := manager.directory / "postgres.tar").write_bytes(postgres.image_archive())
        postgres.import_image(manager, archive)
        manager.ctl("node", "update", "--availability", "pause", TARGET)
        manager.ctl(
            "service", "create", "--detach", "--name", "db", "--constraint", "node.role==worker",
            "--publish", f"mode=host,published={postgres.PORT},target={postgres.PORT}",
            "--mount", f"type=volume,source=data,target={postgres.DATA}", postgres.IMAGE, "sh", "-c", SERVER,
        )  # fmt: skip
        wait_for("the database", self._answers, seconds=STEP_SECONDS_MAX)
        manager.ctl("node", "update", "--availability", "active", TARGET)
        self._pgbench("--initialize", "--quiet", f"--scale={scale}")

    def remove_standby(self) -> None:
        """Waits until its files are gone, because deleting them would slow the next sample down."""
        [directory] = self._cluster[TARGET].data_root.glob("volumes/.standbys/*/trees")
        self._manager.ctl("service", "update", "--detach", "--standby", "off", "db")
        wait_for(
            "its removal",
            lambda: not (self.standby() or directory.exists()),
            seconds=STEP_SECONDS_MAX,
        )

    def add_standby(self, interval: int) -> float:
        """Returns the seconds until it is complete."""
        start = time.monotonic()
        self._manager.ctl("service", "update", "--detach", "--standby", f"{interval}s", "db")
        wait_for("the standby", lambda: self.standby().get("DataAt"), seconds=STEP_SECONDS_MAX)
        return time.monotonic() - start

    def standby(self) -> dict[str, Any]:
        """Empty until there is one. A failed sync would make the figures look too good."""
        [found] = self._manager.engine.get("/swarmd/volumes").get("Standbys") or [{}]
        assert not found.get("Note"), found["Note"]
        return found

    @contextlib.contextmanager
    def under_load(self, seconds: int) -> Iterator[None]:
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(self.load, seconds)
            yield
            running.result()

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
        per_second = Counter(int(end - ends[0]) for end in ends)
        return Sample(
            rate=len(ends) / seconds,
            slowest_rate=min(per_second[second] for second in range(seconds)),
            pause_seconds=max(after - before for before, after in itertools.pairwise(ends)),
            cpu_seconds=processes.total_cpu_seconds(daemons, with_reaped=True) - cpu_before,
            memory_bytes=peaks,
        )

    def recover(self) -> tuple[float, float]:
        """Cuts the source's power. Returns the seconds from the command until the task runs, and until it answers."""
        engine = self._manager.engine
        target_id = engine.get(f"/nodes/{TARGET}")["ID"]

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
