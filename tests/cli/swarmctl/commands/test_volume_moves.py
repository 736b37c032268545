"""volume move, volume use, and volume ls --all-nodes."""

import json
from typing import Any

import pytest

from cli.swarmctl.failover import FAILOVER_SECONDS
from cli.swarmctl.follow import OLDER_MANAGER
from common.model.engine_json import rfc3339
from common.operation import BYTES, Row
from common.system.stopwatch import Stopwatch, now
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, NO_LEADER, status
from tests.support.unix_api import Answer, UnixApi

START, FOLLOW = "POST /swarmd/volumes/db/move", "GET /swarmd/operations/volume-move/m1"
RESTART = "GET /swarmd/operations/rollout/pg"
MOVED = status("succeeded", "Moved volume db to node w2")
CANCEL = "DELETE /swarmd/volume-moves/m1"
pytestmark = pytest.mark.usefixtures("virtual_time")


def move(phase: str, done: int = 0, **more: Any) -> dict[str, Any]:
    names = {"ID": "m1", "Volumes": ["db"], "From": "w1", "To": "w2", "Services": ["pg"]}
    progress = {"BytesDone": done, "BytesTotal": 2000, "FilesDone": 1, "FilesTotal": 2}
    return {**names, **progress, "Cause": "user", "Phase": phase, "Error": "", **more}


def copy(name: str, node: str, state: str, **more: Any) -> dict[str, Any]:
    where = {"Name": name, "NodeID": f"{node}-id", "Node": node, "NodeState": "ready"}
    return {
        **where,
        "State": state,
        "Services": [],
        "Note": "",
        "Blocked": "",
        "Move": None,
        **more,
    }


def interrupt(*_: object) -> None:
    raise KeyboardInterrupt


@pytest.fixture(autouse=True)
def swarm(api: UnixApi) -> None:
    api.answer("GET /services/pg", {"ID": "pg", "Spec": {"Name": "pg", "Mode": {}}})
    api.answer(RESTART, status("succeeded", rows=(Row("overall progress", "1 out of 1 tasks"),)))
    api.answer(START, move("copying"))
    api.answer(FOLLOW, status("running"))
    api.answer("GET /swarmd/volume-moves/m1", move("done"))


def test_a_move_shows_progress_and_waits_for_its_services(api: UnixApi, run: Run) -> None:
    api.answer(START, move("copying", Volumes=["db", "wal"], Services=[]))
    rows = (
        Row("db to w2", "copying", done=done, total=2000, unit=BYTES) for done in (0, 1000, 1001)
    )
    api.answer(FOLLOW, *(status("running", rows=(row,)) for row in rows), MOVED)
    code, out, err = run("volume", "move", "db", "w2", "--from", "w1")
    assert (code, err) == (0, "")
    assert api.sent(START).json == {"Node": "w2", "From": "w1"}
    assert out.splitlines() == [
        "Moving volume db from node w1 to w2",
        "Also moving wal: used together with db",
        "db to w2: copying, 0% of 2kB",
        "db to w2: copying, 50% of 2kB",
        "Moved volume db to node w2",
        "overall progress: 1 out of 1 tasks",
        "verify: Service pg converged",
    ]


def test_detach_and_quiet(api: UnixApi, run: Run) -> None:
    assert run("volume", "move", "-d", "db", "w2") == (
        0,
        "Moving volume db from node w1 to w2\n",
        "",
    )
    api.answer(FOLLOW, MOVED)
    assert run("volume", "move", "-q", "db", "w2") == (0, "", "")


def test_a_volume_that_is_already_there(api: UnixApi, run: Run) -> None:
    api.answer(START, move("done", ID="", Services=["removed"]))
    assert run("volume", "move", "db", "w2") == (0, "Volume db is already on node w2\n", "")


def test_a_failed_move_fails_the_command(api: UnixApi, run: Run) -> None:
    api.answer(FOLLOW, status("failed", "the move failed"))
    assert run("volume", "move", "-q", "db", "w2") == (1, "", "Error: the move failed\n")


