"""``/swarmd/operations``: the status of an operation, with long polling."""

import asyncio
import hashlib
import json
import math
from collections import Counter
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Final

from aiohttp import web

from common.access.caller import needs_admin
from common.access.permissions import caller_of, redacted_json
from common.engine_api.http import flag, json_response
from common.engine_api.streaming import is_connected
from common.error_codes import ErrorCode
from common.errors import InvalidInputError, NotFoundError
from common.operation import DRILL, OperationState, Status, refresh_seconds, to_json
from common.routes.labels import plain_routes
from common.system.clock import Clock
from manager.api.client_store import state_of
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of, takes_stale
from manager.status.progress.hosts import with_host_warnings
from manager.status.progress.kind import OperationKind, Query, kind_named
from manager.store.confirmation import MissingImage, Unconfirmed
from manager.store.decision import soonest
from manager.store.watch import Watch, WatchLaggedError

if TYPE_CHECKING:
    from manager.api.drills import SharedDrill

WAIT_SECONDS_MAX: Final = 30.0
WAITERS_MAX: Final = 1000
WAITERS_PER_CREDENTIAL_MAX: Final = 100
"""Beyond these limits a request is answered without waiting."""
CONFIRM_SECONDS: Final = 1.0
"""How long the nodes may take to confirm a deployment before the status names them."""
IMAGE_SECONDS: Final = 0.5
"""Between checks for an image that is being fetched: no commit announces it."""
ROUTE_SECONDS: Final = 0.1
"""Between checks for routes that are not served yet."""
PAUSE_FACTOR: Final = 10
"""A computation is followed by a pause of this many times its duration, for each waiting request."""
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.01, 2.0


class Operations:
    """The handler of all kinds of operation."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._waiters: Counter[str] = Counter()

    async def get(self, request: web.Request) -> web.StreamResponse:
        """``GET /swarmd/operations/{kind}/{id}``: waits up to ``wait`` seconds while the tag equals ``after``."""
        kind, now = _kind_of(request), self._clock.now()
        query = Query(request.match_info["id"], _seconds(request, "since") or now, request.query)
        seconds = min(_seconds(request, "wait"), WAIT_SECONDS_MAX)
        if drills := kind.can_drill and flag(request, DRILL):
            if manager_of(self._node).images() is None:
                return await self._drill.ask_leader(request)
            # A wait would hold a tunnel, and a time from a faster clock would outdate every drill.
            seconds, query = 0.0, replace(query, since=min(query.since, now))
        with self._waiter(caller_of(request).credential_id) as may_wait:
            status = await self._next(request, kind, query, seconds * may_wait)
        if drills and status.state is OperationState.SUCCEEDED:
            status = await self._drill.judge(state_of(self._node, request), query, status)
        return json_response(to_json(status) | {"Tag": _tag(request, status), "Since": query.since})

    @cached_property
    def _drill(self) -> "SharedDrill":
        from manager.api.drills import SharedDrill  # noqa: PLC0415 - only for `stack protect`

        return SharedDrill(self._node, self._clock)

    async def _next(
        self, request: web.Request, kind: OperationKind, query: Query, seconds: float
    ) -> Status:
        clock, store = self._clock, manager_of(self._node).store
        deadline, is_current = clock.monotonic() + seconds, True
        async with store.watch(*kind.reads) as watch:
            while True:
                started = clock.monotonic()
                status = kind.status(state_of(self._node, request), query, clock.now())
                ended = clock.monotonic()
                if status.state is not OperationState.RUNNING and not is_current:
                    # A manager that was cut off meanwhile would see deadlines expire in its outdated state.
                    await store.up_to_date()
                    is_current = True
                    continue
                status = await self._confirmed(request, kind, query, status)
                status = await self._with_routes(request, kind, query, status)
                status = self._with_hosts(request, kind, query, status)
                is_news = status.has_ended or _tag(request, status) != request.query.get("after")
                if is_news or clock.monotonic() >= deadline or not is_connected(request):
                    return status
                left = deadline - clock.monotonic()
                if status.look_again_at is not None:
                    left = min(left, status.look_again_at - clock.now())
                pause = PAUSE_FACTOR * (ended - started) * self._waiters.total()
                pause = max(pause, refresh_seconds(clock.now() - query.since))
                pause = max(PAUSE_SECONDS_MIN, min(pause, PAUSE_SECONDS_MAX, left))
                await clock.sleep(pause)
                await _first(clock.sleep(left - pause), self._until_affected(watch, kind, query))
                is_current = takes_stale(request)

    def _with_hosts(
        self, request: web.Request, kind: OperationKind, query: Query, status: Status
    ) -> Status:
        """Adds the nodes' own reports to a deploy."""
        if kind.routed is None:
            return status
        visible, nodes = state_of(self._node, request), manager_of(self._node).store.state.nodes
        deployed = kind.routed(visible, query) if status.state is OperationState.SUCCEEDED else ()
        services = filter(None, map(visible.services.get, deployed))
        return with_host_warnings(
            status, nodes.values(), services, is_confined=caller_of(request).is_confined
        )

    async def _with_routes(
        self, request: web.Request, kind: OperationKind, query: Query, status: Status
    ) -> Status:
        """Holds back the success of a deploy until its routes are served."""
        manager, visible = manager_of(self._node), state_of(self._node, request)
        routed = kind.routed if status.state is OperationState.SUCCEEDED else None
        found = map(visible.services.get, routed(visible, query) if routed else ())
        services = [one for one in found if one is not None and plain_routes(one.spec.labels)]
        if not services:
            return status
        from manager.status.progress.routes import judge_routes  # noqa: PLC0415 - only with routes

        now, state = self._clock.now(), manager.store.state
        routes = judge_routes(
            state, services, lambda one: one.id in visible.services, query.since, now
        )
        if routes.failure:
            return status._replace(state=OperationState.FAILED, reason=routes.failure)
        waiting = status._replace(
            state=OperationState.RUNNING, reason="", look_again_at=now + ROUTE_SECONDS
        )
        if routes.waits_for:
            return waiting._replace(waits_for=(*status.waits_for, routes.waits_for))
        silent = await manager.confirmations.unconfirmed(
            [one.id for one in services], routes.version, seconds=CONFIRM_SECONDS
        )
        if silent and silent.is_overdue:
            reason = f"{silent.text} ({silent.hint})"
            return status._replace(state=OperationState.FAILED, reason=reason)
        if silent:
            return _waiting_for(silent, waiting)
        return status._replace(warnings=(*status.warnings, *routes.warnings))

    async def _confirmed(
        self, request: web.Request, kind: OperationKind, query: Query, status: Status
    ) -> Status:
        """Holds back a success until the nodes have confirmed it, and names the nodes that are silent."""
        deployed = kind.deployed and kind.deployed(state_of(self._node, request), query, status)
        if not deployed or (takes_stale(request) and not deployed.is_due):
            return status
        silent = await manager_of(self._node).confirmations.unconfirmed(
            deployed.service_ids,
            deployed.version,
            seconds=CONFIRM_SECONDS,
            asks=deployed.is_due,
            age_seconds=self._clock.now() - query.since,
        )
        now = self._clock.now()
        if deployed.needs_images and silent.image is not None:
            if deployed.is_due and silent.image.error:
                return status._replace(state=OperationState.FAILED, reason=silent.image.reason)
            if deployed.is_due or not silent:
                return _fetching(silent.image, status, now)
        return (
            self._with_silent(request, kind, query, status, silent)
            if deployed.is_due
            else _with_late(silent, status, now)
        )

    def _with_silent(
        self,
        request: web.Request,
        kind: OperationKind,
        query: Query,
        status: Status,
        silent: Unconfirmed,
    ) -> Status:
        now = self._clock.now()
        again = kind.status(state_of(self._node, request), query, now)  # with the nodes' reports
        if not silent or again.state is not status.state:
            return again
        if silent.is_overdue:
            reason = f"{silent.text} ({silent.hint})"
            return again._replace(state=OperationState.FAILED, reason=reason)
        return _waiting_for(silent, again._replace(look_again_at=now))

    async def _until_affected(self, watch: Watch, kind: OperationKind, query: Query) -> None:
        store = manager_of(self._node).store
        with suppress(WatchLaggedError):
            while True:
                changes = [one for commit in await watch.take() for one in commit.changed]
                read = (one for one in changes if isinstance(one.new or one.old, kind.reads))
                if any(kind.is_affected(store.state, query, one) for one in read):
                    return

    @contextmanager
    def _waiter(self, credential_id: str) -> Iterator[bool]:
        """Counts the request; yields whether it may wait."""
        own_max = WAITERS_PER_CREDENTIAL_MAX if credential_id else WAITERS_MAX
        may_wait = self._waiters[credential_id] < own_max and self._waiters.total() < WAITERS_MAX
        self._waiters[credential_id] += 1
        try:
            yield may_wait
        finally:
            self._waiters -= Counter([credential_id])


