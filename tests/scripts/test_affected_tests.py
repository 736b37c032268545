"""The selection of unit tests for ``./test.sh quick``."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from scripts.affected_tests import DURATIONS, find_affected, find_change, main, select

CODE = {
    "app/__init__.py": "",
    "app/core.py": "",
    "app/lazy.py": "",
    "app/commands/run.py": "",
    "app/table.py": 'ROWS = ["commands.run", "app.lazy:handler"]',
    "app/web/server.py": "from app import (\n    core,\n)",
    "install.sh": '. "$here/scripts/needs.sh"',
    "scripts/needs.sh": "",
    "tests/support/fake.py": "import app.web.server",
    "tests/app/test_core.py": "from app.core import thing",
    "tests/app/test_old.py": "def test():\n    from app.removed import thing",
    "tests/app/test_table.py": "from app.table import ROWS",
    "tests/app/web/conftest.py": "from tests.support.fake import Fake",
    "tests/app/web/test_server.py": "",
    "tests/stories/test_stories.py": "",
    "tests/test_examples.py": 'Path(__file__).parents[1] / "examples" / "pipelines"',
    "tests/test_install.py": 'Path(__file__).parents[1] / "install.sh"',
    "tests/test_links.py": 'Path(__file__).parents[1].rglob("*.md")',
}
CHANGES = {
    "a module, also through support code and a conftest": (
        "app/core.py",
        {"test_core": 1, "test_server": 4},
    ),
    "a package": (
        "app/__init__.py",
        {"test_core": 1, "test_old": 1, "test_table": 1, "test_server": 3},
    ),
    "a module named in a string": ("app/lazy.py", {"test_table": 2}),
    "a module named relative to a package": ("app/commands/run.py", {"test_table": 2}),
    "a deleted module": ("app/removed.py", {"test_old": 1}),
    "a test": ("tests/app/test_core.py", {"test_core": 0}),
    "a deleted test": ("tests/app/test_removed.py", {}),
    "a conftest": ("tests/app/web/conftest.py", {"test_server": 1}),
    "data of a package": ("app/web/page/index.html", {"test_server": 4}),
    "data of a test": ("tests/stories/jobs/first.txt", {"test_stories": 1}),
    "a page that a pattern matches": ("docs/guides/stacks.md", {"test_links": 1}),
    "a file in a named directory": ("examples/pipelines/ci.yml", {"test_examples": 1}),
    "a script that another one includes": ("scripts/needs.sh", {"test_install": 2}),
    "a file that no test reads": ("LICENSE", {}),
}


@pytest.mark.parametrize(("path", "expected"), CHANGES.values(), ids=CHANGES)
def test_a_change_affects_the_tests_that_depend_on_it(path, expected):
    affected = find_affected(CODE, {path})
    assert {Path(test).stem: distance for test, distance in affected.items()} == expected


@pytest.mark.parametrize("path", ["pyproject.toml", "conftest.py", "tests/conftest.py"])
def test_the_configuration_affects_every_test(path):
    assert set(find_affected(CODE, {path})) == {one for one in CODE if "/test_" in one}


def test_the_changed_package_comes_first_then_the_nearest_that_fit():
    own, slow, near, far = (f"tests/{name}/test_it.py" for name in ("app", "slow", "near", "far"))
    affected = {far: 3, near: 2, slow: 1, own: 5}
    seconds = {own: 1, slow: 10, near: 1, far: 1}
    assert select(affected, {"app/core.py"}, seconds, 13) == [own, slow, near, far]
    assert select(affected, {"app/core.py"}, seconds, 11) == [own, slow]
    assert select(affected, {"app/core.py"}, seconds, 2) == [own, near]


def git(root: Path, *arguments: str) -> None:
    identity = ("-c", "user.name=Test", "-c", "user.email=test@example.org")
    subprocess.run(["git", *identity, *arguments], cwd=root, check=True, capture_output=True)


def write(root: Path, files: dict[str, str]) -> None:
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)


def commit(root: Path, files: dict[str, str]) -> None:
    write(root, files)
    git(root, "add", ".")
    git(root, "commit", "-m", "change")


@pytest.fixture
def root(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("GIT_")]:  # set in a git hook
        monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    git(tmp_path, "init", "--initial-branch", "main")
    commit(tmp_path, CODE | {".gitignore": ".pytest_cache"})
    commit(tmp_path, {"app/core.py": "thing = 1"})
    return tmp_path


def test_the_change_is_the_branch_and_the_working_tree(root):
    git(root, "switch", "--create", "feature")
    commit(root, {"app/lazy.py": "handler = 1"})
    git(root, "mv", "app/table.py", "app/rows.py")
    write(root, {"app/untracked.py": ""})
    uncommitted = {"app/table.py", "app/rows.py", "app/untracked.py"}
    assert find_change(root, None)[0] == {"app/lazy.py", *uncommitted}
    assert find_change(root, "HEAD") == (uncommitted, "since HEAD")


def test_without_a_change_the_last_commit_counts_unless_a_base_is_given(root):
    assert find_change(root, None) == ({"app/core.py"}, "in the last commit")
    assert find_change(root, "HEAD") == (set(), "since HEAD")


def test_it_prints_the_selection_and_says_what_it_left_out(root, capsys):
    main(root, [])
    assert capsys.readouterr() == (
        "tests/app/test_core.py\ntests/app/web/test_server.py\n",
        "Selected 2 of 8 unit test files for 1 file changed in the last commit. Left out: 6 unaffected.\n",
    )
    write(root, {DURATIONS: json.dumps({"tests/app/web/test_server.py": 1000})})
    main(root, ["HEAD~"])
    printed = capsys.readouterr()
    assert printed.out == "tests/app/test_core.py\n"
    assert printed.err == (
        "Selected 1 of 8 unit test files for 1 file changed since HEAD~. Left out: 6 unaffected, "
        "and 1 affected but over the time budget; to run those too: "
        "./test.sh unit $(python3 scripts/affected_tests.py --seconds inf 'HEAD~')\n"
    )
    main(root, ["--seconds", "inf", "HEAD~"])
    assert len(capsys.readouterr().out.splitlines()) == 2


def test_an_unknown_base_is_an_error(root):
    with pytest.raises(SystemExit, match=r"cannot find the changed files: .*nowhere"):
        main(root, ["nowhere"])
