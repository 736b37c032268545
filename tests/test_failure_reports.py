"""A run that is cut off has already named its failures."""

import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
TESTS = """
import os

def test_that_fails():
    assert 1 == 2

def test_that_ends_the_run():
    os._exit(9)
"""


def test_a_failure_is_printed_before_the_next_test_starts(tmp_path):
    (tmp_path / "test_cut_off.py").write_text(TESTS)
    for name in ("conftest.py", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "test_cut_off.py"],
        cwd=tmp_path,
        env={"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, "_ test_that_fails _" in done.stdout) == (9, True), done.stdout
