"""The reasons for which CI may skip a test. With ``CI=true`` any other skip is a failure."""

import ctypes
import shutil

import pytest

ALLOWED = (
    "AppArmor is not on",
    "control groups are of version 1",
    "no cgroup2 is mounted",
    "no cgroup v1 freezer",
    "this kernel limits no real-time processes",
    "is not on ext4, XFS or Btrfs",
    "does not support O_DIRECT",
    "the cgroup controller io is not enabled",
    "Btrfs does not overwrite blocks",
    "Btrfs holds up such a read",
    "mkfs.btrfs is not installed",
    "this host has no IPv6",
    "this host has one CPU",
    "has wheels for x86-64 alone",
)
"""Properties of the kernel or the hardware: no machine has them all. ``./test.sh vm`` runs on others."""


def is_allowed(reason: str) -> bool:
    return any(part in reason for part in ALLOWED)


def reason_of(report: pytest.TestReport | pytest.CollectReport) -> str:
    """Why a test or a module was skipped; empty if it was not."""
    if report.skipped and isinstance(report.longrepr, tuple | list):
        return report.longrepr[2].removeprefix("Skipped: ")
    return ""


def needs_program(name: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(shutil.which(name) is None, reason=f"{name} is not installed")


def _can_load(library: str) -> bool:
    try:
        ctypes.CDLL(library)
    except OSError:
        return False
    return True


needs_nftables = pytest.mark.skipif(
    not _can_load("libnftables.so.1"), reason="libnftables is not installed"
)
