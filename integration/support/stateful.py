"""A PostgreSQL stack on a lab cluster, a client that writes to it, and the invariants that hold after any operation.

with deployment("demo", workers=("w1",)) as swarm:
    swarm.deploy()
    with swarm.client.writing(), swarm.step("update"):
        swarm.deploy(revision=2)
"""

import contextlib
import dataclasses
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from cli.lab import wait
from common.engine_client.client import ApiError
from integration.support import postgres
from integration.support.cluster import Cluster, lab
from integration.support.host import NO_LEADER, TODAY, Host, Release
from integration.support.links import checked
from integration.support.postgres import Client, Server
from integration.support.volume_histories import STARTS_FILE, Histories

T = TypeVar("T")
MANAGERS = ("m1", "m2", "m3")
STACK, READER, VOLUME = "shop", "shop_reader", "shop_data"
READER_PORT = 8080
SWARM_SPEC = {"Dispatcher": {"HeartbeatPeriod": 10**9}}
WAIT_SECONDS_MAX = 90.0
POLL_SECONDS = 0.1
UNAVAILABLE = 503
DISK_BYTES = 2 * 1024**3
IMAGE_FILE = "postgres.tar"
START = f"""set -e; cd {postgres.DATA}; read now _ </proc/uptime; echo $$now >>{STARTS_FILE}
busybox sync {STARTS_FILE} .; exec /entrypoint"""
MIGRATE = """until for n in $$(busybox seq $$SCHEMA); do echo "create table if not exists schema_$$n ();"; done |
/usr/lib/postgresql/15/bin/pgbench -nt1 -f- -U postgres postgres; do sleep 0.2; done"""
"""The image has no psql."""


def wait_for(what: str, look: Callable[[], T | None], *, pause: float = POLL_SECONDS) -> T:
    """Polls until ``look`` returns a true value; a manager without a leader is asked again."""

    def attempt() -> Any:
        try:
            return look()
        except ApiError as error:
            if error.status != UNAVAILABLE:
                raise
            return None

    return wait.wait_for(what, attempt, seconds=WAIT_SECONDS_MAX, pause=pause)


@dataclass(frozen=True, kw_only=True)
class Stack:
    """The variable parts of the compose file."""

    revision: int = 1
    order: str = "stop-first"
    constraint: str = ""
    has_reader: bool = False
    """Whether a second service mounts the volume read-only and serves its files over HTTP."""
    service: str = "db"
    volume: str = "data"
    schema: int = 0
    """A migration creates the tables ``schema_1`` up to this number; 0: there is no migration."""

    @property
    def database(self) -> str:
        """The full name of the database's service."""
        return f"{STACK}_{self.service}"

    def allows(self, node: str) -> bool:
        """Whether the constraint permits the database on a node."""
        if not self.constraint:
            return True
        key, operator, value = self.constraint.split()
        role = "manager" if node in MANAGERS else "worker"
        return ({"node.hostname": node, "node.role": role}[key] == value) == (operator == "==")

    def compose_file(self) -> str:
        deploy = {
            "labels": {"swarmd.drain": "100ms"},  # the client never closes its connection
            "restart_policy": {"delay": "100ms"},
        }
        update = {"order": self.order, "monitor": "100ms"}
        placement = {"constraints": [self.constraint] if self.constraint else []}
        services = {
            self.service: {
                "image": postgres.IMAGE,
                "pull_policy": "never",
                "command": ["sh", "-c", START],
                "environment": {"NODE": "{{.Node.Hostname}}", "REVISION": str(self.revision)},
                "ports": [f"{postgres.PORT}:{postgres.PORT}"],
                "volumes": [f"{self.volume}:{postgres.DATA}"],
                "deploy": {**deploy, "update_config": update, "placement": placement},
            }
        }
        if self.has_reader:
            services["reader"] = {
                "image": postgres.IMAGE,
                "pull_policy": "never",
                "command": ["busybox", "httpd", "-f", "-p", str(READER_PORT), "-h", postgres.DATA],
                "stop_signal": "SIGKILL",
                "ports": [f"{READER_PORT}:{READER_PORT}"],
                "volumes": [f"{self.volume}:{postgres.DATA}:ro"],
                "deploy": deploy,
            }
        if self.schema:
            services["migrate"] = {
                "image": postgres.IMAGE,
                "pull_policy": "never",
                "command": ["sh", "-c", MIGRATE],
                "environment": {
                    "SCHEMA": str(self.schema),
                    "PGHOST": self.service,
                    "PGCONNECT_TIMEOUT": "2",
                },
                "stop_signal": "SIGKILL",
                "depends_on": [self.service],
                "deploy": {"mode": "replicated-job", "labels": {"swarmd.migration": "true"}},
            }
        return json.dumps({"services": services, "volumes": {self.volume: {}}})


