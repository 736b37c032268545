"""The part of ``./test.sh chaos`` about overload: a swarm that lacks CPU time slows down, and does not collapse.

``starve`` takes nearly all CPU time from a small swarm during a rollout. ``update_fleet`` updates more hosts and tasks
than the machine can serve at once. Each runs once, whatever ``--rounds`` says.
"""

import contextlib
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

from cli.lab import images, leftovers
from cli.lab.host import Host
from cli.lab.lab import down, up
from cli.lab.lab_files import Plan, Records
from cli.lab.programs import run
from common.engine_client.client import ApiError
from integration.support.cluster import Cluster, lab
from integration.support.host import wait_for

MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2", "w3")
STEADY_PORT, WEB_PORT = 8081, 8080

STEADY_TASKS, STARVED_TASKS, STARVED_PARALLELISM = 6, 30, 10
STARVED_SECONDS, RECOVERY_SECONDS = 120.0, 60.0
PERIOD_MICROSECONDS, QUOTA_MICROSECONDS = 100_000, 4_000
"""For all daemons and containers together."""
PROGRESS_DEADLINE = "60s"
"""Shorter than the starvation, which must not count."""
REQUEST_SECONDS, REQUEST_PAUSE_SECONDS = 30, 2.0

FLEET_HOSTS, FLEET_TASKS, FLEET_PARALLELISM = 40, 200, 50
ROLLOUT_SECONDS = 600.0
LOOK_SECONDS = 1.0

ELECTION, NODE_DOWN, SESSION_END = "elections", "nodes marked down", "sessions ended"
LOG_TEXTS = {
    ELECTION: "starting an election",
    NODE_DOWN: "is down: heartbeat failure",
    SESSION_END: "the session with the manager ended",
    "failed handshakes": "TLS handshake failed",
    "waits for the swarm": "the swarm is behind",
}


def run_overload(_seed: int, _rounds: int) -> None:
    """Both scenarios."""
    starve()
    update_fleet()


def starve() -> None:
    """Two minutes with a CPU quota: running tasks keep running, and within a minute the swarm has recovered."""
    name = f"swarmd-o{os.getpid()}"
    with CpuQuota(name) as quota, lab(name, (*MANAGERS, *WORKERS)) as cluster:
        for hostname, host in cluster.hosts.items():
            host.paths = replace(host.paths, cgroup_parent=f"/{name}/{hostname}")
        with quota.inherited():
            cluster.start()
        cluster.form(MANAGERS, WORKERS)
        images.import_all([host.engine for host in cluster.hosts.values()], images.archive())
        manager = cluster[cluster.leader()]
        _ctl(manager, "network", "create", "--driver", "overlay", "app")
        _create(manager, "steady", STEADY_TASKS, STEADY_PORT)
        _create(manager, "web", STARVED_TASKS, WEB_PORT)
        wait_for("the networks", lambda: _ctl(manager, "network", "verify", check=False) == 0)
        steady, log = _processes(manager, "steady"), LogCounts(cluster.hosts.values())
        _start_update(manager, STARVED_PARALLELISM, "--update-deadline", PROGRESS_DEADLINE)
        with quota.limited():
            requests = _request_from_all(cluster, STARVED_SECONDS)
        lifted = time.monotonic()
        print(f"==> starved for {STARVED_SECONDS:g} s: {requests} requests answered; {log}")
        _wait_for_recovery(cluster, manager)
        print(f"==> recovered in {time.monotonic() - lifted:.1f} s", flush=True)
        _wait_for_update(manager, STARVED_TASKS)
        assert _processes(manager, "steady") == steady, "running tasks were replaced"
        _request_from_all(cluster, 0.0)
        print(f"==> update completed {time.monotonic() - lifted:.0f} s after the quota; {log}")


