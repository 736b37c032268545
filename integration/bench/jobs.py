"""How fast a replicated job completes, and what idle schedules cost a manager.

The job runs on a single-node swarmd and, in turn, on the dockerd whose socket ``PEER_DOCKER_HOST`` names, with the same
requests and image as in ``service``. A sample lasts from the request that creates the job until the service list
counts all completions. CPU time is that of the whole machine, so it includes processes that have exited.
"""

import os
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from integration.bench import processes
from integration.bench.engine import Engine, EngineError, wait
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.bench.service import PREFIX, Side, peer_side, swarmd_side

CONCURRENCY = 10
POLL_SECONDS = 0.1
RUN_SECONDS_MAX = 900.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Size:
    """How much is measured."""

    completions: int
    samples: int
    schedules: int
    settle_seconds: float
    idle_seconds: float


FULL = Size(completions=500, samples=3, schedules=1000, settle_seconds=5, idle_seconds=60)
"""The idle period is a whole minute, so it includes any work that is done once per minute."""
QUICK = Size(completions=20, samples=1, schedules=10, settle_seconds=0, idle_seconds=0.2)


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One run of the job."""

    seconds: float
    cpu_seconds: float


def measure() -> Iterator[Row]:
    """Every row of the benchmark."""
    size = QUICK if os.environ.get(QUICK_VARIABLE) else FULL
    yield from _completion_rows(size)
    yield from _idle_rows(size)


def _completion_rows(size: Size) -> Iterator[Row]:
    ours: list[Sample] = []
    theirs: list[Sample] = []
    with swarmd_side() as swarmd, peer_side() as dockerd:
        for _ in range(size.samples):
            ours.append(_run_job(swarmd, size))
            if dockerd:
                theirs.append(_run_job(dockerd, size))
    name = f"{size.completions} completions, {CONCURRENCY} at a time"
    peer = Peer(name="dockerd", samples=[one.seconds for one in theirs])
    yield row("jobs", name, "s", [one.seconds for one in ours], peer)
    peer = Peer(name="dockerd", samples=[one.cpu_seconds for one in theirs])
    yield row("jobs", f"{name} cpu", "s", [one.cpu_seconds for one in ours], peer)


def _run_job(side: Side, size: Size) -> Sample:
    engine = side.engine
    spec = _job_spec(side, "job", size.completions)
    time.sleep(size.settle_seconds)
    busy, started = processes.busy_seconds(), time.perf_counter()
    service = engine.call("POST", "/services/create", spec)["ID"]

    def is_complete() -> bool:
        (found,) = engine.call("GET", f"/services?status=true&{_filter('id', service)}")
        return bool(found["ServiceStatus"].get("CompletedTasks", 0) >= size.completions)

    wait("the job", is_complete, poll_seconds=POLL_SECONDS, seconds=RUN_SECONDS_MAX)
    seconds, busy = time.perf_counter() - started, processes.busy_seconds() - busy
    tasks = engine.call("GET", f"/tasks?{_filter('service', service)}")
    states = [task["Status"]["State"] for task in tasks]
    if states != ["complete"] * size.completions:
        raise EngineError(f"the job ended with {len(states)} tasks in the states {set(states)}")
    _remove_job(engine, service)
    return Sample(seconds=seconds, cpu_seconds=busy)


def _remove_job(engine: Engine, service: str) -> None:
    """Removes the containers first: dockerd 20.10 leaves those of a removed job behind."""
    label = _filter("label", f"com.docker.swarm.service.id={service}")
    for container in engine.call("GET", f"/containers/json?all=1&{label}"):
        engine.call("DELETE", f"/containers/{container['Id']}")
    engine.remove(service)


def _idle_rows(size: Size) -> Iterator[Row]:
    unit = "% of a core"
    with swarmd_side() as swarmd:
        yield row("jobs", "cpu without schedules", unit, [_idle_percent(swarmd, size)])
        hour = time.gmtime().tm_hour
        for number in range(size.schedules):  # all different, and none due within an hour
            schedule = f"{number % 60} {(hour + 2 + number // 60 % 20) % 24} * * *"
            spec = _job_spec(swarmd, f"schedule-{number}", 1)
            spec["Labels"] = {"swarmd.schedule": schedule}
            swarmd.engine.call("POST", "/services/create", spec)
        percent = _idle_percent(swarmd, size)
        jobs = [service["SwarmdJob"] for service in swarmd.engine.call("GET", "/services")]
        idle = sum("NextRunAt" in job and "LastRun" not in job for job in jobs)
        if idle != size.schedules:
            raise EngineError(f"{idle} of {size.schedules} schedules wait for their first run")
        yield row("jobs", f"cpu with {size.schedules} idle schedules", unit, [percent])


def _idle_percent(side: Side, size: Size) -> float:
    time.sleep(size.settle_seconds)
    family = side.family()
    before = processes.cpu_seconds(family)
    time.sleep(size.idle_seconds)
    return 100 * (processes.cpu_seconds(family) - before) / size.idle_seconds


def _job_spec(side: Side, name: str, completions: int) -> dict[str, Any]:
    concurrency = min(CONCURRENCY, completions)
    return {
        "Name": f"{PREFIX}{os.getpid()}-{name}",
        "TaskTemplate": {
            "ContainerSpec": {"Image": side.image, "Command": ["/bin/busybox", "true"]},
        },
        "Mode": {"ReplicatedJob": {"MaxConcurrent": concurrency, "TotalCompletions": completions}},
    }


def _filter(key: str, value: str) -> str:
    return urllib.parse.urlencode({"filters": f'{{"{key}": ["{value}"]}}'})
