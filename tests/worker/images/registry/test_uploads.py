"""Blobs and manifests to registries that take them in odd ways."""

import asyncio
import os
from collections.abc import AsyncGenerator

import pytest
from aiohttp import web
from yarl import URL

from common.errors import (
    ForbiddenError,
    InvalidInputError,
    SystemFailureError,
    UnauthorizedError,
    UnavailableError,
)
from common.images.oci import OCI_LAYER_GZIP, OCI_MANIFEST, Descriptor
from common.images.registry_auth import Credentials
from tests.support.faulty_registry import (
    ANN,
    HURRIED,
    STORAGE,
    FaultyRegistry,
    client,
    digest_of,
    error,
    manifest_of,
    running,
)
from worker.images.registry.client import PushedAs
from worker.images.registry.upload import PIECE_BYTES_MIN, as_registry

pytestmark = pytest.mark.usefixtures("idle_time")

DATA = os.urandom(5 * PIECE_BYTES_MIN + 7)
BLOB = Descriptor(media_type=OCI_LAYER_GZIP, digest=digest_of(DATA), size=len(DATA))


async def content(offset: int) -> AsyncGenerator[bytes, None]:
    for start in range(offset, len(DATA), 100_000):
        yield DATA[start : start + 100_000]


def arrived(registry: FaultyRegistry) -> bool:
    return registry.blobs.get(BLOB.digest) == DATA


async def test_a_blob_that_is_there_is_not_sent(registry: FaultyRegistry) -> None:
    registry.add_blob(DATA)
    async with client() as registries:
        assert await registries.push_blob(registry.name(), BLOB, content) is PushedAs.EXISTS
    assert [request.method for request in registry.asked(path="/blobs/")] == ["HEAD"]


@pytest.mark.parametrize("auth", ["", "basic", "bearer"])
async def test_a_blob_is_sent_whole_and_its_progress_told(registry, auth: str) -> None:
    registry.auth = auth
    reported: list[int] = []
    async with client() as registries:
        pushed = await registries.push_blob(
            registry.name(), BLOB, content, ANN, progress=reported.append
        )
    assert (pushed, arrived(registry)) == (PushedAs.UPLOADED, True)
    assert (reported, reported[-1]) == (sorted(reported), len(DATA))
    asked = registry.asked("PUT")[0]
    assert asked.headers["Content-Length"] == str(len(DATA))
    assert asked.rel_url.raw_query_string.startswith("_state=a%2Fb%3D%3D&digest=sha256")


async def test_an_empty_blob_is_sent_too(registry: FaultyRegistry) -> None:
    async def nothing(_: int) -> AsyncGenerator[bytes, None]:
        for piece in ():
            yield piece

    blob = Descriptor(media_type="", digest=digest_of(b""), size=0)
    async with client() as registries:
        assert await registries.push_blob(registry.name(), blob, nothing) is PushedAs.UPLOADED
    assert registry.blobs[blob.digest] == b""


async def test_a_blob_is_mounted_from_another_repository(registry: FaultyRegistry) -> None:
    registry.auth = "bearer"
    registry.mountable["base/b"] = {BLOB.digest}
    async with client() as registries:
        pushed = await registries.push_blob(
            registry.name(), BLOB, content, ANN, mount_from=["base/b"]
        )
    assert pushed is PushedAs.MOUNTED
    asked = registry.asked("POST", "/uploads/")[-1]
    scope = registry.tokens[asked.headers["Authorization"].removeprefix("Bearer ")]
    assert set(scope.split()) == {"repository:team/app:pull,push", "repository:base/b:pull"}


MOUNTS = {
    "begins an upload instead": None,
    "does not know mounts": 405,
    "does not let the user read the other repository": 401,
    "has no such repository": 404,
}


@pytest.mark.parametrize("status", MOUNTS.values(), ids=MOUNTS)
async def test_a_blob_is_sent_where_the_registry(registry, status: int | None) -> None:
    async def refuse(request: web.Request) -> web.StreamResponse:
        if "mount" in request.query:
            return web.Response(status=status)
        return await registry.answer(request)

    if status:
        registry.instead("POST", "/uploads/", refuse)
    async with client() as registries:
        pushed = await registries.push_blob(
            registry.name(), BLOB, content, ANN, mount_from=["a", "b"]
        )
    assert (pushed, arrived(registry)) == (PushedAs.UPLOADED, True)


