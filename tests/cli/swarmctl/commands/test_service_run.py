"""service run and compose exec on an API with chosen answers: what is sent, and how they end."""

import socket
from pathlib import Path
from typing import Any

import pytest

from common.operation import Row
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, status
from tests.support.unix_api import Answer, UnixApi

pytestmark = pytest.mark.usefixtures("virtual_time")
CREATE, START = "POST /swarmd/services/web/run", "POST /swarmd/services/job/run/start"
ATTACH, WAIT = "POST /containers/c1/attach", "POST /containers/c1/wait"


def tasks(state: str, desired: str = "complete", node: str = "w1", **more: str) -> list[Any]:
    found = {"State": state, "ContainerStatus": {"ContainerID": "c1"}, **more}
    return [{"ID": "t1", "NodeID": node, "DesiredState": desired, "Status": found}]


def hello(connection: socket.socket) -> None:
    connection.sendall(b"\1\0\0\0\0\0\0\5hello")


READY, RUNNING = tasks("ready", "ready"), tasks("running")
STATUS, DONE = "GET /swarmd/operations/one-off/job", status("succeeded", rows=(Row("t1", ""),))


@pytest.fixture
def api(api: UnixApi) -> UnixApi:
    api.answer(CREATE, {"ID": "job", "Name": "web-run-1"})
    api.answer(START, None)
    api.answer("DELETE /services/job", None)
    api.answer(STATUS, status("running"), DONE)
    api.answer("GET /tasks/t1", READY[0])
    api.answer("POST /containers/c1/attach", Answer(talk=hello))
    api.answer("POST /containers/c1/wait", {"StatusCode": 0})
    return api


def test_it_attaches_on_the_node_before_the_start(api: UnixApi, run: Run) -> None:
    flags = ("-e", "A=b", "--entrypoint", "sh -c", "--slot", "2")
    assert run("service", "run", *flags, "web", "--", "ls", "-t", "--") == (0, "hello", "")
    assert api.sent(CREATE).json == {
        "Args": ["ls", "-t", "--"],
        "Entrypoint": ["sh", "-c"],
        "Env": ["A=b"],
        "User": "",
        "Dir": "",
        "Tty": False,
        "OpenStdin": False,
        "Slot": 2,
    }
    writes = [one.path.rpartition("/")[2] for one in api.requests if one.method != "GET"]
    assert writes == ["run", "attach", "wait", "start", "job"]
    assert api.sent("POST /containers/c1/attach").headers["X-Swarmd-Node"] == "w1"
    steps = [
        (one.query["step"], one.query.get("task")) for one in api.requests if "step" in one.query
    ]
    assert steps[1:] == [("prepare", None), ("start", "t1"), ("complete", "t1")]


NOT_FOUND = "starting container failed: executable file not found"
FAILURES: dict[str, tuple[list[Any], int]] = {
    "no node": ([status("failed", "no node")], 125),
    NOT_FOUND: ([DONE, status("failed", NOT_FOUND, rows=(Row("t1", "", error=NOT_FOUND),))], 127),
    "stopped": ([DONE, DONE, status("failed", "stopped")], 125),
    "did not finish: web-run-1 was removed": (
        [DONE, DONE, Answer(status=404, body={"message": "no"})],
        125,
    ),
}


@pytest.mark.parametrize("message", FAILURES)
def test_a_failure_is_explained_and_the_job_removed(api: UnixApi, run: Run, message: str) -> None:
    answers, expected = FAILURES[message]
    api.answer(STATUS, *answers)
    code, _, err = run("service", "run", "web")
    assert code == expected
    assert message in err
    assert api.requests[-1].method == "DELETE"


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ([[], READY, RUNNING, tasks("complete")], 0),
        ([tasks("rejected", Err="No such image")], 125),
        ([READY, tasks("failed", Err=NOT_FOUND)], 127),
        ([READY, RUNNING, tasks("shutdown", "shutdown")], 125),
        ([READY, RUNNING, [tasks("complete")[0] | {"ID": "t2"}]], 125),
    ],
)
def test_with_an_older_manager_the_task_decides(
    api: UnixApi, run: Run, answers: list[Any], expected: int
) -> None:
    api.answer(STATUS, NO_ENDPOINT)
    api.answer("GET /tasks", *answers)
    assert run("service", "run", "web")[0] == expected


