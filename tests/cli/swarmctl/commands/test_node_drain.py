"""node drain, and the warnings of node rm and node update."""

from typing import Any

import pytest

from cli.swarmctl.follow import OLDER_MANAGER
from cli.swarmctl.legacy_status import BLOCKED_SECONDS
from common.operation import Row
from common.system.stopwatch import Stopwatch
from tests.cli.swarmctl.commands.test_volume_moves import copy, interrupt, move
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, NO_LEADER, status
from tests.support.unix_api import Answer, UnixApi

UPDATE, FOLLOW = "POST /nodes/w1-id/update", "GET /swarmd/operations/drain/w1-id"
CURRENT = copy("db", "w1", "current", Services=["pg"])
MOVING = CURRENT | {"State": "moving", "Move": move("copying")}
BLOCKED = CURRENT | {"Blocked": "no node has room"}
pytestmark = pytest.mark.usefixtures("virtual_time")


def node(availability: str = "drain", state: str = "ready", **spec: Any) -> dict[str, Any]:
    identity = {"ID": "w1-id", "Version": {"Index": 1}}
    return {**identity, "Spec": {"Availability": availability, **spec}, "Status": {"State": state}}


def tasks(*services: str) -> list[dict[str, Any]]:
    return [
        {"ServiceID": one, "NodeID": "w1-id", "Status": {"State": "running"}} for one in services
    ]


def copies(api: UnixApi, *polls: list[dict[str, Any]]) -> None:
    api.answer("GET /swarmd/volumes", *({"Volumes": one} for one in polls))


@pytest.fixture(autouse=True)
def swarm(api: UnixApi) -> None:
    api.answer("GET /nodes/w1", node("active"))
    api.answer("GET /nodes/w1-id", node())
    api.answer(UPDATE, Answer(status=200))
    api.answer("GET /services", [{"ID": one, "Spec": {"Name": one}} for one in ("pg", "web")])
    api.answer(FOLLOW, status("succeeded", "w1 has no tasks"))


def test_drain_shows_its_progress_on_stderr(api: UnixApi, run: Run) -> None:
    waiting = status("running", waits_for=("web.1",), rows=(Row("db to w2", "copying"),))
    api.answer(FOLLOW, waiting, waiting, status("succeeded", "w1 has no tasks", notes=("moved",)))
    code, out, err = run("node", "drain", "w1", "nope")
    assert (code, out) == (1, "w1 has no tasks\n")
    assert err.splitlines()[:-1] == ["db to w2: copying", "waiting for web.1", "moved"]
    assert api.sent(UPDATE).json["Availability"] == "drain"
    assert api.sent(UPDATE).query == {"version": "1"}


@pytest.mark.parametrize("state", ["failed", "paused", "superseded"])
def test_a_drain_that_does_not_finish_fails_after_the_other_nodes(
    api: UnixApi, run: Run, state: str
) -> None:
    api.answer(FOLLOW, status(state, "why"), status("succeeded", "w1 has no tasks"))
    assert run("node", "drain", "w1", "w1") == (1, "w1 has no tasks\n", "Error: why\n")


def test_ctrl_c_leaves_the_drain_running(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Stopwatch, "sleep", interrupt)
    api.answer(FOLLOW, status("running"))
    code, _, err = run("node", "drain", "w1")
    assert (code, err.strip()) == (130, "The drain of w1 continues in the background.")


def test_volumes_wait_sets_the_label_and_move_removes_it(api: UnixApi, run: Run) -> None:
    assert run("node", "drain", "--volumes", "wait", "w1") == (0, "w1 has no tasks\n", "")
    labels = api.sent(UPDATE).json["Labels"]
    assert labels == {"swarmd.drain.volumes": "wait"}
    api.answer("GET /nodes/w1", node(Labels={**labels, "rack": "1"}))
    assert run("node", "drain", "-d", "w1")[0] == 0
    assert api.sent(UPDATE).json["Labels"] == {"rack": "1"}


@pytest.mark.parametrize(("mode", "abandon"), [("move", "1"), ("wait", None)])
def test_only_a_drain_of_a_down_node_gives_up_its_volumes(
    api: UnixApi, run: Run, mode: str, abandon: str | None
) -> None:
    api.answer("GET /nodes/w1", node("drain", "down"))
    api.answer("GET /tasks", tasks("pg"))
    api.answer(UPDATE, {"Warnings": ["volume db will be empty"]})
    code, out, err = run("node", "drain", "--volumes", mode, "w1")
    assert (code, err) == (0, "WARNING: volume db will be empty\n")
    assert "it is down" in out
    assert api.sent(UPDATE).query.get("abandon-volumes") == abandon


