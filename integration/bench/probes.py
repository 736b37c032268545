"""What a command healthcheck and an ``exec`` cost, beside ``nsenter`` running the same command in the same tasks.

CPU time is the whole machine's: daemon, supervisor, command and kernel. ``nsenter`` joins no cgroup, loads no seccomp
filter and keeps all capabilities, so it is a lower bound. It runs at the rate of the probes, because work costs more
after a pause than in a tight loop: evenly spaced, and in batches as probes run. The cost of the same tasks at rest is
subtracted from all.
"""

import contextlib
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from functools import partial
from math import ceil
from pathlib import Path
from typing import Any, Final

from integration.bench.engine import Engine
from integration.bench.processes import memory_bytes, with_words
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.bench.service import IMAGE, WAITS_FOR_SIGTERM, archive_of_busybox
from integration.support.host import ADDRESS, TODAY, Host, Release
from worker.containers.health import BATCH_SECONDS

TASKS, QUICK_TASKS = 100, 2
SAMPLES, QUICK_SAMPLES = 5, 1
COMMAND: Final = ("/bin/busybox", "true")
NSENTER: Final = shutil.which("nsenter") or "nsenter"
SAMPLE_SECONDS: Final = 2
POLL_SECONDS: Final = 0.2
MIB: Final = 1 << 20


def measure(release: Release = TODAY) -> Iterator[Row]:
    """Every row."""
    is_quick = bool(os.environ.get(QUICK_VARIABLE))
    tasks, samples = (QUICK_TASKS, QUICK_SAMPLES) if is_quick else (TASKS, SAMPLES)
    name = f"swarmd-b{os.getpid()}"
    directory = tempfile.mkdtemp(prefix=f"{name}-")
    host = Host(name, Path(directory))
    host.options, host.release = ["--log-level", "info"], release
    try:
        host.make()
        host.start()
        with contextlib.closing(Engine(host.socket.removeprefix("unix://"))) as engine:
            _deploy(engine, tasks)
            yield from _rows(engine, directory, samples)
            engine.remove_all("probed")
    finally:
        host.remove()


def _deploy(engine: Engine, tasks: int) -> None:
    engine.call("POST", "/swarm/init", {"ListenAddr": ADDRESS})
    command = f'CMD ["/bin/sh", "-c", "{WAITS_FOR_SIGTERM}"]'
    image = engine.import_image(archive_of_busybox(), IMAGE, command)
    engine.call("POST", "/networks/create", {"Name": "probed", "Driver": "overlay"})
    check = {"Test": ["CMD", *COMMAND], "Interval": 10**9}
    template = {
        "ContainerSpec": {"Image": image, "Healthcheck": check},
        "Networks": [{"Target": "probed"}],
    }
    service = engine.create("probed", image, tasks, TaskTemplate=template)
    engine.wait_running(service, tasks, POLL_SECONDS)


def _rows(engine: Engine, directory: str, samples: int) -> Iterator[Row]:
    paths = [f"/containers/{one['Id']}" for one in engine.containers("probed")]
    rest = partial(time.sleep, SAMPLE_SECONDS)
    rest()
    probing = [_busy_cores(rest) for _ in range(samples)]
    memory = memory_bytes(with_words([directory])) / MIB
    states = [engine.call("GET", f"{path}/json")["State"] for path in paths]
    rate = sum(_probes_per_second(state["Health"]["Log"]) for state in states)
    pids = [state["Pid"] for state in states]

    for path in paths:  # This stops the probes. The freezer does not affect nsenter.
        engine.call("POST", f"{path}/pause")
    idle = min(_busy_cores(rest) for _ in range(samples))
    costs = [1000 * (one - idle) / rate for one in probing]
    for name, batch in (("nsenter", 1), ("nsenter in batches", ceil(len(pids) * BATCH_SECONDS))):
        entering = [_busy_cores(partial(_enter_each_second, pids, batch)) for _ in range(samples)]
        floor = Peer(name=name, samples=[1000 * (one - idle) / len(pids) for one in entering])
        yield row("probes", "CPU time of a probe", "ms", costs, floor)
    yield row("probes", f"memory with {len(paths)} probed tasks", "MiB", [memory])

    engine.call("POST", f"{paths[0]}/unpause")
    ours, theirs = zip(*((_exec(engine, paths[0]), _enter(pids[0])) for _ in paths), strict=True)
    yield row("probes", "exec by the API", "ms", ours, Peer(name="nsenter", samples=theirs))
    for path in paths[1:]:
        engine.call("POST", f"{path}/unpause")


def _busy_cores(work: Callable[[], None]) -> float:
    """From the idle time, which the kernel measures. It only samples the busy time, at its ticks."""

    def idle_seconds() -> float:
        idle, iowait = Path("/proc/stat").read_text().split()[4:6]
        return (int(idle) + int(iowait)) / os.sysconf("SC_CLK_TCK")

    begun, before = time.monotonic(), idle_seconds()
    work()
    idle_cores = (idle_seconds() - before) / (time.monotonic() - begun)
    return os.sysconf("SC_NPROCESSORS_ONLN") - idle_cores


def _probes_per_second(log: Sequence[dict[str, Any]]) -> float:
    assert not any(probe["ExitCode"] for probe in log), log
    first, last = (datetime.fromisoformat(probe["Start"]) for probe in (log[0], log[-1]))
    return (len(log) - 1) / (last - first).total_seconds()


def _enter_each_second(pids: list[int], batch: int) -> None:
    begun = time.monotonic()
    for number, pid in enumerate(pids * SAMPLE_SECONDS, 1):
        _enter(pid)
        if number % batch == 0 or number == len(pids) * SAMPLE_SECONDS:
            time.sleep(max(0.0, begun + number / len(pids) - time.monotonic()))


def _enter(pid: int) -> float:
    """Milliseconds."""
    begun = time.perf_counter()
    argv = (NSENTER, "--target", str(pid), "-m", "-u", "-i", "-n", "-p", "-C", *COMMAND)
    _, status = os.waitpid(os.posix_spawn(NSENTER, argv, {}), 0)
    assert status == 0, f"nsenter ended with status {status}"
    return 1000 * (time.perf_counter() - begun)


def _exec(engine: Engine, path: str) -> float:
    """Milliseconds for both requests, until the end of the output."""
    begun = time.perf_counter()
    created = engine.call("POST", f"{path}/exec", {"Cmd": COMMAND, "AttachStdout": True})
    engine.call("POST", f"/exec/{created['Id']}/start", {})
    return 1000 * (time.perf_counter() - begun)
