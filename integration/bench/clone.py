"""``stack clone`` of PostgreSQL under ``pgbench``, from its volume and from a standby, beside ``pg_dump | pg_restore``.

A clone is usable once it has recovered and passed its healthcheck. The command then monitors it, as any deploy.
"""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from cli.lab.programs import inside
from common.model.engine_json import from_rfc3339
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.bench.standby_lab import CLIENTS, PROGRAMS, SOURCE, STEP_SECONDS_MAX, TARGET
from integration.support import postgres
from integration.support.cluster import Cluster, lab
from integration.support.host import wait_for, wait_until_gone
from integration.support.links import run

SERVER = f"""set -e; export PATH={PROGRAMS}:/usr/bin PGDATA={postgres.DATA}/pgdata
if [ ! -s $PGDATA/PG_VERSION ]; then
    initdb --username=postgres --auth=trust --locale=C --no-sync
    echo 'host all all all trust' >>$PGDATA/pg_hba.conf
fi
exec postgres -c listen_addresses='*' -c unix_socket_directories="""
MEGABYTES_PER_SCALE = 15.7
RATE = 300
"""Transactions per second. Without a limit, the client would take the CPUs from what is measured."""
PORTS = {SOURCE: 5432, TARGET: 5433}
"""They differ, or production could have no standby on ``TARGET``."""
PGBENCH = f"{PROGRAMS}/pgbench"


class Sample(NamedTuple):
    seconds: float
    """Until the copy is usable."""
    command_seconds: float
    pause_seconds: float
    """The longest time in which production ended no transaction."""


def measure() -> Iterator[Row]:
    """The rows of a clone."""
    megabytes, count = (16, 1) if os.environ.get(QUICK_VARIABLE) else (1000, 3)
    with lab(f"swarmd-cb{os.getpid()}", ("m1", SOURCE, TARGET)) as cluster:
        shop = Shop(cluster, round(megabytes / MEGABYTES_PER_SCALE))
        shop.deploy()
        pairs = [(shop.clone("volumes"), shop.dump()) for _ in range(count)]
        shop.add_standby()
        from_standby = [shop.clone("standby") for _ in range(count)]
    from_volumes, dumps = zip(*pairs, strict=True)
    for origin, samples in (("its volume", from_volumes), ("a standby", from_standby)):
        for name, field in zip(
            ("usable", "command exits", "longest pause"), Sample._fields, strict=True
        ):
            ours, theirs = ([getattr(one, field) for one in group] for group in (samples, dumps))
            title = f"{megabytes} MB database from {origin}: {name}"
            yield row("clone", title, "s", ours, Peer(name="pg_dump | pg_restore", samples=theirs))