def test_a_service_that_does_not_start_fails_the_command(api: UnixApi, run: Run) -> None:
    api.answer(FOLLOW, MOVED)
    api.answer(RESTART, status("failed", "insufficient memory"))
    code, _, err = run("volume", "move", "db", "w2")
    assert code == 1
    assert "volume db is on node w2, but service pg is not running: insufficient memory" in err


def test_a_move_survives_a_leader_change_at_its_start(api: UnixApi, run: Run) -> None:
    api.answer(START, NO_LEADER, move("copying"))
    api.answer(FOLLOW, MOVED)
    assert run("volume", "move", "-q", "db", "w2") == (0, "", "")


@pytest.mark.parametrize(
    ("end", "code", "shown"),
    [
        ("done", 0, ""),
        ("failed", 1, "Error: the move failed: no space; the data is still on node w1\n"),
    ],
)
def test_an_older_manager_is_asked_for_the_phase(api: UnixApi, run: Run, end, code, shown) -> None:
    api.answer(FOLLOW, NO_ENDPOINT)
    api.answer(
        "GET /swarmd/volume-moves/m1", move("syncing"), NO_LEADER, move(end, Error="no space")
    )
    assert run("volume", "move", "-q", "db", "w2") == (
        code,
        "",
        f"WARNING: {OLDER_MANAGER}\n{shown}",
    )


def test_the_wait_for_a_leader_is_bounded(
    api: UnixApi, run: Run, virtual_time: list[float]
) -> None:
    api.answer(FOLLOW, NO_LEADER)
    code, _, err = run("volume", "move", "db", "w2")
    assert (code, virtual_time[0]) == (1, pytest.approx(FAILOVER_SECONDS, abs=1))
    assert "may still complete: no leader" in err


@pytest.mark.parametrize(
    ("code", "message", "shown"),
    [
        (503, "This node is not a swarm manager. Worker nodes", "not a swarm manager"),
        (404, "volume db not found", "volume db not found"),
        (404, "page not found", "upgrade it to swarmd 0.2.0"),
    ],
)
def test_refusals_fail_at_once(
    api: UnixApi, run: Run, virtual_time: list[float], code: int, message: str, shown: str
) -> None:
    api.answer(START, Answer(status=code, body={"message": message}))
    code, _, err = run("volume", "move", "db", "w2")
    assert (code, shown in err, virtual_time) == (1, True, [0.0])


@pytest.mark.parametrize(
    ("answer", "shown"),
    [
        (move("failed"), "Move cancelled: volume db is still on node w1"),
        (move("done"), "The move had already completed: volume db is on node w2"),
        (NO_LEADER, "Could not cancel the move, which may still complete: interrupted"),
    ],
)
def test_ctrl_c_cancels_the_move(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch, answer: object, shown: str
) -> None:
    monkeypatch.setattr(Stopwatch, "sleep", interrupt)
    api.answer(CANCEL, answer)
    code, _, err = run("volume", "move", "db", "w2")
    assert (code, err.splitlines()[0]) == (130, shown)


