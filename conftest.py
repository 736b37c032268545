"""What holds for both test suites."""

import os
import signal
import sys
from collections.abc import Generator
from typing import TypeVar

import pytest

from tests.support.skips import is_allowed

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)

# A shell has its background jobs ignore SIGINT, and so does all that they start: a program that a test interrupts
# would go on for ever.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_configure() -> None:
    """A failure reaches a CI log at once, although that is no terminal."""
    sys.stdout.reconfigure(line_buffering=True)


def _fail_unexpected_skip(report: Report) -> Report:
    if os.environ.get("CI") == "true" and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2]
        if not is_allowed(reason):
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
