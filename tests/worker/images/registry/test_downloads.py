"""Blobs, over connections that break and from hosts that misbehave."""

import gzip
import os
from contextlib import aclosing

import pytest
from aiohttp import web

from common.errors import NotFoundError, SystemFailureError, UnauthorizedError, UnavailableError
from common.images.oci import Descriptor
from tests.support.fake_clock import HastyClock, settle
from tests.support.faulty_registry import (
    ANN,
    STORAGE,
    FaultyRegistry,
    breaks_after,
    client,
    error,
    read,
    running,
)
from worker.images.registry.download import PACE_BYTES_MIN, PACE_SECONDS, PROGRESS_BYTES

DATA = os.urandom(300_000)


def ranges(registry: FaultyRegistry) -> list[str]:
    return [request.headers.get("Range", "") for request in registry.asked("GET", "/blobs/")]


@pytest.mark.parametrize("offset", [0, 1, len(DATA) - 1, len(DATA)])
async def test_a_blob_is_given_from_an_offset_on(registry: FaultyRegistry, offset: int) -> None:
    layer = registry.layer(DATA)
    async with client() as registries:
        got = await read(registries.blob(registry.name(), layer, offset=offset))
    assert got == DATA[offset:]


async def test_a_download_goes_on_where_the_connection_broke(registry: FaultyRegistry) -> None:
    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", breaks_after(registry, 100_000), times=2)
    async with client() as registries:
        assert await read(registries.blob(registry.name(), layer)) == DATA
    assert ranges(registry) == ["", "bytes=100000-", "bytes=200000-"]


async def test_what_is_there_is_skipped_where_a_registry_knows_no_ranges(
    registry: FaultyRegistry,
) -> None:
    async def whole(_: web.Request) -> web.Response:
        return web.Response(body=DATA)

    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", whole)
    async with client() as registries:
        assert await read(registries.blob(registry.name(), layer, offset=123_456)) == DATA[123_456:]


ODD_RANGES = {
    "begins elsewhere": lambda: web.Response(
        status=206, body=DATA[9:], headers={"Content-Range": f"bytes 9-{len(DATA) - 1}/{len(DATA)}"}
    ),
    "does not say where it begins": lambda: web.Response(status=206, body=DATA[1000:]),
    "refuses ranges": lambda: web.Response(status=416),
    "encodes a part": lambda: web.Response(
        status=206,
        body=gzip.compress(DATA)[1000:],
        headers={"Content-Encoding": "gzip", "Content-Range": f"bytes 1000-{len(DATA)}/*"},
    ),
}


@pytest.mark.parametrize("odd", ODD_RANGES.values(), ids=ODD_RANGES)
async def test_the_whole_blob_is_asked_for_where_the_answer_to_a_range(registry, odd) -> None:
    async def handler(request: web.Request) -> web.StreamResponse:
        return odd() if "Range" in request.headers else await registry.answer(request)

    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", handler)
    async with client() as registries:
        assert await read(registries.blob(registry.name(), layer, offset=1000)) == DATA[1000:]


ENCODED = {
    "undone though nobody asked for it": ("gzip", gzip.compress(DATA)),
    "passed over where the blob has its size without": ("gzip", DATA),
}


@pytest.mark.parametrize(("encoding", "body"), ENCODED.values(), ids=ENCODED)
async def test_a_content_encoding_is(registry, encoding: str, body: bytes) -> None:
    async def encoded(_: web.Request) -> web.Response:
        return web.Response(body=body, headers={"Content-Encoding": encoding})

    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", encoded)
    async with client() as registries:
        assert await read(registries.blob(registry.name(), layer)) == DATA


async def test_an_encoded_bomb_ends_at_the_size_of_the_blob(registry: FaultyRegistry) -> None:
    async def bomb(_: web.Request) -> web.Response:
        return web.Response(
            body=gzip.compress(bytes(5_000_000)), headers={"Content-Encoding": "gzip"}
        )

    layer = registry.layer(bytes(1000))
    registry.instead("GET", "/blobs/", bomb)
    async with client() as registries:
        with pytest.raises(SystemFailureError, match="larger than 1000 bytes"):
            await read(registries.blob(registry.name(), layer))


