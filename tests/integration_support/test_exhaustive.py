"""Which tests ``./test.sh chaos --only exhaustive`` runs, and what a wall-clock bound is in each form."""

from pathlib import Path

import pytest

from integration.support import exhaustive

SOURCES = {
    "integration/conftest.py": "from integration.support.exhaustive import IS_EXHAUSTIVE",
    "integration/support/long.py": "from integration.support.exhaustive import IS_EXHAUSTIVE",
    "integration/support/cycle.py": "from integration.support import cycle",
    "integration/a/test_marked.py": "@pytest.mark.exhaustive",
    "integration/a/test_bound.py": "from integration.support.exhaustive import bound",
    "integration/a/test_load.py": "assert load.failures == []",
    "integration/a/test_from_a_module.py": "from integration.support.long import ROUNDS",
    "integration/a/test_from_a_package.py": "from integration.support import (\n cycle,\n long,\n)",
    "integration/a/test_plain.py": "from integration.conftest import a\nfrom integration.support import cycle",
    "tests/test_variable.py": 'os.environ.get("SWARMD_EXHAUSTIVE")',
}


def test_the_files_with_an_exhaustive_form_are_found(tmp_path: Path) -> None:
    for name, text in SOURCES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert exhaustive.files(tmp_path, "tests") == ["tests/test_variable.py"]
    assert exhaustive.files(tmp_path, "integration") == [
        f"integration/a/test_{name}.py"
        for name in ("bound", "from_a_module", "from_a_package", "load", "marked")
    ]


@pytest.mark.parametrize(("is_exhaustive", "expected"), [(True, [1, 90]), (False, [60, 90])])
def test_a_bound_holds_in_the_exhaustive_form_only(monkeypatch, is_exhaustive, expected) -> None:
    monkeypatch.setattr(exhaustive, "IS_EXHAUSTIVE", is_exhaustive)
    assert [exhaustive.bound(1), exhaustive.bound(90)] == expected
