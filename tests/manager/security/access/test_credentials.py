"""``/swarmd/access``: the settings of the port, and the life of credentials."""

import asyncio
import socket
from dataclasses import replace

import pytest

from common.model.access import Credential
from common.pki.authority import new_request
from manager.api import services
from manager.security.access import credentials
from manager.security.access.credentials import DAY_SECONDS
from tests.support.api_port import free_port
from tests.support.api_swarm import NOW, service_body
from tests.support.fake_swarm import NODE_ID, standing

CREDENTIALS, PORT = "/swarmd/access/credentials", "/swarmd/access/port"
CSR = new_request()[1].decode()


async def create(port, **body):
    return await port.swarm.call("POST", CREDENTIALS, json={"Name": "ci", "CSR": CSR, **body})


async def problems(port):
    found = (await port.swarm.get("/swarmd/problems"))["Problems"]
    return [(one["Name"], one["Kind"]) for one in found if one["Kind"] != "outdated"]


async def test_the_port_moves_and_gets_names_without_a_restart(port):
    context, before, number = await port.create(), port.cluster.api.port, free_port()
    names = ["Swarm.Example.com.", "[2001:DB8::1]"]
    status, shown = await port.swarm.call("POST", PORT, json={"Port": number, "Names": names})
    assert status == 200, shown
    hosts = ["swarm.example.com", "[2001:db8::1]", "127.0.0.1"]
    assert shown["Addresses"] == [f"{host}:{number}" for host in hosts]
    async with port.connect(context, "GET /_ping HTTP/1.1", name=hosts[0]) as (reader, _):
        assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", before)
    assert (await port.swarm.call("POST", PORT, json={"Port": 0}))[0] == 200
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", number)
    assert port.cluster.api.names == ("swarm.example.com", "2001:db8::1")
    status, message = await create(port, Name="other")
    assert (status, "--api-port" in message) == (409, True)


async def test_a_change_of_addresses_warns_about_issued_files(port):
    async def warnings(**body):
        return (await port.swarm.call("POST", PORT, json=body))[1]["Warnings"]

    assert await warnings(Port=free_port()) == []
    await create(port)
    assert await warnings(Names=["swarm.example.com"]) == []
    assert "swarmctl access renew" in (await warnings(Names=[]))[0]
    assert "swarmctl access renew" in (await warnings(Port=free_port()))[0]


async def test_an_unreachable_manager_is_not_shown_as_listening(port):
    port.swarm.manager.standing = {NODE_ID: standing("127.0.0.1", reachable=False)}
    (shown,) = (await port.swarm.get(PORT))["Managers"]
    assert shown["Error"] == "it is unreachable"


async def test_a_port_that_is_taken_is_an_error_and_a_problem(port):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        number = taken.getsockname()[1]
        status, message = await port.swarm.call("POST", PORT, json={"Port": number})
        assert status == 409
        assert f"host: cannot listen on port {number}: Address already in use" in message
        assert await problems(port) == [("host", "api-port")]
    assert (await port.swarm.call("POST", PORT, json={"Port": free_port()}))[0] == 200
    assert await problems(port) == []


@pytest.mark.parametrize(
    "body",
    [
        {"Port": -1},
        {"Port": 65536},
        {"Port": 30000},
        {"Port": 2377},
        {"Port": "2376"},
        *(
            {"Names": [name]}
            for name in ("", "a:2376", "https://a", "*.a", "é.example", "fe80::1%eth0")
        ),
        *({"Names": [name]} for name in ("swarm-manager", "Swarm-Worker", "n" * 25)),
        {"Names": [f"n{number}" for number in range(33)]},
    ],
    ids=str,
)
async def test_invalid_settings_change_nothing(port, body):
    before = port.cluster.api
    assert (await port.swarm.call("POST", PORT, json=body))[0] == 400
    assert port.cluster.api == before


