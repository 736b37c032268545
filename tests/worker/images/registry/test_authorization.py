"""Logging in, at registries and token servers that each do it their way."""

import asyncio

import pytest
from aiohttp import web

from common.errors import SystemFailureError, UnauthorizedError
from common.images.registry_auth import Credentials
from tests.support.fake_clock import HastyClock
from tests.support.faulty_registry import (
    ANN,
    PASSWORD,
    STORAGE,
    USER,
    FaultyRegistry,
    basic,
    client,
    error,
    manifest_of,
    running,
)
from worker.images.registry.authorization import TOKEN_ANSWER_BYTES_MAX, parse_token

BODY = manifest_of(b"layer")


async def test_credentials_are_sent_only_where_the_registry_asks_for_them(
    registry: FaultyRegistry,
) -> None:
    registry.add("1", BODY)
    async with client() as registries:
        await registries.manifest(registry.name(), ANN)
    assert not any("Authorization" in request.headers for request in registry.requests)


@pytest.mark.parametrize("auth", ["basic", "bearer"])
@pytest.mark.parametrize("place", ["at the request", "only where its API begins"])
async def test_a_challenge_is_answered(registry: FaultyRegistry, auth: str, place: str) -> None:
    async def bare(request: web.Request) -> web.StreamResponse:
        response = await registry.answer(request)
        response.headers.popall("WWW-Authenticate", None)
        return response

    registry.auth = auth
    registry.add("1", BODY)
    if place != "at the request":
        registry.instead("GET", "/manifests/", bare)
    async with client() as registries:
        assert (await registries.manifest(registry.name(), ANN)).body == BODY


async def test_a_registry_that_only_knows_passwords_refuses_who_has_none(
    registry: FaultyRegistry,
) -> None:
    registry.auth = "basic"
    async with client() as registries:
        with pytest.raises(UnauthorizedError, match="may require 'docker login': unauthorized"):
            await registries.manifest(registry.name())


async def test_a_wrong_password_is_told_in_the_words_of_the_token_server(
    registry: FaultyRegistry,
) -> None:
    registry.auth = "bearer"
    async with client() as registries:
        with pytest.raises(UnauthorizedError, match="unauthorized: incorrect username or password"):
            await registries.manifest(registry.name(), Credentials(username=USER, password="no"))


@pytest.mark.parametrize("status", [400, 401, 404, 405, 307])
async def test_a_token_server_is_asked_by_get_where_it_answers_post_with(
    registry: FaultyRegistry, status: int
) -> None:
    async def refuse(_: web.Request) -> web.Response:
        return web.Response(status=status, headers={"Location": "/elsewhere"})

    registry.auth = "bearer"
    registry.add("1", BODY)
    registry.instead("POST", "/token", refuse)
    async with client() as registries:
        assert (await registries.manifest(registry.name(), ANN)).body == BODY
    asked = registry.asked("GET", "/token")[0]
    assert asked.headers["Authorization"] == basic()
    assert (asked.query["service"], asked.query["scope"]) == (
        "registry",
        "repository:team/app:pull",
    )
    assert registry.asked(path="/elsewhere") == []


async def test_an_identity_token_is_exchanged_for_a_bearer_token(registry: FaultyRegistry) -> None:
    forms = []

    async def token(request: web.Request) -> web.Response:
        forms.append(dict(await request.post()))
        return web.json_response({"access_token": registry.give_token()})

    registry.auth = "bearer"
    registry.add("1", BODY)
    registry.instead("POST", "/token", token)
    async with client() as registries:
        await registries.manifest(registry.name(), Credentials(identity_token="refresh me"))
    assert forms == [
        {
            "grant_type": "refresh_token",
            "refresh_token": "refresh me",
            "client_id": "swarmd",
            "service": "registry",
            "scope": "repository:team/app:pull",
        }
    ]


async def test_a_registry_token_is_sent_as_it_is(registry: FaultyRegistry) -> None:
    registry.auth = "bearer"
    registry.add("1", BODY)
    given = Credentials(registry_token=registry.give_token())
    async with client() as registries:
        assert (await registries.manifest(registry.name(), given)).body == BODY
        with pytest.raises(UnauthorizedError):
            await registries.manifest(registry.name(), Credentials(registry_token="ran out"))
    assert registry.asked(path="/token") == []


async def test_all_who_wait_for_a_token_share_one_request_and_keep_it(
    registry: FaultyRegistry,
) -> None:
    registry.auth = "bearer"
    registry.add("1", BODY)
    async with client() as registries:
        async with asyncio.TaskGroup() as group:
            for _ in range(8):
                group.create_task(registries.manifest(registry.name(), ANN))
        await registries.manifest(registry.name(), ANN)
    assert len(registry.asked(path="/token")) == 1


async def test_nobody_is_given_the_token_of_another_user(registry: FaultyRegistry) -> None:
    registry.auth = "bearer"
    registry.add("1", BODY)
    async with client() as registries:
        await registries.manifest(registry.name(), ANN)
        with pytest.raises(UnauthorizedError):
            await registries.manifest(registry.name(), Credentials(username="eve", password="x"))


