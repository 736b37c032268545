import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.run_report import DIRECTORY

ROOT = Path(__file__).parents[1]
FILES = {
    "test_call.py": "def test(): pytest.skip('the download failed')",
    "test_mark.py": "@pytest.mark.skip(reason='the download failed')\ndef test(): ...",
    "test_module.py": "pytest.importorskip('not_installed')",
    "test_allowed.py": "def test(): pytest.skip('AppArmor is not on')",
}


@pytest.mark.parametrize(
    ("ci", "summary"), [("true", "1 failed, 1 skipped, 2 errors"), ("", "4 skipped")]
)
def test_ci_fails_unexpected_skips(tmp_path, ci, summary):
    shutil.copy(ROOT / "conftest.py", tmp_path)
    for name, text in FILES.items():
        (tmp_path / name).write_text(f"import pytest\n{text}\n")
    variables = {DIRECTORY: str(tmp_path), "CI": ci, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "--continue-on-collection-errors"],
        cwd=tmp_path,
        env=os.environ | variables | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.splitlines()[-1].startswith(summary), done.stdout
    assert done.returncode == (1 if ci else 0)
    assert (tmp_path / "not-applicable").read_text() == "1 test: AppArmor is not on\n"
    if not ci:
        assert sorted((tmp_path / "left-out").read_text().splitlines()) == [
            "1 test: could not import 'not_installed': No module named 'not_installed'",
            "2 tests: the download failed",
        ]
