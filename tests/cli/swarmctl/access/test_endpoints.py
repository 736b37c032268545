"""Failover between the addresses of a credential file."""

import pytest

from cli.swarmctl.access.connect import client_for
from cli.swarmctl.client import ApiError, CannotConnectError, Client, LostConnectionError
from cli.swarmctl.failover import on_one_manager
from common.engine_client import endpoints
from common.engine_client.endpoints import NodeLostError

NO_LEADER = "The swarm does not have a leader. It's possible that too few managers are online."


@pytest.fixture
def client(credential) -> Client:
    return client_for(credential)


def test_a_silent_address_is_dialled_once(client, managers, monkeypatch):
    monkeypatch.setattr(endpoints, "STAGGER_SECONDS", 0.02)
    managers[0].behaviour = "frozen"
    managers[2].stop()
    assert client.post("/services/create")["Id"] == "b"
    monkeypatch.undo()
    assert client.with_timeout(30).get("/services")["Id"] == "b"
    assert managers[0].connections <= 1


@pytest.mark.parametrize("behaviour", ["drop", "503"])
def test_a_read_is_repeated_on_the_next_manager(client, managers, behaviour):
    managers[0].behaviour = behaviour
    assert [client.get("/services")["Id"] for _ in range(2)] == ["b", "b"]
    assert managers[0].requests == ["GET /services"]


@pytest.mark.parametrize(("behaviour", "error"), [("drop", LostConnectionError), ("503", ApiError)])
def test_a_write_that_may_have_been_applied_is_not_repeated(client, managers, behaviour, error):
    managers[0].behaviour = behaviour
    with pytest.raises(error):
        client.post("/services/create")
    assert client.get("/services")["Id"] == "b"
    assert managers[1].requests == ["GET /services"]


def test_a_refused_write_goes_to_each_manager_once(client, managers):
    for manager in managers:
        manager.behaviour, manager.message = "503", NO_LEADER
    with pytest.raises(ApiError, match="does not have a leader"):
        client.post("/services/create")
    assert [one.requests for one in managers] == [["POST /services/create"]] * 3


@pytest.mark.parametrize("status", ["401", "403", "429"])
def test_other_errors_are_final(client, managers, status):
    managers[0].behaviour = status
    with pytest.raises(ApiError, match="failed"):
        client.get("/services")
    assert managers[1].connections == 0


def test_a_manager_that_freezes_during_a_request_is_left(client, managers, monkeypatch):
    monkeypatch.setattr(endpoints, "PROBE_SECONDS", 0.05)
    managers[0].behaviour = "freeze"
    monkeypatch.setattr(endpoints, "IDLE_SECONDS", 0.2)
    with pytest.raises(LostConnectionError, match="stopped responding"):
        client.post("/services/create")
    monkeypatch.undo()
    assert client.get("/services")["Id"] == "b"


def test_a_slow_response_is_awaited(client, managers, monkeypatch):
    monkeypatch.setattr(endpoints, "IDLE_SECONDS", 0.02)
    managers[0].delay_seconds = 0.1
    assert client.post("/services/create")["Id"] == "a"


def test_requests_to_a_node_stay_with_it(client, managers):
    assert client.get("/containers/json")["Id"] == "a"
    managers[0].behaviour = "503"
    assert client.get("/services")["Id"] == "b"
    managers[0].behaviour = ""
    assert client.delete("/volumes/data")["Id"] == "a"
    managers[0].stop()
    with pytest.raises(NodeLostError, match="cannot continue on another manager"):
        client.delete("/volumes/data")
    assert client.on_node("w1").delete("/volumes/data")["Id"] == "b"
    assert managers[1].requests == ["GET /services", "DELETE /volumes/data"]


def test_requests_to_a_node_stay_with_it_behind_a_load_balancer(credential, managers):
    managers[0].balanced = managers[1:]
    client = client_for(credential._replace(addresses=(managers[0].address,)))
    assert len({client.post(path)["Id"] for path in ("/build/session", "/build") * 2}) == 1


@pytest.mark.parametrize("behaviour", ["stop", "503"])
def test_another_node_than_the_first_is_announced(client, managers, capsys, behaviour):
    managers[0].behaviour = behaviour
    if behaviour == "stop":
        managers[0].stop()
    assert [client.get("/containers/json")["Id"] for _ in range(2)] == ["b", "b"]
    assert capsys.readouterr().err.count(f"volumes of the manager at {managers[1].address}") == 1


def test_no_other_manager_leaves_the_swarm(client, managers):
    managers[0].stop()
    with pytest.raises(CannotConnectError):
        client.post("/swarm/leave")
    assert managers[1].connections == 0


def test_a_build_starts_again_on_the_next_manager(client, managers):
    def build() -> list[str]:
        session = client.post("/build/session")["Id"]
        managers[0].stop()
        return [session, client.post("/build")["Id"]]

    assert on_one_manager(client, build) == ["b", "b"]
