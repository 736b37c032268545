"""Manifests, from registries that answer in odd ways."""

import json

import pytest
from aiohttp import web

from common.errors import (
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    SystemFailureError,
    UnavailableError,
)
from common.images.oci import (
    DOCKER_MANIFEST,
    MANIFEST_BYTES_MAX,
    MANIFEST_TYPES,
    OCI_INDEX,
    OCI_MANIFEST,
    Descriptor,
    Platform,
    choose,
    parse_manifest,
)
from tests.support.faulty_registry import (
    ANN,
    FaultyRegistry,
    client,
    digest_of,
    error,
    manifest_of,
)

BODY = manifest_of(b"layer")
FOUND = Descriptor(media_type=OCI_MANIFEST, digest=digest_of(BODY), size=len(BODY))


def answer(body: bytes = BODY, **headers: str) -> web.Response:
    """An answer with these headers and no others of the protocol."""
    named = {key.replace("_", "-"): value for key, value in headers.items()}
    return web.Response(body=body, headers={"Content-Type": OCI_MANIFEST} | named)


async def test_a_tag_is_resolved_by_head_alone_which_does_not_count_as_a_pull(
    registry: FaultyRegistry,
) -> None:
    registry.add("1", BODY)
    async with client() as registries:
        assert await registries.resolve(registry.name()) == FOUND
    assert [request.method for request in registry.asked(path="/manifests/")] == ["HEAD"]


async def test_every_kind_of_manifest_is_accepted(registry: FaultyRegistry) -> None:
    registry.add("1", BODY)
    async with client() as registries:
        await registries.manifest(registry.name())
    asked = registry.asked(path="/manifests/")[0]
    assert set(asked.headers["Accept"].split(", ")) == set(MANIFEST_TYPES)


HEADS = {
    "refuses HEAD": lambda: web.Response(status=405),
    "fails at HEAD": lambda: web.Response(status=500),
    "answers HEAD with 404": lambda: web.Response(status=404),
    "sends no digest": answer,
    "sends a digest that is none": lambda: answer(Docker_Content_Digest="sha256:1"),
    "sends no length": lambda: web.Response(
        headers={"Content-Type": OCI_MANIFEST, "Docker-Content-Digest": digest_of(BODY)}
    ),
    "sends no type": lambda: answer(
        Content_Type="text/plain", Docker_Content_Digest=digest_of(BODY)
    ),
}


@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
async def test_the_manifest_itself_is_asked_for_where_a_registry(registry, head) -> None:
    registry.add("1", BODY)

    async def odd(_: web.Request) -> web.Response:
        return head()

    registry.instead("HEAD", "/manifests/", odd)
    async with client() as registries:
        assert await registries.resolve(registry.name()) == FOUND


TYPES = {
    "with a parameter": (f"{OCI_MANIFEST}; charset=utf-8", OCI_MANIFEST),
    "as text/plain": ("text/plain", OCI_MANIFEST),
    "as Docker's, which says so inside": (DOCKER_MANIFEST, DOCKER_MANIFEST),
}


@pytest.mark.parametrize(("sent", "kind"), TYPES.values(), ids=TYPES)
async def test_a_manifest_is_taken_that_is_sent(registry, sent: str, kind: str) -> None:
    body = manifest_of(media_type=kind)

    async def odd(_: web.Request) -> web.Response:
        return answer(body, Content_Type=sent)

    registry.instead("GET", "/manifests/", odd)
    async with client() as registries:
        assert (await registries.manifest(registry.name())).descriptor.media_type == kind


SCHEMA_1 = b'{"schemaVersion": 1, "name": "team/app", "tag": "1", "fsLayers": []}'
REFUSED = {
    "that calls itself otherwise than its header": (
        answer(Content_Type=DOCKER_MANIFEST),
        InvalidInputError,
        "served as",
    ),
    "of the old schema 1, with what to do": (answer(SCHEMA_1), InvalidInputError, "push the image"),
    "that is no JSON": (answer(b"<html>welcome</html>"), InvalidInputError, "not JSON"),
    "with another digest than its header says": (
        answer(Docker_Content_Digest=f"sha256:{'0' * 64}"),
        SystemFailureError,
        "manifest verification failed",
    ),
    "of more than 4 MiB": (
        answer(b" " * (MANIFEST_BYTES_MAX + 1)),
        SystemFailureError,
        f"larger than {MANIFEST_BYTES_MAX} bytes",
    ),
}


@pytest.mark.parametrize(("sent", "kind", "words"), REFUSED.values(), ids=REFUSED)
async def test_a_manifest_is_refused(registry, sent: web.Response, kind, words: str) -> None:
    async def odd(_: web.Request) -> web.Response:
        return web.Response(body=sent.body, headers=sent.headers)

    registry.instead("GET", "/manifests/", odd)
    async with client() as registries:
        with pytest.raises(kind, match=words):
            await registries.manifest(registry.name())


