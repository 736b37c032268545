"""Serves the overview. Clients with the same view of the swarm share one computation."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from aiohttp import web

from common.access.permissions import caller_of, redacted_json
from common.engine_api.http import flag
from common.engine_api.streaming import while_connected
from common.errors import NotInSwarmError
from common.model.engine_json import shown_time
from common.system.clock import Clock
from manager.api.client_store import state_of
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import has_leader, manager_of
from manager.api.overview.snapshot import Summarizer, Tables, difference

POLL_SECONDS: Final = 0.25
HEARTBEAT_SECONDS: Final = 2.0
"""A stream has a line at least this often, so that its client notices a lost manager."""
REFRESH_SECONDS: Final = 5.0
"""Some problems depend on the time, so the overview is also computed when nothing has changed."""
PAUSE_FACTOR: Final = 50
"""The pause after a computation is this many times its duration, up to ``PAUSE_SECONDS_MAX``."""
PAUSE_SECONDS_MAX: Final = 10.0
STEPS_PER_TURN: Final = 500


class _Shared:
    """The overview of one view of the swarm."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._summarizer, self._lock = Summarizer(), asyncio.Lock()
        self._basis: object = None
        self._paused_until = self._expires_at = float("-inf")
        self.clients = 0

    async def tables(self, request: web.Request, *, may_lag: bool) -> Tables:
        """The overview; it is computed again if the state has changed."""
        async with self._lock:
            manager, started = manager_of(self._node), self._clock.monotonic()
            managers = manager.managers()
            basis = manager.store.state.index, dict(managers)
            is_current = basis == self._basis and started < self._expires_at
            if is_current or (may_lag and started < self._paused_until):
                return self._summarizer.tables
            state, now = state_of(self._node, request), self._clock.now()
            steps = self._summarizer.steps(state, managers, now, has_quorum=has_leader(managers))
            busy, turn_started = 0.0, started
            for count, _ in enumerate(steps, 1):
                if count % STEPS_PER_TURN == 0:
                    busy += self._clock.monotonic() - turn_started
                    await asyncio.sleep(0)
                    turn_started = self._clock.monotonic()
            ended = self._clock.monotonic()
            busy += ended - turn_started
            # The first computation renders every record, so it says little about the next one.
            pause = min(PAUSE_FACTOR * busy, PAUSE_SECONDS_MAX) if self._basis else 0.0
            self._basis = basis
            self._paused_until, self._expires_at = ended + pause, ended + REFRESH_SECONDS
            return self._summarizer.tables


class Overview:
    """The handler of ``/swarmd/overview``. Without clients it keeps nothing and does nothing."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._shared: dict[str, _Shared] = {}

    async def get(self, request: web.Request) -> web.StreamResponse:
        """Responds from this manager's state, also without a quorum; with ``follow``, changes follow as JSON lines."""
        follows, caller = flag(request, "follow"), caller_of(request)
        with self._sharing(caller.credential_id if caller.is_confined else "") as shared:
            tables = await shared.tables(request, may_lag=follows)
            client = {"Role": caller.rights.role, "Name": caller.name, "Via": self._node.node_id}
            first = self._line([f'"Client":{json.dumps(client)}', *difference({}, tables)])
            if not follows:
                return web.Response(body=first, content_type="application/json")
            response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
            await response.prepare(request)
            await while_connected(request, self._follow(request, response, shared, tables, first))
            return response

    async def _follow(
        self,
        request: web.Request,
        response: web.StreamResponse,
        shared: _Shared,
        sent: Tables,
        first: bytes,
    ) -> None:
        """Ends when this node stops being a manager."""
        await response.write(redacted_json(request, first))
        sent_at = self._clock.monotonic()
        while True:
            await self._clock.sleep(POLL_SECONDS)
            try:
                tables = await shared.tables(request, may_lag=True)
            except NotInSwarmError:
                return
            members, sent = difference(sent, tables), tables
            if members or self._clock.monotonic() - sent_at >= HEARTBEAT_SECONDS:
                await response.write(redacted_json(request, self._line(members)))
                sent_at = self._clock.monotonic()

    def _line(self, members: list[str]) -> bytes:
        time = f'"Time":{shown_time(self._clock.now()):.3f}'
        return f"{{{','.join([time, *members])}}}\n".encode()

    @contextmanager
    def _sharing(self, view: str) -> Iterator[_Shared]:
        shared = self._shared.setdefault(view, _Shared(self._node, self._clock))
        shared.clients += 1
        try:
            yield shared
        finally:
            shared.clients -= 1
            if not shared.clients:
                del self._shared[view]
