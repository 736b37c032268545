"""Watches the kernel's process table for two containers of a lab that run PostgreSQL at the same time."""

import contextlib
import os
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from integration.support.cluster import Cluster

POLL_SECONDS = 0.05


@contextlib.contextmanager
def one_writer(cluster: Cluster) -> Iterator[None]:
    """Fails at the end of the context if there were two, on one host or on different ones."""
    hierarchy = next(group for host in cluster.hosts.values() for group in host.cgroups()).parent
    roots = [hierarchy / host.name for host in cluster.hosts.values()]
    assert _writers(roots), f"the running database is not visible in {hierarchy}"
    stop = threading.Event()

    def watch() -> None:
        while not stop.wait(POLL_SECONDS):
            if len(found := _writers(roots)) > 1:
                found &= _writers(roots)  # a scan is not atomic
                assert len(found) <= 1, f"two writers at {time.strftime('%T')}: {sorted(found)}"

    with ThreadPoolExecutor(1) as pool:
        watcher = pool.submit(watch)
        try:
            yield
        finally:
            stop.set()
            watcher.result()


def _writers(roots: Sequence[Path]) -> set[str]:
    return {group for root in roots for group, _, _ in os.walk(root) if _runs_postgres(group)}


def _runs_postgres(group: str) -> bool:
    try:
        pids = Path(group, "cgroup.procs").read_text().split()
        return any(Path("/proc", pid, "comm").read_text() == "postgres\n" for pid in pids)
    except OSError:  # the cgroup or the process has ended
        return False
