"""Kernels without the memory controller or without I/O weights."""

from pathlib import Path

import pytest

from worker.kernel.cgroup.interface import Hierarchies, Limits
from worker.kernel.cgroup.support import LimitSupport, detect_support
from worker.kernel.cgroup.v1_settings import v1_settings
from worker.kernel.cgroup.v2 import v2_settings
from worker.runtime.bundle import CgroupLimits
from worker.runtime.start_order import plain_limits, supported_limits

NEITHER = LimitSupport(memory=False, io_weight=False)


@pytest.mark.parametrize(
    ("controllers", "file", "expected"),
    [
        ("cpu io memory pids", "io.cost.qos", LimitSupport()),
        ("cpu io memory pids", "system.slice/io.bfq.weight", LimitSupport()),
        ("cpu io memory pids", "block/sda/queue/scheduler", LimitSupport()),
        ("cpu io memory pids", "io.stat", LimitSupport(io_weight=False)),
        ("cpu io pids", "io.weight", LimitSupport(memory=False)),
        ("cpu pids", "io.cost.qos", NEITHER),
    ],
)
def test_v2(tmp_path: Path, controllers: str, file: str, expected: LimitSupport) -> None:
    (tmp_path / "cgroup.controllers").write_text(controllers)
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text("[none] bfq")
    assert detect_support(Hierarchies({}, str(tmp_path)), tmp_path / "block") == expected


def test_v1(tmp_path: Path) -> None:
    places = dict.fromkeys(("pids", "blkio"), str(tmp_path))
    assert detect_support(Hierarchies(places, ""), tmp_path) == NEITHER
    (tmp_path / "blkio.weight").touch()
    places["memory"] = str(tmp_path)
    assert detect_support(Hierarchies(places, ""), tmp_path) == LimitSupport()


def test_only_unsupported_limits_are_discarded() -> None:
    wanted = CgroupLimits(
        memory_bytes=64,
        memory_swap_bytes=128,
        memory_reservation_bytes=32,
        memory_swappiness=1,
        oom_kill_disable=True,
        blkio_weight=100,
        pids=5,
    )
    assert supported_limits(wanted, LimitSupport()) == wanted
    left = Limits(plain_limits(supported_limits(wanted, NEITHER)))
    assert v2_settings(left) == [("pids.max", "5")]
    assert v1_settings(left) == [("pids", "pids.max", "5")]


def test_info_names_what_is_missing() -> None:
    assert LimitSupport().warnings() == []
    assert NEITHER.warnings() == [
        "WARNING: No memory limit support",
        "WARNING: No I/O weight support",
    ]
