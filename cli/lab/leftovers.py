"""Mounts, cgroups and trace instances of a host: finds and removes them."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

from cli.lab.processes import kill
from cli.lab.programs import run
from common.system.stopwatch import Stopwatch

CGROUP_SECONDS_MAX = 60.0
"""How long removing a cgroup is retried after its processes were killed."""
_MOUNTS = Path("/proc/self/mounts")
_UMOUNTS_AT_ONCE = 200


def mounts_below(table: str, roots: Sequence[Path]) -> list[str]:
    """Mount points below these directories, without the directories themselves, in unmount order."""
    inside = tuple(f"{root}/" for root in roots)
    paths = [line.split()[1] for line in reversed(table.splitlines())]
    return [path for path in paths if path.startswith(inside)]


def mounts(roots: Sequence[Path]) -> list[str]:
    """``mounts_below`` for this machine."""
    return mounts_below(_MOUNTS.read_text(), roots)


def unmount(roots: Sequence[Path]) -> None:
    """Unmounts everything below these directories."""
    left = mounts(roots)
    for start in range(0, len(left), _UMOUNTS_AT_ONCE):
        run("umount", "-l", *left[start : start + _UMOUNTS_AT_ONCE], check=False)


def remove_trace_instances() -> None:
    """Those of killed daemons. The kernel refuses to remove one that is in use, and may have no tracefs."""
    script = 'mount -t tracefs tracefs "$0"; rmdir "$0"/instances/swarmd-*'
    run("unshare", "--mount", "sh", "-c", script, "/sys/kernel/tracing", check=False)


def hierarchies(table: str) -> list[Path]:
    """Mount points of cgroup v1 and v2 hierarchies."""
    lines = (line.split() for line in table.splitlines())
    return [Path(words[1]) for words in lines if words[2] in ("cgroup", "cgroup2")]


def cgroups(parent: str) -> list[Path]:
    """The cgroups of this name, one per hierarchy."""
    found = (path / parent.lstrip("/") for path in hierarchies(_MOUNTS.read_text()))
    return sorted({path for path in found if path.is_dir()})


def kill_group(group: Path, parent: str) -> None:
    """Kills every process in a cgroup and below it, frozen ones too."""
    with contextlib.suppress(OSError):
        (group / "cgroup.kill").write_text("1")  # v2; the loop is for v1
    for directory in _tree(group):
        for pid in _pids(directory):
            kill(pid, lambda it: _is_in(it, parent))
        freezer = directory / "freezer.state"
        if freezer.exists():  # v1: what is frozen dies once it goes on
            with contextlib.suppress(OSError):
                freezer.write_text("THAWED")


def remove_groups(parent: str, stopwatch: Stopwatch | None = None) -> None:
    """Removes the cgroups of this name; retries, since the kernel releases them with a delay."""
    watch = stopwatch or Stopwatch()
    end = watch.read() + CGROUP_SECONDS_MAX
    while (left := cgroups(parent)) and watch.read() < end:
        for group in left:
            kill_group(group, parent)
            for directory in _tree(group):
                with contextlib.suppress(OSError):
                    directory.rmdir()
        if cgroups(parent):
            watch.sleep(0.02)


def _tree(group: Path) -> list[Path]:
    """The cgroup and its descendants, deepest first."""
    return sorted((Path(path) for path, _, _ in os.walk(group)), reverse=True)


def _pids(directory: Path) -> list[int]:
    try:
        return [int(line) for line in (directory / "cgroup.procs").read_text().split()]
    except OSError:
        return []


def _is_in(pid: int, parent: str) -> bool:
    try:
        lines = Path(f"/proc/{pid}/cgroup").read_text().splitlines()
    except OSError:
        return False
    return any(f"{line.split(':', 2)[2]}/".startswith(f"{parent}/") for line in lines)
