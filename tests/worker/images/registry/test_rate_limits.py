"""Requests that count against a pull limit are avoided, and a 429 pauses all callers."""

import asyncio
import socket

import pytest
from aiohttp import web

from common.errors import UnauthorizedError, UnavailableError
from tests.support.fake_clock import HastyClock
from tests.support.faulty_registry import ANN, FaultyRegistry, client, error, manifest_of
from worker.images.registry.client import LOOKUP_LIMITED_SECONDS_MAX
from worker.images.registry.transport import Timing

BODY, NEWER = manifest_of(b"1"), manifest_of(b"2")
NAMED = "rate limit of registry .* exceeded: toomanyrequests: pull limit"


def limited(**headers: str):
    async def handler(_: web.Request) -> web.Response:
        named = {key.replace("_", "-"): value for key, value in headers.items()}
        return error(429, "TOOMANYREQUESTS", "pull limit", named)

    return handler


def pulls(registry: FaultyRegistry) -> int:
    return len(registry.asked("GET", "/manifests/"))


async def test_a_manifest_is_downloaded_once_and_a_moved_tag_is_seen(registry) -> None:
    digest = registry.add("1", BODY)
    async with client() as registries:
        await asyncio.gather(*(registries.manifest(registry.name()) for _ in range(5)))
        await registries.manifest(registry.name().with_digest(digest))
        assert pulls(registry) == 1

        registry.add("1", NEWER)
        assert (await registries.manifest(registry.name())).body == NEWER


async def test_a_known_manifest_needs_credentials_and_the_same_repository(registry) -> None:
    registry.auth, digest = "basic", registry.add("1", BODY)
    async with client() as registries:
        await registries.manifest(registry.name(), ANN)
        with pytest.raises(UnauthorizedError):
            await registries.manifest(registry.name().with_digest(digest))

        await registries.manifest(registry.name("other:1"), ANN)
        assert len(registry.asked("GET", "/other/manifests/")) == 1


async def test_callers_that_keep_trying_share_one_growing_pause(registry) -> None:
    clock = HastyClock()
    registry.add("1", BODY)
    registry.instead("GET", "/manifests/", limited())
    async with client(clock) as registries:
        until = clock.now() + 600
        while clock.now() < until:
            with pytest.raises(UnavailableError, match=NAMED):
                await registries.manifest(registry.name())
            clock.skip(5)
    assert pulls(registry) == 7
    assert len(registry.asked("HEAD")) <= 7


async def test_retry_after_holds_back_later_callers_of_that_user_only(registry) -> None:
    clock = HastyClock()
    registry.add("1", BODY)
    registry.add("2", NEWER)
    registry.instead("GET", "/manifests/", limited(Retry_After="600"), times=1)
    async with client(clock) as registries:
        for seconds in (500, 101):
            with pytest.raises(UnavailableError, match=f"{NAMED}.*retry in 10 minutes"):
                await registries.manifest(registry.name())
            assert pulls(registry) == 1
            await registries.resolve(registry.name("team/app:2"))
            clock.skip(seconds)
        assert (await registries.manifest(registry.name())).body == BODY

        registry.instead("GET", "/manifests/", limited(Retry_After="600"), times=1)
        with pytest.raises(UnavailableError):
            await registries.manifest(registry.name("team/app:2"))
        assert (await registries.manifest(registry.name("team/app:2"), ANN)).body == NEWER


async def test_a_refused_head_is_not_followed_by_a_get(registry) -> None:
    registry.instead("HEAD", "/manifests/", 429)
    async with client() as registries:
        with pytest.raises(UnavailableError, match=r"rate limit .* 429 Too Many Requests"):
            await registries.resolve(registry.name())
    assert pulls(registry) == 0


async def test_a_token_server_can_limit_too(registry) -> None:
    registry.auth = "bearer"
    registry.instead("GET", "/token", limited(Retry_After="600"))
    async with client() as registries:
        for _ in range(3):
            with pytest.raises(UnavailableError, match=NAMED):
                await registries.resolve(registry.name())
    assert len(registry.asked(path="/token")) == 1


@pytest.mark.parametrize("headers", [{}, {"Retry_After": "30"}])
async def test_a_lookup_of_the_leader_names_the_limit_before_it_times_out(
    registry, headers
) -> None:
    clock = HastyClock()
    registry.add("1", BODY)
    registry.instead("GET", "/manifests/", limited(**headers))
    async with client(clock) as registries:
        with pytest.raises(UnavailableError, match=NAMED):
            await registries.manifest(
                registry.name(), limited_seconds_max=LOOKUP_LIMITED_SECONDS_MAX
            )
    assert sum(clock.slept) < 5


async def test_a_slow_name_server_is_asked_once_and_waited_for(registry, monkeypatch) -> None:
    loop, asked = asyncio.get_running_loop(), []
    real = loop.getaddrinfo

    async def slow(host: str, port: int, **_more: object):
        asked.append(host)
        await asyncio.sleep(0.2)
        return await real(registry.host, port, type=socket.SOCK_STREAM)

    monkeypatch.setattr(loop, "getaddrinfo", slow)
    digest = registry.add("1", BODY)
    name = registry.name()
    name = type(name)(domain=f"registry.test:{registry.port}", path=name.path, tag=name.tag)
    async with client() as registries:
        assert (await registries.resolve(name)).digest == digest
    assert asked == ["registry.test"]
    assert Timing().connect_seconds == 30
