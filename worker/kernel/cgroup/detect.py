"""Detects whether the machine uses cgroup v1 or v2."""

import os

from worker.kernel.cgroup.interface import RT_RUNTIME, find_hierarchies, read_text
from worker.kernel.cgroup.parent import GroupNames

TYPE_CHECKING = False  # as in cgroupfs: the supervisor does not load typing
if TYPE_CHECKING:
    from worker.kernel.cgroup.interface import Cgroups

_MOUNTINFO = "/proc/self/mountinfo"


def open_cgroups(parent: str, mountinfo: str = "", *, links: str = "") -> "Cgroups":
    """The implementation for this machine, with the groups below ``parent`` (such as "/swarmd").

    ``links`` is the directory that records which groups are elsewhere (``GroupNames``).

    Raises:
        OSError: there are none.
    """
    found = find_hierarchies(mountinfo or read_text(_MOUNTINFO))
    relative = parent.strip("/")
    if not relative or ".." in relative.split("/"):
        raise OSError(22, f"the cgroup parent {parent!r} is not a valid cgroup path")
    if found.controllers.get("memory") or found.controllers.get("pids"):
        from worker.kernel.cgroup.v1 import CgroupsV1  # noqa: PLC0415 - a host has only one version

        return CgroupsV1(found, relative, GroupNames(links))
    if found.unified:
        from worker.kernel.cgroup.v2 import CgroupsV2  # noqa: PLC0415 - likewise

        return CgroupsV2(found.unified, relative, GroupNames(links))
    raise OSError(2, "no cgroup file system is mounted on /sys/fs/cgroup")


def cgroup_version() -> str:
    """Either "1" or "2"."""
    found = find_hierarchies(read_text(_MOUNTINFO))
    return "1" if {"memory", "pids"} & found.controllers.keys() else "2"


def has_realtime_limits() -> bool:
    """Whether this kernel can give groups a part of the time for real-time processes; version 2 cannot."""
    found = find_hierarchies(read_text(_MOUNTINFO))
    return "cpu" in found.controllers and os.path.exists(
        os.path.join(found.controllers["cpu"], RT_RUNTIME)
    )
