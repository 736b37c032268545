"""Handlers of BuildKit's requests. The first one loads gRPC and protobuf, which take 5 MiB."""

import asyncio
import importlib
from collections.abc import Callable
from typing import TYPE_CHECKING

from aiohttp import web

from common.system.clock import Clock
from worker.build.context.contexts import Contexts
from worker.build.interfaces import Builder

if TYPE_CHECKING:
    from worker.api.buildkit.control import BuildKit
    from worker.api.buildkit.engine_build import EngineBuilds


class BuildKitEndpoints:
    """Passes requests to one ``BuildKit``, which is created on first use."""

    def __init__(
        self,
        builder: Builder,
        contexts: Contexts,
        clock: Clock,
        host_address: Callable[[], str],
    ) -> None:
        self._arguments = (builder, contexts, clock, host_address)
        self._buildkit: BuildKit | None = None

    async def grpc(self, request: web.Request) -> web.StreamResponse:
        """``POST /grpc``."""
        return await (await self._load()).serve(request)

    async def session(self, request: web.Request) -> web.StreamResponse:
        """``POST /session``."""
        return await (await self._load()).sessions.serve(request)

    async def engine_builds(self) -> "EngineBuilds":
        """The handler of ``POST /build?version=2``."""
        return (await self._load()).engine_builds

    async def _load(self) -> "BuildKit":
        if self._buildkit is None:  # in a thread: the import would stall Raft and heartbeats
            await asyncio.to_thread(importlib.import_module, "worker.api.buildkit.control")
        from worker.api.buildkit.control import BuildKit  # noqa: PLC0415 - see the module

        self._buildkit = self._buildkit or BuildKit(*self._arguments)
        return self._buildkit
