"""The part of ``./test.sh chaos`` about operation: a week's work on three managers and three workers, under load.

Requests are counted by event, at the published port of every node. Planned work fails none: scaling, updates,
rollbacks, drains, role changes, a restart of swarmd on each node. A host that loses its power may fail requests for
less than ``FAILED_SECONDS_MAX``. A service that locks a file of its volume runs all the while: it never finds it
locked. And no node that is drained keeps a task.
"""

import contextlib
import os
import random
import time
from collections.abc import Callable, Iterator

from integration.support.cluster import Cluster, lab
from integration.support.host import NOT_PULLED, Host, Load, wait_for

MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2", "w3")
REPLICAS, FEWER, MORE = 6, 3, 9
FAILED_SECONDS_MAX = 3.0
"""After a host's end, until no request fails any more."""
REQUEST_SECONDS = 1.0
"""That a request may take after a host's end."""
WATCHED_SECONDS = 10.0
SETTLED_SECONDS_MAX = 120.0
LOCKED = 3
"""The exit code of a program that finds its file locked."""
SYSTEM = ("/usr", "/lib", "/lib64")
"""Of this machine, for ``flock``, which busybox does not have."""
WRITE = "echo began >> /data/log; while :; do sleep 1; done"


def work_a_week(seed: int, rounds: int) -> None:
    """So many weeks; stops at the first thing that is not as it should be."""
    with lab(f"swarmd-w{os.getpid()}", (*MANAGERS, *WORKERS)) as cluster:
        cluster.start()
        cluster.form(MANAGERS, WORKERS)
        week = Week(cluster, random.Random(seed))
        week.begin()
        for number in range(1, rounds + 1):
            print(f"==> week {number}", flush=True)
            week.planned()
            week.lose_hosts()


