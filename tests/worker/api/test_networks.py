"""Networks of one node through its half of the API."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from common.engine_api.filters import Filters
from common.engine_api.network_request import parse_network
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
)
from tests.support.local_node import Node, local_node, until
from tests.support.privileges import needs_root
from tests.support.steps import steps
from worker.api.networks import own_spec_of


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with local_node(tmp_path) as node:
        yield node


async def make(node: Node, name: str = "app", **more: Any) -> str:
    return await node.networks.create(parse_network({"Name": name, **more}))


async def create(node: Node, name: str, mode: str = "", **endpoints: Any) -> str:
    body = {
        "Image": "hello:1",
        "Cmd": ["serve"],
        "HostConfig": {"NetworkMode": mode},
        "NetworkingConfig": {"EndpointsConfig": endpoints},
    }
    path = f"/containers/create?name={name}"
    async with node.client.post(path, json=body) as answer:
        assert answer.status == 201, await answer.text()
        return str((await answer.json())["Id"])


async def test_one_that_was_made_is_shown(node: Node) -> None:
    subnet = {"Subnet": "10.7.0.0/24", "Gateway": "10.7.0.1"}
    made = await make(node, Labels={"a": "b"}, Internal=True, IPAM={"Config": [subnet]})

    shown = node.networks.find("app")

    assert shown is not None
    assert shown == node.networks.find(made[:9].rstrip("0") or made)  # by a beginning of its id
    assert (shown["Id"], shown["Driver"], shown["Scope"]) == (made, "bridge", "local")
    assert (shown["Labels"], shown["Internal"]) == ({"a": "b"}, True)
    assert shown["IPAM"]["Config"] == [subnet]
    with pytest.raises(ConflictError, match="network with name app already exists"):
        await make(node)


@needs_root
async def test_who_is_on_it(node: Node) -> None:
    await node.load()
    made = await make(node)
    one = await create(node, "web", "app", app={"Aliases": ["www"]})
    before = (await node.get(f"/containers/{one}/json"))["NetworkSettings"]["Networks"]
    assert list(before) == ["app"]
    assert (before["app"]["NetworkID"], before["app"]["IPAddress"]) == (made, "")

    await node.engine.start(one)

    settings = (await node.get(f"/containers/{one}/json"))["NetworkSettings"]
    shown = settings["Networks"]["app"]
    assert (shown["IPAddress"], shown["Aliases"]) == ("10.0.0.2", ["www"])
    assert settings["IPAddress"] == ""  # only of the default bridge
    place = node.networks.containers_on(made)[one]
    assert (place["Name"], place["IPv4Address"]) == ("web", "10.0.0.2/24")
    assert place["EndpointID"] == shown["EndpointID"] != ""
    filters = '{"network": ["app"]}'
    assert [item["Id"] for item in await node.get("/containers/json", filters=filters)] == [one]


@needs_root
async def test_is_shown_without_a_look_at_the_containers_of_others(node: Node) -> None:
    await node.load()
    made = await make(node)
    web = await create(node, "web", "app")
    await node.engine.start(web)

    async def cost_beside(others: int) -> int:
        while len(node.engine.all()) <= others:
            await node.run(f"other{len(node.engine.all())}")
        assert list(node.networks.containers_on(made)) == [web]
        return steps(lambda: node.networks.find("app"))

    few, many = await cost_beside(5), await cost_beside(50)
    assert few == many


@needs_root
async def test_shows_those_that_run_alone(node: Node) -> None:
    await node.load()
    made = await make(node)
    one = await create(node, "web", "app")
    before = node.networks.containers_on(made)
    await node.engine.start(one)
    while_it_runs = node.networks.containers_on(made)
    await node.engine.kill(one)
    await until(lambda: not node.networks.containers_on(made))

    assert (before, list(while_it_runs)) == ({}, [one])
    assert await node.networks.prune(Filters()) == []  # it will be on it again
    await node.engine.remove(one)
    assert await node.networks.prune(Filters()) == ["app"]


@needs_root
async def test_joins_and_leaves_while_it_runs(node: Node) -> None:
    await node.load()
    made = await make(node)
    one = await node.run("web")

    await node.networks.connect(made, "app", {"Container": "web"})
    networks = (await node.get(f"/containers/{one}/json"))["NetworkSettings"]["Networks"]
    assert list(networks) == ["bridge", "app"]
    await node.networks.disconnect(made, "app", {"Container": "web", "Force": False})

    networks = (await node.get(f"/containers/{one}/json"))["NetworkSettings"]["Networks"]
    assert list(networks) == ["bridge"]
    with pytest.raises(ForbiddenError, match="is not connected to network"):
        await node.networks.disconnect(made, "app", {"Container": "web"})
    with pytest.raises(NotFoundError, match="No such container: no"):
        await node.networks.connect(made, "app", {"Container": "no"})


@needs_root
async def test_prunes_what_no_container_is_to_be_on(node: Node) -> None:
    await node.load()
    await make(node, "used")
    await make(node, "kept", Labels={"keep": "yes"})
    await make(node, "idle")
    await create(node, "web", "used")

    assert await node.networks.prune(Filters({"label!": frozenset({"keep"})})) == ["idle"]
    assert [one["Name"] for one in node.networks.all()][3:] == ["used", "kept"]


@needs_root
async def test_a_configuration_is_for_other_networks_alone(node: Node) -> None:
    await node.load()
    subnet = {"Subnet": "10.7.0.0/24"}
    await make(node, "here", ConfigOnly=True, IPAM={"Config": [subnet]})
    shown = node.networks.find("here")
    assert shown is not None
    assert (shown["ConfigOnly"], shown["Driver"], shown["IPAM"]["Config"]) == (
        True,
        "null",
        [subnet],
    )
    body = {"Image": "hello:1", "HostConfig": {"NetworkMode": "here"}}
    async with node.client.post("/containers/create", json=body) as answer:
        assert (answer.status, (await answer.json())["message"]) == (
            403,
            "cannot create endpoint on configuration-only network here",
        )
    assert await node.networks.prune(Filters()) == []


async def test_tells_of_them(node: Node) -> None:
    made = await make(node)
    await node.networks.remove(made)
    told = [event for event in node.events.past(0.0, 1e12) if event.type == "network"]
    assert [(event.action, event.actor_id) for event in told] == [
        ("create", made),
        ("destroy", made),
    ]
    assert told[0].attributes == {"name": "app", "type": "bridge"}


REFUSED: dict[str, tuple[dict[str, Any], type[SwarmdError]]] = {
    'only one instance of "host" network is allowed': ({"Driver": "host"}, ForbiddenError),
    'only one instance of "null" network is allowed': ({"Driver": "null"}, ForbiddenError),
    "a configuration network cannot depend on another": (
        {"ConfigOnly": True, "ConfigFrom": {"Network": "x"}},
        ForbiddenError,
    ),
    "configuration network can only contain network specific fields": (
        {"ConfigOnly": True, "Internal": True},
        ForbiddenError,
    ),
    "could not find IPAM driver dhcp": ({"IPAM": {"Driver": "dhcp"}}, NotFoundError),
    "invalid scope 'world'": ({"Scope": "world"}, InvalidInputError),
}


@pytest.mark.parametrize("words", REFUSED)
def test_refuses(words: str) -> None:
    more, kind = REFUSED[words]
    with pytest.raises(kind) as caught:
        own_spec_of(parse_network({"Name": "app", **more}))
    assert words in str(caught.value)