class Deployment:
    """Runs commands through random managers, and checks their results as the application sees them."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.client = Client(list(cluster.hosts.values()))
        self.stack = Stack()
        self.managers = list(MANAGERS)
        self.histories = Histories(cluster, VOLUME)
        self.rng = random.Random(0)
        self.has_volume_api = True
        """False while a manager runs a release that does not track volumes."""
        self.log: list[str] = []
        self._started_at = time.monotonic()

    # ------------------------------------------------------------------------------ commands

    @property
    def manager(self) -> Host:
        """A random manager whose swarmd is running."""
        return self.cluster[
            self.rng.choice([m for m in self.managers if m in self.cluster.running])
        ]

    def note(self, text: str) -> None:
        """Appends a line to the operation log."""
        self.log.append(f"{time.strftime('%T')} {time.monotonic() - self._started_at:7.1f}  {text}")

    def ctl(
        self, *arguments: str, check: bool = True, text: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs swarmctl through a random manager; again if a busy machine has caused an election."""
        manager = self.manager

        def attempt() -> subprocess.CompletedProcess[str] | None:
            self.note(f"  {manager.hostname}$ swarmctl {' '.join(arguments)}")
            done = manager.ctl(*arguments, check=False, text=text)
            return None if check and done.returncode and NO_LEADER in done.stderr else done

        done = wait_for("a leader", attempt)
        return checked(done) if check else done

    def deploy(
        self, *flags: str, check: bool = True, **changes: Any
    ) -> subprocess.CompletedProcess[str]:
        """Changes fields of the stack and deploys it. Without ``--detach``, a new service takes five seconds."""
        self.stack = dataclasses.replace(self.stack, **changes)
        self.note(f"  {self.stack}")
        return self.ctl(
            "stack", "deploy", "-c", "-", "--prune", "--resolve-image", "never", *flags, STACK,
            check=check, text=self.stack.compose_file(),
        )  # fmt: skip

    def set_availability(self, name: str, availability: str) -> None:
        """Updates a node; retries a version conflict with the node's own reports."""

        def update() -> bool:
            engine = self.manager.engine
            node = engine.get(f"/nodes/{name}")
            spec, version = {**node["Spec"], "Availability": availability}, node["Version"]["Index"]
            try:
                engine.post(f"/nodes/{node['ID']}/update", spec, version=str(version))
            except ApiError as error:
                if "update out of sequence" not in str(error):
                    raise
                return False
            return True

        self.note(f"  availability of {name}: {availability}")
        wait_for(f"the update of {name}", update)

    # --------------------------------------------------------------------------- observations

    def server(self) -> Server:
        """Waits for the first answer of the database, which must have every acknowledged row."""
        return wait_for("the database to answer", self.client.verify)

    def query(self, sql: str) -> Any:
        """Waits for the single value of a query, whatever rows the database has."""

        def attempt() -> Any:
            with contextlib.suppress(*postgres.UNAVAILABLE), self.client.connect() as connection:
                return connection.run(sql)
            return None

        return wait_for("the database to answer", attempt)[0][0]

    def has_schema(self) -> bool:
        """Whether the database has the table that the running release needs."""
        schema = self.stack.schema
        return not schema or self.query(f"select to_regclass('schema_{schema}') is not null")

    def containers(self, node: str, service: str = "") -> list[dict[str, Any]]:
        """The running containers of a service (default: the database), according to the node's own engine."""
        filters = json.dumps(
            {"label": [f"com.docker.swarm.service.name={service or self.stack.database}"]}
        )
        return self.cluster[node].engine.get("/containers/json", filters=filters)

    def nodes_of(self, service: str = "") -> list[str]:
        """The node of each running container of a service."""
        return [node for node in self.cluster.running for _ in self.containers(node, service)]

    def copies(self) -> list[dict[str, Any]]:
        """The copies of the volume, according to the managers."""
        return self.manager.engine.get("/swarmd/volumes", name=VOLUME)["Volumes"]

    def wait_until_down(self, node: str) -> None:
        wait_for(
            f"{node} to be down",
            lambda: self.manager.engine.get(f"/nodes/{node}")["Status"]["State"] == "down",
        )

    # ----------------------------------------------------------------------------- invariants

    @contextlib.contextmanager
    def step(self, title: str) -> Iterator[None]:
        """Logs an operation, and checks the invariants after it."""
        self.note(title)
        started_at = time.monotonic()
        yield
        node = self.check().node
        seconds, rows = time.monotonic() - started_at, len(self.client.acknowledged)
        self.note(f"  ok: on {node}")
        print(f"    {title}: {seconds:.1f} s, {rows} rows, on {node}", flush=True)

    def check(self) -> Server:
        """Waits until the swarm has converged and accepts inserts; no row may be missing at any time."""
        differences: list[str] = []

        def has_converged() -> bool:
            differences[:] = self._differences()
            return not differences

        try:
            wait_for("the swarm to converge", has_converged)
        except wait.TooLateError:
            raise AssertionError(f"the swarm did not converge: {'; '.join(differences)}") from None
        count = len(self.client.acknowledged)
        wait_for("an insert to succeed", lambda: len(self.client.acknowledged) > count)
        wait_for(f"schema {self.stack.schema}", self.has_schema)
        self.histories.check()
        return self.server()

    def _differences(self) -> Iterator[str]:
        """How the swarm differs from its desired state."""
        for name, host in self.cluster.hosts.items():
            assert host.is_alive(), f"swarmd on {name} has exited"
        server = self.client.verify()
        if server is None:
            yield "the database does not answer"
            return
        for name in self.managers:
            if absent := self.cluster.hosts.keys() - self.cluster.ready(self.cluster[name]):
                yield f"{name} reports {sorted(absent)} as not ready"
        if server.revision != self.stack.revision or not self.stack.allows(server.node):
            yield f"{server} does not match {self.stack}"
        yield from self._task_differences(self.stack.database, server.node)
        if self.stack.has_reader:
            yield from self._task_differences(READER, server.node)
            if not self._reader_sees(server):
                yield "the reader does not see the database's files"
        elif self.nodes_of(READER):
            yield "the removed reader is running"
        if self.has_volume_api:
            yield from self._copy_differences(server.node)

    def _task_differences(self, service: str, node: str) -> Iterator[str]:
        if (nodes := self.nodes_of(service)) != [node]:
            yield f"{service} has containers on {nodes}, expected one on {node}"
        containers = [found["Id"] for found in self.containers(node, service)]
        tasks = self.manager.running(service)
        if [task["Status"]["ContainerStatus"]["ContainerID"] for task in tasks] != containers:
            yield f"the running tasks of {service} do not match its containers"

    def _copy_differences(self, node: str) -> Iterator[str]:
        copies = self.copies()
        current = [copy["Node"] for copy in copies if copy["State"] == "current"]
        assert len(current) <= 1, f"several copies are current: {copies}"
        if current != [node] or any(copy["State"] == "moving" for copy in copies):
            yield f"the database runs on {node}, but the copies are {copies}"

    def _reader_sees(self, server: Server) -> bool:
        """Whether the reader serves the command line that this server wrote into the volume."""
        host = self.manager
        url = f"http://{host.address}:{READER_PORT}/pgdata/postmaster.opts"
        options = host.from_client("curl", "-sS", "-m", "2", url, check=False).stdout
        return all(
            f'"app.{setting}"' in options
            for setting in (f"node={server.node}", f"revision={server.revision}")
        )

    # ------------------------------------------------------------------------------- failures

    def save_logs_and_state(self) -> Path:
        """Copies the daemons' logs, the operation log and the swarm's state into a new directory."""
        directory = Path(tempfile.mkdtemp(prefix="swarmd-stateful-failure-"))
        (directory / "operations.log").write_text("\n".join(self.log) + "\n")
        for name, host in self.cluster.hosts.items():
            if host.log.exists():
                shutil.copy(host.log, directory / f"{name}.log")
        for host in [self.cluster[name] for name in self.managers if self.cluster[name].is_alive()][
            :1
        ]:
            for path in (
                "/nodes",
                "/services",
                "/tasks",
                "/swarmd/volumes",
                "/swarmd/backups",
                f"/swarmd/volumes/{VOLUME}/histories",
            ):
                state = json.dumps(host.api("GET", path, "--max-time", "30"), indent=1)
                (directory / f"{Path(path).name}.json").write_text(state)
        return directory