async def _first(*waits: Coroutine[None, None, None]) -> None:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(one) for one in waits]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()


def _fetching(image: MissingImage, status: Status, now: float) -> Status:
    return status._replace(
        state=OperationState.RUNNING,
        reason="",
        notes=(*status.notes, f"Fetching the image of service {image.service}."),
        look_again_at=soonest(status.look_again_at, now + IMAGE_SECONDS),
    )


def _with_late(silent: Unconfirmed, status: Status, now: float) -> Status:
    """No commit announces that a node is late."""
    status = status._replace(look_again_at=soonest(status.look_again_at, now + CONFIRM_SECONDS))
    return _waiting_for(silent, status) if silent else status


def _waiting_for(silent: Unconfirmed, status: Status) -> Status:
    return status._replace(
        state=OperationState.RUNNING,
        reason="",
        waits_for=(*status.waits_for, *(f"node {name}" for name in silent.names)),
        warnings=(*status.warnings, silent.text),
    )


def _kind_of(request: web.Request) -> OperationKind:
    name, caller = request.match_info["kind"], caller_of(request)
    kind = kind_named(name)
    if kind is None:
        raise NotFoundError(
            f"unknown kind of operation: {name[:100]}", code=ErrorCode.UNKNOWN_ENDPOINT
        )
    if caller.is_confined and not kind.allows_deploy_role:
        raise needs_admin(caller, f"the status of a {name}")
    return kind


def _seconds(request: web.Request, name: str) -> float:
    text = request.query.get(name) or "0"
    with suppress(ValueError):
        if 0 <= float(text) < math.inf:
            return float(text)
    raise InvalidInputError(
        f"invalid value {text[:100]!r} for parameter {name}", hint="use a number of seconds"
    )


def _tag(request: web.Request, status: Status) -> str:
    """The same on every manager, so that a client can continue with another one."""
    if flag(request, "brief"):  # mere progress is no news
        status = status._replace(rows=tuple(row for row in status.rows if row.error))
    # A hash of the whole error would let the client test guesses of a redacted password.
    shown = redacted_json(request, json.dumps(to_json(status)).encode())
    return hashlib.blake2s(shown, digest_size=8).hexdigest()