class Shop:
    """Production on ``SOURCE``, and an empty server for the dumps on ``TARGET``."""

    def __init__(self, cluster: Cluster, scale: int) -> None:
        self._cluster, self._manager, self._scale = cluster, cluster["m1"], scale
        self._enter = inside(self._manager.client)
        self._production, self._spare = (
            f"postgresql://postgres@{cluster[name].address}:{port}" for name, port in PORTS.items()
        )

    def deploy(self) -> None:
        manager = self._manager
        self._cluster.start()
        self._cluster.form(("m1",), (SOURCE, TARGET))
        (archive := manager.directory / "postgres.tar").write_bytes(postgres.image_archive())
        postgres.import_image(manager, archive)
        for stack, node, other in (("shop", SOURCE, TARGET), ("spare", TARGET, SOURCE)):
            manager.ctl("node", "update", "--availability", "pause", other)
            manager.ctl("stack", "deploy", "-c", "-", stack, text=_compose_file(PORTS[node]))
            manager.ctl("node", "update", "--availability", "active", other)
        self._run(PGBENCH, "--initialize", f"--scale={self._scale}", self._production)

    def add_standby(self) -> None:
        """Its next sync is not due during the samples, so any pause is the clone's."""
        self._manager.ctl("service", "update", "--detach", "--standby", "10m", "shop_db")
        wait_for(
            "the standby",
            lambda: any(one["DataAt"] for one in self._volumes().get("Standbys", ())),
            seconds=STEP_SECONDS_MAX,
        )

    def clone(self, origin: str) -> Sample:
        ctl = self._manager.ctl

        def copy() -> float:
            ctl("stack", "clone", "shop", "copy")
            [task] = self._manager.running("copy_db")
            return from_rfc3339(task["Status"]["Timestamp"])

        sample = self._sample(copy)
        assert self._manager.engine.get("/swarmd/stacks/copy")["Clone"]["CopiedFrom"] == origin
        has_last = f"select 1 / count(*) from pgbench_accounts where aid = {self._scale * 100_000};"
        ctl("exec", "copy_db.1", "sh", "-c", _query(has_last))
        ctl("stack", "rm", "copy")
        node = SOURCE if origin == "volumes" else TARGET
        words = ("volume", "rm", "--node", node, "copy_data")
        wait_for("the volume's removal", lambda: ctl(*words, check=False).returncode == 0)
        wait_until_gone("the clone", lambda: self._manager.engine.get("/swarmd/clones"))
        return sample

    def dump(self) -> Sample:
        """Without compression, which would only slow a pipe down."""
        psql = (f"{PROGRAMS}/psql", self._spare, "--command")
        pipe = f"{PROGRAMS}/pg_dump -Fc -Z0 {self._production} | {PROGRAMS}/pg_restore -d {self._spare}/copy"

        def copy() -> float:
            self._run("bash", "-o", "pipefail", "-c", pipe)
            return time.time()

        self._run(*psql, "create database copy")
        sample = self._sample(copy)
        self._run(*psql, "drop database copy")
        return sample

    def _sample(self, copy: Callable[[], float]) -> Sample:
        """``copy`` returns when its result became usable. A checkpoint spares a clone the WAL of earlier samples."""
        self._run(f"{PROGRAMS}/psql", self._production, "--command", "checkpoint")
        os.sync()
        with self._under_load() as ends:
            start = time.time()
            usable_at, end = copy(), time.time()
        pause = max(after - before for before, after in itertools.pairwise(ends))
        return Sample(usable_at - start, end - start, pause)

    @contextlib.contextmanager
    def _under_load(self) -> Iterator[list[float]]:
        """Afterwards, the list has the times at which transactions have ended."""
        ends: list[float] = []
        with tempfile.TemporaryDirectory() as logs:
            options = (f"--client={CLIENTS}", f"--rate={RATE}", f"--time={STEP_SECONDS_MAX}")
            options += ("--no-vacuum", "--log", f"--log-prefix={logs}/log")
            command = [*self._enter, PGBENCH, *options, self._production]
            with subprocess.Popen(command, stdout=subprocess.DEVNULL) as load:
                try:
                    wait_for(
                        "the load", lambda: any(f.stat().st_size for f in Path(logs).iterdir())
                    )
                    yield ends
                finally:
                    load.send_signal(signal.SIGALRM)  # its timer: it ends as if the time were up
            assert load.returncode == 0, "a transaction has failed"
            [log] = Path(logs).iterdir()
            lines = map(str.split, log.read_text().splitlines())
            ends += sorted(int(fields[4]) + int(fields[5]) / 1e6 for fields in lines)

    def _volumes(self) -> dict:
        return self._manager.engine.get("/swarmd/volumes")

    def _run(self, *command: str) -> None:
        run(*self._enter, *command, seconds=STEP_SECONDS_MAX)


def _query(statement: str) -> str:
    """The image has no psql."""
    return f"echo '{statement}' | {PGBENCH} -nt1 -f- -h 127.0.0.1 -U postgres postgres"


def _compose_file(published: int) -> str:
    port = {"target": postgres.PORT, "published": published, "mode": "host"}
    service = {
        "image": postgres.IMAGE,
        "command": ["sh", "-c", SERVER.replace("$", "$$")],
        "ports": [port],
        "volumes": [f"data:{postgres.DATA}"],
        "healthcheck": {
            "test": _query("select 1;"),
            "start_period": "5m",
            "start_interval": "200ms",
        },
        "deploy": {"placement": {"constraints": ["node.role==worker"]}},
    }
    return json.dumps({"services": {"db": service}, "volumes": {"data": {}}})
