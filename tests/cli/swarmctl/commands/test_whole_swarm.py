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


@pytest.fixture(autouse=True)
def swarm(api: UnixApi) -> UnixApi:
    api.answer("GET /nodes", NODES)
    return api


def problems(api: UnixApi, *listed: dict[str, Any], nodes: int = 2, more: int = 0) -> None:
    summary = {"Nodes": nodes, "Services": 1, "RunningTasks": 2, "Problems": len(listed) + more}
    api.answer("GET /swarmd/problems", {"Problems": listed, "Summary": summary})


def test_status_without_problems(api: UnixApi, run: Run) -> None:
    problems(api)
    assert run("status") == (0, "No problems: nodes: 2, services: 1, running tasks: 2\n", "")
    assert run("status", "--format", "json") == (0, "", "")
    problems(api, nodes=0)
    assert run("status", "web") == (0, "No problems: services: 1, running tasks: 2\n", "")
    assert json.loads(api.requests[-1].query["filters"]) == {"service": {"web": True}}


def test_a_note_goes_to_stderr_and_does_not_fail_status(api: UnixApi, run: Run) -> None:
    notes = [{"Type": "volume", "Name": "db", "Reasons": ["a backup is kept"]}]
    api.answer("GET /swarmd/problems", {"Problems": [], "Notes": notes, "Summary": {"Problems": 0}})
    assert run("status", "--format", "json") == (0, "", "NOTE: volume db: a backup is kept\n")


def test_status_has_a_line_for_each_reason_and_exits_with_1(api: UnixApi, run: Run) -> None:
    node = {"Type": "node", "ID": "n", "Name": "m1", "Kind": "unreachable", "State": "lost"}
    service = {"Type": "service", "ID": "s", "Name": "web", "Kind": "pending", "State": "0/2"}
    problems(api, node | {"Reasons": []}, service | {"Reasons": ["web.1: a", "web.2: b"]}, more=7)
    code, out, err = run("status")
    assert (code, err) == (1, "7 more problems are not shown\n")
    assert [" ".join(line.split()) for line in out.splitlines()] == [
        "TYPE NAME STATE REASON",
        "node m1 lost",
        "service web 0/2 web.1: a",
        "service web 0/2 web.2: b",
    ]
    assert run("status", "--format", "{{.Kind}}:{{.Reason}}")[1].startswith(
        "unreachable:\npending:web.1"
    )


def test_status_lists_each_next_command_once_with_the_flags_of_its_connection(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["swarmctl", "-H", "ssh://m1", "status", "status"])
    base = {"Type": "service", "ID": "s", "Name": "web", "Kind": "k", "State": "0/2", "Reasons": []}
    warning = base | {"Severity": "warning", "Command": "swarmctl node ps n"}
    critical = base | {"Severity": "critical", "Command": "swarmctl service ps web"}
    problems(api, warning, critical, warning)
    code, table, commands = run("status", "status")
    assert [line.split()[2] for line in table.splitlines()] == [
        "SEVERITY",
        "warning",
        "critical",
        "warning",
    ]
    assert (code, commands) == (
        1,
        "\nNext:\n  swarmctl -H ssh://m1 service ps web\n  swarmctl -H ssh://m1 node ps n\n",
    )
    assert run("status", "--format", "{{.Command}}")[1].splitlines() == [
        one["Command"] for one in (warning, critical, warning)
    ]


@pytest.mark.parametrize(
    ("message", "shown"),
    [
        ("page not found", "upgrade it to swarmd 0.2.0"),
        ("service x not found", "service x not found"),
    ],
)
def test_status_tells_an_old_manager_from_an_unknown_service(
    api: UnixApi, run: Run, message: str, shown: str
) -> None:
    api.answer("GET /swarmd/problems", Answer(status=404, body={"message": message}))
    code, out, err = run("status", "x")
    assert (code, out, shown in err) == (1, "", True)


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
    assert (code, err) == (
        0,
        "The images of these nodes have not been reported yet: w1, w2 and 7 more\n",
    )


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
