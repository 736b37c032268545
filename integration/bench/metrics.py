"""What it costs to scrape 200 containers every 15 seconds and to keep their history.

The containers are tasks on a worker. CPU time is all that the daemons use, idle work included. Memory is the growth of
the worker's daemon (PSS) from before the first scrape, plus a full history: that takes two hours to fill, so it is
built in this process, with as many ended containers as a node keeps.
"""

import os
import time
import tracemalloc
from collections.abc import Callable, Iterator

from common.metrics.series import INTERVAL_SECONDS, INTERVALS_MAX
from integration.bench import processes
from integration.bench.rows import QUICK_VARIABLE, Row, row
from integration.support.cluster import lab
from integration.support.host import NOT_PULLED, Host
from worker.metrics.history import ENDED_MAX, History, Subject

ADDRESS = "127.0.0.1:9323"
MIB = 1024 * 1024
CURL = ("curl", "--silent", "--fail", "--compressed")


def measure() -> Iterator[Row]:
    """Every row of the benchmark."""
    containers, scrapes, pause = (
        (3, 1, 0.1) if os.environ.get(QUICK_VARIABLE) else (200, 4, INTERVAL_SECONDS)
    )
    history = _history_bytes(containers)
    with lab(f"swarmd-bm{os.getpid()}", ("m1", "w1")) as cluster:
        manager, worker = cluster["m1"], cluster["w1"]
        for host in (manager, worker):
            host.options = [*host.options, "--log-level", "info"]
        worker.options += ["--metrics-addr", ADDRESS]
        cluster.start()
        cluster.form(managers=("m1",), workers=("w1",))
        worker.import_hello("1")
        manager.ctl(
            "service", "create", "--detach", "--name", "idle", "--replicas", str(containers), *NOT_PULLED,
            "--constraint", "node.hostname==w1", "--no-healthcheck", "--label", "com.docker.stack.namespace=bench",
            "--limit-memory", "64m", "--stop-signal", "KILL", "hello:1", "/bin/busybox", "sleep", "1d",
        )  # fmt: skip
        manager.wait_running("idle", seconds=600)
        time.sleep(2 * pause)
        socket = ("--unix-socket", manager.socket.removeprefix("unix://"))
        ways: dict[str, Callable[[], str]] = {
            "not scraped": lambda: "",
            "scraped at metrics-addr": lambda: worker.inside(*CURL, f"{ADDRESS}/metrics").stdout,
            "scraped through a manager": lambda: (
                manager.inside(*CURL, *socket, "swarmd/swarmd/metrics/nodes/w1").stdout
            ),
        }
        before = processes.memory_bytes([_pid(worker)])
        for way, scrape in ways.items():
            daemons = [_pid(worker), _pid(manager)] if "manager" in way else [_pid(worker)]
            if text := scrape():
                assert text.count("\ncontainer_last_seen{") == containers + 1
            shares = [_cpu_percent(daemons, scrape, pause) for _ in range(scrapes)]
            yield row("metrics", f"{containers} containers {way}, cpu", "%", shares)
        grown = processes.memory_bytes([_pid(worker)]) - before
        yield row(
            "metrics",
            f"{containers} containers, history and scrapes",
            "MiB",
            [(grown + history) / MIB],
        )
        yield row("metrics", "of which the full history", "MiB", [history / MIB])


def _pid(host: Host) -> int:
    assert host.process is not None
    return host.process.pid


def _cpu_percent(pids: list[int], scrape: Callable[[], str], seconds: float) -> float:
    """Over one scrape interval, which also contains one sample."""
    used, started = processes.cpu_seconds(pids), time.monotonic()
    scrape()
    time.sleep(max(started + seconds - time.monotonic(), 0))
    return 100 * (processes.cpu_seconds(pids) - used) / (time.monotonic() - started)


def _history_bytes(containers: int) -> int:
    tracemalloc.start()
    history, sample = History(), (1.0, 2.0, 3.0, 4.0)
    subjects = [
        Subject(id=f"{n:064x}", name=f"idle.{n:029}") for n in range(containers + ENDED_MAX)
    ]
    for interval in range(1, INTERVALS_MAX + 1):
        history.record(interval, sample, dict.fromkeys(subjects, sample))
    history.record(INTERVALS_MAX + 1, sample, dict.fromkeys(subjects[:containers], sample))
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    return size
