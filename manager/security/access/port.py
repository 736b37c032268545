"""The API port of a manager: opens, reconfigures and closes it as the cluster's settings change."""

import asyncio
import logging
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from typing import Final

from aiohttp import web

from common.aio.background import BackgroundTasks
from common.errors import StaleVersionError, SystemFailureError, UnavailableError
from common.model.access import ApiListener
from common.model.cluster import Cluster
from common.pki.api_certificates import api_server_context
from common.protocol.acceptor import AcceptBounds, Acceptor, bound_tcp, start_listening
from common.system.clock import Clock
from manager.cluster.node_ca.roots import issuing_root, trust_of
from manager.security.access.gate import Gate
from manager.store.changes import Update
from manager.store.store import Store
from manager.store.watch import WatchLaggedError

RETRY_SECONDS: Final = 2.0
BOUNDS: Final = AcceptBounds(
    connections_max=1024, handshakes_max=256, handshakes_per_address_max=32, handshake_seconds=5.0
)

log = logging.getLogger("swarmd.api")


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerHost:
    """The manager that serves the port."""

    node_id: str
    listen_host: str
    address: str
    """Its advertised IP address."""


class ApiPort:
    """Serves one application on the port that the cluster's settings name."""

    def __init__(
        self, store: Store, host: ManagerHost, gate: Gate, server: web.Server, clock: Clock
    ) -> None:
        self._store, self._host, self._clock = store, host, clock
        self._gate, self._server = gate, server
        self._listening = AsyncExitStack()
        self._port = 0
        self._context: ssl.SSLContext | None = None
        self._context_inputs: object = None
        self._error = ""

    async def run(self) -> None:
        """Runs until the port is closed in the settings, and this manager has reported that."""
        async with self._listening, self._store.watch(Cluster) as watch:
            while True:
                cluster = self._cluster()
                await self._apply(cluster)
                is_reported = await self._report(
                    ApiListener(settings=cluster.api, error=self._error)
                )
                if is_reported and not cluster.api.port:
                    return
                with suppress(WatchLaggedError, TimeoutError):
                    async with asyncio.timeout(
                        None if is_reported and not self._error else RETRY_SECONDS
                    ):
                        await watch.take()

    def _cluster(self) -> Cluster:
        cluster = self._store.state.cluster()
        assert cluster is not None, "its settings have opened the port"  # noqa: S101
        return cluster

    async def _apply(self, cluster: Cluster) -> None:
        port, error = cluster.api.port, ""
        if port != self._port:
            await self._listening.aclose()
            self._port = 0
        try:
            if port:
                await self._renew_context(cluster)
            if port != self._port:
                await self._listening.enter_async_context(self._serving(port))
                self._port = port
                log.info("the API port is open", extra={"port": port})
        except (OSError, SystemFailureError) as failure:
            error = f"cannot listen on port {port}: {getattr(failure, 'strerror', '') or failure}"
            if error != self._error:
                log.warning("cannot open the API port", extra={"reason": error})
        self._error = error

    async def _renew_context(self, cluster: Cluster) -> None:
        root, trust = issuing_root(cluster.root_ca), trust_of(cluster.root_ca)
        names = (*cluster.api.names, self._host.address)
        if (root, trust, names) != self._context_inputs:
            self._context = await asyncio.to_thread(
                api_server_context, root, trust, names, cluster.id, self._clock.now()
            )
            self._context_inputs = root, trust, names

    def _current_context(self) -> ssl.SSLContext:
        assert self._context is not None, "it is created before the port opens"  # noqa: S101
        return self._context

    @asynccontextmanager
    async def _serving(self, port: int) -> AsyncIterator[None]:
        server, background = self._server, BackgroundTasks()
        acceptor = Acceptor(
            server, lambda: len(server.connections), BOUNDS, log, admit=self._gate.admit
        )
        bound: socket.socket = bound_tcp(f"{self._host.listen_host}:{port}")
        with bound:
            start_listening(bound)
            await background.open()
            try:
                background.spawn(acceptor.run(bound, self._current_context, background))
                yield
            finally:
                await background.close(None)

    async def _report(self, listener: ApiListener) -> bool:
        """Stores this manager's report, and drops those of former managers; False if it has to be tried again."""
        state, node_id = self._store.state, self._host.node_id
        cluster = self._cluster()
        wanted = listener if listener.settings.port else None
        if cluster.api_listeners.get(node_id) == wanted:
            return True
        reports = {
            other: report
            for other, report in {**cluster.api_listeners, node_id: wanted}.items()
            if report is not None and other in state.nodes
        }
        try:
            await self._store.propose([Update(object=replace(cluster, api_listeners=reports))])
        except (StaleVersionError, UnavailableError) as error:
            log.debug("cannot report on the API port yet", extra={"reason": error})
            return False
        return True
