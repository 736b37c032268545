"""node recover."""

import io
from typing import Any

import pytest

from cli.swarmctl.commands import node_recover
from cli.swarmctl.output.formatting import seconds_of
from common.operation import OperationState, Row
from common.system.stopwatch import Stopwatch
from tests.cli.swarmctl.commands.test_volume_moves import interrupt
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, NO_LEADER, status
from tests.support.unix_api import Answer, UnixApi

RECOVER, FOLLOW = "POST /swarmd/nodes/w2/recover", "GET /swarmd/operations/recovery/r1"
VOLUME = {
    "Name": "shop_pgdata",
    "Services": ["shop_db"],
    "Source": "backup",
    "BackupID": "f1v4ehgjkhpsx6gg3tl04k6a0",
    "FromNode": "",
    "DataAt": "2026-03-01T12:00:00.999999999Z",
    "To": "w1",
}
EMPTY = VOLUME | {"Name": "cache", "Source": "empty", "BackupID": "", "DataAt": ""}
SHOWN = """\
VOLUME        SERVICES   FROM                  DATA AS OF                              TO
shop_pgdata   shop_db    backup f1v4ehgjkhps   14 minutes ago (2026-03-01T12:00:00Z)   w1
Writes after that time are lost. The migration shop_migrate ran later, and will run again.
"""
pytestmark = pytest.mark.usefixtures("virtual_time")


def plan(**fields: Any) -> dict[str, Any]:
    node = {"ID": "", "Node": "w2", "NodeID": "w2-id", "Confirm": ["opaque"], "Remaining": 0}
    return node | {"Volumes": [VOLUME], "Migrations": ["shop_migrate"], "Warnings": []} | fields


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def swarm(api: UnixApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_recover, "now", lambda: seconds_of("2026-03-01T12:14:30Z"))
    api.answer(RECOVER, plan(), plan(ID="r1"))
    api.answer(FOLLOW, status("succeeded", "recovered"))


def test_a_dry_run_only_shows_the_plan(api: UnixApi, run: Run) -> None:
    assert run("node", "recover", "w2", "--dry-run", "--yes") == (0, SHOWN, "")
    assert api.sent(RECOVER).json["DryRun"]


@pytest.mark.parametrize("flag", ["--to", "--from"])
def test_an_empty_choice_is_refused(run: Run, flag: str) -> None:
    code, out, err = run("node", "recover", "w2", "--yes", flag, "")
    assert (code, out) == (2, "")
    assert f"{flag} must not be empty" in err


def test_the_plan_that_was_shown_is_started_across_elections(api: UnixApi, run: Run) -> None:
    warned = plan(Warnings=["careful"])
    api.answer(RECOVER, NO_LEADER, warned, NO_LEADER, warned | {"ID": "r1"})
    running = status("running", rows=(Row("shop_pgdata", "downloading"),))
    api.answer(FOLLOW, running, NO_LEADER, status("succeeded", "recovered"))
    result = run("node", "recover", "w2", "-y", "--to", "w1", "--from", "f1", "--empty", "a")
    assert result == (0, f"{SHOWN}shop_pgdata: downloading\nrecovered\n", "WARNING: careful\n")
    assert api.sent(RECOVER).json == {
        "To": "w1",
        "From": "f1",
        "Empty": ["a"],
        "Confirm": ["opaque"],
    }


@pytest.mark.parametrize(("typed", "expected"), [("y\n", 0), ("n\n", 1), ("\n", 1), ("", 130)])
def test_only_yes_at_the_prompt_starts_it(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch, typed: str, expected: int
) -> None:
    monkeypatch.setattr("sys.stdin", Terminal(typed))
    code, out, _ = run("node", "recover", "w2")
    assert code == expected
    assert out.startswith(f"{SHOWN}Continue? [y/N] ")
    assert ("Confirm" in api.sent(RECOVER).json) == (expected == 0)


@pytest.mark.parametrize("stdin", [io.StringIO("y\n"), None])
def test_without_a_terminal_it_needs_the_flag(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch, stdin: io.StringIO | None
) -> None:
    monkeypatch.setattr("sys.stdin", stdin)
    code, out, err = run("node", "recover", "w2")
    assert (code, out) == (1, SHOWN)
    assert "without a terminal: pass --yes" in err
    assert api.sent(RECOVER).json["DryRun"]


def test_a_running_recovery_is_followed_without_a_prompt(api: UnixApi, run: Run) -> None:
    api.answer(RECOVER, plan(ID="r1"))
    code, out, _ = run("node", "recover", "w2")
    assert code == 0
    assert out.endswith(f"already in progress, with this plan:\n{SHOWN}recovered\n")
    assert api.sent(RECOVER).json["DryRun"]


def test_the_plan_of_a_client_that_was_first_is_shown(api: UnixApi, run: Run) -> None:
    other = VOLUME | {"Source": "copy", "FromNode": "w3"}
    api.answer(RECOVER, plan(), plan(ID="r1", Volumes=[other]))
    assert "copy on w3" in run("node", "recover", "w2", "-y")[1]


def test_nothing_to_recover(api: UnixApi, run: Run) -> None:
    api.answer(RECOVER, plan(Volumes=[]))
    assert run("node", "recover", "w2") == (0, "Node w2 has no volumes to recover.\n", "")


def test_remaining_volumes_get_another_plan(api: UnixApi, run: Run) -> None:
    first = plan(Volumes=[EMPTY], Migrations=[], Remaining=1)
    api.answer(RECOVER, first, first | {"ID": "r1"}, plan(), plan(ID="r1"))
    code, out, _ = run("node", "recover", "w2", "-y", "--empty", "cache")
    assert code == 0
    assert "\nNo data is recovered for cache. A further plan" in out
    assert out.endswith(f"recovered\n{SHOWN}recovered\n")
    assert api.sent(RECOVER).json["Empty"] == []


def test_a_failure_shows_the_log_of_the_failed_task(api: UnixApi, run: Run) -> None:
    failed = Row("shop_migrate", "failed", OperationState.FAILED, log_tasks=("t2",))
    rows = (Row("shop_web", "starting", log_tasks=("t1",)), failed)
    api.answer(FOLLOW, status("failed", "the migration failed", rows=rows))
    for task in ("t1", "t2"):
        api.answer(f"GET /tasks/{task}", {"Spec": {"ContainerSpec": {"TTY": True}}})
        api.answer(f"GET /tasks/{task}/logs", Answer(body=f"log of {task}\n".encode()))
    code, _, err = run("node", "recover", "w2", "-y")
    assert (code, err) == (1, "Error: the migration failed\n  | log of t2\n")


def test_ctrl_c_leaves_it_running(api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Stopwatch, "sleep", interrupt)
    api.answer(FOLLOW, status("running"))
    code, _, err = run("node", "recover", "w2", "-y")
    assert code == 130
    assert "continues in the background. Run the same command to follow it" in err


@pytest.mark.parametrize(
    ("answers", "message"),
    [
        ([NO_ENDPOINT], "a release without `node recover`: upgrade the managers"),
        ([Answer(status=404, body={"message": "node w2 not found"})], "node w2 not found"),
        ([plan(), Answer(status=409, body={"message": "plan has changed"})], "plan has changed"),
    ],
)
def test_refusals(api: UnixApi, run: Run, answers: list[Any], message: str) -> None:
    api.answer(RECOVER, *answers)
    code, _, err = run("node", "recover", "w2", "-y")
    assert code == 1
    assert message in err
