import math
import os
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from cli.lab.conditions import RENTED, Conditions
from cli.lab.lab import Lab
from cli.lab.lab_files import Plan, Records
from cli.lab.limits import Limits
from common.errors import InvalidInputError, SystemFailureError

INVALID = {
    "delay_seconds": 11,
    "loss_percent": math.nan,
    "bits_per_second": 100,
    "path_mtu": 1501,
    "drops_icmp": True,
    "clock_seconds": -1e9,
    "memory_bytes": 1024,
    "disk_bytes_per_second": 200,
}


@pytest.mark.parametrize(("name", "value"), INVALID.items())
def test_a_value_that_cannot_be_emulated_is_refused(name, value) -> None:
    with pytest.raises(InvalidInputError):
        Conditions(**{name: value})


def test_only_conditions_that_are_set_are_shown() -> None:
    assert list(Conditions().describe()) == []
    assert ", ".join(RENTED.describe()) == (
        "delay 30ms, rate 100mbit, path-mtu 1400, memory 1024MiB, disk-rate 200MB"
    )


def test_changes_of_a_host_that_is_off_are_stored_unless_refused(tmp_path: Path) -> None:
    records = Records(tmp_path / "state", tmp_path / "run")

    def change(**changes: object) -> None:
        Lab(records.read("unit-off"), records).change_conditions(
            ["m1"], partial(replace, **changes), pytest.fail
        )

    with records.new(Plan(name="unit-off", managers=1, workers=1, network="")):
        change(delay_seconds=1)
        change(path_mtu=1400)
        with pytest.raises(InvalidInputError, match="needs a disk"):
            change(loss_percent=1, disk_bytes_per_second=10**7)
    assert records.read("unit-off").conditions == {"m1": Conditions(delay_seconds=1, path_mtu=1400)}


@pytest.mark.parametrize(("limit", "text"), [(4096, "4096"), (0, "max")])
def test_limits_in_cgroup_v2(tmp_path: Path, limit: int, text: str) -> None:
    (tmp_path / "cgroup.controllers").write_text("cpu io memory\n")
    limits = Limits("/host", "host", tmp_path)
    limits.check()
    limits.enclose([42])
    limits.set_memory(limit)
    limits.set_disk_rate(os.makedev(7, 3), limit)
    files = ("daemon/cgroup.procs", "memory.max", "io.max")
    written = [(tmp_path / "host" / name).read_text() for name in files]
    assert written == ["42", text, f"7:3 rbps={text} wbps={text}"]


@pytest.mark.parametrize("file", ["cgroup.controllers", "only-v1"])
def test_a_missing_controller_is_named(tmp_path: Path, file: str) -> None:
    (tmp_path / file).write_text("cpu io\n")
    with pytest.raises(SystemFailureError, match="controllers memory and io"):
        Limits("/host", "host", tmp_path).check()
