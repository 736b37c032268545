"""The wait of service rebalance."""

from typing import Any

import pytest

from cli.swarmctl.commands.service_rebalance import MOVES_PER_REQUEST
from cli.swarmctl.follow import OLDER_MANAGER
from common.operation import Row
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, status
from tests.support.unix_api import UnixApi

START, FOLLOW = "POST /swarmd/services/s1/rebalance", "GET /swarmd/operations/rebalance/s1"
pytestmark = pytest.mark.usefixtures("virtual_time")


def moves(count: int) -> dict[str, Any]:
    listed = [{"TaskID": f"t{n}", "Slot": n, "From": "w1", "To": "w2"} for n in range(1, count + 1)]
    return {"Moves": listed, "Reason": "even"}


@pytest.fixture(autouse=True)
def swarm(api: UnixApi) -> None:
    api.answer("GET /services/web", {"ID": "s1", "Spec": {"Name": "web"}})
    api.answer(START, moves(1))


def test_it_waits_for_its_moves(api: UnixApi, run: Run) -> None:
    api.answer(FOLLOW, status("running"), status("succeeded", rows=(Row("web.1", "moved"),)))
    shown = "web.1: moving from w1 to w2\nweb: nothing else to move: even\nweb.1: moved\n"
    assert run("service", "rebalance", "web") == (0, shown, "")
    assert api.sent(FOLLOW).query.items() >= {"moves": "1:t1", "deadline": "1"}.items()


def test_many_moves_are_followed_in_batches(api: UnixApi, run: Run) -> None:
    api.answer(START, moves(MOVES_PER_REQUEST + 1))
    api.answer(FOLLOW, status("failed", "web.1 did not move"), status("succeeded"))
    code, _, err = run("service", "rebalance", "web")
    assert (code, err) == (1, "web: web.1 did not move\n")
    assert api.sent(FOLLOW).query["moves"] == "101:t101"


def test_a_timeout_replaces_the_progress_deadline(api: UnixApi, run: Run) -> None:
    api.answer(FOLLOW, status("running", waits_for=("web.1 to move",)))
    code, _, err = run("service", "rebalance", "--wait-timeout", "3s", "web")
    assert (code, err) == (1, "web: not finished after 3 seconds: waiting for web.1 to move\n")
    assert api.sent(FOLLOW).query["deadline"] == "0"


def task(name: str, node: str, desired: str = "running", state: str = "running") -> dict[str, Any]:
    return {
        "ID": name,
        "Slot": 1,
        "NodeID": node,
        "DesiredState": desired,
        "Status": {"State": state},
    }


OLD, STOPPED = task("t1", "n1"), task("t1", "n1", "shutdown")


@pytest.mark.parametrize(
    ("tasks", "expected"),
    [
        ([STOPPED, task("new", "n2")], 0),
        ([task("new", "n2")], 0),
        ([OLD, task("new", "n2", "shutdown", "failed")], 1),
        ([STOPPED, task("new", "n1")], 1),
        ([STOPPED, task("new", "", state="pending")], 1),
        ([], 1),
    ],
)
def test_an_older_manager_is_asked_for_the_tasks(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch, tasks, expected
) -> None:
    monkeypatch.setattr("cli.swarmctl.legacy_status.STALLED_SECONDS", 5.0)
    api.answer(FOLLOW, NO_ENDPOINT)
    api.answer("GET /tasks", [OLD | {"SwarmdMoveTo": "n2"}], tasks)
    code, _, err = run("service", "rebalance", "web")
    assert (code, OLDER_MANAGER in err) == (expected, True)
