"""The rented lab of ``bench standby`` and ``rewind``, with PostgreSQL. Costs and pauses are read from the kernel."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from cli.lab.conditions import RENTED, RENTED_DISK_BYTES
from cli.lab.programs import inside
from integration.support import postgres
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, Release, wait_for
from worker.kernel.fs.page_cache import cached_pages

PROGRAMS = "/usr/lib/postgresql/15/bin"
SERVER = f"""cd {postgres.DATA}; until [ -e ready ]; do busybox sleep 1; done
: >pgdata/postgresql.conf  # it names a time zone, and the image has none
exec {PROGRAMS}/postgres -D pgdata -h '*' -c unix_socket_directories= -c checkpoint_timeout=30s -c jit=off"""
"""With frequent checkpoints, a short sample includes the writes to the tables. The image has no LLVM."""
BUILD = f"""set -e; export PATH={PROGRAMS}:/usr/bin PGDATA=pgdata PGHOST=$PWD PGUSER=postgres
initdb --username=postgres --auth=trust --locale=C --no-sync
echo 'host all all all trust' >>pgdata/pg_hba.conf
pg_ctl start -l log -o "-h '' -k $PWD -c fsync=off -c wal_level=minimal -c max_wal_senders=0"
trap 'pg_ctl stop' EXIT
pgbench --initialize --quiet --fillfactor=10 --scale=$0"""
CACHE = Path(tempfile.gettempdir(), "swarmd-bench-databases")
TRANSACTION = r"""\set aid random(1, case when random(1, 10) < 10 then 10000 else 100000 end * :scale)
\set bid random(1, :scale)
\set delta random(-5000, 5000)
update pgbench_accounts set abalance = abalance + :delta where aid = :aid\;
update pgbench_branches set bbalance = bbalance + :delta where bid = :bid\;
insert into pgbench_history (bid, aid, delta, mtime) values (:bid, :aid, :delta, now());
"""
SOURCE, TARGET = "w1", "w2"
CLIENTS = 4
PAGE_BYTES, PAGES_PER_SCALE = 8192, 16667
"""With a fill factor of 10."""
STEP_SECONDS_MAX = 1800
CGROUPS = Path("/sys/fs/cgroup")
MEMORY = Path("/dev/shm")
"""For the exec roots, which are in memory on a real host."""
_lab_numbers = itertools.count()


class Usage(NamedTuple):
    """CPU time and reads are those of swarmd and all its helpers; writes are those of the whole disk."""

    cpu_seconds: float
    read_megabytes: float
    written_megabytes: float

    def since(self, before: "Usage") -> "Usage":
        return Usage(*(now - then for now, then in zip(self, before, strict=True)))


def usage_of(host: Host) -> Usage:
    """A cgroup also counts the processes that have ended, whichever parent they had."""
    device = host.data_root.stat().st_dev
    disk = f"{os.major(device)}:{os.minor(device)}"

    def number(controller: str, file: str, label: str) -> int:
        text = (_daemon_cgroup(host, controller) / file).read_text()
        return int((f"\n{text}".partition(f"\n{label}")[2] or "0").split()[0])

    if (CGROUPS / "cpuacct").exists():
        cpu = number("cpuacct", "cpuacct.usage", "") / 1e9
        read = number("blkio", "blkio.throttle.io_service_bytes", f"{disk} Read")
    else:
        cpu = number("", "cpu.stat", "usage_usec") / 1e6
        read = number("", "io.stat", f"{disk} rbytes=")
    sectors = int(Path("/sys/dev/block", disk, "stat").read_text().split()[6])
    return Usage(cpu, read / 1e6, sectors * 512 / 1e6)


def _daemon_cgroup(host: Host, controller: str) -> Path:
    return CGROUPS / controller / host.cgroup_parent.lstrip("/") / "daemon"


@contextlib.contextmanager
def rented_swarm(release: Release, disk_bytes: int = RENTED_DISK_BYTES) -> Iterator[Cluster]:
    """A manager and two workers."""
    name, hosts = f"swarmd-sb{os.getpid()}-{next(_lab_numbers)}", ("m1", SOURCE, TARGET)
    with lab(name, hosts, disk_bytes=disk_bytes, file_systems=("ext4",)) as cluster:
        cluster.set_conditions(dict.fromkeys(hosts, RENTED))
        for host in cluster.hosts.values():
            host.release, host.has_own_session = release, True
            host.paths = replace(host.paths, exec_root=MEMORY / host.name)
            host.options += ["--log-level", "info"]
        cluster.start()
        if (CGROUPS / "cpuacct").exists():  # the lab joins only the controllers that it limits
            for host in cluster.hosts.values():
                (group := _daemon_cgroup(host, "cpuacct")).mkdir(parents=True, exist_ok=True)
                for pid in (_daemon_cgroup(host, "memory") / "cgroup.procs").read_text().split():
                    with contextlib.suppress(ProcessLookupError):
                        (group / "cgroup.procs").write_text(pid)
        cluster.form(hosts[:1], hosts[1:])
        yield cluster


def deploy(cluster: Cluster, stack: str, **service: Any) -> None:
    """A service "db" with a volume "data", which starts on ``SOURCE``."""
    service |= {
        "pull_policy": "never",
        "volumes": [f"data:{postgres.DATA}"],
        "deploy": {
            "placement": {"constraints": ["node.role==worker"]},
            "update_config": {"monitor": "1s"},
        },
    }
    file = json.dumps({"volumes": {"data": {}}, "services": {"db": service}}).replace("$", "$$")
    ctl = cluster["m1"].ctl
    ctl("node", "update", "--availability", "pause", TARGET)
    ctl("stack", "deploy", "--resolve-image", "never", "-c", "-", stack, text=file)
    ctl("node", "update", "--availability", "active", TARGET)


def protect(cluster: Cluster, stack: str) -> None:
    """Waits for the first sync."""

    def is_complete() -> bool:
        time.sleep(0.5)
        volume = cluster["m1"].engine.get("/swarmd/volumes", name=f"{stack}_data")
        return any(standby["DataAt"] for standby in volume.get("Standbys", ()))

    cluster["m1"].ctl("stack", "protect", "--detach", stack)
    wait_for("the standby", is_complete, seconds=STEP_SECONDS_MAX)


@contextlib.contextmanager
def unthrottled(cluster: Cluster) -> Iterator[None]:
    """Shortens a preparation: only the limit of memory stays."""
    fast = replace(RENTED, delay_seconds=0, bits_per_second=0, path_mtu=0, disk_bytes_per_second=0)
    cluster.set_conditions(dict.fromkeys(cluster.hosts, fast))
    yield
    cluster.set_conditions(dict.fromkeys(cluster.hosts, RENTED))


def database_archive(scale: int) -> Path:
    """A data directory with the tables of ``pgbench``, built once for all runs."""
    if not (archive := CACHE / f"{scale}.tar.zst").exists():
        CACHE.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as directory:
            os.chown(directory, uid := postgres.DAEMON_UID, uid)
            run = partial(subprocess.run, cwd=directory, stdout=subprocess.DEVNULL, check=True)
            run(["sh", "-c", BUILD, str(scale)], user=uid, group=uid)
            run(["tar", "-I", "zstd -1", "-cf", archive.name, "pgdata"])
            Path(directory, archive.name).rename(archive)
    return archive


class Database:
    """The stack "shop". Its clients run in the host's network, but outside its limits."""

    def __init__(self, cluster: Cluster, gigabytes: float) -> None:
        self.cluster, self._host = cluster, cluster[SOURCE]
        self._scale = max(1, round(gigabytes * 1e9 / PAGE_BYTES / PAGES_PER_SCALE))
        self._hot_pages = self._scale * PAGES_PER_SCALE // 10

    def create(self) -> None:
        (archive := self.cluster.directory / "image.tar").write_bytes(postgres.image_archive())
        for name in (SOURCE, TARGET):
            postgres.import_image(self.cluster[name], archive)
        port = {"mode": "host", "published": postgres.PORT, "target": postgres.PORT}
        command = ["sh", "-c", SERVER]
        deploy(self.cluster, "shop", image=postgres.IMAGE, command=command, ports=[port])
        self._volume = Path(self._host.engine.get("/volumes/shop_data")["Mountpoint"])
        subprocess.run(["tar", "-xf", database_archive(self._scale)], cwd=self._volume, check=True)
        # Pages that tar has cached would not count against the host's memory.
        subprocess.run(["sync", "--file-system", self._volume], check=True)
        for path in filter(Path.is_file, self._volume.rglob("*")):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        (self._volume / "ready").touch()
        self.wait_until_ready()

    def warm_up(self) -> None:
        """The second read moves the hot pages to the kernel's active list."""
        scan = f"select count(*) from pgbench_accounts where ctid < '({self._hot_pages},0)';"
        self.query(f"{scan} {scan} checkpoint")

    def cached_percent(self) -> float:
        """Of the hot pages in the table's first file."""
        table = self.query("select pg_relation_filepath('pgbench_accounts')")
        with Path(self._volume, "pgdata", table).open("rb") as file:
            pages = cached_pages(file.fileno(), 0, min(self._hot_pages * PAGE_BYTES, 1024**3))
        return 100 - 100 * pages.count(0) / len(pages)

    @contextlib.contextmanager
    def under_load(self, *options: str) -> Iterator[list[float]]:
        """Afterwards the list has the seconds of each transaction, including its wait for a connection."""
        host, log, seconds = self._host, self.cluster.directory / "pgbench", list[float]()
        (script := log.with_suffix(".sql")).write_text(TRANSACTION)
        command = self._command(
            "pgbench", "--no-vacuum", f"--client={CLIENTS}", f"--scale={self._scale}", f"--file={script}",
            f"--time={STEP_SECONDS_MAX}", "--log", f"--log-prefix={log}", *options,
        )  # fmt: skip
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as client:
            try:
                yield seconds
                client.send_signal(signal.SIGALRM)  # as if its time were up
                assert client.wait(STEP_SECONDS_MAX) == 0 or not host.is_alive(), "pgbench failed"
            finally:
                client.kill()
        if client.returncode == 0:
            lines = log.with_suffix(f".{client.pid}").read_text().splitlines()
            seconds += (int(line.split()[2]) / 1e6 for line in lines)

    def cut_power(self) -> float:
        """Under load. Returns the seconds from the last transaction that has survived until the cut."""
        cut_at = time.time()
        self.cluster.power_cut(SOURCE)
        self._host = self.cluster[TARGET]
        self.wait_until_ready()
        newest = "select extract(epoch from max(mtime)::timestamptz) from pgbench_history"
        return cut_at - float(self.query(newest))

    def wait_until_ready(self) -> None:
        command = self._command("pg_isready", "--quiet")
        wait_for("the database", lambda: subprocess.call(command) == 0, seconds=180)

    def query(self, sql: str) -> str:
        command = self._command("psql", "-Atqc", sql)
        done = subprocess.run(command, capture_output=True, timeout=STEP_SECONDS_MAX, check=False)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode().strip()

    def _command(self, program: str, *words: str) -> list[str]:
        server = ("env", f"PGHOST={self._host.address}", "PGUSER=postgres")
        return [*inside(self._host.name), *server, f"{PROGRAMS}/{program}", *words]