async def test_a_registry_that_refuses_to_say_what_it_has_is_sent_the_blob(
    registry: FaultyRegistry,
) -> None:
    registry.instead("HEAD", "/blobs/", 401)
    async with client() as registries:
        assert await registries.push_blob(registry.name(), BLOB, content) is PushedAs.UPLOADED


@pytest.mark.parametrize("reads", [True, False])
async def test_smaller_pieces_are_sent_where_a_proxy_bounds_them(registry, reads: bool) -> None:
    async def proxy(request: web.Request) -> web.StreamResponse:
        if (request.content_length or 0) > PIECE_BYTES_MIN:
            if reads:
                await request.read()
            return web.Response(status=413, text="<h1>413 Request Entity Too Large</h1>")
        return await registry.answer(request)

    registry.instead("PUT", "/uploads/", proxy)
    registry.instead("PATCH", "/uploads/", proxy)
    async with client() as registries:
        assert await registries.push_blob(registry.name(), BLOB, content) is PushedAs.UPLOADED
    assert arrived(registry)


async def test_a_proxy_that_takes_nothing_is_told_of(registry: FaultyRegistry) -> None:
    for method in ("PUT", "PATCH"):
        registry.instead(method, "/uploads/", 413)
    async with client() as registries:
        with pytest.raises(InvalidInputError, match="413"):
            await registries.push_blob(registry.name(), BLOB, content)


def cutting(registry: FaultyRegistry, count: int):
    """Takes so many bytes of a request, then cuts the connection."""

    async def handler(request: web.Request) -> web.StreamResponse:
        data = registry.uploads[request.path.rpartition("/")[2]]
        data += await request.content.readexactly(count)
        assert request.transport
        request.transport.close()
        return web.Response()

    return handler


async def test_an_upload_goes_on_where_the_connection_broke(registry: FaultyRegistry) -> None:
    registry.instead("PUT", "/uploads/", cutting(registry, 1_000_000), times=1)
    registry.instead("PATCH", "/uploads/", cutting(registry, 2_000_000), times=1)
    async with client() as registries:
        assert await registries.push_blob(registry.name(), BLOB, content) is PushedAs.UPLOADED
    assert arrived(registry)
    assert [request.headers["Content-Range"] for request in registry.asked("PATCH")] == [
        f"{start}-{len(DATA) - 1}" for start in (1_000_000, 3_000_000)
    ]


async def test_a_registry_that_stops_reading_is_given_up(registry: FaultyRegistry) -> None:
    async def sleep(_: web.Request) -> web.Response:
        await asyncio.Event().wait()
        return web.Response()

    async def much(offset: int) -> AsyncGenerator[bytes, None]:
        for _ in range(offset, 256, 1):
            yield bytes(1 << 20)

    registry.instead("PUT", "/uploads/", sleep)
    blob = Descriptor(media_type="", digest=digest_of(b"much"), size=256 << 20)
    sent: list[int] = []
    async with client(timing=HURRIED) as registries:
        with pytest.raises(UnavailableError, match="is not responding"):
            await registries.push_blob(registry.name(), blob, much, progress=sent.append)
    assert sent[-1] < blob.size


async def test_an_upload_begins_anew_where_the_registry_forgot_it(registry: FaultyRegistry) -> None:
    async def forget(request: web.Request) -> web.Response:
        registry.uploads.pop(request.path.rpartition("/")[2])
        return web.Response(status=503)

    registry.instead("PUT", "/uploads/", forget, times=1)
    async with client() as registries:
        assert await registries.push_blob(registry.name(), BLOB, content) is PushedAs.UPLOADED
    assert arrived(registry)


async def test_an_upload_goes_where_the_registry_says_without_credentials_for_others(
    registry: FaultyRegistry,
) -> None:
    async with running(FaultyRegistry(STORAGE)) as storage:
        storage.uploads["7"] = bytearray()

        async def elsewhere(_: web.Request) -> web.Response:
            where = f"{storage.url}/v2/x/blobs/uploads/7?signature=abc"
            return web.Response(status=202, headers={"Location": where})

        registry.auth = "basic"
        registry.instead("POST", "/uploads/", elsewhere)
        async with client() as registries:
            await registries.push_blob(registry.name(), BLOB, content, ANN)
        assert arrived(storage)
        assert not any("Authorization" in request.headers for request in storage.requests)


