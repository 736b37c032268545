"""node drain, and the warnings of node rm and node update."""

from typing import Any

import pytest

from cli.swarmctl.commands.node_drain import BLOCKED_SECONDS
from tests.cli.swarmctl.commands.test_volume_moves import NO_LEADER, copy, move
from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

UPDATE = "POST /nodes/w1-id/update"
CURRENT = copy("db", "w1", "current", Services=["pg"])
MOVING = CURRENT | {"State": "moving", "Move": move("copying")}
BLOCKED = CURRENT | {"Blocked": "no node has room"}
pytestmark = pytest.mark.usefixtures("virtual_time")


def node(availability: str = "drain", state: str = "ready", **spec: Any) -> dict[str, Any]:
    identity = {"ID": "w1-id", "Version": {"Index": 1}}
    return {**identity, "Spec": {"Availability": availability, **spec}, "Status": {"State": state}}


def tasks(*services: str) -> list[dict[str, Any]]:
    return [{"ServiceID": name, "Slot": 1, "Status": {"State": "running"}} for name in services]


def copies(api: UnixApi, *polls: list[dict[str, Any]]) -> None:
    api.answer("GET /swarmd/volumes", *({"Volumes": one} for one in polls))


@pytest.fixture(autouse=True)
def swarm(api: UnixApi) -> None:
    api.answer("GET /nodes/w1", node("active"))
    api.answer("GET /nodes/w1-id", node())
    api.answer(UPDATE, Answer(status=200))
    api.answer("GET /tasks", [])


def test_drain_waits_until_a_node_has_no_tasks(api: UnixApi, run: Run) -> None:
    ended = [tasks("web")[0] | {"Status": {"State": "shutdown"}}]
    api.answer("GET /tasks", tasks("web"), NO_LEADER, tasks("web"), ended)
    code, out, err = run("node", "drain", "w1", "nope")
    assert (code, out) == (1, "w1 has no tasks\n")
    assert err.splitlines()[0] == "w1: waiting for web.1"
    assert err.count("waiting") == 1
    assert api.sent(UPDATE).json["Availability"] == "drain"
    assert api.sent(UPDATE).query == {"version": "1"}


def test_drain_waits_for_the_volumes_of_services(api: UnixApi, run: Run) -> None:
    staying = [copy("db", "w1", "stale"), copy("of-a-removed-service", "w1", "current")]
    copies(api, [CURRENT], [MOVING], staying)
    api.answer("GET /swarmd/volume-moves/m1", move("done"))
    code, out, err = run("node", "drain", "w1")
    assert (code, out) == (0, "w1 has no tasks\n")
    assert err.splitlines() == [
        "w1: waiting for volume db",
        "db to w2: copying 0B/2kB, 1/2 files",
        "w1: moved volume db to node w2",
    ]


def test_volumes_wait_sets_the_label_and_move_removes_it(api: UnixApi, run: Run) -> None:
    copies(api, [CURRENT])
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


def test_a_blocked_volume_fails_the_drain_after_the_other_tasks(
    api: UnixApi, run: Run, virtual_time: list[float]
) -> None:
    copies(api, [BLOCKED, copy("wal", "w1", "current", Services=["pg"])])
    api.answer("GET /tasks", *[tasks("pg", "web")] * 40, tasks("pg"))
    code, out, err = run("node", "drain", "w1")
    assert (code, out, virtual_time) == (1, "", [20 + BLOCKED_SECONDS])
    assert "volume db cannot move: no node has room\nAny task of pg keeps running on w1" in err


def test_a_retry_of_a_failed_move_is_waited_for_but_not_forever(api: UnixApi, run: Run) -> None:
    api.answer("GET /swarmd/volume-moves/m1", move("failed", Error="connection lost"))
    copies(api, [MOVING], [BLOCKED], [BLOCKED], [MOVING], [])
    code, _, err = run("node", "drain", "w1")
    assert (code, "failed to move volume db to node w2: connection lost" in err) == (0, True)
    copies(api, *[[MOVING], [BLOCKED]] * 3, [])
    assert run("node", "drain", "w1")[0] == 1


@pytest.mark.parametrize(
    ("later", "shown"),
    [
        (
            node(state="down"),
            "node w1 went down before the drain finished; still there: pg.1, volume db",
        ),
        (node("active"), "the drain of node w1 was cancelled"),
    ],
)
def test_a_drain_that_cannot_finish(api: UnixApi, run: Run, later: object, shown: str) -> None:
    copies(api, [CURRENT])
    api.answer("GET /tasks", tasks("pg"))
    api.answer("GET /nodes/w1-id", node(), node(state="unknown"), later)
    code, out, err = run("node", "drain", "w1")
    assert (code, out, err.splitlines()[-1]) == (1, "", f"Error: {shown}")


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


def test_a_paced_drain_says_what_holds_it_up(api: UnixApi, run: Run) -> None:
    old = tasks("web")[0] | {"DesiredState": "running", "NodeID": "w1-id"}
    new = tasks("web")[0] | {"Status": {"State": "pending", "Err": "no suitable node"}}
    api.answer("GET /nodes/w1-id", node(Labels={"swarmd.drain.deadline": "3m"}))
    api.answer("GET /tasks", *[[old, new]] * 700, [])
    code, out, err = run("node", "drain", "w1")
    assert (code, out) == (0, "w1 has no tasks\n")
    assert err.splitlines() == [
        "w1: waiting for web.1",
        (
            "w1: tasks are replaced at the pace of their service's updates; "
            "those left 3m after the start of the drain are stopped"
        ),
        "w1: the replacement of web.1 is pending: no suitable node",
    ]
