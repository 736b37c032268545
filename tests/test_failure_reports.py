"""A run that is cut off has already named its failures."""

import subprocess
import sys
from pathlib import Path

SETTINGS = Path(__file__).parents[1] / "pyproject.toml"
TESTS = """
import os

def test_that_fails():
    assert 1 == 2

def test_that_ends_the_run():
    os._exit(9)
"""


def test_a_failure_is_printed_before_the_next_test_starts(tmp_path):
    (tmp_path / "test_cut_off.py").write_text(TESTS)
    options = ["-q", "--config-file", SETTINGS, "--rootdir", tmp_path, "--confcutdir", tmp_path]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, tmp_path],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, "_ test_that_fails _" in done.stdout) == (9, True), done.stdout