async def test_a_manifest_asked_for_by_digest_must_have_it_whatever_the_headers_say(
    registry: FaultyRegistry,
) -> None:
    registry.manifests[digest_of(b"another")] = OCI_MANIFEST, BODY
    async with client() as registries:
        with pytest.raises(SystemFailureError, match="manifest verification failed"):
            await registries.manifest(registry.name(f"team/app@{digest_of(b'another')}"))


async def test_a_name_with_tag_and_digest_is_that_of_the_digest(registry: FaultyRegistry) -> None:
    registry.add("1", manifest_of(b"newer"))
    registry.add("old", BODY)
    async with client() as registries:
        got = await registries.manifest(registry.name(f"team/app:1@{digest_of(BODY)}"))
    assert got.body == BODY


async def test_another_digest_than_sha256_is_refused_before_anything_is_asked(
    registry: FaultyRegistry,
) -> None:
    async with client() as registries:
        with pytest.raises(InvalidInputError, match="unsupported digest algorithm"):
            await registries.manifest(registry.name(f"team/app@sha512:{'0' * 128}"))
    assert registry.requests == []


async def test_attestations_in_an_index_are_no_images(registry: FaultyRegistry) -> None:
    def entry(digest: str, os: str, architecture: str) -> dict[str, object]:
        platform = {"os": os, "architecture": architecture}
        return {"mediaType": OCI_MANIFEST, "digest": digest, "size": 1, "platform": platform}

    arm, attestation = digest_of(b"arm"), digest_of(b"attestation")
    entries = [entry(attestation, "unknown", "unknown"), entry(arm, "linux", "arm64")]
    index = {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}
    registry.add("1", json.dumps(index).encode(), OCI_INDEX)
    async with client() as registries:
        got = parse_manifest((await registries.manifest(registry.name())).body)
    assert choose(got, Platform(architecture="arm64"), "app").digest == arm
    with pytest.raises(NotFoundError, match="no matching manifest for linux/amd64"):
        choose(got, Platform(architecture="amd64"), "app")


# ------------------------------------------------------------------------------------ refusals

PAGE = "<html><head><title>502 Bad Gateway</title></head><body><h1>nginx</h1></body></html>"
NO_IMAGE = {
    "has no such tag": (
        lambda: error(404, "MANIFEST_UNKNOWN", "manifest unknown"),
        NotFoundError,
        r"manifest for \S+/team/app:1 not found: manifest unknown: manifest unknown",
    ),
    "has no such repository": (
        lambda: error(404, "NAME_UNKNOWN", "repository name not known to registry"),
        NotFoundError,
        r"repository \S+/team/app not found: name unknown: repository name not known to registry",
    ),
    "denies it": (
        lambda: error(403, "DENIED", "requested access to the resource is denied"),
        ForbiddenError,
        r"pull access denied for \S+/team/app, .* 'docker login': denied: requested access to the",
    ),
    "is behind a proxy that answers with a page": (
        lambda: web.Response(status=502, text=PAGE, content_type="text/html"),
        UnavailableError,
        r"registry \S+: 502 Bad Gateway$",
    ),
    "answers with nothing": (
        lambda: web.Response(status=404),
        NotFoundError,
        "not found: 404 Not Found",
    ),
    "sends control characters": (
        lambda: error(404, "MANIFEST_UNKNOWN", "\x1b[2Jgone\x07\nfor good"),
        NotFoundError,
        r"manifest unknown: \[2Jgone for good$",
    ),
}


@pytest.mark.parametrize(("refusal", "kind", "words"), NO_IMAGE.values(), ids=NO_IMAGE)
async def test_the_reason_is_told_of_a_registry_that(registry, refusal, kind, words) -> None:
    """HEAD has no body: the reason is asked for with GET."""

    async def odd(_: web.Request) -> web.Response:
        return refusal()

    registry.instead("HEAD", "/manifests/", odd)
    registry.instead("GET", "/manifests/", odd)
    async with client() as registries:
        with pytest.raises(kind, match=words):
            await registries.resolve(registry.name())


async def test_no_password_is_told_again_though_the_registry_repeats_it(
    registry: FaultyRegistry,
) -> None:
    async def odd(_: web.Request) -> web.Response:
        return error(403, "DENIED", f"{ANN.password!r} is no password, see https://x.test/?sig=1")

    registry.instead("GET", "/manifests/", odd)
    async with client() as registries:
        with pytest.raises(ForbiddenError, match=r"'\*\*\*' is no password, see https://x.test/$"):
            await registries.manifest(registry.name(), ANN)


async def test_a_warning_is_logged_once(registry: FaultyRegistry, caplog) -> None:
    async def warn(request: web.Request) -> web.StreamResponse:
        response = await registry.answer(request)
        response.headers["Warning"] = '299 - "this registry moves on Monday"'
        return response

    registry.add("1", BODY)
    registry.instead("GET", "/manifests/", warn)
    async with client() as registries:
        for _ in range(3):
            await registries.manifest(registry.name())
    reported = [vars(record).get("warning") for record in caplog.records]
    assert reported.count("this registry moves on Monday") == 1
