"""The site of the careless operator on real hosts: a manager, three workers, and PostgreSQL or MariaDB.

Each database serves its own command-line client on a port, so that one client and one migration fit both.
"""

import contextlib
import itertools
import os
import queue
import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cli.lab.wait import wait_for
from integration.chaos.standby_faults import cut_links
from integration.support import postgres
from integration.support.checked_databases import detect_lost_host
from integration.support.cluster import Cluster, lab
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import Host, Release
from tests.support.careless_operator import LEASE_SECONDS, LOSS_SECONDS, MANAGER
from tests.support.operator_oracle import Oracle

WORKERS = ("w1", "w2", "w3")
PORT = 7000
SWARM_SPEC = {"Dispatcher": {"HeartbeatPeriod": 3 * 10**9}}
DISK_BYTES = 2 * 1024**3
INSERT_PAUSE_SECONDS, CONNECT_PAUSE_SECONDS = 0.2, 0.5
QUERY_SECONDS_MAX, READY_SECONDS_MAX = 30.0, 120.0
INTERRUPTED = 130
_TAG = re.compile(rb"row-(\d+)-end")
"""Each row has one, so that it can be found in the files of any copy."""
_SCHEMA = "create table inserts (id integer primary key, tag text); create table steps (id integer primary key);"
_MIGRATE = f"""
sql() {{
    until printf '%s\\n' "$1;" "select 'done';" '\\q' | busybox timeout 5 busybox nc sql {PORT} >/dev/shm/out &&
        busybox grep -q done /dev/shm/out; do busybox sleep 1; done
}}
sql 'select id from steps'
applied=" $(busybox xargs </dev/shm/out) "
for step in $(busybox seq $1); do
    case $applied in *" $step "*) continue ;; esac
    sql "begin; delete from steps where id = $step; insert into steps values ($step); commit"
    [ $step = $1 ] || busybox sleep 3
done
"""


@dataclass(frozen=True, kw_only=True)
class Engine:
    """Like the official images, each creates a new database in an empty volume."""

    name: str
    packages: tuple[str, ...]
    create: str
    """Creates the database in /data/new."""
    server: str
    client: str
    """It must exit at the first error."""
    stop_signal: str

    @property
    def script(self) -> str:
        return f"""set -e
export PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin
if [ ! -e /data/db ]; then
    busybox rm -rf /data/new
    {self.create}
    busybox sync -f /data && busybox mv /data/new /data/db && busybox sync -f /data
fi
busybox rm -f /data/db/postmaster.pid
(busybox nc -ll -p {PORT} -e {self.client} 2>/dev/null &)
exec {self.server}
"""


_MARIADBD = (
    "mariadbd --no-defaults --skip-grant-tables --skip-networking --socket=/dev/shm/socket --tmpdir=/dev/shm"
    " --innodb-log-file-size=4M --innodb-buffer-pool-size=16M --innodb-data-file-path=ibdata1:4M:autoextend"
    " --innodb-temp-data-file-path=ibtmp1:4M:autoextend"
)
ENGINES = (
    Engine(
        name="postgres",
        packages=(*postgres.PACKAGES, "postgresql-client-15"),
        create="initdb -D /data/new -U postgres --auth=trust --locale=C --data-checksums --wal-segsize=1 --no-sync\n"
        f"echo '{_SCHEMA}' | postgres --single -D /data/new -c exit_on_error=on postgres",
        server="postgres -D /data/db -c unix_socket_directories=/dev/shm -c shared_buffers=1MB -c jit=off"
        " -c recovery_init_sync_method=syncfs -c min_wal_size=2MB -c max_wal_size=4MB",
        client="psql -qAt -h /dev/shm -U postgres -v ON_ERROR_STOP=1",
        stop_signal="SIGINT",
    ),
    Engine(
        name="mariadb",
        packages=("mariadb-server-core", "mariadb-client-core"),
        create=f"busybox mkdir /data/new\necho 'create database shop; use shop; {_SCHEMA}' | busybox sed 's/; /;\\n/g'"
        f" | {_MARIADBD} --datadir=/data/new --bootstrap",
        server=f"{_MARIADBD} --datadir=/data/db",
        client="mariadb --no-defaults -NBn --skip-reconnect -S /dev/shm/socket shop",
        stop_signal="SIGTERM",
    ),
)


