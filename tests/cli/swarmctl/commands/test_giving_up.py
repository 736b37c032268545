"""What node rm, a drain and volume rm say before and after they give up data."""

import io

import pytest

from tests.support.statuses import NO_ENDPOINT, NO_LEADER, status

PREDICTION = "GET /swarmd/nodes/n2/empty-starts"
DRAIN = "GET /swarmd/operations/drain/n2"
COMMANDS = {
    "node rm w2": "DELETE /nodes/w2",
    "node drain w2": "POST /nodes/n2/update",
    "node update --availability drain w2": "POST /nodes/n2/update",
}


def node(state="down"):
    spec = {"Availability": "active", "Role": "worker"}
    return {"ID": "n2", "Version": {"Index": 1}, "Spec": spec, "Status": {"State": state}}


@pytest.fixture
def type_in(api, monkeypatch):
    def on_terminal(typed):
        monkeypatch.setattr("sys.stdin", io.StringIO(typed))
        monkeypatch.setattr("cli.swarmctl.commands.node._is_interactive", lambda: True)

    api.answer("GET /nodes/w2", node())
    api.answer(PREDICTION, {"Volumes": [{"Name": "data", "Services": ["db", "dump"]}]})
    api.answer(DRAIN, status("failed", "it is down"))
    for change in COMMANDS.values():
        api.answer(change, {"Warnings": ["carried out"]})
    return on_terminal


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("typed", ["y\n", "\n", None])
def test_only_a_terminal_asks_before_services_start_empty(run, type_in, command, typed):
    if typed:
        type_in(typed)
    code, _, err = run(*command.split())
    assert (code, "carried out" in err) == ((1, False) if typed == "\n" else (0, True))
    assert ("  - db, dump (volume data)\n" in err) == bool(typed)


def test_force_only_warns_on_a_terminal_too(run, type_in):
    type_in("")
    assert run("node", "rm", "--force", "w2") == (0, "w2\n", "WARNING: carried out\n")


@pytest.mark.parametrize("answer", [{"Volumes": []}, NO_ENDPOINT])
def test_without_such_services_or_with_an_older_manager_it_does_not_ask(api, run, type_in, answer):
    type_in("")
    api.answer(PREDICTION, answer)
    assert run("node", "rm", "w2") == (0, "w2\n", "WARNING: carried out\n")


@pytest.mark.parametrize(
    ("command", "state"),
    [
        ("node drain -d w2", "ready"),
        ("node drain --volumes wait w2", "down"),
        ("node rm w2", "ready"),
    ],
)
def test_a_command_that_gives_nothing_up_does_not_ask(api, run, type_in, command, state):
    type_in("")
    api.answer("GET /nodes/w2", node(state))
    assert run(*command.split())[::2] == (0, "WARNING: carried out\n")


def test_the_drain_of_a_lost_node_succeeds_although_its_warnings_cannot_be_read(api, run, type_in):
    type_in("")
    api.answer(DRAIN, NO_LEADER)
    code, _, err = run("node", "drain", "--volumes", "wait", "w2")
    assert (code, "cannot tell whether the drain prevents a failover" in err) == (0, True)


@pytest.mark.parametrize("command", ["volume rm data", "volume prune -af"])
@pytest.mark.parametrize("source", ["n1", "n3"])
def test_the_removal_of_a_volume_names_the_standby_that_outlasts_it(api, run, command, source):
    standby = {"Name": "data", "Node": "w2", "SourceID": source, "DataAt": "2026-03-01T12:00:00Z"}
    api.answer("DELETE /volumes/data", {})
    api.answer("POST /volumes/prune", {"VolumesDeleted": ["data"]})
    api.answer("GET /swarmd/volumes", {"Volumes": [], "Standbys": [standby]})
    api.answer("GET /info", {"Swarm": {"NodeID": "n1"}})
    api.answer("GET /volumes", {"Volumes": []})
    code, _, err = run(*command.split())
    assert (code, "is kept as volume data-standby-DATE-TIME" in err) == (0, source == "n1")
