"""The part of ``./test.sh chaos`` about false failovers: elections and restarts of swarmd must not stop a database.

Three managers at the default heartbeat, and a writer in a stack with the defaults of ``stack protect``. A round has
``FAULTS_PER_ROUND`` faults, so there are 200 by default. The run fails if the writer's task ever ends or is replaced.
"""

import contextlib
import os
import random
import signal
import time
from collections import Counter
from pathlib import Path

from common.engine_client.client import ApiError
from integration.support.build_world import box_archive
from integration.support.cluster import Cluster, lab
from integration.support.host import wait_for

MANAGERS = ("m1", "m2", "m3")
FAULTS_PER_ROUND = 20
PAUSE_SECONDS_MAX = 5.5
"""Before each fault, so that the last contact has any age."""
SLOW_RESTART_SECONDS = (20.0, 30.0)
SLOW_SHARE = 0.15
CUT_SECONDS = (3.0, 25.0)
WAIT_SECONDS_MAX = 120.0
STACK = """
services:
  db:
    image: box:1
    command: [sh, -c, "while echo row >>/data/rows && echo row >>/acks/rows; do sleep 0.2; done"]
    volumes: ["data:/data", "{acks}:/acks"]
volumes:
  data:
"""


def run_elections(seed: int, rounds: int) -> None:
    """Stops at the first fault that the writer does not survive."""
    with lab(f"swarmd-e{os.getpid()}", MANAGERS) as cluster:
        cluster.start()
        cluster.form(MANAGERS)
        run, counts = Elections(cluster, random.Random(seed)), Counter[str]()
        for number in range(1, rounds * FAULTS_PER_ROUND + 1):
            began, leader = time.monotonic(), cluster.leader()
            fault = run.fault(leader)
            run.check()
            counts["faults"] += 1
            counts["new leaders"] += cluster.leader() != leader
            print(f"==> {number}: {fault} ({time.monotonic() - began:.0f} s)", flush=True)
        print(f"==> no failover and no restart of the writer: {dict(counts)}", flush=True)


class Elections:
    """A protected writer, and what is done to the managers around it."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self._acks = cluster.directory / "acks"
        self._acks.mkdir()
        first = cluster[MANAGERS[0]]
        first.ctl("image", "load", "--input", self._file("box.tar", box_archive()))
        stack = self._file("stack.yml", STACK.format(acks=self._acks).encode())
        first.ctl("stack", "deploy", "--compose-file", stack, "shop")
        (task,) = first.tasks("shop_db")
        first.ctl("stack", "protect", "--yes", "shop")
        self._task_id = task["ID"]
        self._holder = first.engine.get(f"/nodes/{task['NodeID']}")["Description"]["Hostname"]
        self.check()

    def _file(self, name: str, content: bytes) -> str:
        path: Path = self._cluster.directory / name
        path.write_bytes(content)
        return str(path)

    def fault(self, leader: str) -> str:
        """Causes one fault and ends it; returns its description."""
        rng = self._rng
        time.sleep(rng.uniform(0.0, PAUSE_SECONDS_MAX))
        if leader != self._holder and rng.random() < 1 / 3:
            seconds = rng.uniform(*CUT_SECONDS)
            self._cluster.cut(leader)
            time.sleep(seconds)
            self._cluster.heal()
            return f"the leader {leader} cut off for {seconds:.0f} s"
        name = rng.choice((leader, leader, self._holder, rng.choice(MANAGERS)))
        number = rng.choice((signal.SIGTERM, signal.SIGKILL))
        # Only an orderly exit obtains a longer lease.
        may_be_slow = number is signal.SIGTERM or name != self._holder
        is_slow = may_be_slow and rng.random() < SLOW_SHARE
        seconds = rng.uniform(*SLOW_RESTART_SECONDS) if is_slow else 0.0
        self._cluster[name].stop(number)
        time.sleep(seconds)
        self._cluster.start(name)
        roles = [role for role, one in (("leader", leader), ("data", self._holder)) if one == name]
        return f"{number.name} to {name} ({', '.join(roles) or 'follower'}), away {seconds:.0f} s"

    def check(self) -> None:
        """Waits until the swarm is whole again. The first task must still run, and write."""
        wait_for("all managers to be ready", self._is_whole, seconds=WAIT_SECONDS_MAX)
        rows = self._acks / "rows"
        size = rows.stat().st_size
        wait_for("a write", lambda: rows.stat().st_size > size, seconds=WAIT_SECONDS_MAX)
        host = self._cluster[self._cluster.leader()]
        tasks = {one["ID"]: one["Status"]["State"] for one in host.tasks("shop_db")}
        assert tasks == {self._task_id: "running"}, f"the writer was stopped or replaced: {tasks}"
        kinds = {one["Kind"] for one in host.engine.get("/swarmd/problems")["Problems"]}
        assert "volume-failover" not in kinds, "there was a failover"

    def _is_whole(self) -> bool:
        with contextlib.suppress(ApiError):  # there may be no leader yet
            return all(
                self._cluster.ready(host) == set(MANAGERS) for host in self._cluster.hosts.values()
            )
        return False