def update_fleet() -> None:
    """An update on 40 hosts completes, with no node marked down and no election."""
    workers = FLEET_HOSTS - len(MANAGERS)
    plan = Plan(name=f"overload{os.getpid()}", managers=len(MANAGERS), workers=workers, network="")
    began, records = time.monotonic(), Records()
    fleet = up(records, plan, lambda _: None)
    try:
        manager = fleet[fleet.leader(MANAGERS)]
        _ctl(manager, "network", "create", "--driver", "overlay", "app")
        print(f"==> {FLEET_HOSTS} hosts ready in {time.monotonic() - began:.0f} s", flush=True)
        began, log = time.monotonic(), LogCounts(fleet.hosts.values())
        _create(manager, "web", FLEET_TASKS, WEB_PORT)
        print(f"==> {FLEET_TASKS} tasks in {time.monotonic() - began:.0f} s; {log}", flush=True)
        began, log = time.monotonic(), LogCounts(fleet.hosts.values())
        _start_update(manager, FLEET_PARALLELISM)
        _wait_for_update(manager, FLEET_TASKS)
        print(f"==> updated in {time.monotonic() - began:.0f} s; {log}", flush=True)
        counts = log.counts()
        assert not counts[ELECTION], f"there was an election: {log}"
        assert not counts[NODE_DOWN], f"a node was marked down: {log}"
    finally:
        began = time.monotonic()
        down(records, plan.name)
        print(f"==> lab removed in {time.monotonic() - began:.0f} s", flush=True)


# ------------------------------------------------------------------------------------------- steps


def _ctl(host: Host, *arguments: str, check: bool = True) -> int:
    swarmctl = (sys.executable, "-m", "cli.swarmctl.main", "-H", host.socket)
    return run(*swarmctl, *arguments, check=check).returncode


def _running(manager: Host, service: str) -> list[dict[str, Any]]:
    wanted = json.dumps({"service": [service], "desired-state": ["running"]})
    tasks = manager.engine.get("/tasks", filters=wanted)
    return [task for task in tasks if task["Status"]["State"] == "running"]


def _create(manager: Host, name: str, replicas: int, port: int) -> None:
    _ctl(
        manager, "service", "create", "--detach", "--name", name, "--replicas", str(replicas), "--network", "app",
        "--publish", f"{port}:80", "--pull", "never", "--no-resolve-image",
        "--update-order", "start-first", "--update-monitor", "1s", "hello:1",
    )  # fmt: skip

    def all_run() -> bool:
        time.sleep(LOOK_SECONDS)
        return len(_running(manager, name)) == replicas

    wait_for(f"the tasks of {name}", all_run, seconds=ROLLOUT_SECONDS)


def _start_update(manager: Host, parallelism: int, *flags: str) -> None:
    _ctl(
        manager, "service", "update", "--detach", "--env-add", "UPDATED=1",
        "--update-parallelism", str(parallelism), *flags, "web",
    )  # fmt: skip


def _update_state(manager: Host) -> str:
    """Fails if the update has."""
    status = manager.engine.get("/services/web").get("UpdateStatus", {})
    state: str = status.get("State", "updating")
    assert state in ("updating", "completed"), f"the update has failed: {status}"
    return state


def _updated_tasks(manager: Host) -> int:
    specs = (task["Spec"]["ContainerSpec"] for task in _running(manager, "web"))
    return sum("UPDATED=1" in spec.get("Env", ()) for spec in specs)


def _wait_for_update(manager: Host, replicas: int) -> None:
    def is_completed() -> bool:
        time.sleep(LOOK_SECONDS)
        return _update_state(manager) == "completed"

    wait_for("the update to complete", is_completed, seconds=ROLLOUT_SECONDS)
    assert _updated_tasks(manager) == replicas


def _wait_for_recovery(cluster: Cluster, manager: Host) -> None:
    """A leader answers, every node is Ready, and the update replaces further tasks."""
    seen: list[int] = []

    def has_recovered() -> bool:
        with contextlib.suppress(ApiError):  # no leader yet
            seen.append(_updated_tasks(manager))
            continues = seen[-1] > seen[0] or _update_state(manager) == "completed"
            return continues and cluster.ready(manager) == set(cluster.hosts)
        return False

    wait_for("the swarm to recover", has_recovered, seconds=RECOVERY_SECONDS)


