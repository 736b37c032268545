"""Build options, sessions and downloads of the role deploy."""

import asyncio
import json
import socket
import subprocess
from dataclasses import fields
from ipaddress import ip_network

import pytest
from aiohttp import web

from common.errors import ForbiddenError, InvalidInputError, UnavailableError
from tests.support.archives import file, tar
from tests.support.confined_node import PRIVATE, PUBLIC, address_filter, deployer
from tests.support.faulty_registry import FaultyRegistry, running
from tests.support.privileges import needs_root
from worker.api.access.builds import ALLOWED_OPTIONS, CHECKED_OPTIONS, REFUSED_OPTIONS
from worker.api.access.node_addresses import read_node_networks
from worker.build.context.download import download
from worker.build.context.git import GitSource, git_archive
from worker.build.interfaces import BuildOptions
from worker.images.registry.address_filter import AddressFilter

SHOP, OTHER = deployer(), deployer(name="other")
CONTEXT = tar(file("Dockerfile", b"FROM scratch\n"))
SESSION = "a" * 32


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch):
    for name in ("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
async def private():
    async with running(FaultyRegistry(PRIVATE)) as server:
        yield server
        assert not server.requests


def redirect_to(url):
    async def redirect(_request):
        raise web.HTTPFound(url)

    return redirect


def test_every_build_option_has_one_permission():
    ruled = [*ALLOWED_OPTIONS, *CHECKED_OPTIONS, *REFUSED_OPTIONS]

    assert sorted(ruled) == sorted(one.name for one in fields(BuildOptions))


@needs_root
async def test_options_that_reach_the_host_or_another_stack_are_refused(api):
    for query, hint in (
        ({"t": "bank-web:1"}, "--allow-image bank-web"),
        (
            {"outputs": json.dumps([{"Type": "image", "Attrs": {"name": "bank-web"}}])},
            "--allow-image",
        ),
        ({"networkmode": "host"}, "--allow host-network"),
        ({"networkmode": "bank_default"}, "--network bank_default"),
        ({"cgroupparent": "/"}, "--cgroup-parent"),
        ({"securityopt": "seccomp=unconfined"}, "--allow unconfined"),
        ({"ulimits": json.dumps([{"Name": "rtprio", "Soft": 99, "Hard": 99}])}, "--ulimit rtprio"),
    ):
        status, text = await api.send(SHOP, "POST /build", CONTEXT, **query)
        assert (status, hint in text) == (403, True), text
        assert hint in (await api.send(SHOP, "POST /build", CONTEXT, version="2", **query))[1]
    assert not api.node.builder.builds


@needs_root
async def test_a_privilege_allows_its_option(api):
    caller = deployer(privilege="host-network")

    await api.send(caller, "POST /build", CONTEXT, t="shop-web:2", networkmode="host")

    assert [build.options.network for build in api.node.builder.builds] == ["host"]


@needs_root
async def test_credentials_share_the_cache_of_their_stacks_but_no_context_files(api):
    for caller in (SHOP, SHOP, OTHER, deployer("bank")):
        await api.send(caller, "POST /build", CONTEXT)
    builds = api.node.builder.builds
    namespaces = [build.options.confinement.cache_namespace for build in builds]
    places = [await build.context.directory(["."]) for build in builds]

    assert [namespaces.index(one) for one in namespaces] == [0, 0, 0, 3]
    assert [places.index(one) for one in places] == [0, 0, 2, 3]


@needs_root
async def test_another_credential_cannot_cancel_a_build(api):
    started = asyncio.Event()

    async def endless(_build):
        started.set()
        await asyncio.Event().wait()

    api.node.builder.script = endless
    building = asyncio.create_task(api.send(SHOP, "POST /build", CONTEXT, buildid="one"))
    await started.wait()

    await api.send(OTHER, "POST /build/cancel", id="one")
    await api.send(OTHER, "GET /volumes")
    assert not api.node.builder.cancelled.is_set()
    await api.send(SHOP, "POST /build/cancel", id="one")
    assert "cancelled" in (await building)[1]


@needs_root
async def test_another_credential_cannot_use_a_session(api):
    reader, writer = await asyncio.open_connection(api.client.host, api.client.port)
    [(name, value)] = api.headers(SHOP).items()
    writer.write(
        f"POST /build/session?id={SESSION} HTTP/1.1\r\nHost: x\r\n{name}: {value}\r\n"
        "Content-Length: 0\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n".encode()
    )
    assert b"101" in await reader.readuntil(b"\r\n\r\n")

    assert (await api.send(OTHER, "POST /build", CONTEXT, session=SESSION))[0] == 400
    assert (await api.send(SHOP, "POST /build", CONTEXT, session=SESSION))[0] == 200
    writer.close()


async def test_a_remote_context_is_not_fetched_from_the_node(api, private):
    for remote in (
        f"{private.url}/context.tar",
        f"{private.url}/repository.git",
        f"http://2130706434:{private.port}/context.tar",
        f"http://[::ffff:{PRIVATE}]:{private.port}/repository.git",
        f"git://{private.address}/repository",
        f"ssh://{private.address}/repository",
    ):
        assert (await api.send(SHOP, "POST /build", remote=remote))[0] == 403, remote


async def test_redirects_are_followed_only_to_allowed_addresses(tmp_path, private):
    async with running(FaultyRegistry(PUBLIC)) as public:
        public.instead("GET", "/good", redirect_to("/file"))
        public.instead("GET", "/bad", redirect_to(f"{private.url}/file"))

        assert (await download(f"{public.url}/good", tmp_path / "a", address_filter())).size
        with pytest.raises(ForbiddenError):
            await download(f"{public.url}/bad", tmp_path / "b", address_filter())
        with pytest.raises(InvalidInputError, match="302"):
            await git_archive(
                GitSource(url=f"{public.url}/bad.git"), tmp_path / "c", address_filter()
            )


def resolve_as(monkeypatch, *answers):
    """DNS answers with these addresses in turn, and then with the last one."""
    left, real = list(answers), socket.getaddrinfo

    def resolve(_host, *args, **more):
        return real(left.pop(0) if len(left) > 1 else left[0], *args, **more)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


async def test_a_name_that_changes_its_address_is_refused(tmp_path, monkeypatch, private):
    resolve_as(monkeypatch, PUBLIC, PRIVATE)

    with pytest.raises(UnavailableError):
        await download(f"http://localhost:{private.port}/file", tmp_path / "a", address_filter())


async def test_git_connects_to_the_checked_address_and_checks_submodules(
    tmp_path, monkeypatch, private
):
    work = tmp_path / "work"
    work.mkdir()
    (work / ".gitmodules").write_text(f'[submodule "a"]\npath = a\nurl = {private.url}/a.git\n')
    script = (
        f"git init -q && git add . && git update-index --add --cacheinfo 160000,{'1' * 40},a"
        " && git -c user.name=a -c user.email=a@b commit -qm a && git update-server-info"
    )
    await asyncio.to_thread(subprocess.run, ["sh", "-c", script], cwd=work, check=True)

    async def serve(request):
        return web.FileResponse(work / ".git" / request.path.removeprefix("/r.git/"))

    served = "127.0.0.3"  # git itself would resolve localhost to another address
    async with running(FaultyRegistry(served)) as public:
        public.instead("GET", "/r.git/", serve)
        resolve_as(monkeypatch, served, PRIVATE)
        only_served = AddressFilter(tuple, lambda address: str(address) != served)
        source = GitSource(url=f"http://localhost:{public.port}/r.git")

        with pytest.raises(ForbiddenError, match=PRIVATE):
            await git_archive(source, tmp_path / "fetched", only_served)


async def test_the_filter_refuses_loopback_and_the_networks_of_the_node():
    assert ip_network(PUBLIC) in read_node_networks()
    by_network = AddressFilter(lambda: [ip_network("127.0.0.0/29")], lambda _: False)

    for refusing in (AddressFilter(tuple), by_network):
        with pytest.raises(ForbiddenError):
            await refusing.check(PRIVATE, is_proxied=True)
