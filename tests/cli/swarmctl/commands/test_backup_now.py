"""backup now: exit code 0 only for a complete backup."""

import pytest

from cli.swarmctl.follow import OLDER_MANAGER
from common.operation import Row
from common.system.stopwatch import Stopwatch
from tests.cli.swarmctl.commands.test_volume_moves import interrupt
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, status
from tests.support.unix_api import Answer, UnixApi

START, FOLLOW = "POST /swarmd/backups", "GET /swarmd/operations/backup/b1"
pytestmark = pytest.mark.usefixtures("virtual_time")


@pytest.fixture(autouse=True)
def swarm(api: UnixApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cli.swarmctl.commands.backups.id_source", lambda _: lambda: "b1")
    api.answer(START, {})
    api.answer(FOLLOW, status("succeeded", "complete", rows=(Row("db on w1", "saved"),)))


def test_quiet_prints_only_the_id(run: Run) -> None:
    assert run("backup", "now") == (0, "db on w1: saved\ncomplete\n", "")
    assert run("backup", "now", "-q") == run("backup", "now", "-d") == (0, "b1\n", "")


def test_it_waits_for_a_running_backup_whatever_its_outcome(api: UnixApi, run: Run) -> None:
    api.answer(START, Answer(status=409, body={"message": "backup b0 is still running"}), {})
    api.answer("GET /swarmd/backups/status", {"Running": "b0"}, {"Running": ""})
    api.answer("GET /swarmd/operations/backup/b0", status("running"), status("failed", "lost"))
    code, _, err = run("backup", "now")
    assert (code, err) == (0, "Waiting for backup b0 to finish\n")


def test_ctrl_c_cancels_it(api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Stopwatch, "sleep", interrupt)
    api.answer(FOLLOW, status("running"))
    api.answer(f"{START}/b1/cancel", {"Outcome": "failed"})
    code, _, err = run("backup", "now")
    assert (code, err.strip()) == (130, "Backup cancelled")


@pytest.mark.parametrize(("outcome", "expected"), [("complete", 0), ("partial", 1), ("failed", 1)])
def test_an_older_manager_is_asked_for_the_outcome(
    api: UnixApi, run: Run, outcome, expected
) -> None:
    ended = {"Phase": "ended", "Outcome": outcome, "Failures": ["why"], "RetentionError": "locked"}
    api.answer(FOLLOW, NO_ENDPOINT)
    api.answer("GET /swarmd/backups/b1", {"Phase": "volumes"}, ended)
    code, _, err = run("backup", "now")
    assert (code, "why" in err) == (expected, bool(expected))
    assert err.startswith(
        f"WARNING: {OLDER_MANAGER}\nWARNING: old backups were not removed: locked"
    )
