"""What holds for both test suites."""

import os
import signal
import sys
from collections.abc import Generator
from itertools import groupby
from pathlib import Path
from typing import TypeVar

import pytest

from integration.support.exhaustive import IS_EXHAUSTIVE
from tests.support import run_report
from tests.support.skips import is_allowed, reason_of

pytest_plugins = ["tests.support.sampling", "tests.support.shards"]

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)

# A shell has its background jobs ignore SIGINT, and so does all that they start: a program that a test interrupts
# would go on for ever.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds ``--reverse``, which shows whether a test depends on an earlier one."""
    parser.addoption(
        "--reverse", action="store_true", help="run the tests of each file last to first"
    )


def pytest_configure(config: pytest.Config) -> None:
    """A failure reaches a CI log at once, although that is no terminal. Adds to the report of test.sh."""
    config.addinivalue_line("markers", "exhaustive: see integration/support/exhaustive.py")
    sys.stdout.reconfigure(line_buffering=True)
    if directory := os.environ.get(run_report.DIRECTORY):
        is_worker = hasattr(config, "workerinput")
        config.pluginmanager.register(run_report.RunReport(Path(directory), is_worker=is_worker))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Applies the mark ``exhaustive``, and ``--reverse``."""
    if not IS_EXHAUSTIVE:
        long = [item for item in items if item.get_closest_marker("exhaustive")]
        config.hook.pytest_deselected(items=long)
        items[:] = [item for item in items if item not in long]
    if config.getoption("reverse"):
        files = [list(tests) for _, tests in groupby(items, lambda item: item.path)]
        items[:] = [item for tests in files for item in reversed(tests)]


def _fail_unexpected_skip(report: Report) -> Report:
    reason = reason_of(report)
    if os.environ.get("CI") == "true" and reason and not is_allowed(reason):
        report.outcome = "failed"
        report.longrepr = f"{reason}\nCI allows only the skips in tests/support/skips.py"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """In CI, fails a test that is skipped for an unexpected reason."""
    return _fail_unexpected_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """The same for a whole module."""
    return _fail_unexpected_skip((yield))
