"""``./test.sh chaos --only failovers``: a protected PostgreSQL fails over back and forth between ext4 and XFS.

Each copy descends from the previous one, so a write that change tracking has missed stays until a check finds it. The
container runs ``pg_checksums`` at each start, and the client compares the sums at each connection.
"""

import json
import os
import random
import time
from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from cli.lab import wait
from cli.lab.conditions import Conditions
from common.model.engine_json import from_rfc3339
from integration.chaos.twin.swarm import DISK_BYTES, TwinSwarm
from integration.support import postgres
from integration.support.checked_databases import POSTGRES, Writers
from integration.support.cluster import Cluster, lab
from integration.support.stateful import SWARM_SPEC

FAILOVERS_PER_ROUND = 5
SYNCS_PER_FAILOVER = 4
"""The first one reads everything."""
SHUTDOWN_SHARE = 0.4
WAIT_SECONDS_MAX, POLL_SECONDS = 400.0, 0.5
PROGRAMS = "/usr/lib/postgresql/15/bin"
STACK = {
    "volumes": {name: {} for name in POSTGRES.volumes},
    "services": {
        "db": {
            "image": postgres.IMAGE,
            "pull_policy": "never",
            "command": ["sh", "-c", POSTGRES.script.replace("$", "$$")],
            "volumes": [f"{name}:{path}" for name, path in POSTGRES.volumes.items()],
            "ports": [{"mode": "host", "published": postgres.PORT, "target": postgres.PORT}],
            "deploy": {"placement": {"constraints": ["node.role==worker"]}},
        }
    },
}


def run_failovers(seed: int, rounds: int) -> None:
    """Ends at the first sign of damage."""
    rng, count = random.Random(seed), rounds * FAILOVERS_PER_ROUND
    print(f"==> failovers: {count} of a protected PostgreSQL", flush=True)
    name, hosts = f"swarmd-fo{os.getpid()}", ("m1", "w1", "w2")
    with lab(name, hosts, disk_bytes=DISK_BYTES, file_systems=("ext4", "xfs")) as cluster:
        shop = Shop(cluster)
        try:
            with shop.writers.running():
                shop.deploy()
                for number in range(1, count + 1):
                    print(f"    {number}: {shop.fail_over(rng)}", flush=True)
            shop.damage_page()
        except Exception as error:
            error.add_note(cluster["m1"].ctl("status", check=False).stdout)
            raise
        for host in cluster.hosts.values():
            assert "Traceback" not in (log := host.log.read_text()), log


class Shop:
    """The stack, and its clients on both workers."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._swarm, self._manager = cluster, TwinSwarm(cluster), cluster["m1"]
        self.writers = Writers(POSTGRES, [cluster[name] for name in self._swarm.workers])

    def deploy(self) -> None:
        self._swarm.start(Conditions(), SWARM_SPEC)
        deploy = ("stack", "deploy", "--resolve-image", "never", "-c", "-", "shop")
        self._manager.ctl(*deploy, text=json.dumps(STACK))
        self._wait_for_write()
        # With a page for each row, the next write is unlikely to repair one that was missed.
        self._query("alter table counters set (fillfactor = 10)", "vacuum full counters")
        self._wait_for("the protection", self._swarm.protect)

    def fail_over(self, rng: random.Random) -> str:
        """Returns a line about it."""
        began, data_at = time.monotonic(), time.time()
        for _ in range(SYNCS_PER_FAILOVER):
            # Otherwise crash recovery would restore missed pages from the WAL.
            self._wait_for("a checkpoint", self._checkpoint)
            data_at = self._wait_for_sync(data_at)
        time.sleep(rng.uniform(0, 3))
        self._wait_for_write()
        source, is_shutdown = self._source.hostname, rng.random() < SHUTDOWN_SHARE
        assert (tracking := self._volume()["Status"]["ChangeTracking"]) == "on", tracking
        sessions, cut_at = self.writers.sessions, time.monotonic()
        before = sessions[-1]
        (self._swarm.shut_down if is_shutdown else self._cluster.power_cut)(source)
        self._wait_for_write()
        down = time.monotonic() - cut_at
        found = sessions[-1].found
        lost = [row for row in before.inserted if row.id not in found]
        assert all(row.acknowledged_at >= data_at for row in lost), f"{lost[0]} had been synced"
        assert before.found <= found or before.opened_at > data_at, "earlier rows are missing"
        checked = self._amcheck()
        assert checked.returncode == 0, checked.stdout + checked.stderr
        self._cluster.start(source)
        return (
            f"{'shutdown' if is_shutdown else 'power cut'} of {source} after {cut_at - began:.0f} s:"
            f" down for {down:.0f} s, {len(lost)} rows lost, {len(found)} kept; no damage"
        )

    def damage_page(self) -> None:
        """Shows that both programs would have found it."""
        file = self._query("select pg_relation_filepath('counters')")
        directory = Path(self._volume()["Mountpoint"], "pgdata")
        self._manager.ctl("service", "scale", "shop_db=0")
        self._wait_for("the shutdown", lambda: not (directory / "postmaster.pid").exists())
        with (directory / file).open("r+b") as table:
            table.seek(8000)
            table.write(b"damage")
        self._manager.ctl("service", "scale", "shop_db=1")
        self._wait_for("the start", lambda: self._run("pg_isready").returncode == 0)
        assert self._query("show app.checksums") == "failed"
        checked = self._amcheck()
        assert checked.returncode != 0
        assert "invalid page" in checked.stdout, checked
        print("    pg_checksums and pg_amcheck both find a page damaged on purpose", flush=True)

    def _wait_for(self, what: str, look: Callable[[], Any]) -> Any:
        def attempt() -> Any:
            self.writers.raise_failure()
            return look()

        return wait.wait_for(what, attempt, seconds=WAIT_SECONDS_MAX, pause=POLL_SECONDS)

    def _wait_for_write(self) -> None:
        now = time.time()
        node = self._wait_for("a write", lambda: self.writers.node_since(now))
        self._source = self._cluster[node]

    def _wait_for_sync(self, after: float) -> float:
        def later_time() -> float | None:
            standbys = self._manager.engine.get("/swarmd/volumes").get("Standbys", ())
            times = (from_rfc3339(standby["DataAt"]) for standby in standbys if standby["DataAt"])
            return next((at for at in times if at > after), None)

        return self._wait_for("a sync", later_time)

    def _checkpoint(self) -> bool:
        """A starved machine causes failovers of its own, so it looks for the source each time."""
        self._wait_for_write()
        return self._run("psql", "-c", "checkpoint").returncode == 0

    def _volume(self) -> dict[str, Any]:
        return self._source.engine.get(f"/volumes/shop_{POSTGRES.volume}")

    def _amcheck(self) -> CompletedProcess[str]:
        return self._run("pg_amcheck", "--heapallindexed", "postgres")

    def _query(self, *statements: str) -> str:
        done = self._run("psql", "-Atq", "-vON_ERROR_STOP=1", *(f"-c{sql}" for sql in statements))
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def _run(self, program: str, *words: str) -> CompletedProcess[str]:
        server = (f"--host={self._source.address}", "--username=postgres")
        return self._source.from_client(f"{PROGRAMS}/{program}", *server, *words, check=False)
