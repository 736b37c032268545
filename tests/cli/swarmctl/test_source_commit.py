"""The commit that a deploy reports."""

import shutil
import subprocess
from pathlib import Path

import pytest

from cli.swarmctl.errors import FailureError
from cli.swarmctl.source_commit import find_commit

A, B, C = "a" * 40, "b" * 40, "c" * 7


def test_variables_in_order(tmp_path: Path) -> None:
    assert find_commit({"SWARM_COMMIT": C, "GITHUB_SHA": A}, None) == C
    assert find_commit({"GITHUB_SHA": A, "CI_COMMIT_SHA": B}, None) == A
    assert find_commit({"GITHUB_SHA": "main", "CI_COMMIT_SHA": B}, None) == B
    assert find_commit({}, tmp_path) == ""
    with pytest.raises(FailureError, match="invalid SWARM_COMMIT"):
        find_commit({"SWARM_COMMIT": "v1"}, None)


@pytest.mark.skipif(not shutil.which("git"), reason="there is no git")
def test_the_head_of_a_repository_above(tmp_path: Path) -> None:
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (below := tmp_path / "deploy").mkdir()
    assert find_commit({}, below) == ""
    (tmp_path / ".git" / "HEAD").write_text(f"{A}\n")
    assert find_commit({}, below) == A


def test_a_write_has_the_header(api, run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARM_COMMIT", C)
    api.answer("POST /services/create", {"ID": "x"})
    assert run("service", "create", "-d", "--no-resolve-image", "app")[0] == 0
    assert api.sent("POST /services/create").headers["X-Swarmd-Commit"] == C
