"""What the real HAProxy does with the router's configuration and commands."""

import asyncio
import base64
import io
import json
import os
import signal
import socket
import ssl
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from common.model.node import RouterReport
from common.protocol.network_records import CertificateRecord, RouterRecord, as_saved
from integration.support.lone_router import (
    PORT,
    USER,
    lone_router,
    self_signed,
    send,
    session,
    until,
)

SHOP, HEALTH = "shop.test", "/.well-known/swarmd/health"
LOGIN = f"Authorization: Basic {base64.b64encode(USER).decode()}"


@pytest.fixture
async def lone(tmp_path):
    async with lone_router(tmp_path) as made:
        made.serve("shop", SHOP, [1])
        await made.sync()
        assert made.router.report == RouterReport(is_serving=True)
        yield made


async def seen(name=SHOP, path="/", **more):
    status, _, body = await send(name, path, **more)
    assert status == 200, body
    return json.loads(body)


async def status_of(name=SHOP, path="/", **more):
    return (await send(name, path, **more))[0]


async def tasks_of(name, requests):
    return {(await seen(name))["task"] for _ in range(requests)}


async def forwarded(**more):
    headers = (await seen(**more))["headers"]
    return sorted(
        f"{name}: {value}" for name, value in headers if name not in ("host", "connection")
    )


async def certificate_of(name) -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    _, writer = await asyncio.open_connection("127.0.0.1", 443, ssl=context, server_hostname=name)
    found = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    writer.close()
    return ssl.DER_cert_to_PEM_cert(found).encode()


async def test_defaults(lone):
    assert (await seen("SHOP.test.:443", "/a//b/../c?d=%2F"))["path"] == "/a//b/../c?d=%2F"
    assert (await send("other.test"))[::2] == (404, "404 Not Found\n")
    assert await status_of("other.test", secure=False) == 404
    for name in (f"{SHOP}:@evil.test", f"{SHOP}:1, evil.test"):
        assert await status_of(name) == 400, name
    status, headers, _ = await send(SHOP, "/a?b=1", secure=False, method="POST")
    assert (status, headers["location"]) == (308, "https://shop.test/a?b=1")
    assert not {"set-cookie", "cache-control"} & (await send(SHOP))[1].keys()
    assert "Uid:\t0" not in Path(f"/proc/{lone.pid()}/status").read_text()

    lone.serve("shop", SHOP, [])
    await lone.sync()
    assert (await send(SHOP))[::2] == (503, "503 Service Unavailable\n")

    assert await status_of("10.1.1.1", HEALTH, secure=False) == 200
    lone.put(RouterRecord(drained_nodes=("n1",)))
    await lone.sync()
    assert await status_of(SHOP, HEALTH) == 503