def test_ctrl_c_before_the_response_finds_the_move(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.swarmctl.client.Client.post", interrupt)
    api.answer(
        "GET /swarmd/volumes", {"Volumes": [copy("db", "w1", "moving", Move=move("copying"))]}
    )
    api.answer("GET /nodes/w2-id", {"Description": {"Hostname": "w2"}})
    api.answer(CANCEL, move("failed"))
    code, _, err = run("volume", "move", "db", "w2-id")
    assert (code, err.strip()) == (130, "Move cancelled: volume db is still on node w1")


def test_use_prints_warnings(api: UnixApi, run: Run) -> None:
    api.answer("POST /swarmd/volumes/db/use", {"Warnings": ["it will be empty"]})
    assert run("volume", "use", "db", "w2", "--empty") == (0, "db\n", "WARNING: it will be empty\n")
    assert api.sent("POST /swarmd/volumes/db/use").json == {"Node": "w2", "Empty": True}


@pytest.fixture
def listed(api: UnixApi) -> None:
    api.answer("GET /nodes", [{"ID": "w1-id", "Description": {"Hostname": "w1"}}])
    api.answer("GET /volumes", {"Volumes": [{"Name": "db", "Driver": "local"}]})
    api.answer("GET /system/df", {"Volumes": [{"Name": "db", "UsageData": {"Size": 2000}}]})
    copies = [
        copy("db", "w1", "current", Services=["pg", "backup"]),
        copy("db", "w9", "stale", NodeState="removed", History="h1", DataAt="2026-03-01T12:00:00Z"),
        copy("filtered-by-the-node", "w1", "unused"),
        copy("lost", "w1", "missing", Services=["web"]),
    ]
    api.answer("GET /swarmd/volumes", {"Volumes": copies})


@pytest.mark.usefixtures("listed")
def test_the_list_joins_nodes_and_records(api: UnixApi, run: Run) -> None:
    code, out, _ = run("volume", "ls", "--all-nodes")
    assert code == 0
    assert [" ".join(line.split()) for line in out.splitlines()] == [
        "NODE DRIVER VOLUME NAME SIZE SERVICES STATE",
        "w1 local db 2kB pg,backup current",
        "w9 local db N/A stale (node removed)",
        "w1 local lost N/A web missing",
    ]
    assert api.sent("GET /system/df").query == {"type": "volume"}
    first = json.loads(run("volume", "ls", "--all-nodes", "--format", "json")[1].splitlines()[0])
    assert (first["Size"], first["State"]) == ("2kB", "current")
    out = run("volume", "ls", "--all-nodes", "--format", "{{.History}},{{.DataAt}}")[1]
    assert out.split() == [",", "h1,2026-03-01T12:00:00Z", ","]


@pytest.mark.usefixtures("listed")
@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        (["-q"], "db db lost"),
        (["--format", "{{.Node}}"], "w1 w9 w1"),
        (["-q", "-f", "name=^d"], "db db"),
        (["-q", "-f", "label=a"], "db"),
        (["-q", "-f", "dangling=true"], "db"),
    ],
)
def test_filters_apply_to_records_and_sizes_are_measured_only_if_shown(
    api: UnixApi, run: Run, flags: list[str], expected: str
) -> None:
    assert run("volume", "ls", "--all-nodes", *flags)[1].split() == expected.split()
    assert all(request.path != "/system/df" for request in api.requests)


@pytest.mark.usefixtures("listed")
def test_volumes_of_a_node_that_is_down_are_listed(api: UnixApi, run: Run) -> None:
    api.answer("GET /volumes", Answer(status=503, body={"message": "node w1 is down"}))
    api.answer("GET /swarmd/volumes", {"Volumes": [copy("db", "w1", "current", NodeState="down")]})
    code, out, err = run("volume", "ls", "--all-nodes")
    assert (code, " ".join(out.splitlines()[1].split())) == (
        1,
        "w1 local db N/A current (node down)",
    )
    assert "node w1 is down" in err


@pytest.mark.usefixtures("listed")
def test_a_credential_that_may_not_measure_volumes_gets_the_list(api: UnixApi, run: Run) -> None:
    api.answer("GET /system/df", Answer(status=403, body={"message": "its role is deploy"}))
    code, out, err = run("volume", "ls", "--all-nodes")
    assert (code, err) == (0, "")
    assert " ".join(out.splitlines()[1].split()) == "w1 local db N/A pg,backup current"


@pytest.mark.usefixtures("listed")
def test_a_standby_is_listed_with_its_age_beside_another_copy_on_its_node(api, run):
    standbys = [
        copy("db", "w1", "standby", Size=3000, DataAt=rfc3339(now() - 7300)),
        copy("db", "w2", "standby", Size=-1, DataAt="", NodeState="down"),
        copy("db", "w3", "standby", Size=-1, DataAt="", IsDamaged=True),
    ]
    api.answer(
        "GET /swarmd/volumes", {"Volumes": [copy("db", "w1", "stale")], "Standbys": standbys}
    )
    assert [
        " ".join(line.split()) for line in run("volume", "ls", "--all-nodes")[1].splitlines()[1:]
    ] == [
        "w1 local db 2kB stale",
        "w1 local db 3kB standby (as of 2 hours ago)",
        "w2 local db N/A standby (no data yet, node down)",
        "w3 local db N/A standby (damaged)",
    ]