LOCATIONS = {
    "that calls itself by HTTP": ("http://r.test/up?a=%2F", "https://r.test:5000/up?a=%2F"),
    "of another host": ("http://storage.test/up", "http://storage.test/up"),
    "as it is": ("https://r.test:5000/up", "https://r.test:5000/up"),
}


@pytest.mark.parametrize(("said", "used"), LOCATIONS.values(), ids=LOCATIONS)
def test_an_upload_address(said: str, used: str) -> None:
    registry = URL("https://r.test:5000/v2")
    assert str(as_registry(registry, URL(said, encoded=True))) == used


REFUSALS = {
    "refuses": (403, ForbiddenError, "push access denied for .*: denied: no"),
    "wants credentials": (401, UnauthorizedError, "push access denied for .*log in"),
    "takes the name for invalid": (400, InvalidInputError, "denied: no"),
}


@pytest.mark.parametrize(("status", "kind", "words"), REFUSALS.values(), ids=REFUSALS)
async def test_a_push_fails_where_the_registry(registry, status: int, kind, words: str) -> None:
    async def refuse(_: web.Request) -> web.Response:
        return error(status, "DENIED" if status == 403 else "NAME_INVALID", "no")

    registry.instead("POST", "/uploads/", refuse)
    registry.instead("PUT", "/manifests/", refuse)
    words = words.replace("denied: no", "denied: no" if status == 403 else "name invalid: no")
    async with client() as registries:
        with pytest.raises(kind, match=words):
            await registries.push_blob(registry.name(), BLOB, content)
        with pytest.raises(kind, match=words):
            await registries.push_manifest(registry.name(), OCI_MANIFEST, b"{}")


async def test_a_manifest_arrives_byte_for_byte_with_its_type(registry: FaultyRegistry) -> None:
    body = manifest_of(b"layer") + b"\n "
    registry.instead("PUT", "/manifests/", 503, times=1)
    async with client() as registries:
        pushed = await registries.push_manifest(registry.name(), OCI_MANIFEST, body)
    assert pushed == Descriptor(media_type=OCI_MANIFEST, digest=digest_of(body), size=len(body))
    assert registry.manifests["1"] == (OCI_MANIFEST, body)


async def test_a_registry_that_changes_a_manifest_is_told_of(registry: FaultyRegistry) -> None:
    async def other(_: web.Request) -> web.Response:
        return web.Response(status=201, headers={"Docker-Content-Digest": digest_of(b"other")})

    registry.instead("PUT", "/manifests/", other)
    async with client() as registries:
        with pytest.raises(SystemFailureError, match=r"stored .+ as sha256"):
            await registries.push_manifest(registry.name(), OCI_MANIFEST, b"{}")


async def test_a_push_with_wrong_credentials_says_so(registry: FaultyRegistry) -> None:
    registry.auth = "bearer"
    async with client() as registries:
        with pytest.raises(UnauthorizedError, match="incorrect username or password"):
            await registries.push_blob(
                registry.name(), BLOB, content, Credentials(username="eve", password="x")
            )


@pytest.mark.parametrize("received", [0, 1])
async def test_an_upload_with_the_range_0_0_starts_again(
    registry: FaultyRegistry, received: int
) -> None:
    async def fail(_: web.Request) -> web.Response:
        registry.uploads["0"] += DATA[:received]
        return web.Response(status=502)

    async def ambiguous(_: web.Request) -> web.Response:
        return web.Response(status=204, headers={"Range": "0-0"})

    registry.instead("PUT", "/uploads/", fail, times=1)
    registry.instead("GET", "/uploads/", ambiguous)
    async with client() as registries:
        await registries.push_blob(registry.name(), BLOB, content)
    assert arrived(registry)
    assert not registry.asked("PATCH")


async def test_an_upload_that_the_registry_has_lost_starts_again(registry: FaultyRegistry) -> None:
    async def lost(_: web.Request) -> web.Response:
        return error(404, "BLOB_UPLOAD_UNKNOWN", "blob upload unknown to registry")

    registry.instead("PUT", "/uploads/", lost, times=1)
    async with client() as registries:
        await registries.push_blob(registry.name(), BLOB, content)
    assert arrived(registry)