async def test_paths_and_options(lone):
    pid = lone.pid()
    lone.serve(
        "api", f"{SHOP}/api {SHOP}/api/v1/keep", [2], **{"strip_prefix.shop.test/api": "true"}
    )
    lone.serve("admin", f"{SHOP}/admin", [3], basic_auth="users")
    lone.serve("office", "office.test/in", [4], allow="127.0.0.16/29, ::1")
    lone.serve("moved", "a.test b.test", [5], redirect="a.test")
    lone.serve("closed", "closed.test", [6], maintenance="Zurück um 9 <b>; %[src] | x")
    await lone.sync()

    wanted = {"/apiary": (1, "/apiary"), "/api": (2, "/"), "/API/x?y=1": (2, "/x?y=1")}
    for path, expected in (wanted | {"/api/v1/keep/x": (2, "/api/v1/keep/x")}).items():
        answer = await seen(path=path)
        assert (answer["task"], answer["path"]) == expected
    assert "x-forwarded-prefix: /api" in await forwarded(path="/api/x")

    for path in (
        "/admin",
        "/Admin/x",
        "//admin",
        "/%61dmin",
        "/admin;x/y",
        "/admin%2fx",
    ):
        status, headers, _ = await send(SHOP, path)
        assert (status, headers["www-authenticate"][:23]) == (401, 'Basic realm="shop.test"'), path
    for path in ("/x/../admin", "/x/%2e%2e/admin", "/x/..;/admin", "/./admin", "/%5cadmin"):
        assert await status_of(path=path) == 400, path
    for path in ("/x;\\..\\admin", "/x%3B\\..\\admin", "/;x%2Fy/admin"):
        assert await status_of(path=path) == 400, path
    assert await status_of(path="/admin", headers=[LOGIN[:-8] + "AAAAAAAA"]) == 401
    assert (await seen(path="/admin", headers=[LOGIN]))["task"] == 3

    sources = {
        "127.0.0.15": 403,
        "127.0.0.16": 200,
        "127.0.0.23": 200,
        "127.0.0.24": 403,
        "::1": 200,
    }
    assert {one: await status_of("office.test", "/in", source=one) for one in sources} == sources
    assert await status_of("office.test", "/") == 404
    assert (await send("b.test", "/x?y"))[1]["location"] == "https://a.test/x?y"
    assert await status_of("a.test") == 200
    assert (await send("closed.test"))[::2] == (503, "Zurück um 9 <b>; %[src] | x\n")
    assert lone.pid() == pid


async def test_a_cookie_keeps_a_client_on_its_task(lone):
    lone.serve("app", f"{SHOP}/app", [2, 3, 4], sticky="true")
    await lone.sync()
    _, headers, body = await send(SHOP, "/app")
    cookie, *attributes = headers["set-cookie"].split("; ")
    assert sorted(attributes) == ["HttpOnly", "Secure", "path=/app"]
    assert headers["cache-control"] == "private"
    assert "cache-control" not in (await send(SHOP, "/app", headers=[f"Cookie: {cookie}"]))[1]

    lone.serve("app", f"{SHOP}/app", range(2, 12), sticky="true")  # in another backend
    await lone.sync()
    for _ in range(4):
        again = await seen(path="/app", headers=[f"Cookie: {cookie}; swarmd-task=0123456789abcdef"])
        assert again["task"] == json.loads(body)["task"]


async def test_challenges_are_answered_for_managed_names_only(lone):
    path = "/.well-known/acme-challenge/to-ken_1"
    assert (await seen(path=path))["path"] == path
    lone.put(replace(lone.records[f"host/{SHOP}"], acme_thumbprint="thumb"))
    await lone.sync()
    assert (await send(SHOP, path, secure=False))[::2] == (200, "to-ken_1.thumb")
    assert await status_of(path=f"{path}<script>", secure=False) == 308


async def test_the_challenges_of_an_application_reach_it(lone):
    async def answered(*tokens):
        record = lone.records[f"host/{SHOP}"]
        lone.put(replace(record, acme_thumbprint="thumb", acme_tokens=tokens))
        await lone.sync()
        found = []
        for token in ("ours", "ours2", "our", "theirs", "swarmd-check-1", "swarmd-check-1/ours"):
            path = f"/.well-known/acme-challenge/{token}"
            status, _, body = await send(SHOP, path, secure=False)
            if status == 200:
                assert body == (await send(SHOP, path))[2] == f"{token}.thumb"
                found.append(token)
            else:
                assert (status, (await seen(path=path))["path"]) == (308, path)
        return found

    assert await answered() == ["swarmd-check-1"]
    assert await answered("ours") == ["ours", "swarmd-check-1"]
    assert await answered() == ["swarmd-check-1"]


async def test_streams_are_not_buffered(lone):
    async with session(SHOP) as client:
        async with client.post("/", data=io.BytesIO(bytes(30 << 20))) as answer:
            assert (await answer.json())["size"] == 30 << 20
        async with client.get("/events") as answer:
            assert await answer.content.readline() == b"data: first\n"


