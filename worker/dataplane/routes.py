"""Routes as a part of the data path. The router is loaded with the first route."""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from common.aio.background import BackgroundTasks
from common.model.node import RouterReport
from common.protocol.load_messages import LoadReport, MeasureLoad
from common.protocol.network_records import ROUTER_KEY, ROUTERS, Record
from common.protocol.route_messages import RouteResults
from common.system.clock import Clock

if TYPE_CHECKING:
    from worker.network.attachment import Sandbox
    from worker.router.peers import Subnet
    from worker.router.router import Router


class Routes:
    """Implements ``Part`` and ``SandboxHook``. Exists in and out of a swarm, since HAProxy outlives swarmd."""

    router: "Router | None" = None

    def __init__(
        self, directory: Path, log_directory: Path, clock: Clock, node_id: Callable[[], str]
    ) -> None:
        self._directory, self._clock, self._node_id = directory, clock, node_id
        self._log_directory = log_directory
        self._background = BackgroundTasks()
        self._has_looked = self._is_router = False
        self.on_report: Callable[[], None] = lambda: None
        """Called when ``report`` changes."""
        self.on_queued: Callable[[], None] = lambda: None
        """Called when ``queued_services`` grows."""
        self.on_sampled: Callable[[], None] = lambda: None
        """Called when ``results`` has a new sample."""
        self.bridges: Callable[[], Iterable[Subnet]] = tuple
        """As ``Router.bridges``."""
        self.prepare_host: Callable[[], None] = lambda: None
        """Called before the router opens its sockets."""

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """The context in which HAProxy is restarted if it ends."""
        await self._background.open()
        try:
            yield
        finally:
            await self._background.close(None)

    @property
    def report(self) -> RouterReport:
        """For the node's description."""
        return RouterReport() if self.router is None else self.router.report

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Runs the proxy exactly while the managers make this node a router. Without records it stays as it is."""
        if not records:
            return
        was_router = self._is_router or (not self._has_looked and self._directory.exists())
        self._is_router, self._has_looked = ROUTER_KEY in records, True
        if was_router or self._is_router:
            await self._loaded().sync(self._node_id(), records, changed)

    async def prepare(self, container_id: str, sandbox: "Sandbox") -> None:  # noqa: ARG002 - a hook
        """The proxy learns of a new bridge before the first container on it starts."""
        if self.router is not None:
            await self.router.follow_bridges()

    async def release(self, container_id: str) -> None:
        """Nothing: the proxy forgets a removed bridge with its next change or check."""

    def queued_services(self) -> Collection[str]:
        """As ``Router.queued_services``."""
        return () if self.router is None else self.router.queued_services()

    async def measure(self, wanted: MeasureLoad) -> LoadReport:
        """As ``Router.measure``."""
        return LoadReport() if self.router is None else await self.router.measure(wanted)

    def results(self, watched: Collection[str]) -> RouteResults | None:
        """As ``Results.report``."""
        return None if self.router is None else self.router.results.report(watched)

    async def check(self) -> None:
        """As ``Router.check``. It does not wait, so a proxy that hangs delays no other part."""
        if self.router is not None:
            self.router.check()

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Why routes are not served here, if so."""
        return [(ROUTERS, self.report.fault)] if self.report.fault else []

    async def clear(self) -> None:
        """Ends the proxy, and removes its files: the node is in no swarm."""
        self._is_router = False
        if self._directory.exists():
            await self._loaded().clear()

    def _loaded(self) -> "Router":
        if self.router is None:
            from worker.router.router import Router  # noqa: PLC0415 - only with routes

            self.prepare_host()
            self.router = Router(self._directory, self._clock, lambda: self.on_report())  # noqa: PLW0108 - set later
            self.router.on_queued = lambda: self.on_queued()  # noqa: PLW0108 - likewise
            self.router.on_sampled = lambda: self.on_sampled()  # noqa: PLW0108 - likewise
            self.router.bridges = self.bridges
            self.router.log.directory = self._log_directory
            self._background.spawn(self.router.run())
            self._background.spawn(self.router.account.run())
            self._background.spawn(self.router.streams.run())
        return self.router
