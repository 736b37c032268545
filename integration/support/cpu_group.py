"""Limits the CPU time of lab hosts."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from cli.lab import leftovers


class CpuGroup(contextlib.AbstractContextManager["CpuGroup"]):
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

    def set_lowest_weight(self) -> None:
        """From now on, the cgroup gets hardly more than the CPU time that others leave."""
        name, lowest = ("cpu.weight", "1") if self._is_v2 else ("cpu.shares", "2")
        (self._group / name).write_text(lowest)

    @contextlib.contextmanager
    def limited(self, quota_microseconds: int, period_microseconds: int) -> Iterator[None]:
        """The quota applies within the context."""
        if self._is_v2:
            file, unlimited = self._group / "cpu.max", "max"
            file.write_text(f"{quota_microseconds} {period_microseconds}")
        else:
            file, unlimited = self._group / "cpu.cfs_quota_us", "-1"
            (self._group / "cpu.cfs_period_us").write_text(str(period_microseconds))
            file.write_text(str(quota_microseconds))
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