def test_it_reports_once_what_it_waits_for(api: UnixApi, run: Run) -> None:
    api.answer(STATUS, *[status("running", notes=("pulling",))] * 3, DONE)
    assert run("service", "run", "web") == (0, "hello", "pulling\n")


def test_after_a_lost_connection_the_command_finishes_but_is_no_success(
    api: UnixApi, run: Run
) -> None:
    api.answer("POST /containers/c1/wait", None)
    code, _, err = run("service", "run", "web")
    assert code == 125
    assert err.endswith("exited with 0, but its input and output may be incomplete\n")


def test_an_older_manager_is_named(api: UnixApi, run: Run) -> None:
    api.answer(CREATE, Answer(status=404, body={"message": "page not found"}))
    code, _, err = run("service", "run", "web")
    assert code == 125
    assert "upgrade all managers" in err


@pytest.mark.parametrize(
    "refused", ["GET /tasks/t1", "GET /containers/c1/json", ATTACH, WAIT, START]
)
def test_a_command_with_input_survives_a_503_after_its_first_wait(
    api: UnixApi, run: Run, refused: str
) -> None:
    api.answer("GET /containers/c1/json", {"Config": {"StdinOnce": True}})
    api.answer(refused, Answer(status=503, body={"message": "no leader"}), api.next_answer(refused))
    assert run("service", "run", "-i", "web") == (0, "hello", "")


def test_the_streams_are_not_opened_again_after_the_start(api: UnixApi, run: Run) -> None:
    api.answer(STATUS, DONE, Answer(status=503, body={"message": "no leader"}))
    assert run("service", "run", "web")[0] == 125
    assert sum(one.path.endswith("/attach") for one in api.requests) == 1


def test_an_older_node_would_never_close_the_input(api: UnixApi, run: Run) -> None:
    api.answer("GET /containers/c1/json", {"Config": {"StdinOnce": False}})
    code, _, err = run("service", "run", "-i", "web")
    assert code == 125
    assert "node w1 runs an older release" in err


@pytest.mark.parametrize("flags", [("--entrypoint", "'"), ("-e", "=a"), ("--slot", "x")])
def test_wrong_usage_creates_nothing(api: UnixApi, run: Run, flags: tuple[str, ...]) -> None:
    assert run("service", "run", *flags, "web")[0] == 125
    assert not api.requests


@pytest.fixture
def compose(api: UnixApi, tmp_path: Path) -> tuple[str, ...]:
    (tmp_path / "compose.yaml").write_text("name: shop\nservices: {web: {image: web}}")
    api.answer("GET /services", [{"ID": "s1", "Spec": {"Name": "shop_web"}}])
    return "compose", "-f", str(tmp_path / "compose.yaml")


def test_compose_run_needs_a_service_of_the_file(run: Run, compose: tuple[str, ...]) -> None:
    assert run(*compose, "run", "db") == (125, "", "Error: no such service: db\n")


def test_compose_exec_chooses_the_replica(api: UnixApi, run: Run, compose: tuple[str, ...]) -> None:
    api.answer("GET /tasks", [RUNNING[0] | {"ID": f"t{slot}", "Slot": slot} for slot in (2, 1)])
    api.answer("POST /containers/t2/exec", {"Id": "e"})
    api.answer("POST /exec/e/start", Answer(talk=hello))
    api.answer("GET /exec/e/json", {"ExitCode": 3}, {"Running": True})
    words = (*compose, "exec", "-T", "--interactive=false", "--index")
    assert run(*words, "2", "web", "ls") == (3, "hello", "")
    assert run(*words, "2", "web", "ls")[0] == 125
    api.answer("GET /services/s1", {"ID": "s1"})
    assert 'service "web" is not running container #3' in run(*words, "3", "web", "ls")[2]
