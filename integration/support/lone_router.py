"""One router with the real HAProxy, without a swarm: the test writes its records, and its tasks are local servers."""

import asyncio
import contextlib
import datetime
import itertools
import os
import select
import signal
import ssl
import subprocess
import time
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from common.model.endpoint import PortConfig
from common.protocol.network_records import (
    CertificateRecord,
    EndpointRecord,
    HostRecord,
    RouterRecord,
    ServedRoute,
    changed_keys,
    record_key,
)
from common.routes.labels import routes_of
from common.routes.passwords import digest_of
from common.system.clock import SystemClock
from common.system.descriptors import closing_fd
from common.system.pidfd import pidfd_open
from worker.kernel.namespaces import (
    create_network_namespace,
    in_network_namespace_at,
    remove_network_namespace,
)
from worker.network.sysctls import lengthen_datagram_queues
from worker.router.pool import GRPC
from worker.router.program import find_program, version_in
from worker.router.router import Router
from worker.router.rules.queue import QUEUE
from worker.router.stats import read_columns

PORT = 8000
USER = b"ann:s3cret: x"


def self_signed(host: str, key=None) -> bytes:
    key = key or ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, host[:60])])
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), now - day, now + day
    ).add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    pem = serialization.Encoding.PEM
    return builder.sign(key, hashes.SHA256()).public_bytes(pem) + key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def haproxy_version() -> tuple[int, int]:
    return version_in(subprocess.check_output([find_program(), "-v"], text=True))


async def until(what: str, is_met) -> None:
    end = time.monotonic() + 60
    while not await is_met():
        assert time.monotonic() < end, f"timed out waiting for {what}"
        await asyncio.sleep(0.02)


