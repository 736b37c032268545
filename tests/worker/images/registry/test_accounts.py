"""Logins, the hub's search and tags."""

from pathlib import Path

import pytest
from aiohttp import web

from common.errors import InvalidInputError, NotImplementedHereError, UnauthorizedError
from common.images.registry_auth import Credentials
from tests.support.faulty_registry import (
    PASSWORD,
    USER,
    FaultyRegistry,
    basic,
    client,
)
from worker.images.registry.accounts import credentials_for, registry_of

ADDRESSES = {
    "": "docker.io",
    "https://index.docker.io/v1/": "docker.io",
    "reg.example:5000": "reg.example:5000",
    "https://reg.example/v2/": "reg.example",
    "[::1]:5000": "[::1]:5000",
}


@pytest.mark.parametrize(("address", "registry"), ADDRESSES.items())
def test_credentials_are_for(address: str, registry: str) -> None:
    assert registry_of(address) == registry


@pytest.mark.parametrize("address", ["user@host", "a b", "../x", "-"])
def test_no_registry_is_called(address: str) -> None:
    with pytest.raises(InvalidInputError, match="invalid registry address"):
        registry_of(address)


@pytest.mark.parametrize("auth", ["", "basic", "bearer"])
async def test_a_login_succeeds(registry: FaultyRegistry, auth: str) -> None:
    registry.auth = auth
    given = Credentials(username=USER, password=PASSWORD, server_address=registry.address)
    async with client() as registries:
        assert await registries.log_in(given) == ""


@pytest.mark.parametrize("auth", ["basic", "bearer"])
async def test_a_login_fails_in_the_words_of_the_registry(registry, auth: str) -> None:
    registry.auth = auth
    given = Credentials(username=USER, password="wrong", server_address=registry.address)
    async with client() as registries:
        with pytest.raises(UnauthorizedError, match=r"unauthorized: (incorrect|authentication)"):
            await registries.log_in(given)


async def test_an_identity_token_is_kept_where_the_server_gives_one(
    registry: FaultyRegistry,
) -> None:
    async def token(request: web.Request) -> web.Response:
        assert request.query["offline_token"] == "true"
        assert request.headers["Authorization"] == basic()
        return web.json_response({"token": registry.give_token(), "refresh_token": "keep-me"})

    registry.auth = "bearer"
    registry.instead("GET", "/token", token)
    given = Credentials(username=USER, password=PASSWORD, server_address=registry.address)
    async with client() as registries:
        assert await registries.log_in(given) == "keep-me"


def hub(registry: FaultyRegistry, directory: Path) -> dict[str, object]:
    """Settings that lead the hub's name to a registry on loopback."""
    (directory / "docker.io").mkdir()
    (directory / "docker.io" / "hosts.toml").write_text(f'server = "{registry.url}"')
    return {"config_path": (directory,)}


async def test_the_hub_is_searched(registry: FaultyRegistry, tmp_path: Path) -> None:
    async def found(request: web.Request) -> web.Response:
        assert request.query["q"] == "nginx"
        entry = {"name": "nginx", "description": None, "star_count": 9, "is_official": True}
        return web.json_response({"results": [entry, entry | {"name": "x/nginx"}]})

    registry.instead("GET", "/v1/search", found)
    async with client(**hub(registry, tmp_path)) as registries:
        assert await registries.search("docker.io/nginx", limit=1) == [
            {
                "name": "nginx",
                "description": "",
                "star_count": 9,
                "is_official": True,
                "is_automated": False,
            }
        ]


async def test_other_registries_have_no_search() -> None:
    async with client() as registries:
        with pytest.raises(NotImplementedHereError, match="only Docker Hub can"):
            await registries.search("reg.example/nginx", limit=25)


async def test_all_pages_of_tags_are_read(registry: FaultyRegistry) -> None:
    async def page(request: web.Request) -> web.Response:
        if "last" in request.query:
            return web.json_response({"name": "team/app", "tags": ["c"]})
        link = '</v2/team/app/tags/list?last=b&n=2>; rel="next"'
        return web.json_response({"name": "team/app", "tags": ["a", "b"]}, headers={"Link": link})

    registry.instead("GET", "/tags/list", page)
    async with client() as registries:
        assert await registries.tags(registry.name()) == ("a", "b", "c")


async def test_a_repository_may_have_no_tags(registry: FaultyRegistry) -> None:
    async def none(_: web.Request) -> web.Response:
        return web.json_response({"name": "team/app", "tags": None})

    registry.instead("GET", "/tags/list", none)
    async with client() as registries:
        assert await registries.tags(registry.name()) == ()


MEANT = {
    # what the credentials say, the registry: whether it gets them
    ("", "registry.example"): True,
    ("registry.example", "registry.example"): True,
    ("https://registry.example/v2/", "registry.example"): True,
    ("registry.example:443", "registry.example"): True,
    ("https://index.docker.io/v1/", "docker.io"): True,
    ("not a host", "registry.example"): True,
    ("registry.example", "docker.io"): False,
    ("registry.example", "other.example"): False,
    ("registry.example", "registry.example:5000"): False,
    ("registry.example", "sub.registry.example"): False,
}


@pytest.mark.parametrize(("said", "registry"), MEANT)
def test_credentials_stay_with_their_registry(said, registry):
    given = Credentials(username="a", password="b", server_address=said)
    assert bool(credentials_for(registry, given)) is MEANT[said, registry]
