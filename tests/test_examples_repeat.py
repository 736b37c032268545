"""Which examples a property test gets: tests/conftest.py."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
PROPERTY = """
import os
from hypothesis import given, settings, strategies as st

if os.environ.get("LOAD_MORE"):
    import common.errors

@settings(max_examples=30)
@given(st.lists(st.text(), min_size=5))
def test_property(texts):
    with open("examples", "a") as file:
        print(ascii(texts), file=file)

def test_other():
    assert "SWARMD_PROPERTY_SEED" not in os.environ
"""


def examples(directory: Path, *options: str, **environment: str) -> list[str]:
    shutil.copy(ROOT / "tests" / "conftest.py", directory)
    (directory / "test_it.py").write_text(PROPERTY)
    (directory / "examples").write_text("")
    environment |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment["HYPOTHESIS_STORAGE_DIRECTORY"] = str(ROOT / ".hypothesis")  # its Unicode tables
    inherited = {name: value for name, value in os.environ.items() if name != "CI"}
    pytest = [sys.executable, "-m", "pytest", "-p", "tests.support.sampling", *options]
    subprocess.run(pytest, cwd=directory, env=inherited | environment, check=True)
    return (directory / "examples").read_text().splitlines()


def test_the_examples_depend_neither_on_ci_nor_on_the_loaded_modules(tmp_path):
    usual = examples(tmp_path)
    assert len(usual) == 30
    assert examples(tmp_path, CI="true", LOAD_MORE="1") == usual


def test_a_sample_has_a_tenth_of_the_examples(tmp_path):
    assert len(examples(tmp_path, "--sample")) == 3


def test_a_seed_gives_its_own_examples_and_ten_times_as_many(tmp_path):
    one, other = (examples(tmp_path, SWARMD_PROPERTY_SEED=seed) for seed in "12")
    assert len(one) == len(other) == 300
    assert one != other
