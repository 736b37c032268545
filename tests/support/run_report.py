"""A pytest plugin that adds to the report with which ``./test.sh`` ends: CPU time by area, and skipped tests."""

import os
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from tests.support.skips import is_allowed, reason_of

DIRECTORY = "SWARMD_TEST_REPORT"
"""The variable that names the report's directory. Every process of a run appends to its files."""
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def tree_seconds(root: int) -> float:
    """The CPU time of a process and of its descendants, running or reaped. Orphans that init adopts are missed."""
    ticks, children = {}, defaultdict(list)
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            fields = (entry / "stat").read_bytes().rpartition(b")")[2].split()
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue  # it has exited, or belongs to another user
        children[int(fields[1])].append(int(entry.name))
        ticks[int(entry.name)] = sum(map(int, fields[11:15]))
    family = [root]
    for pid in family:
        family += children[pid]
    return sum(ticks[pid] for pid in family) / TICKS_PER_SECOND


def area_of(test_id: str) -> str:
    """``tests/manager`` for every test below it."""
    return "/".join(Path(test_id.partition("::")[0]).parent.parts[:2])


class RunReport:
    def __init__(self, directory: Path, *, is_worker: bool) -> None:
        self._directory, self._is_worker = directory, is_worker
        self._area, self._counted = "collecting tests", 0.0
        self._has_tests = False
        self._skips: Counter[str] = Counter()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> None:
        self._has_tests = True
        if (area := area_of(item.nodeid)) != self._area:
            self._count()
            self._area = area

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if not self._is_worker and (reason := reason_of(report)):
            self._skips[reason] += 1

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self) -> None:
        if self._has_tests:  # xdist's controller would count its workers again
            self._count()
        for reason, count in self._skips.items():
            name = "not-applicable" if is_allowed(reason) else "left-out"
            self._append(name, f"{count} {'test' if count == 1 else 'tests'}: {reason}")

    def _count(self) -> None:
        total = tree_seconds(os.getpid())
        self._append("cpu", f"{max(total - self._counted, 0):.2f} {self._area}")
        self._counted = total

    def _append(self, name: str, line: str) -> None:
        with (self._directory / name).open("a") as file:
            file.write(f"{line}\n")