async def test_grpc_reaches_a_task_by_http2(lone, tmp_path):
    (tmp_path / "h2.cfg").write_text(
        f"frontend h2\n mode http\n timeout client 9s\n bind 250.0.0.200:{PORT} proto h2\n"
        " http-request return status 200 content-type application/grpc string served\n"
    )
    server = await asyncio.create_subprocess_exec("haproxy", "-q", "-f", tmp_path / "h2.cfg")
    lone.serve("rpc", "rpc.test", [200])
    await lone.sync()

    async def is_served():
        words = [
            "-sk",
            "--http2",
            "-H",
            "Host: rpc.test",
            "-H",
            "Content-Type: application/grpc+proto",
        ]
        words += ["-d", "x", "-w", " %{http_version}", "https://127.0.0.1/a.B/C"]
        curl = await asyncio.create_subprocess_exec("curl", *words, stdout=asyncio.subprocess.PIPE)
        return (await curl.communicate())[0] == b"served 2"

    try:
        await until("the gRPC answer", is_served)
    finally:
        server.kill()
        await server.wait()


async def test_scaling_and_renewals_need_no_reload(lone):
    pid = lone.pid()
    for tasks in (range(1, 4), range(1, 11), range(5, 105), range(7, 9)):
        lone.serve("shop", SHOP, tasks)
        await lone.sync()
        assert await tasks_of(SHOP, min(len(tasks), 12)) <= set(tasks)
    lone.serve("shop", SHOP, [7, 201, 202])  # these refuse connections
    await lone.sync()
    assert {(await seen(method="POST"))["task"] for _ in range(4)} == {7}

    for host in (SHOP, SHOP, "new.test"):
        lone.put(CertificateRecord(host=host, pem=(pem := self_signed(host))))
        await lone.sync()
        assert pem.startswith(await certificate_of(host))
    lone.records = {key: one for key, one in lone.records.items() if "new.test" not in key}
    await lone.sync()
    assert not pem.startswith(await certificate_of("new.test"))
    assert lone.pid() == pid


