"""Which tests ``--shard`` and ``--sample`` run."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.sampling import LONG, SLOW

ROOT = Path(__file__).parents[1]
VARIANTS = """
import pytest

@pytest.mark.parametrize("seed", range(11))
def test_seeds(seed): ...

@pytest.mark.parametrize("row", "ab")
def test_table(row): ...

def test_third(): ...
def test_fourth(): ...
def test_fifth(): ...
"""


def selected(directory: Path, files: list[str], *options: str) -> list[str]:
    shutil.copy(ROOT / "conftest.py", directory)
    for name in files:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(VARIANTS)
    output = subprocess.check_output(
        [sys.executable, "-m", "pytest", "-q", "--collect-only", *options],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        text=True,
    )
    return re.findall(r"\w+\.py::.*", output)


def test_each_test_runs_in_exactly_one_shard(tmp_path):
    files = [f"area/test_{number}.py" for number in range(8)]
    tests = [
        test
        for shard in range(3)
        for test in selected(tmp_path, files, "--shards=3", f"--shard={shard}")
    ]
    assert len(tests) == len(set(tests)) == len(files) * 16


def test_the_script_starts_every_shard_and_fails_with_any(tmp_path):
    function = re.search(r"(?ms)^in_shards\(\).*?^}$", (ROOT / "test.sh").read_text())[0]
    (program := tmp_path / "bin/pytest").parent.mkdir()
    program.write_text('#!/bin/sh\necho "$*"\ncase $* in *"--shard 1") exit 1; esac\n')
    program.chmod(0o755)
    script = f"venv={tmp_path}\n{function}\nin_shards 3 --sample"
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    started = re.findall(r"--shards 3 --sample --shard (\d)", done.stdout)
    assert (done.returncode, sorted(started)) == (1, ["0", "1", "2"])


def test_a_sample_has_every_fourth_slow_test_and_whole_tables(tmp_path):
    assert selected(
        tmp_path, ["tests/simulation/test_slow.py", "tests/stories/test_tables.py"], "--sample"
    ) == [
        "test_slow.py::test_seeds[0]",
        "test_slow.py::test_seeds[10]",
        "test_slow.py::test_fifth",
        "test_tables.py::test_seeds[0]",
        "test_tables.py::test_seeds[10]",
        "test_tables.py::test_table[a]",
        "test_tables.py::test_table[b]",
        "test_tables.py::test_third",
        "test_tables.py::test_fourth",
        "test_tables.py::test_fifth",
    ]


def test_the_listed_tests_exist():
    for path, name in (test_id.split("::") for test_id in LONG):
        assert f"def {name.partition('[')[0]}" in (ROOT / path).read_text(), name
    assert [path for path in SLOW if not (ROOT / path).exists()] == []