@contextlib.contextmanager
def deployment(
    name: str, workers: Sequence[str], release: Release = TODAY, options: Sequence[str] = ()
) -> Iterator[Deployment]:
    """A swarm of three managers and these workers that all have the image; the stack is not deployed yet."""
    with lab(
        f"swarmd-{name}{os.getpid()}",
        (*MANAGERS, *workers),
        disk_bytes=DISK_BYTES,
        file_systems=("ext4", "xfs"),
    ) as cluster:
        swarm = Deployment(cluster)
        try:
            for host in cluster.hosts.values():
                host.release, host.options = release, [*host.options, *options]
            with ThreadPoolExecutor(2) as pool:
                image = pool.submit(postgres.image_archive)
                cluster.start()
                cluster.form(MANAGERS, workers, SWARM_SPEC)
                archive = cluster.directory / IMAGE_FILE
                archive.write_bytes(image.result())
                # Each import would give another image ID, and backups would save them all.
                first, *others = cluster.hosts.values()
                postgres.import_image(first, archive)
                first.ctl("image", "save", "-o", str(archive), postgres.IMAGE)
                list(pool.map(lambda host: host.ctl("image", "load", "-i", str(archive)), others))
            yield swarm
        except Exception as error:
            print("---- operations:", *swarm.log, sep="\n", file=sys.stderr)
            error.add_note(f"logs and state: {swarm.save_logs_and_state()}")
            raise