async def test_only_a_get_is_repeated_when_a_task_closes_without_a_response(lone):
    async def close(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(close, "250.0.0.200", PORT):
        lone.serve("shop", SHOP, [1, 200])
        await lone.sync()
        assert await tasks_of(SHOP, 4) == {1}
        assert {await status_of(method="POST") for _ in range(4)} == {200, 502}


async def test_a_removed_task_finishes_its_request_and_then_has_no_connection(lone):
    async with session(SHOP) as client:
        slow = asyncio.ensure_future(client.get("/slow"))
        await lone.slow.wait()
        for task in range(2, 8):
            lone.serve("shop", SHOP, [task])
            await lone.sync()
            assert await tasks_of(SHOP, 2) == {task}
        lone.release.set()
        assert (await (await slow).json())["task"] == 1
        assert (await (await client.get("/")).json())["task"] == 7

        async def is_closed():
            lines = Path("/proc/thread-self/net/tcp").read_text().splitlines()
            return not any(one.split()[1::2][:2] == ["010000FA:1F40", "01"] for one in lines)

        await until("the idle connection to be closed", is_closed)


async def test_requests_to_a_lost_host_are_ended(lone):
    slow = asyncio.ensure_future(send(SHOP, "/slow", method="POST"))
    await lone.slow.wait()
    lone.put(replace(lone.records["endpoint/ingress/t1"], is_serving=False, is_lost=True))
    await lone.sync()
    await asyncio.wait_for(asyncio.gather(slow, return_exceptions=True), 30)
    assert not lone.release.is_set()


async def test_open_connections_outlast_a_reload_and_get_the_new_routes(lone):
    async with session(SHOP) as idle, session(SHOP) as other, other.ws_connect("/socket") as open_:
        await (await idle.get("/")).read()
        pid = lone.pid()
        for number in range(41):  # one more than the spare backends of 2 and 4 slots
            lone.serve(f"s{number}", f"s{number}.test", [10 + number])
        await lone.sync()
        assert lone.pid() != pid
        assert await tasks_of("s39.test", 1) == {49}
        lone.serve("shop", SHOP, [2])
        await lone.sync()

        async def has_stopped():
            with socket.socket(socket.AF_UNIX) as probe:
                return probe.connect_ex(str(lone.directory / "1.sock")) != 0

        await until("the old worker to stop listening", has_stopped)
        answer = await (await idle.post("/", data=b"x")).json()
        assert answer["task"] == 2
        assert ["x-forwarded-for", "127.0.0.1"] in answer["headers"]
        await open_.send_str("still here")
        assert await open_.receive_str() == "still here"


async def test_it_outlives_swarmd_and_is_restarted_without_a_manager(lone):
    pid, pem = lone.pid(), lone.records[f"certificate/{SHOP}"].pem
    await lone.stop()
    assert await status_of() == 200
    lone.start()
    lone.records = {key: saved for key, one in lone.records.items() if (saved := as_saved(one))}
    await lone.sync()
    assert (lone.pid(), lone.router.report) == (pid, RouterReport(is_serving=True))

    os.kill(pid, signal.SIGKILL)

    async def is_back():
        pids = [path.read_text().strip() for path in lone.directory.glob("*.pid")]
        return any(pids) and str(pid) not in pids

    await until("another worker", is_back)
    assert await status_of() == 200
    assert pem.startswith(await certificate_of(SHOP))


async def test_certificates_outlast_a_restart_of_the_agent_alone(lone):
    """As when the node is promoted or demoted."""
    lone.serve("blog", "blog.test", [2])
    await lone.sync()
    records, pem = lone.records, lone.records[f"certificate/{SHOP}"].pem
    lone.records = {key: saved for key, one in records.items() if (saved := as_saved(one))}
    await lone.sync()
    assert pem.startswith(await certificate_of(SHOP))

    lone.records = {key: one for key, one in records.items() if "blog.test" not in key}
    await lone.sync()
    assert pem.startswith(await certificate_of(SHOP))
    assert not records["certificate/blog.test"].pem.startswith(await certificate_of("blog.test"))


async def test_a_taken_port_is_reported_and_taken_over_later(tmp_path, monkeypatch):
    for backoff in ("RETRY_SECONDS", "RETRY_SECONDS_MAX"):  # a port does not wait for it
        monkeypatch.setattr(f"worker.router.router.{backoff}", 600.0)
    async with lone_router(tmp_path) as lone:
        lone.serve("shop", SHOP, [1])
        with socket.create_server(("127.0.0.1", 443)):
            await lone.sync()
            fault = "port 443 is in use by another program"
            assert lone.router.report == RouterReport(fault=fault, is_stopped=True)

        async def is_serving():
            return lone.router.report == RouterReport(is_serving=True)

        await until("the router", is_serving)
        assert await status_of() == 200


async def test_hostile_records_reach_neither_files_nor_socket(lone):
    good = lone.records[f"host/{SHOP}"]
    weak = self_signed("weak.test", rsa.generate_private_key(65537, 1024))
    lone.put(
        replace(good, host=f"x.test 1; clear map hosts.map; add map hosts.map {SHOP}"),
        replace(good, host="y.test", acme_thumbprint="a\nclear map hosts.map"),
        CertificateRecord(host="z.test", pem=self_signed("z.test") + b"\n\nclear map hosts.map\n"),
        CertificateRecord(host="weak.test", pem=weak),
    )
    for _ in ("through the socket", "at a start"):
        await lone.sync()
        assert (await status_of(), await status_of("y.test")) == (200, 404)
        assert lone.records[f"certificate/{SHOP}"].pem.startswith(await certificate_of(SHOP))
        fault = "HAProxy cannot use the certificate of weak.test"
        assert lone.router.report == RouterReport(is_serving=True, fault=fault)
        await lone.stop()
        lone.start()
    await lone.sync()