@contextlib.contextmanager
def _connect(host: Host) -> Iterator[Callable[[str], set[int]]]:
    """Gives a function that runs statements, and returns the numbers that they select."""

    def query(sql: str) -> set[int]:
        stream.sendall(f"{sql};\nselect 'done';\n".encode())
        found = set()
        for line in lines:
            if line == "done\n":
                return found
            found.add(int(line))
        raise ConnectionError("the database has closed the connection")

    with in_namespace(Path("/run/netns", host.client), socket.AF_INET) as stream:
        detect_lost_host(stream)
        stream.settimeout(postgres.CONNECT_SECONDS_MAX)
        stream.connect((host.address, PORT))
        stream.settimeout(QUERY_SECONDS_MAX)
        with stream.makefile() as lines:
            yield query


class OperatedSwarm:
    """``tests.support.careless_operator.Site``.

    A client for each worker writes whenever the database answers there, also through a partition. Their events reach
    the oracle in the operator's thread, with the time at which they happened.
    """

    def __init__(self, cluster: Cluster, engine: Engine) -> None:
        self.cluster, self.directory, self.workers = cluster, cluster.directory, WORKERS
        self._engine, self.now = engine, time.time
        self._event_at = 0.0
        self.oracle = Oracle(lambda: self._event_at or time.time(), LEASE_SECONDS, LOSS_SECONDS)
        self._events = queue.SimpleQueue[tuple[float, Callable[[], None]]]()
        self._rows = itertools.count(1)
        self._stop, self._partition = threading.Event(), contextlib.ExitStack()
        self._clients: list[Future[None]] = []

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        with ThreadPoolExecutor(len(WORKERS)) as pool:
            self._clients = [pool.submit(self._write, node) for node in WORKERS]
            try:
                yield
            finally:
                self._stop.set()

    def _write(self, node: str) -> None:
        while not self._stop.wait(CONNECT_PAUSE_SECONDS):
            with contextlib.suppress(OSError), _connect(self.cluster[node]) as query:
                found = query("select id from inserts")
                self._events.put((time.time(), partial(self.oracle.started, node, found)))
                while not self._stop.wait(INSERT_PAUSE_SECONDS):
                    row, sent_at = next(self._rows), time.time()
                    query(f"insert into inserts values ({row}, 'row-{row}-end')")
                    event = partial(self.oracle.acknowledged, node, row, sent_at)
                    self._events.put((time.time(), event))

    def _report(self) -> None:
        for client in filter(Future.done, self._clients):
            client.result()
        for name, host in self.cluster.running.items():
            assert host.is_alive(), f"swarmd on {name} has exited"
        while not self._events.empty():
            self._event_at, event = self._events.get()
            event()
        self._event_at = 0.0

    def wait(self, seconds: float) -> None:
        time.sleep(seconds)
        self._report()

    def swarmctl(self, *words: str) -> tuple[int, str]:
        try:
            done = self.cluster[MANAGER].ctl(*words, check=False)
            return done.returncode, done.stdout + done.stderr
        except subprocess.TimeoutExpired:
            return INTERRUPTED, ""
        finally:
            self._report()

    def containers(self, version: int, *, is_broken: bool) -> tuple[dict, dict, dict]:
        def shell(image: str, script: str, *arguments: str) -> dict:
            words = ["/bin/sh", "-c", script.replace("$", "$$"), "sh", *arguments]
            keys = {"init": True, "pull_policy": "never", "healthcheck": {"disable": True}}
            return {"image": image, "entrypoint": words, **keys}

        database = shell(postgres.IMAGE, self._engine.script) | {
            "ports": [{"target": PORT, "published": PORT, "mode": "host"}],
            "stop_signal": self._engine.stop_signal,
        }
        web = "exit 1" if is_broken else "exec busybox httpd -f -p 8080"
        return (
            database,
            shell("hello:1", _MIGRATE, str(version)),
            shell("hello:1", web, str(version)),
        )

    def disks(self) -> dict[str, set[int]]:
        return {node: _rows_in(self.cluster[node].data_root / "volumes") for node in WORKERS}

    def schema(self) -> set[int]:
        with contextlib.suppress(OSError), _connect(self.cluster[self.oracle.writer]) as query:
            return query("select id from steps")
        return set()

    def prune(self, node: str) -> None:
        """Images stay, because no registry has them."""
        self.cluster[node].ctl("container", "prune", "--force")
        self.cluster[node].ctl("volume", "prune", "--all", "--force")

    def cut_power(self, node: str) -> None:
        if node in self.cluster.running:
            self.cluster.power_cut(node)

    def cut_off(self, node: str) -> None:
        self._partition.enter_context(cut_links(self.cluster, node, [*self.cluster.hosts], "both"))

    def shut_down(self, node: str) -> bool:
        """These hosts have no service manager; ``./test.sh vm`` has the shutdown by systemd."""
        self.cluster.stop(node)
        self.cluster.power_cut(node)
        self._report()
        return False

    def bring_back(self, node: str) -> None:
        self._partition.close()
        if node not in self.cluster.running:
            self.cluster.start(node)
        self._wait_until_ready()

    def replace(self, node: str) -> None:
        self._partition.close()
        host, manager = self.cluster[node], self.cluster[MANAGER]
        host.disk.detach()
        host.disk.image.unlink()
        self.cluster.start(node)
        self.load_image(node)
        self.cluster.join(node, manager.engine.get("/swarm")["JoinTokens"]["Worker"], manager)
        self._wait_until_ready()

    def stop_manager(self, seconds: float) -> None:
        self.cluster.stop(MANAGER)
        time.sleep(seconds)
        self.cluster.start(MANAGER)
        self._wait_until_ready()

    def load_image(self, node: str) -> None:
        self.cluster[node].ctl("image", "load", "-i", str(self.directory / "image.tar"))

    def _wait_until_ready(self) -> None:
        def are_ready() -> bool:
            return self.swarmctl("node", "ls", "--format", "{{.Status}}")[1].split() == ready

        ready = ["Ready"] * len(self.cluster.hosts)
        wait_for("all nodes to be Ready", are_ready, seconds=READY_SECONDS_MAX, pause=1.0)


def _rows_in(directory: Path) -> set[int]:
    rows = set()
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            with contextlib.suppress(FileNotFoundError):  # a sync or the database has removed it
                rows.update(map(int, _TAG.findall(path.read_bytes()) if path.is_file() else ()))
    return rows


@contextlib.contextmanager
def operated_swarm(engine: Engine, release: Release) -> Iterator[OperatedSwarm]:
    name, hosts = f"swarmd-o{engine.name[0]}{os.getpid()}", (MANAGER, *WORKERS)
    with lab(name, hosts, disk_bytes=DISK_BYTES, file_systems=("ext4", "xfs")) as cluster:
        for host in cluster.hosts.values():
            host.release = release
        cluster.start()
        cluster.form([MANAGER], WORKERS, SWARM_SPEC)
        cluster[MANAGER].import_hello("1")
        site, archive = OperatedSwarm(cluster, engine), cluster.directory / "image.tar"
        archive.write_bytes(postgres.image_archive(engine.packages))
        postgres.import_image(cluster[WORKERS[0]], archive)
        cluster[WORKERS[0]].ctl("image", "save", "-o", str(archive), postgres.IMAGE)
        for node in WORKERS[1:]:
            site.load_image(node)
        with site.writing():
            yield site
