"""Where a registry is, and what its host must show: mirrors, certificates, HTTP, proxies, silence."""

import asyncio
import logging
import socket
import time
from pathlib import Path

import pytest
from aiohttp import web

from common.errors import InvalidInputError, SystemFailureError, UnavailableError
from common.images.reference import parse_reference
from tests.support.fake_clock import HastyClock
from tests.support.faulty_registry import (
    ANN,
    HURRIED,
    MIRROR,
    REGISTRY,
    FaultyRegistry,
    client,
    digest_of,
    manifest_of,
    read,
    running,
    speaking,
    tunnel,
)
from tests.support.web_certificates import WebAuthority
from worker.images.registry.transport import REDIRECTS_MAX, Timing

pytestmark = pytest.mark.usefixtures("idle_time")

BODY = manifest_of(b"layer")
PUBLIC = parse_reference("registry.test/team/app:1")
"""A name that only a proxy knows."""


def hosts_toml(directory: Path, registry: str, text: str) -> dict[str, object]:
    """Settings with such a file for a registry."""
    (directory / registry).mkdir()
    (directory / registry / "hosts.toml").write_text(text)
    return {"config_path": (directory,)}


# ------------------------------------------------------------------------------------ mirrors


async def test_the_hub_is_where_its_file_says(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.add("latest", BODY)
    settings = hosts_toml(tmp_path, "docker.io", f'server = "{registry.url}"')
    async with client(**settings) as registries:
        assert (await registries.manifest(parse_reference("busybox"))).body == BODY
    assert [request.path for request in registry.requests] == [
        "/v2/library/busybox/manifests/latest",
        f"/v2/library/busybox/manifests/{digest_of(BODY)}",
    ]


async def test_a_mirror_is_asked_first_and_gets_no_credentials(
    registry: FaultyRegistry, tmp_path: Path
) -> None:
    async with running(FaultyRegistry(MIRROR)) as mirror:
        mirror.auth = "bearer"
        layer = mirror.layer(b"layer")
        mirror.add("1", BODY)
        text = f'server = "{registry.url}"\n[host."{mirror.url}"]'
        async with client(**hosts_toml(tmp_path, registry.address, text)) as registries:
            assert (await registries.manifest(registry.name(), ANN)).body == BODY
            assert await read(registries.blob(registry.name(), layer, ANN)) == b"layer"
        assert registry.requests == []
        for request in mirror.asked(path="/v2/team"):
            assert request.query["ns"] == registry.address
            assert "Basic" not in request.headers.get("Authorization", "")
        assert not any(
            "Authorization" in request.headers for request in mirror.asked(path="/token")
        )


async def test_a_mirror_that_may_not_say_what_a_tag_is_gives_only_content(
    registry: FaultyRegistry, tmp_path: Path
) -> None:
    async with running(FaultyRegistry(MIRROR)) as mirror:
        for each in (registry, mirror):
            each.add("1", BODY)
        text = f'server = "{registry.url}"\n[host."{mirror.url}"]\ncapabilities = ["pull"]'
        async with client(**hosts_toml(tmp_path, registry.address, text)) as registries:
            await registries.manifest(registry.name())
            await registries.manifest(registry.name(f"team/app@{digest_of(BODY)}"))
        assert len(registry.asked(path="/manifests/1")) == 1
        assert len(mirror.requests) == len(mirror.asked(path="/manifests/sha256:")) == 2


MIRRORS = {"has nothing": 404, "is broken": 500, "refuses": 403, "is busy": 429}


@pytest.mark.parametrize("status", MIRRORS.values(), ids=MIRRORS)
async def test_the_registry_is_asked_at_once_where_a_mirror(registry, tmp_path, status) -> None:
    clock = HastyClock()
    async with running(FaultyRegistry(MIRROR)) as mirror:
        mirror.instead("GET", "", status)
        digest = registry.add("1", BODY)
        layer = registry.layer(b"layer")
        text = f'server = "{registry.url}"\n[host."{mirror.url}"]'
        async with client(clock, **hosts_toml(tmp_path, registry.address, text)) as registries:
            assert (await registries.manifest(registry.name().with_digest(digest))).body == BODY
            assert await read(registries.blob(registry.name(), layer)) == b"layer"
        assert (len(mirror.requests), clock.slept) == (2, [])


async def test_a_download_goes_on_at_the_registry_where_its_mirror_breaks(
    registry: FaultyRegistry, tmp_path: Path
) -> None:
    async with running(FaultyRegistry(MIRROR)) as mirror:
        for each in (mirror, registry):
            layer = each.layer(b"layer")
        mirror.blobs[layer.digest] = b"lay"
        text = f'server = "{registry.url}"\n[host."{mirror.url}"]'
        async with client(**hosts_toml(tmp_path, registry.address, text)) as registries:
            assert await read(registries.blob(registry.name(), layer)) == b"layer"
            mirror.blobs[layer.digest] = b"wrong"
            assert await read(registries.blob(registry.name(), layer)) == b"wrong"
            assert await read(registries.blob(registry.name(), layer, mirrors=False)) == b"layer"


async def test_a_mirror_that_never_answers_costs_its_time_once(
    registry: FaultyRegistry, tmp_path: Path
) -> None:
    greeted = []

    async def silent(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        greeted.append(await reader.readuntil(b"\r\n"))
        await reader.read()

    registry.add("1", BODY)
    async with speaking(silent, MIRROR) as address:
        text = f'server = "{registry.url}"\n[host."http://{address}"]'
        settings = hosts_toml(tmp_path, registry.address, text)
        async with client(timing=HURRIED, **settings) as registries:
            for _ in range(5):
                assert (await registries.manifest(registry.name())).body == BODY
    assert len(greeted) == 1


# ------------------------------------------------------------------------------------ reaching it


async def test_a_registry_that_is_not_there_is_told_at_once() -> None:
    with socket.create_server((REGISTRY, 0)) as server:
        port = server.getsockname()[1]
    async with client() as registries:
        with pytest.raises(UnavailableError, match=r"cannot reach registry 127.0.0.1:\d+: Connect"):
            await registries.resolve(parse_reference(f"{REGISTRY}:{port}/app"))


async def test_a_registry_that_takes_no_connection_costs_its_time_once() -> None:
    with socket.socket() as server:
        server.bind((REGISTRY, 0))
        server.listen(0)
        name = parse_reference(f"{REGISTRY}:{server.getsockname()[1]}/app")
        waiting = [socket.socket() for _ in range(4)]  # the kernel's queue is full now
        for each in waiting:
            each.settimeout(0)
            each.connect_ex(server.getsockname())
        async with client(timing=HURRIED) as registries:
            for _ in range(2):
                with pytest.raises(UnavailableError, match="timed out"):
                    await registries.resolve(name)
            began = time.monotonic()
            for _ in range(20):
                with pytest.raises(UnavailableError, match="timed out"):
                    await registries.resolve(name)
            assert time.monotonic() - began < 0.2 * 20 / 2
        for each in waiting:
            each.close()


async def forever_headers(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\n")
    for number in range(100_000):
        writer.write(b"X-%d: %s\r\n" % (number, b"x" * 100))
        await writer.drain()


async def forever_continue(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    while True:
        writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        await writer.drain()
        await asyncio.sleep(0.01)


async def garbage(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n")
    writer.write(b"SSH-2.0-OpenSSH_9.2\r\n\r\n")
    await writer.drain()


async def silence(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
    await reader.read()


SOON = Timing(answer_seconds=0.6)
"""For a server that never answers; one that does may take its time, as on a busy machine."""
NO_HTTP = {
    "sends headers without end": (
        forever_headers,
        Timing(),
        "not valid HTTP|closed the connection",
    ),
    "says Continue for ever": (forever_continue, SOON, "is not responding"),
    "speaks another protocol": (garbage, Timing(), "not valid HTTP"),
    "says nothing": (silence, SOON, "is not responding"),
}


@pytest.mark.parametrize(("talk", "timing", "words"), NO_HTTP.values(), ids=NO_HTTP)
async def test_a_server_is_given_up_that(talk, timing, words: str, tmp_path: Path) -> None:
    async with speaking(talk) as address:
        settings = hosts_toml(tmp_path, address, f'server = "http://{address}"')
        async with client(timing=timing, **settings) as registries:
            with pytest.raises((UnavailableError, SystemFailureError), match=words):
                await registries.manifest(parse_reference(f"{address}/app"))


async def test_connections_are_kept(registry: FaultyRegistry) -> None:
    registry.add("1", BODY)
    layer = registry.layer(bytes(3_000_000))
    async with client() as registries:
        for _ in range(5):
            await registries.manifest(registry.name())
            await read(registries.blob(registry.name(), layer))
    assert len({request._transport_peername for request in registry.requests}) == 1


async def test_a_registry_may_have_an_ipv6_address() -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this host has no IPv6")
    async with running(FaultyRegistry("::1")) as registry, client() as registries:
        registry.add("1", BODY)
        name = parse_reference(f"[::1]:{registry.port}/team/app:1")
        assert (await registries.manifest(name)).body == BODY


# ------------------------------------------------------------------------------------ TLS and proxies


async def test_a_registry_on_loopback_may_have_any_certificate(tmp_path: Path) -> None:
    tls = WebAuthority(tmp_path).serving("somebody.test")
    async with running(FaultyRegistry(tls=tls)) as registry, client() as registries:
        registry.add("1", BODY)
        assert (await registries.manifest(registry.name())).body == BODY


async def test_certificates_of_other_registries_must_come_from_a_known_authority(
    tmp_path: Path,
) -> None:
    authority = WebAuthority(tmp_path)
    tls = authority.serving("registry.test", wants_certificate=True)
    asked: list[str] = []
    async with (
        running(FaultyRegistry(tls=tls)) as registry,
        tunnel(registry, asked) as proxy,
    ):
        registry.add("1", BODY)
        async with client(https_proxy=proxy) as registries:
            with pytest.raises(SystemFailureError, match=r"certs\.d/registry\.test/ca\.crt"):
                await registries.manifest(PUBLIC)

        files = tmp_path / "certs.d" / "registry.test"
        files.mkdir(parents=True)
        (files / "ca.crt").write_bytes(authority.file.read_bytes())
        certificate, key = authority.issue("client")
        (files / "client.cert").write_bytes(certificate.read_bytes())
        settings = {"https_proxy": proxy, "config_path": (tmp_path / "certs.d",)}
        async with client(**settings) as registries:
            with pytest.raises(InvalidInputError, match=r"missing key client\.key"):
                await registries.manifest(PUBLIC)
            (files / "client.key").write_bytes(key.read_bytes())
            assert (await registries.manifest(PUBLIC)).body == BODY
    assert set(asked) == {"registry.test:443"}


async def test_a_tls_proxy_for_plain_http_is_verified_with_the_systems_cas(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon leaves aiohttp's default context without CAs."""
    authority = WebAuthority(tmp_path)
    settings = hosts_toml(tmp_path, "registry.test", 'server = "http://registry.test"')
    async with running(
        FaultyRegistry(tls=authority.serving("localhost"), host="127.0.0.1")
    ) as proxy:
        proxy.add("1", BODY)
        settings["http_proxy"] = f"https://localhost:{proxy.port}"
        async with client(**settings) as registries:
            with pytest.raises(SystemFailureError, match="certificate"):
                await registries.manifest(PUBLIC)
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
        async with client(**settings) as registries:
            assert (await registries.manifest(PUBLIC)).body == BODY


async def test_a_listed_registry_may_speak_http(registry: FaultyRegistry) -> None:
    """The proxy refuses CONNECT; by HTTP it gives what the registry has."""
    registry.add("1", BODY)
    proxies = {"http_proxy": registry.url, "https_proxy": registry.url}
    async with client(**proxies) as registries:
        with pytest.raises(UnavailableError, match="the proxy returned 404"):
            await registries.manifest(PUBLIC)
    async with client(**proxies, insecure_registries=("registry.test",)) as registries:
        assert (await registries.manifest(PUBLIC)).body == BODY


LED = {
    "by name": "http://localhost:{port}/x",
    "by address": "http://127.0.0.1:{port}/x",
    "by another spelling": "http://0x7f.1:{port}/x",
    "by IPv6": "http://[::ffff:127.0.0.1]:{port}/x",
    "to another scheme": "file:///etc/shadow",
}


@pytest.mark.parametrize("location", LED.values(), ids=LED)
async def test_a_public_registry_does_not_lead_to_this_node(registry, location: str) -> None:
    async def away(request: web.Request) -> web.Response:
        where = location.format(port=registry.port)
        return web.Response(status=307, headers={"Location": where})

    registry.instead("GET", "/manifests/", away)
    settings = {"http_proxy": registry.url, "https_proxy": registry.url}
    settings |= {"insecure_registries": ("registry.test",), "no_proxy": "0x7f.1"}
    async with client(**settings) as registries:
        with pytest.raises(SystemFailureError, match="redirected to"):
            await registries.manifest(PUBLIC)
    assert registry.asked(path="/x") == []


async def test_redirects_are_counted(registry: FaultyRegistry) -> None:
    async def on(request: web.Request) -> web.Response:
        return web.Response(status=302, headers={"Location": f"{request.path}0"})

    registry.instead("GET", "/manifests/", on)
    async with client() as registries:
        with pytest.raises(SystemFailureError, match=f"more than {REDIRECTS_MAX} redirects"):
            await registries.manifest(registry.name())


async def test_nothing_secret_is_logged(registry: FaultyRegistry, caplog) -> None:
    async def away(_: web.Request) -> web.Response:
        return web.Response(status=307, headers={"Location": "http://127.0.0.1:1/x?sig=secret"})

    caplog.set_level(logging.DEBUG)
    registry.auth = "bearer"
    registry.instead("GET", "/blobs/", away)
    layer = registry.layer(b"layer")
    async with client() as registries:
        with pytest.raises(UnavailableError) as error:
            await read(registries.blob(registry.name(), layer, ANN))
    reported = caplog.text + str(error.value) + repr(error.value)
    assert "secret" not in reported
    assert ANN.password not in reported
