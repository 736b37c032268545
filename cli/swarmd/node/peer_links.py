"""Connects nodes for images and volumes: at ``--share-port``, through WireGuard, or through the managers."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final, Never

from aiohttp import web

from cli.swarmd.node.addresses import with_port
from cli.swarmd.node.manager_connection import ManagerConnection
from common.aio.doorbell import Doorbell
from common.cluster_listener import (
    Access,
    Caller,
    ClusterEndpoint,
    ClusterListener,
    closed_when_expired,
    read_json_body,
)
from common.engine_api.http import json_response
from common.errors import ForbiddenError, SwarmdError, SystemFailureError
from common.model.engine_json import parse
from common.pki.files import Tls
from common.pki.identity import PeerIdentity
from common.protocol.byte_stream import BOUNDS, ByteStream
from common.protocol.image_messages import SendBlob
from common.protocol.upgrade import StreamTarget, accept, dial, host_and_port, serve
from common.protocol.volume_messages import SendVolumes
from common.system.clock import Clock
from manager.cluster.forwarding.node_tunnel import PROTOCOL
from manager.cluster.forwarding.volume_relay import VOLUMES
from worker.dataplane.tunnel_sockets import TunnelSockets
from worker.images.sharing.client import PATH
from worker.node import WorkerNode

SENT_MAX: Final = 16
"""Blobs that are sent through the managers at a time; and as many streams of volume moves."""
DIRECT_SECONDS_MAX: Final = 3.0
"""For a connection to the source of a move, before the leader is asked to relay."""
ANY_HOST: Final = "0.0.0.0"  # noqa: S104 - every request needs a certificate of the swarm
MANAGER_MOVED: Final = "/manager-moved"
MANAGERS: Final = "/managers"
BIND_AGAIN_SECONDS: Final = 5.0
log = logging.getLogger("swarmd.node")


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerMoved:
    """The body of ``MANAGER_MOVED``; addresses are ``host:port``."""

    former: tuple[str, ...] = ()
    address: str = ""


class PeerLinks:
    """The listener at ``--share-port``, and the blobs and volumes that managers ask for."""

    def __init__(
        self, worker: WorkerNode, answer: Callable[[str], Awaitable[ByteStream]], clock: Clock
    ) -> None:
        """``answer`` opens the byte stream to the leader for a request with this id."""
        self._worker, self._answer, self._clock = worker, answer, clock
        self._requests: deque[SendBlob | SendVolumes] = deque()
        self._has_requests = asyncio.Event()
        self._counts = Counter[type]()
        self.on_manager_moved: Callable[[Sequence[str], str], None] = lambda _former, _new: None
        """Gets the former addresses of a manager, and its new one."""
        self.known_managers: Callable[[], Sequence[str]] = tuple

    @asynccontextmanager
    async def listening(
        self, host: str, port: int, tls: Tls, cluster_id: str, *, may_be_missing: bool = False
    ) -> AsyncIterator[None]:
        """Other nodes can get blobs and volumes directly within this context, if the port is free; 0 is none."""
        if not port:
            yield
            return
        listener = ClusterListener(
            with_port(host or ANY_HOST, port),
            tls.server,
            cluster_id,
            self._endpoints(),
            may_be_missing=may_be_missing,
        )
        try:
            await listener.__aenter__()
        except SystemFailureError as error:
            log.warning(
                "cannot serve images and volumes directly; other nodes will get them through the managers: %s",
                error,
            )
            yield
            return
        self._worker.description.show_image_port(port)
        try:
            yield
        finally:
            self._worker.description.show_image_port(0)
            await listener.__aexit__(None, None, None)

    async def serve_tunnel(self, tls: Tls, cluster_id: str) -> Never:
        """Serves the same endpoints at this node's mesh address, whenever it has one."""
        tunnel, changed = self._worker.tunnel, Doorbell(self._clock)
        tunnel.on_binding = changed.ring
        while True:
            if tunnel.binding is None:
                await changed.wait()
                continue
            try:
                async with ClusterListener(
                    tunnel.binding[0], tls.server, cluster_id, self._endpoints(), bind=tunnel.bind
                ):
                    await changed.wait()
            except SystemFailureError as error:
                log.warning("cannot serve images and volumes through WireGuard yet: %s", error)
                await changed.wait(BIND_AGAIN_SECONDS)

    def _endpoints(self) -> list[ClusterEndpoint]:
        async def handler(request: web.Request, caller: Caller) -> web.StreamResponse:
            return await self._worker.images.blob_server.answer(request, caller.identity.node_id)

        blobs = [
            ClusterEndpoint(method=method, path=PATH, access=Access.NODE, handler=handler)
            for method in ("GET", "HEAD")
        ]
        return [
            *blobs,
            ClusterEndpoint(
                method="GET", path=MANAGERS, access=Access.NODE, handler=self._managers
            ),
            ClusterEndpoint(method="POST", path=VOLUMES, access=Access.NODE, handler=self._volumes),
            ClusterEndpoint(
                method="POST", path=MANAGER_MOVED, access=Access.MANAGER, handler=self._moved
            ),
        ]

    async def _managers(self, _request: web.Request, _caller: Caller) -> web.StreamResponse:
        return web.Response(text=" ".join(self.known_managers()))

    async def _moved(self, request: web.Request, _caller: Caller) -> web.StreamResponse:
        moved = parse(ManagerMoved, await read_json_body(request), "the request")
        host_and_port(moved.address)
        self.on_manager_moved(moved.former, moved.address)
        return json_response({})

    async def _volumes(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        stream = accept(request, PROTOCOL, BOUNDS)
        async with closed_when_expired(stream.close, caller, self._clock):
            await self._worker.volume_sync.serve_node(ByteStream(stream), caller.identity.node_id)
        return await serve(stream)

    def on_request(self, message: SendBlob | SendVolumes) -> None:
        """Queues a request of a manager. Beyond ``SENT_MAX`` of its kind it is dropped, and times out there."""
        kind = type(message)
        if self._counts[kind] >= SENT_MAX:
            log.warning("dropped a %s request: %d are already in progress", kind.__name__, SENT_MAX)
            return
        self._counts[kind] += 1
        self._requests.append(message)
        self._has_requests.set()

    async def run(self) -> Never:
        """Sends what managers ask for, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                await self._has_requests.wait()
                self._has_requests.clear()
                while self._requests:
                    group.create_task(self._send(self._requests.popleft()))
        raise AssertionError("it runs until it is cancelled")

    async def _send(self, wanted: SendBlob | SendVolumes) -> None:
        try:
            stream = await self._answer(wanted.request_id)
            if isinstance(wanted, SendBlob):
                await self._worker.images.blob_server.send(stream, wanted.digest, wanted.offset)
            else:
                await self._worker.volume_sync.serve_relayed(stream, wanted.move_id)
        except (SwarmdError, OSError) as error:
            log.info("cannot send a blob or volume through a manager: %s", error)
        except Exception:  # one request must not end the agent
            log.exception("failed to send a blob or volume through a manager")
        finally:
            self._counts[type(wanted)] -= 1


class SourceDialer:
    """Implements ``worker.volumes.peers.dialing.SourceLinks``."""

    def __init__(
        self,
        tls: Tls,
        cluster_id: str,
        relay: Callable[[str], Awaitable[ByteStream]],
        tunnel: TunnelSockets,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._tls, self._cluster_id, self._relay = tls, cluster_id, relay
        self._tunnel, self._clock, self._rng = tunnel, clock, rng

    async def direct(self, node_id: str, address: str) -> ByteStream:
        """A stream to the node at ``host:port`` or through WireGuard. Its certificate is verified."""
        addresses = self._tunnel.best_address(node_id, address), self._tunnel.address(node_id)
        connection = ManagerConnection(partial(self._dial, node_id), self._clock, self._rng)
        return await connection.connect_in_order(dict.fromkeys(filter(None, addresses)))

    async def _dial(self, node_id: str, address: str, _headers: Mapping[str, str]) -> ByteStream:
        def check(peer: PeerIdentity | None) -> None:
            if peer is None or (peer.node_id, peer.cluster_id) != (node_id, self._cluster_id):
                raise ForbiddenError(f"{address} is not node {node_id} of this swarm")

        target = StreamTarget(
            address=address,
            path=VOLUMES,
            protocol=PROTOCOL,
            server_name=node_id,
            seconds_max=DIRECT_SECONDS_MAX,
        )
        return ByteStream(
            await dial(target, self._tls.client(), BOUNDS, check, self._tunnel.new_socket)
        )

    async def relayed(self, move_id: str) -> ByteStream:
        """A stream through the leader."""
        return await self._relay(move_id)