async def test_a_token_is_renewed_before_it_runs_out(registry: FaultyRegistry) -> None:
    registry.auth = "bearer"
    registry.add("1", BODY)
    clock = HastyClock()
    async with client(clock) as registries:
        await registries.manifest(registry.name())
        clock.skip(299)
        await registries.manifest(registry.name())
    assert len(registry.asked(path="/token")) == 2
    asked = registry.asked("HEAD", "/manifests/")
    assert ["Authorization" in request.headers for request in asked] == [False, True, True]


async def test_a_token_that_the_registry_forgot_is_asked_for_again(
    registry: FaultyRegistry,
) -> None:
    registry.auth = "bearer"
    registry.add("1", BODY)
    async with client() as registries:
        await registries.manifest(registry.name())
        registry.tokens.clear()
        registry.tokens["another"] = ""
        assert (await registries.manifest(registry.name())).body == BODY


async def test_more_scope_is_asked_for_once_where_the_registry_wants_it(
    registry: FaultyRegistry,
) -> None:
    scopes = {
        "error": "insufficient_scope",
        "scope": "repository:team/app:pull repository:base:pull",
    }

    async def demanding(request: web.Request) -> web.StreamResponse:
        token = request.headers.get("Authorization", "").removeprefix("Bearer ")
        if token and "repository:base:pull" not in registry.tokens[token]:
            return error(401, "UNAUTHORIZED", "more", registry.challenge(request, **scopes))
        return await registry.answer(request)

    registry.auth = "bearer"
    registry.add("1", BODY)
    registry.instead("GET", "/manifests/", demanding)
    async with client() as registries:
        assert (await registries.manifest(registry.name())).body == BODY


async def test_a_registry_that_is_never_satisfied_is_not_asked_for_ever(
    registry: FaultyRegistry,
) -> None:
    async def never(request: web.Request) -> web.Response:
        more = registry.challenge(request, error="insufficient_scope")
        return error(401, "UNAUTHORIZED", "more, more", more)

    registry.auth = "bearer"
    registry.instead("GET", "/manifests/", never)
    async with client() as registries:
        with pytest.raises(UnauthorizedError, match="unauthorized: more, more"):
            await registries.manifest(registry.name())
    assert len(registry.requests) < 12


NONSENSE = {
    "megabytes": (
        b'{"token": "' + b"x" * TOKEN_ANSWER_BYTES_MAX + b'"}',
        "the response is larger than",
    ),
    "a token with a line end": (b'{"token": "a\\r\\nHost: x"}', "no token"),
    "no token": (b"{}", "no token"),
    "a page": (b"<html>", "not a JSON object"),
}


@pytest.mark.parametrize(("body", "words"), NONSENSE.values(), ids=NONSENSE)
async def test_a_token_server_is_not_believed_that_sends(registry, body: bytes, words: str) -> None:
    async def token(_: web.Request) -> web.Response:
        return web.Response(body=body)

    registry.auth = "bearer"
    registry.instead("GET", "/token", token)
    async with client() as registries:
        with pytest.raises(SystemFailureError, match=words):
            await registries.manifest(registry.name())


async def test_credentials_do_not_follow_a_token_server_to_another_host(
    registry: FaultyRegistry,
) -> None:
    async with running(FaultyRegistry(STORAGE)) as other:

        async def away(request: web.Request) -> web.Response:
            raise web.HTTPTemporaryRedirect(f"{other.url}{request.path_qs}")

        registry.auth = "bearer"
        registry.instead("POST", "/token", away)
        registry.instead("GET", "/token", away)
        async with client() as registries:
            with pytest.raises(UnauthorizedError):
                await registries.manifest(registry.name(), ANN)
        seen = [(dict(request.headers), await request.read()) for request in other.requests]
    assert seen
    assert not any(
        "Authorization" in headers or PASSWORD.encode() in body for headers, body in seen
    )


NOW = 1_700_000_000.0  # 2023-11-14T22:13:20Z
LIFETIMES = {
    "as it says": (b'{"token": "t", "expires_in": 300}', 300),
    "a minute where it says nothing": (b'{"token": "t"}', 60),
    "a minute where it says less": (b'{"access_token": "t", "expires_in": 5}', 60),
    "from when it was issued": (
        b'{"token": "t", "expires_in": 300, "issued_at": "2023-11-14T22:11:40Z"}',
        200,
    ),
    "in full where clocks differ": (
        b'{"token": "t", "expires_in": 300, "issued_at": "2023-11-14T23:13:20Z"}',
        300,
    ),
    "a minute where it says nonsense": (b'{"token": "t", "expires_in": 1e300}', 60),
}


@pytest.mark.parametrize(("body", "seconds"), LIFETIMES.values(), ids=LIFETIMES)
def test_a_token_counts(body: bytes, seconds: float) -> None:
    assert parse_token(body, NOW).seconds == pytest.approx(seconds)
