"""Commands that answer for the whole swarm: status, and lists of all nodes."""

import json
from typing import Any

import pytest

from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

NODES = [
    {
        "ID": f"{name}-id",
        "Version": {"Index": 1},
        "Spec": {"Availability": "active", "Role": "worker"},
        "Description": {"Hostname": name, "Engine": {"EngineVersion": "1"}},
        "Status": {"State": "ready"},
    }
    for name in ("w10", "w2")
]
SERVICE = {
    "ID": "s1",
    "Spec": {"Name": "web", "Mode": {"Replicated": {}}},
    "ServiceStatus": {"RunningTasks": 2, "DesiredTasks": 2},
}


@pytest.fixture(autouse=True)
def swarm(api: UnixApi) -> UnixApi:
    api.answer("GET /nodes", NODES)
    api.answer("GET /services", [SERVICE])
    api.answer("GET /services/s1", SERVICE)
    api.answer("GET /services/web", SERVICE)
    return api


def test_status_without_problems(run: Run) -> None:
    assert run("status") == (0, "No problems: nodes: 2, services: 1, running tasks: 2\n", "")
    assert run("status", "web") == (0, "No problems: services: 1, running tasks: 2\n", "")


def test_status_says_why_and_exits_with_1(api: UnixApi, run: Run) -> None:
    api.answer(
        "GET /services", [SERVICE | {"ServiceStatus": {"RunningTasks": 1, "DesiredTasks": 2}}]
    )
    api.answer("GET /tasks", [_task("pending", "no node")])
    code, out, _ = run("status", "web")
    assert code == 1
    assert out.splitlines()[1].split(maxsplit=3) == [
        "service",
        "web",
        "1/2",
        "running   web.1: no node",
    ]
    assert run("status", "--format", "{{.Name}}: {{.Reason}}")[1] == "web: web.1: no node\n"


def _task(state: str, error: str = "") -> dict[str, Any]:
    status = {"State": state, "Err": error, "Timestamp": "2020-01-01T00:00:00Z"}
    return {
        "ID": "t1",
        "ServiceID": "s1",
        "Slot": 1,
        "CreatedAt": "2020-01-01T00:00:00Z",
        "DesiredState": "running",
        "Status": status,
    }


def test_lists_cover_all_nodes(api: UnixApi, run: Run) -> None:
    api.answer("GET /volumes", {"Volumes": [{"Name": "data", "Driver": "local"}]})
    api.answer("GET /system/df", {"Volumes": [{"Name": "data", "UsageData": {"Size": 2000}}]})
    code, out, err = run("volume", "ls", "--all-nodes")
    assert (code, err) == (0, "")
    assert [line.split() for line in out.splitlines()] == [
        ["NODE", "DRIVER", "VOLUME", "NAME", "SIZE", "SERVICES", "STATE"],
        ["w2", "local", "data", "2kB"],
        ["w10", "local", "data", "2kB"],
    ]
    asked = [item.headers["X-Swarmd-Node"] for item in api.requests if item.path == "/volumes"]
    assert sorted(asked) == ["w10-id", "w2-id"]
    api.answer("GET /containers/json", [])
    assert run("ps", "--all-nodes")[1].startswith("NODE      CONTAINER ID")
    api.answer("GET /images/json", [])
    assert run("images", "--all-nodes")[1].startswith("NODE      REPOSITORY")


HELD = {
    "Id": f"sha256:{'a' * 64}",
    "RepoTags": ["web:1"],
    "RepoDigests": [],
    "Created": 1,
    "Size": 1983000,
    "NodeCount": 2,
    "Nodes": ["w10", "w2"],
}


def test_images_of_the_swarm_name_their_nodes(api: UnixApi, run: Run) -> None:
    many = HELD | {"RepoTags": ["db:1"], "NodeCount": 5000, "Nodes": ["w1", "w2", "w3", "w4"]}
    api.answer("GET /swarmd/images", {"Images": [HELD, many], "UnheardCount": 0, "Unheard": []})
    code, out, err = run("images", "--swarm", "*b*")
    assert (code, err) == (0, "")
    rows = [line.split("   ") for line in out.splitlines()]
    assert [(row[0], row[-1].strip()) for row in rows] == [
        ("REPOSITORY", "NODES"),
        ("web", "w2, w10"),
        ("db", "w1, w2, w3, w4 and 4996 more"),
    ]
    asked = api.requests[-1]
    assert json.loads(asked.query["filters"]) == {"reference": {"*b*": True}}
    assert "verbose" not in asked.query
    assert run("image", "ls", "--swarm", "-q")[1].split() == ["a" * 12] * 2


@pytest.mark.parametrize("flags", [["--no-trunc"], ["--format", "{{.Repository}}: {{.Nodes}}"]])
def test_scripts_get_all_nodes_of_an_image(api: UnixApi, run: Run, flags: list[str]) -> None:
    api.answer("GET /swarmd/images", {"Images": [HELD], "UnheardCount": 0, "Unheard": []})
    assert "w2, w10" in run("images", "--swarm", *flags)[1]
    assert api.requests[-1].query["verbose"] == "1"


def test_nodes_whose_images_are_unknown_are_told(api: UnixApi, run: Run) -> None:
    api.answer("GET /swarmd/images", {"Images": [], "UnheardCount": 9, "Unheard": ["w1", "w2"]})
    code, _, err = run("images", "--swarm")
    assert (code, err) == (0, "The images of these nodes are not known (yet): w1, w2 and 7 more\n")


@pytest.mark.parametrize("flags", [["--all-nodes"], ["--node", "w2"]])
def test_the_swarms_images_are_not_those_of_a_node(run: Run, flags: list[str]) -> None:
    assert run("images", "--swarm", *flags)[0] == 2


def test_a_node_that_does_not_answer_is_named(api: UnixApi, run: Run) -> None:
    api.answer("GET /containers/json", Answer(status=503, body={"message": "node is down"}), [])
    code, out, err = run("ps", "--all-nodes", "-q")
    assert (code, out) == (1, "")
    assert err.endswith(": Error response from daemon: node is down\n")
    assert run("ps", "--all-nodes", "--node", "w2")[0] == 2


def test_stats_sorts_by_what_is_used(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.swarmctl.containers.stats.EVERY_SECONDS", 0.0)
    api.answer("GET /containers/json", [{"Id": "small"}, {"Id": "big"}])
    for name, used in (("small", 1), ("big", 2)):
        sample = {"id": name, "name": f"/{name}", "memory_stats": {"usage": used}}
        api.answer(f"GET /containers/{name}/stats", sample)
    words = ("stats", "--no-stream", "--all-nodes", "--sort", "memory")
    _, out, _ = run(*words, "--format", "{{.Node}} {{.Name}}")
    assert out == "w2 big\nw10 big\nw2 small\nw10 small\n"


def test_help_names_a_command_by_words(run: Run) -> None:
    code, out, _ = run("help", "node", "drain")
    assert (code, out.splitlines()[0]) == (0, "Usage: swarmctl node drain [OPTIONS] NODE...")
    assert run("help", "node", "nope")[0] == 2
    assert run("--version")[1].startswith("swarmctl version ")