class LoneRouter:
    """Task ``n`` is 10.0.0.n on the ingress network, so the router reaches it at 250.0.0.n."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.records = {}
        self._applied = {}
        self._group = None
        self.release = asyncio.Event()
        """Ends the requests for /slow."""
        self.slow = asyncio.Event()
        self.put(RouterRecord())
        self.start()

    def start(self) -> None:
        self.router, self._applied = Router(self.directory, SystemClock(), lambda: None), {}
        self.router.log.directory = self.directory.with_name("log")
        self._running = asyncio.gather(
            self.router.run(), self.router.streams.run(), self.router.account.run()
        )

    async def stop(self) -> None:
        """As when swarmd ends."""
        self._running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._running

    async def end(self) -> None:
        """Waits for the workers to exit, or their peers would be left unclosed, and fail a later test."""
        with contextlib.ExitStack() as stack:
            workers = []
            for worker in self.router._workers._living():
                with contextlib.suppress(ProcessLookupError):
                    workers.append(stack.enter_context(closing_fd(pidfd_open(worker.pid))))

            async def have_exited():
                return select.select(workers, [], [], 0)[0] == workers

            await self.router.clear()
            await self.stop()
            await until("the end of HAProxy", have_exited)

    def put(self, *records) -> None:
        self.records = self.records | {record_key(one): one for one in records}

    def serve(
        self,
        service: str,
        routes: str,
        tasks=(),
        *,
        canaries=None,
        sleep=None,
        expects_task=False,
        **options: str,
    ) -> None:
        """Replaces the routes and the tasks of a service. ``options`` are the endings of labels."""
        labels = {f"swarmd.route.{key.replace('_', '-')}": text for key, text in options.items()}
        listed = ",".join(f"{name}:{PORT}" for name in routes.split())
        parsed = routes_of({"swarmd.route": listed, **labels})
        served = [
            ServedRoute(
                route=one,
                service_id=service,
                salt="salt" * bool(one.secret),
                users=(digest_of(USER, "salt"),) * bool(one.secret),
                canaries=canaries,
                sleep=sleep,
                expects_task=expects_task,
            )
            for one in parsed
        ]
        kept = {}
        for key, record in self.records.items():
            if isinstance(record, HostRecord):
                served += [one for one in record.routes if one.service_id != service]
            elif getattr(record, "service_id", "") != service:
                kept[key] = record
        self.records = kept
        served.sort(key=lambda one: one.route.name)
        for host, own in itertools.groupby(served, lambda one: one.route.host):
            self.put(HostRecord(host=host, routes=tuple(own)))
            if f"certificate/{host}" not in self.records:
                self.put(CertificateRecord(host=host, pem=self_signed(host)))
        ports = tuple(PortConfig(name=one.name, target_port=one.port) for one in parsed)
        for number in tasks:
            self.put(
                EndpointRecord(
                    task_id=f"t{number}",
                    network_id="ingress",
                    node_id="n1",
                    service_id=service,
                    addresses=(f"10.0.0.{number}/24",),
                    is_serving=True,
                    ports=ports,
                )
            )

    async def sync(self) -> None:
        changed, self._applied = changed_keys(self._applied, self.records), self.records
        await self.router.sync("n1", self.records, changed)

    async def until_queued(self, count: int = 1) -> None:
        """For at least that many in the current worker, or for none. A released one counts until it ends."""

        async def is_queued():
            answer = await self.router._workers.api.run(
                f"show stat {QUEUE}{twin} 2 -1" for twin in ("", GRPC)
            )
            found = sum(values[0] for *_, values in read_columns(answer, ("scur",)))
            return found >= count if count else not found

        await until(f"{count} queued requests", is_queued)

    def pid(self) -> int:
        return int(max(self.directory.glob("*.pid"), key=lambda it: int(it.stem)).read_text())

    async def freeze(self) -> None:
        """Stops the current worker. Its other threads still run for a moment after the signal."""
        pid = self.pid()

        async def is_stopped():
            return all(
                ") T " in one.read_text() for one in Path(f"/proc/{pid}/task").glob("*/stat")
            )

        os.kill(pid, signal.SIGSTOP)
        await until("the stop", is_stopped)

    async def answer(self, request: web.Request) -> web.StreamResponse:
        task = int(request.transport.get_extra_info("sockname")[0].rpartition(".")[2])
        if request.path == "/socket":
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            async for message in socket:
                await socket.send_str(message.data)
            return socket
        if request.path == "/events":
            stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
            await stream.prepare(request)
            await stream.write(b"data: first\n\n")
            await self.release.wait()
            return stream
        if request.path == "/fail":
            return web.Response(status=500)
        if request.path == "/slow":
            self.slow.set()
            await self.release.wait()
        size = sum([len(piece) async for piece in request.content.iter_any()])
        headers = [[name.lower(), value] for name, value in request.headers.items()]
        return web.json_response(
            {"task": task, "path": request.raw_path, "headers": headers, "size": size}
        )


async def send(
    name: str, path: str = "/", *, secure=True, source="127.0.0.1", headers=(), method="GET"
) -> tuple[int, dict[str, str], str]:
    """One request on a new connection, exactly as written."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    reader, writer = await asyncio.open_connection(
        "::1" if ":" in source else "127.0.0.1",
        443 if secure else 80,
        ssl=context if secure else None,
        local_addr=(source, 0),
    )
    lines = [f"{method} {path} HTTP/1.1", f"Host: {name}", "Connection: close", *headers]
    writer.write(("\r\n".join(lines) + "\r\n\r\n").encode())
    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
    writer.close()
    status, *fields = head.split("\r\n")
    found = {key.lower(): value for key, _, value in (one.partition(": ") for one in fields)}
    return int(status.split()[1]), found, body


def session(name: str) -> aiohttp.ClientSession:
    """Keeps one connection open."""
    connector = aiohttp.TCPConnector(ssl=False, limit=1)
    return aiohttp.ClientSession("https://127.0.0.1", connector=connector, headers={"Host": name})


@contextlib.asynccontextmanager
async def lone_router(place: Path) -> AsyncIterator[LoneRouter]:
    """The calling thread is in a network namespace of its own meanwhile. Only tasks below 128 answer."""
    create_network_namespace(place / "net")
    try:
        with in_network_namespace_at(place / "net"):
            batch = "link set lo up\nroute add local 250.0.0.0/24 dev lo\n"
            subprocess.run(["ip", "-batch", "-"], input=batch, text=True, check=True)  # noqa: ASYNC221
            lengthen_datagram_queues(place / "sysctls.json")
            lone = LoneRouter(place / "router")
            runner = web.ServerRunner(web.Server(lone.answer), shutdown_timeout=0.1)
            await runner.setup()
            for number in range(1, 128):
                await web.TCPSite(runner, f"250.0.0.{number}", PORT).start()
            try:
                yield lone
            finally:
                lone.release.set()
                await lone.end()
                await runner.cleanup()
    finally:
        remove_network_namespace(place / "net")