def chunked(data: bytes):
    async def handler(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        response.enable_chunked_encoding()
        await response.prepare(request)
        await response.write(data)
        return response

    return handler


async def plain_longer(_: web.Request) -> web.Response:
    return web.Response(body=DATA + b"more")


WRONG_SIZES = {
    "says that it has more": (
        plain_longer,
        SystemFailureError,
        "has 300004 bytes, expected 300000",
    ),
    "sends more": (
        chunked(DATA + b"more"),
        SystemFailureError,
        "larger than 300000 bytes",
    ),
    "sends less, and nothing more": (chunked(DATA[:-1]), UnavailableError, "ended early"),
}


@pytest.mark.parametrize(("handler", "kind", "words"), WRONG_SIZES.values(), ids=WRONG_SIZES)
async def test_a_download_fails_where_the_registry(registry, handler, kind, words) -> None:
    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", handler)
    async with client() as registries:
        with pytest.raises(kind, match=words):
            await read(registries.blob(registry.name(), layer))


async def test_a_blob_that_is_not_there_is_not_asked_for_again(registry: FaultyRegistry) -> None:
    gone = Descriptor(media_type="", digest=f"sha256:{'0' * 64}", size=5)
    async with client() as registries:
        with pytest.raises(NotFoundError, match="blob unknown to registry"):
            await read(registries.blob(registry.name(), gone))
    assert len(registry.asked(path="/blobs/")) == 1


# ------------------------------------------------------------------------------------ patience


async def test_a_registry_is_given_the_time_that_it_asks_for(registry: FaultyRegistry) -> None:
    async def busy(_: web.Request) -> web.Response:
        return error(429, "TOOMANYREQUESTS", "slow down", {"Retry-After": "30"})

    clock = HastyClock()
    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", busy, times=1)
    async with client(clock) as registries:
        assert await read(registries.blob(registry.name(), layer)) == DATA
    assert len(clock.slept) == 1
    assert 30 <= clock.slept[0] < 31


async def test_a_registry_that_stays_busy_is_told_of_in_its_own_words(
    registry: FaultyRegistry,
) -> None:
    registry.instead("GET", "/blobs/", refusing(429, "You have reached your pull rate limit"))
    clock = HastyClock()
    layer = registry.layer(DATA)
    async with client(clock) as registries:
        with pytest.raises(UnavailableError, match="toomanyrequests: You have reached your pull"):
            await read(registries.blob(registry.name(), layer))
    assert len(registry.asked(path="/blobs/")) == 4
    assert clock.slept == sorted(clock.slept)


def refusing(status: int, words: str, **headers: str):
    async def handler(_: web.Request) -> web.Response:
        named = {key.replace("_", "-"): value for key, value in headers.items()}
        return error(status, "TOOMANYREQUESTS", words, named)

    return handler


async def test_nobody_waits_for_a_year(registry: FaultyRegistry) -> None:
    registry.instead("GET", "/blobs/", refusing(429, "later", Retry_After="31536000"))
    clock = HastyClock()
    layer = registry.layer(DATA)
    async with client(clock) as registries:
        with pytest.raises(UnavailableError, match="retry in 365 days"):
            await read(registries.blob(registry.name(), layer))
    assert clock.slept == []


@pytest.mark.parametrize("status", [408, 500, 502, 503, 504])
async def test_a_passing_failure_is_tried_again(registry: FaultyRegistry, status: int) -> None:
    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", status, times=2)
    async with client() as registries:
        assert await read(registries.blob(registry.name(), layer)) == DATA


async def test_a_long_download_may_break_often_as_long_as_it_gets_on(
    registry: FaultyRegistry,
) -> None:
    data = bytes(10 * PROGRESS_BYTES)
    layer = registry.layer(data)
    registry.instead("GET", "/blobs/", breaks_after(registry, PROGRESS_BYTES), times=9)
    async with client() as registries:
        assert await read(registries.blob(registry.name(), layer)) == data


async def test_a_registry_that_sends_a_byte_now_and_then_is_given_up(
    registry: FaultyRegistry,
) -> None:
    clock = HastyClock()

    async def trickle(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        response.content_length = len(DATA)
        await response.prepare(request)
        for _ in range(int(PACE_SECONDS) + 1):
            await response.write(b"x")
            await settle()  # the client waits for more by now
            clock.skip(2)
        await response.write(bytes(PACE_BYTES_MIN // 2))
        return response

    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", trickle)
    async with client(clock) as registries:
        with pytest.raises(UnavailableError, match="is sending too slowly"):
            await read(registries.blob(registry.name(), layer))


async def test_a_slow_reader_is_not_taken_for_a_slow_registry(registry: FaultyRegistry) -> None:
    clock = HastyClock()
    layer = registry.layer(DATA)
    got = bytearray()
    async with (
        client(clock) as registries,
        aclosing(registries.blob(registry.name(), layer)) as parts,
    ):
        async for part in parts:
            got += part
            clock.skip(10 * PACE_SECONDS)
    assert got == DATA
    assert len(registry.asked(path="/blobs/")) == 1


# ------------------------------------------------------------------------------------ other hosts


async def test_a_storage_host_gets_no_credentials(registry: FaultyRegistry) -> None:
    layer = registry.layer(DATA)
    async with running(FaultyRegistry(STORAGE)) as storage:
        storage.add_blob(DATA)

        async def away(request: web.Request) -> web.StreamResponse:
            answer = await registry.answer(request)
            if answer.status != 200:
                return answer
            signed = f"{storage.url}{request.path}?X-Signature=a%2Fb%3D%20+"
            return web.Response(status=307, headers={"Location": signed})

        registry.auth = "bearer"
        registry.instead("GET", "/blobs/", away)
        async with client() as registries:
            assert await read(registries.blob(registry.name(), layer, ANN)) == DATA
    (asked,) = storage.requests
    assert "Authorization" not in asked.headers
    assert asked.rel_url.raw_query_string == "X-Signature=a%2Fb%3D%20+"


async def test_a_storage_host_that_asks_for_a_password_gets_none(registry: FaultyRegistry) -> None:
    layer = registry.layer(DATA)
    async with running(FaultyRegistry(STORAGE)) as storage:
        storage.auth = "bearer"

        async def away(request: web.Request) -> web.Response:
            return web.Response(status=307, headers={"Location": f"{storage.url}{request.path}"})

        registry.instead("GET", "/blobs/", away)
        async with client() as registries:
            with pytest.raises(UnavailableError, match="authentication required"):
                await read(registries.blob(registry.name(), layer, ANN))
        assert storage.asked(path="/token") == []


async def test_a_new_address_is_asked_for_where_one_expired(registry: FaultyRegistry) -> None:
    layer = registry.layer(DATA)
    async with running(FaultyRegistry(STORAGE)) as storage:
        storage.add_blob(DATA)

        async def away(request: web.Request) -> web.StreamResponse:
            raise web.HTTPFound(f"{storage.url}{request.path}?try={len(registry.requests)}")

        registry.instead("GET", "/blobs/", away)
        storage.instead("GET", "/blobs/", 403, times=1)
        async with client() as registries:
            assert await read(registries.blob(registry.name(), layer)) == DATA
    assert len({request.query_string for request in storage.requests}) == 2


async def test_redirects_come_to_an_end(registry: FaultyRegistry) -> None:
    async def on(request: web.Request) -> web.StreamResponse:
        raise web.HTTPFound(request.path)

    layer = registry.layer(DATA)
    registry.instead("GET", "/blobs/", on)
    async with client() as registries:
        with pytest.raises(SystemFailureError, match="more than 10 redirects"):
            await read(registries.blob(registry.name(), layer))


async def test_a_layer_with_an_address_of_its_own_is_fetched_there_without_credentials(
    registry: FaultyRegistry,
) -> None:
    async with running(FaultyRegistry(STORAGE)) as other:
        digest = other.add_blob(DATA)
        other.auth = "basic"
        address = f"{other.url}/v2/x/blobs/{digest}"
        layer = Descriptor(media_type="", digest=digest, size=len(DATA), urls=(address,))
        async with client() as registries:
            with pytest.raises(UnauthorizedError):
                await read(registries.blob(registry.name(), layer, ANN))
            other.auth = ""
            assert await read(registries.blob(registry.name(), layer, ANN)) == DATA
    assert not any("Authorization" in request.headers for request in other.requests)


async def test_an_address_that_is_none_is_passed_over(registry: FaultyRegistry) -> None:
    gone = Descriptor(
        media_type="", digest=f"sha256:{'0' * 64}", size=5, urls=("http://[::1", "x:")
    )
    async with client() as registries:
        with pytest.raises(SystemFailureError, match="redirected to x:, which is not allowed"):
            await read(registries.blob(registry.name(), gone))


async def test_transfers_share_one_limit(registry: FaultyRegistry) -> None:
    layer = registry.layer(DATA)
    async with client(max_concurrent_downloads=1) as registries:
        async with aclosing(registries.blob(registry.name(), layer)) as first:
            await anext(first)
            second = registries.blob(registry.name(), layer)
            assert len(registry.asked(path="/blobs/")) == 1
        assert await read(second) == DATA