async def test_a_service_and_the_api_never_share_a_port(port, monkeypatch):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    body = service_body(port=port.cluster.api.port)
    status, message = await port.swarm.call("POST", "/services/create", json=body)
    assert (status, "API port" in message) == (400, True)
    await port.swarm.create(port=8080)
    assert await port.swarm.call("POST", PORT, json={"Port": 8080}) == (
        400,
        "port 8080 is published by service web",
    )


@pytest.mark.parametrize(
    "body",
    [
        *({"Name": name} for name in ("", "a", "a b", "-a", "Local", "a" * 64)),
        {"Lifetime": -1},
        {"Lifetime": 3651 * 86400 * 10**9},
        {"CSR": ""},
        {"CSR": "é"},
        {"Rights": {"Role": "root"}},
        {"Rights": {"Role": "deploy"}},
    ],
    ids=str,
)
async def test_invalid_credentials_are_not_created(port, body):
    assert (await create(port, **body))[0] == 400
    assert not port.swarm.store.state.credentials


async def test_a_name_is_taken_until_it_is_revoked(port):
    both = await asyncio.gather(create(port), create(port, Name="CI"))
    assert sorted(status for status, _ in both) == [201, 409]
    (name,) = (one["Name"] for one in await port.swarm.get(CREDENTIALS))
    for _ in range(2):
        assert (await port.swarm.call("DELETE", f"{CREDENTIALS}/{name}"))[0] == 204
    renewal = await port.swarm.call("POST", f"{CREDENTIALS}/{name}/renew", json={"CSR": CSR})
    assert renewal == (409, f"credential {name} cannot be renewed: it was revoked")
    assert (await create(port, Name=name))[0] == 201
    assert (await port.swarm.get(f"{CREDENTIALS}/{name}"))["State"] == "active"
    listed = await port.swarm.get(CREDENTIALS, all="1")
    assert sorted(one["State"] for one in listed) == ["active", "revoked"]


async def test_status_warns_before_a_credential_expires(port):
    await create(port)
    await create(port, Name="week", Lifetime=5 * 86400 * 10**9)
    port.swarm.clock.skip(3.9 * DAY_SECONDS)
    assert await problems(port) == []
    port.swarm.clock.skip(0.2 * DAY_SECONDS)
    assert await problems(port) == [("week", "expiring")]
    port.swarm.clock.skip(72 * DAY_SECONDS)
    assert await problems(port) == [("ci", "expiring")]
    await port.issue(f"{CREDENTIALS}/ci/renew")
    assert await problems(port) == []
    (renewed,) = (one for one in port.swarm.store.state.credentials.values() if one.name == "ci")
    assert renewed.expires_at == port.swarm.clock.now() + 90 * DAY_SECONDS


async def test_a_rotation_of_the_root_warns_about_credentials(port):
    await create(port)
    body = {"CAConfig": {"ForceRotate": 1}}
    path = f"/swarm/update?version={port.cluster.version}"
    status, answer = await port.swarm.call("POST", path, json=body)
    assert status == 200
    assert "credentials stop working when the rotation is complete: ci" in answer["Warnings"][0]


async def test_credentials_need_the_feature(port):
    await port.change_cluster(features=())
    assert (await create(port))[0] == 409
    assert (await port.swarm.call("POST", PORT, json={"Port": 2376}))[0] == 409


async def test_records_are_bounded(port, monkeypatch):
    monkeypatch.setattr(credentials, "CREDENTIALS_MAX", 2)
    ended = Credential(id="", name="old", expires_at=NOW - 1)
    await port.swarm.add(
        replace(ended, id="long-ago", expires_at=NOW - 31 * DAY_SECONDS),
        *(replace(ended, id=f"recent{age}", expires_at=NOW - age) for age in (1, 2, 3)),
        replace(ended, id="login", trust_rule_id="rule", keep_until=NOW - 1),
        replace(ended, id="replayable", trust_rule_id="rule", keep_until=NOW + 1),
    )
    assert [(await create(port, Name=name))[0] for name in ("aa", "bb", "cc")] == [201, 201, 409]
    kept = {one.id for one in port.swarm.store.state.credentials.values() if one.name == "old"}
    assert kept == {"recent1", "recent2", "replayable"}