class Week:
    """What an operator does, and what befalls hosts."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.cluster, self.rng, self.version = cluster, rng, 1

    @property
    def manager(self) -> Host:
        """Any that answers."""
        return self.cluster[self.cluster.leader()]

    def begin(self) -> None:
        """The services that run all the while."""
        for host in self.cluster.hosts.values():
            host.import_hello("1", "2")
        self.manager.ctl(
            "service", "create", "--name", "web", "--replicas", str(REPLICAS), "--publish", "8080:80",
            "--update-order", "start-first", "--update-parallelism", "2", "--update-monitor", "100ms",
            "--restart-delay", "100ms", "--stop-grace-period", "30s", "--label", "swarmd.drain=30s",
            *NOT_PULLED, "hello:1",
        )  # fmt: skip
        system = [
            part
            for path in SYSTEM
            for part in ("--mount", f"type=bind,source={path},target={path},readonly")
        ]
        self.manager.ctl(
            "service", "create", "--name", "db", "--constraint", "node.role==worker", *system,
            "--mount", "type=volume,source=db,target=/data", "--restart-delay", "0s", "--no-healthcheck",
            *NOT_PULLED, "hello:1",
            "flock", "-n", "-E", str(LOCKED), "/data/lock", "sh", "-c", WRITE,
        )  # fmt: skip

    # ------------------------------------------------------------------------------- planned

    def planned(self) -> None:
        """Everything that an operator does on a good day, in some order: no request may fail."""
        events: list[tuple[str, Callable[[], None]]] = [
            ("scaled", self._scale),
            ("updated", self._update),
            ("rolled back", self._roll_back),
            ("promoted and demoted", self._change_roles),
            *((f"{name} drained", lambda name=name: self._drain(name)) for name in WORKERS),
            *(
                (f"swarmd restarted on {name}", lambda name=name: self._restart(name))
                for name in (*MANAGERS, *WORKERS)
            ),
        ]
        self.rng.shuffle(events)
        for what, do in events:
            with self._load() as loads:
                do()
                self._settled()
            failures = [failure for load in loads for failure in load.failures]
            print(f"    {what}: {_requests(loads)} requests, {len(failures)} failed", flush=True)
            assert failures == [], failures[:5]

    def _scale(self) -> None:
        for count in (MORE, FEWER, REPLICAS):
            self.manager.ctl("service", "scale", f"web={count}")

    def _update(self) -> None:
        self.version = 3 - self.version
        self.manager.ctl(
            "service", "update", "--no-resolve-image", "--image", f"hello:{self.version}", "web"
        )

    def _roll_back(self) -> None:
        self._update()
        self.manager.ctl("service", "rollback", "web")
        self.version = 3 - self.version

    def _change_roles(self) -> None:
        self.manager.ctl("node", "promote", "w1")
        wait_for("w1 to be a manager", lambda: self._standing("w1") == "reachable")
        self.manager.ctl("node", "demote", "w1")
        wait_for("w1 to be a worker", lambda: self._standing("w1") == "")

    def _standing(self, name: str) -> str:
        nodes = self.manager.engine.get("/nodes")
        found = next(node for node in nodes if node["Description"]["Hostname"] == name)
        return str(found.get("ManagerStatus", {}).get("Reachability", ""))

    def _drain(self, name: str) -> None:
        self.manager.ctl("node", "update", "--availability", "drain", name)
        wait_for(
            f"{name} to be empty", lambda: not self._tasks_on(name), seconds=SETTLED_SECONDS_MAX
        )
        self.manager.ctl("node", "update", "--availability", "active", name)

    def _tasks_on(self, name: str) -> list[str]:
        """Containers of tasks that run there."""
        found = self.cluster[name].engine.get("/containers/json")
        return [one["Id"] for one in found if "com.docker.swarm.task.id" in one["Labels"]]

    def _restart(self, name: str) -> None:
        self.cluster.stop(name)
        self.cluster[name].start()

    # ----------------------------------------------------------------------------- unplanned

    def lose_hosts(self) -> None:
        """A worker's power goes, then the leader's; both come back."""
        for what, name in (
            ("a worker", self.rng.choice(WORKERS)),
            ("the leader", self.cluster.leader()),
        ):
            with self._load(name) as loads:
                cut_at = time.time()
                self.cluster.power_cut(name)
                time.sleep(WATCHED_SECONDS)
            sent = [float(line.split()[0]) for load in loads for line in load.failures]
            seconds = max((moment - cut_at for moment in sent), default=0.0)
            print(
                f"    {what} lost: {_requests(loads)} requests, {len(sent)} failed, the last after {seconds:.1f} s",
                flush=True,
            )
            assert seconds < FAILED_SECONDS_MAX
            self.cluster[name].start()
            self._settled()

    # -------------------------------------------------------------------------------- checks

    @contextlib.contextmanager
    def _load(self, *but: str) -> Iterator[list[Load]]:
        """Steady requests at the published port of every node ``but`` some."""
        names = [name for name in self.cluster.hosts if name not in but]
        seconds = REQUEST_SECONDS if but else None
        with contextlib.ExitStack() as stack:
            yield [
                stack.enter_context(self.cluster[name].load(connections=1, seconds=seconds))
                for name in names
            ]

    def _settled(self) -> None:
        """All nodes are ready, and all tasks run."""

        def is_settled() -> bool:
            nodes = self.manager.engine.get("/nodes")
            return (
                all(node["Status"]["State"] == "ready" for node in nodes)
                and len(self.manager.running("web")) == REPLICAS
                and len(self.manager.running("db")) == 1
            )

        wait_for("everything to run", is_settled, seconds=SETTLED_SECONDS_MAX)

        self._check_writers()

    def _check_writers(self) -> None:
        """No program has found its file locked."""
        for name in WORKERS:
            engine = self.cluster[name].engine
            for found in engine.get("/containers/json", all="1"):
                code = engine.get(f"/containers/{found['Id']}/json")["State"]["ExitCode"]
                assert code != LOCKED, f"two writers on {name}: {found['Names']}"


def _requests(loads: list[Load]) -> int:
    return sum(load.requests for load in loads)