def _processes(manager: Host, service: str) -> dict[int, str]:
    """The first process of each running task, with its start time from the kernel."""
    pids = (task["Status"]["ContainerStatus"]["PID"] for task in _running(manager, service))
    return {
        pid: Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19] for pid in pids
    }


def _request_from_all(cluster: Cluster, seconds: float) -> int:
    """Requests both services through one host after the other, at least once each; returns how often."""
    end, requests = time.monotonic() + seconds, 0
    hosts = list(cluster.hosts.values())
    while time.monotonic() < end or requests < 2 * len(hosts):
        host = hosts[requests // 2 % len(hosts)]
        for port in (STEADY_PORT, WEB_PORT):
            url = f"http://{host.address}:{port}/"
            page = host.from_client("curl", "-fsS", "-m", str(REQUEST_SECONDS), url).stdout
            assert "version 1" in page, f"{url} answered {page!r}"
            requests += 1
        time.sleep(max(0.0, min(REQUEST_PAUSE_SECONDS, end - time.monotonic())))
    return requests


class LogCounts:
    """Counts events in the daemons' logs from now on: an overloaded API would miss short ones."""

    def __init__(self, hosts: Iterable[Host]) -> None:
        self._logs = [host.log for host in hosts]
        self._before: Counter[str] = Counter()
        self._before = self.counts()
        assert self._before[ELECTION], "the first election is not in the logs"

    def counts(self) -> Counter[str]:
        """By the keys of ``LOG_TEXTS``."""
        text = "".join(log.read_text(errors="replace") for log in self._logs)
        return Counter({event: text.count(one) for event, one in LOG_TEXTS.items()}) - self._before

    def __str__(self) -> str:
        counts = self.counts()
        return ", ".join(f"{counts[event]} {event}" for event in LOG_TEXTS)


class CpuQuota(contextlib.AbstractContextManager["CpuQuota"]):
    """A cgroup with the CPU controller, of v1 or v2. The hosts' cgroups and one for the daemons are below it."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._root = next(filter(_controls_cpu, leftovers.hierarchies(_mounts())))
        self._is_v2 = (self._root / "cgroup.controllers").exists()
        self._group = self._root / name

    def __enter__(self) -> Self:
        if self._is_v2:
            (self._root / "cgroup.subtree_control").write_text("+cpu")
        (self._group / "daemons").mkdir(parents=True)
        return self

    def __exit__(self, *_: object) -> None:
        leftovers.remove_groups(f"/{self._name}")

    @contextlib.contextmanager
    def inherited(self) -> Iterator[None]:
        """Processes that are started within the context belong to the cgroup, and so do their children."""
        lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
        wanted = "" if self._is_v2 else "cpu"
        own = next(path for _, controllers, path in lines if wanted in controllers.split(","))
        (self._group / "daemons/cgroup.procs").write_text(str(os.getpid()))
        try:
            yield
        finally:
            (self._root / own.lstrip("/") / "cgroup.procs").write_text(str(os.getpid()))

    @contextlib.contextmanager
    def limited(self) -> Iterator[None]:
        """The quota applies within the context."""
        if self._is_v2:
            file, unlimited = self._group / "cpu.max", "max"
            file.write_text(f"{QUOTA_MICROSECONDS} {PERIOD_MICROSECONDS}")
        else:
            file, unlimited = self._group / "cpu.cfs_quota_us", "-1"
            (self._group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
            file.write_text(str(QUOTA_MICROSECONDS))
        try:
            yield
        finally:
            file.write_text(unlimited)


def _mounts() -> str:
    return Path("/proc/self/mounts").read_text()


def _controls_cpu(hierarchy: Path) -> bool:
    controllers = hierarchy / "cgroup.controllers"
    if controllers.exists():
        return "cpu" in controllers.read_text().split()
    return (hierarchy / "cpu.cfs_quota_us").exists()
