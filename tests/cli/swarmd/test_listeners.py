"""Where the API listens: its own sockets, and those that systemd has bound for it."""

import asyncio
import json
import os
import socket
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from aiohttp import ClientConnectionError, ClientSession, UnixConnector, web

from cli.swarmd import listeners
from cli.swarmd.listeners import Listeners, all_addresses
from cli.swarmd.local_api import SHUTDOWN_SECONDS, LocalApi
from cli.swarmd.options import Options
from cli.swarmd.service_manager import unix_sockets

ADDRESSES = {
    "nothing is given": (["unix:///a", "tcp://:1"], [], ["unix:///a", "tcp://:1"]),
    "what is given is not bound once more": (["unix:///a"], ["/a"], ["unix:///a"]),
    "what is given is served besides": (["tcp://:1"], ["/a"], ["unix:///a", "tcp://:1"]),
}


@pytest.mark.parametrize("name", ADDRESSES)
def test_addresses(name: str) -> None:
    wanted, given, expected = ADDRESSES[name]
    assert all_addresses(wanted, [Path(path) for path in given]) == expected


def test_a_path_by_another_way_is_the_same(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    (tmp_path / "var").symlink_to(tmp_path / "run")
    given = tmp_path / "run/docker.sock"
    assert all_addresses([f"unix://{tmp_path}/var/docker.sock"], [given]) == [f"unix://{given}"]


@pytest.fixture
def bound(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as one:
        one.bind(str(tmp_path / "given.sock"))
        one.listen()
        yield one


async def ask(path: Path) -> str:
    async with (
        ClientSession(connector=UnixConnector(str(path))) as client,
        client.get("http://swarmd/") as answer,
    ):
        return await answer.text()


async def answer(_request: web.Request) -> web.Response:
    return web.Response(text="here")


async def test_the_file_of_a_given_socket_stays_and_keeps_clients_waiting(
    tmp_path: Path, bound: socket.socket
) -> None:
    """As a container that has mounted the file sees it: the same inode through every restart."""
    given, own = tmp_path / "given.sock", tmp_path / "own.sock"
    options = Options(exec_root=tmp_path, host=(f"unix://{own}",))
    inode = given.stat().st_ino
    for _ in range(2):
        application = web.Application()
        application.router.add_get("/", answer)
        async with Listeners(application, options, LocalApi(), {given: bound.dup()}):
            assert [await ask(given), await ask(own)] == ["here", "here"]
        assert given.stat().st_ino == inode
        assert not own.exists()
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(given))  # nobody answers yet, and nobody refuses


async def test_a_given_socket_whose_file_is_gone_is_made_anew(
    tmp_path: Path, bound: socket.socket
) -> None:
    path = tmp_path / "given.sock"
    path.unlink()
    application = web.Application()
    application.router.add_get("/", answer)
    options = Options(exec_root=tmp_path, host=(f"unix://{path}",))
    async with Listeners(application, options, LocalApi(), {path: bound}):
        assert await ask(path) == "here"


async def test_a_full_listener_does_not_lock_out_another(tmp_path, monkeypatch):
    monkeypatch.setattr(listeners, "CONNECTIONS_MAX", 3)
    full, other = tmp_path / "full.sock", tmp_path / "other.sock"
    application = web.Application()
    application.router.add_get("/", answer)
    options = Options(exec_root=tmp_path, host=(f"unix://{full}", f"unix://{other}"))
    async with Listeners(application, options, LocalApi()), AsyncExitStack() as stack:
        for _ in range(3):
            reader, writer = await asyncio.open_unix_connection(str(full))
            stack.callback(writer.close)
            writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            await reader.readuntil(b"here")
        with pytest.raises(ClientConnectionError):
            await ask(full)
        assert await ask(other) == "here"


@pytest.mark.usefixtures("idle_time")
async def test_open_streams_and_half_sent_requests_delay_a_stop_briefly(tmp_path: Path) -> None:
    begun = asyncio.Semaphore(0)

    async def endless(request: web.Request) -> None:
        await web.StreamResponse().prepare(request)
        begun.release()
        await request.read()
        await asyncio.Event().wait()

    path, application = tmp_path / "api.sock", web.Application()
    application.router.add_route("*", "/", endless)
    options = Options(exec_root=tmp_path, host=(f"unix://{path}",))
    stream = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
    half = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n{"
    async with AsyncExitStack() as stack:
        async with Listeners(application, options, LocalApi()):
            for request in (b"", stream, stream, stream, half):
                _, writer = await asyncio.open_unix_connection(str(path))
                stack.callback(writer.close)
                writer.write(request)
                if request:
                    await begun.acquire()
            began = time.monotonic()
        assert SHUTDOWN_SECONDS <= time.monotonic() - began < 5


MALFORMED = {
    "a long request line": (
        f"GET /?{'x' * 2**20} HTTP/1.1\r\n",
        (431, "request line or header too long: over 1048576 bytes"),
    ),
    "a long path": (
        f"GET {'/x' * 2049} HTTP/1.1\r\nHost: a\r\n\r\n",
        (414, "request path too long: over 4096 characters"),
    ),
    "many query parameters": (
        f"GET /?{'x&' * 10_000} HTTP/1.1\r\nHost: a\r\n\r\n",
        (414, "too many query parameters: over 10000"),
    ),
    "a long header": (
        f"GET / HTTP/1.1\r\nHost: a\r\nX: {'x' * 70_000}\r\n\r\n",
        (431, "request line or header too long: over 65536 bytes"),
    ),
    "many headers": (
        "GET / HTTP/1.1\r\nHost: a\r\n" + "X: y\r\n" * 200 + "\r\n",
        (431, "too many request headers: over 128"),
    ),
    "no HTTP": ("<b>hello</b>\r\n\r\n", (400, "malformed HTTP request")),
    "a header without a colon": (
        "GET / HTTP/1.1\r\nHost: a\r\nnonsense\r\n\r\n",
        (400, "malformed HTTP request"),
    ),
    "TLS": ("\x16\x03\x01\x02\0", (400, "client sent an HTTPS request to an HTTP server")),
}


@pytest.mark.parametrize(("request_text", "expected"), MALFORMED.values(), ids=MALFORMED)
async def test_malformed_requests_are_answered_in_json(
    tmp_path: Path, request_text: str, expected: tuple[int, str]
) -> None:
    own = tmp_path / "own.sock"
    options = Options(exec_root=tmp_path, host=(f"unix://{own}",))
    async with Listeners(web.Application(), options, LocalApi()):
        reader, writer = await asyncio.open_unix_connection(str(own))
        writer.write(request_text.encode("latin-1"))
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
    status = int(head.split()[1])
    assert (status, json.loads(body)["message"]) == expected
    assert b"Content-Type: application/json\r\n" in head + b"\r\n"


def test_what_systemd_hands_over(tmp_path: Path, bound: socket.socket) -> None:
    descriptor = os.dup(bound.fileno())
    mine = {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1"}
    found = unix_sockets(mine, first=descriptor)
    assert list(found) == [tmp_path / "given.sock"]
    assert not os.get_inheritable(descriptor)
    found[tmp_path / "given.sock"].close()


def test_what_was_handed_to_another_process_is_left_alone() -> None:
    assert unix_sockets({"LISTEN_PID": "1", "LISTEN_FDS": "5"}) == {}
    assert unix_sockets({}) == {}