@pytest.mark.parametrize(
    ("answer", "shown"),
    [(status("failed", warnings=("no failover",)), "WARNING: no failover\n"), (NO_ENDPOINT, "")],
)
def test_a_drain_of_a_down_node_warns_of_its_standbys(
    api: UnixApi, run: Run, answer, shown
) -> None:
    api.answer("GET /nodes/w1", node("active", "down"))
    api.answer(FOLLOW, answer)
    assert run("node", "drain", "--volumes", "wait", "w1")[::2] == (0, shown)


def test_an_older_manager_is_asked_for_tasks_and_volumes(api: UnixApi, run: Run) -> None:
    api.answer(FOLLOW, NO_ENDPOINT)
    staying = [copy("db", "w1", "stale"), copy("of-a-removed-service", "w1", "current")]
    copies(api, [CURRENT], [MOVING], [BLOCKED], [BLOCKED], [MOVING], staying)
    ended = [tasks("web")[0] | {"Status": {"State": "shutdown"}}]
    api.answer("GET /tasks", NO_LEADER, *[tasks("web")] * 9, ended)
    assert run("node", "drain", "w1") == (0, "w1 has no tasks\n", f"WARNING: {OLDER_MANAGER}\n")
    assert len(api.answers["GET /tasks"]) == 1


@pytest.mark.parametrize(
    ("later", "left", "shown"),
    [
        (node(state="down"), CURRENT, "node w1 went down before the drain finished"),
        (node("active"), CURRENT, "the drain of node w1 was cancelled"),
        (node(), BLOCKED, "volume db cannot move: no node has room"),
    ],
)
def test_a_drain_that_cannot_finish_on_an_older_manager(
    api: UnixApi, run: Run, virtual_time: list[float], later, left, shown
) -> None:
    api.answer(FOLLOW, NO_ENDPOINT)
    copies(api, [left])
    api.answer("GET /tasks", tasks("pg"))
    api.answer("GET /nodes/w1-id", later)
    code, out, err = run("node", "drain", "w1")
    assert (code, out, err.splitlines()[-1]) == (1, "", f"Error: {shown}")
    assert virtual_time == [BLOCKED_SECONDS if left is BLOCKED else 0]


def test_an_older_manager_drains_other_tasks_before_a_blocked_volume_fails(
    api: UnixApi, run: Run
) -> None:
    api.answer(FOLLOW, NO_ENDPOINT)
    copies(api, [BLOCKED])
    api.answer("GET /tasks", *[tasks("pg", "web")] * 100, tasks("pg"))
    assert run("node", "drain", "w1")[0] == 1
    assert len(api.answers["GET /tasks"]) == 1


def test_a_move_that_keeps_failing_ends_the_drain_on_an_older_manager(
    api: UnixApi, run: Run
) -> None:
    api.answer(FOLLOW, NO_ENDPOINT)
    copies(api, *[[MOVING], [BLOCKED]] * 3, [])
    api.answer("GET /tasks", *[tasks("pg")] * 6, [])
    code, _, err = run("node", "drain", "w1")
    assert (code, "volume db cannot move" in err) == (1, True)


def test_rm_and_update_print_warnings(api: UnixApi, run: Run) -> None:
    api.answer(UPDATE, {"Warnings": ["empty"]})
    api.answer("DELETE /nodes/w1", {"Warnings": ["empty"]})
    assert run("node", "update", "--availability", "drain", "w1") == (0, "w1\n", "WARNING: empty\n")
    assert run("node", "rm", "w1") == (0, "w1\n", "WARNING: empty\n")


def test_a_deadline_is_stored_and_kept_by_a_drain_without_one(api: UnixApi, run: Run) -> None:
    assert run("node", "drain", "-d", "--deadline", "1h", "w1")[0] == 0
    labels = api.sent(UPDATE).json["Labels"]
    assert labels == {"swarmd.drain.deadline": "1h"}
    api.answer("GET /nodes/w1", node("active", Labels=labels))
    assert run("node", "drain", "-d", "w1")[0] == 0
    assert api.sent(UPDATE).json["Labels"] == labels


@pytest.mark.parametrize("deadline", ["soon", "-1s", "169h", ""])
def test_an_invalid_deadline_drains_nothing(api: UnixApi, run: Run, deadline: str) -> None:
    code, _, err = run("node", "drain", f"--deadline={deadline}", "w1")
    assert (code, "--deadline" in err, api.requests) == (2, True, [])
