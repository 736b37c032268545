"""Runs the drills of ``GET /swarmd/drill``, of the operation ``protection``, and of the list of protections."""

import asyncio
import math
from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import Any, Final

from aiohttp import web

from common.engine_api.http import json_response
from common.errors import NoLeaderError, UnavailableError
from common.model.node import Node, node_name
from common.operation import Status
from common.system.clock import Clock
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.api.node_proxy import proxied
from manager.services.stacks.history import services_of
from manager.status.problems.drill.drill import Drill
from manager.status.problems.drill.forecast import forecast, survival_by
from manager.status.problems.drill.report import NodeResult, ServiceResult
from manager.status.problems.drill.survival import survival
from manager.status.problems.drill.survival_text import render_survival
from manager.status.problems.problem import natural
from manager.status.progress.kind import Query
from manager.status.progress.protections import with_drill
from manager.store.filtered import unfiltered
from manager.store.state import State

TURN_SECONDS: Final = 0.005
"""How long a drill runs before the event loop's other tasks."""
DRILLS_MAX: Final = 4
"""Requests at once. One of them runs, and the others wait."""
SHARED_TURNS_MAX: Final = 100
"""For one request. A large swarm's drill takes longer than a client waits for a status."""
SHARED_SECONDS: Final = 5.0
"""How long the result of a shared drill is reused."""
SHARED_PAUSE_SECONDS: Final = 1.0
"""The shortest pause between shared drills, whatever clients ask for."""
SHARED_IDLE_SECONDS: Final = 30.0
"""An unfinished drill that no request advances for so long is dropped, with its copy of the state."""
LIST_SECONDS_MAX: Final = 2.0
"""How long a list of protections waits for a drill. The next request continues it."""


class Drills:
    """The handler of ``/swarmd/drill``."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._running, self._requests = asyncio.Lock(), asyncio.Semaphore(DRILLS_MAX)

    async def get(self, request: web.Request) -> web.StreamResponse:
        """Drills one node, or all."""
        if manager_of(self._node).images() is None:
            return await _ask_leader(self._node, request)
        async with _if_free(self._requests), self._running:
            state, reference = manager_of(self._node).store.state, request.query.get("node")
            nodes = state.nodes.values() if reference is None else [state.find_node(reference)]
            steps, results = _start(self._node, nodes, self._clock.now())
            while await _take_turn(steps, self._clock):
                if request.transport is None:
                    raise UnavailableError("the client of the drill has disconnected")
            answers = []
            for name in sorted(state.protected_stacks.keys()) if reference is None else ():
                if services_of(state, name):
                    found = survival(state, name, results, self._clock.now())
                    answers.append(render_survival(state, found))
                    await asyncio.sleep(0)
            shown = [_node(state, result) for result in results]
            return json_response({"Nodes": shown, "Survival": answers})


class SharedDrill:
    """One drill of all nodes for all clients that wait for a protection. Their requests advance it."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._running, self._tunnels = asyncio.Lock(), asyncio.Semaphore(DRILLS_MAX)
        self._steps: Generator[None, None, None] | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._results: Sequence[NodeResult] = ()
        self._began_at = self._ended_at = -math.inf
        """Of the last complete drill: the first by the wall clock, as ``Query.since``, the second monotonic."""

    async def ask_leader(self, request: web.Request) -> web.StreamResponse:
        """Passes a request on. Credentials must not use up the tunnels to the leader."""
        async with _if_free(self._tunnels):
            return await _ask_leader(self._node, request)

    async def judge(self, view: State, query: Query, status: Status) -> Status:
        """Holds back a success until a recent drill, which began after the client's first request, has passed."""
        if self._steps is None and not self._answers(query) and self._age() >= SHARED_PAUSE_SECONDS:
            self._steps = self._run()
        if (steps := self._steps) is not None and not self._running.locked():
            if self._expiry:
                self._expiry.cancel()
            self._expiry = asyncio.get_running_loop().call_later(SHARED_IDLE_SECONDS, steps.close)
            async with self._running:
                for _ in range(SHARED_TURNS_MAX):
                    if not await _take_turn(steps, self._clock):
                        break
        results = self._results if self._answers(query) else ()
        return with_drill(view, query, status, results, self._began_at, self._clock.now())

    def _age(self) -> float:
        return self._clock.monotonic() - self._ended_at

    def _answers(self, query: Query) -> bool:
        return self._began_at >= query.since and self._age() < SHARED_SECONDS

    def _run(self) -> Generator[None, None, None]:
        try:
            now, state = self._clock.now(), manager_of(self._node).store.state
            steps, results = _start(self._node, state.nodes.values(), now)
            yield from steps
            self._results, self._began_at, self._ended_at = results, now, self._clock.monotonic()
        finally:
            self._steps = None


async def add_survival(
    node: SwarmNode, view: State, rows: Sequence[dict[str, Any]], clock: Clock
) -> None:
    """Gives each row the answer for its ``Stack``, from the drill that ``status`` keeps."""
    state, outcome = unfiltered(view), None

    def drill() -> Iterator[None]:
        nonlocal outcome
        outcome = yield from forecast(state, manager_of(node).managers(), clock.now())

    steps, deadline = drill(), clock.monotonic() + LIST_SECONDS_MAX
    while clock.monotonic() < deadline and await _take_turn(steps, clock):
        pass
    for row in rows:
        found = survival_by(outcome, state, row["Stack"], clock.now())
        row["Survival"] = render_survival(view, found)
        await asyncio.sleep(0)


def _if_free(places: asyncio.Semaphore) -> asyncio.Semaphore:
    if places.locked():
        raise UnavailableError("too many drills are running", hint="try again in a moment")
    return places


async def _ask_leader(node: SwarmNode, request: web.Request) -> web.StreamResponse:
    """Only the leader knows which node has which image."""
    manager = manager_of(node)
    leader = next((key for key, member in manager.managers().items() if member.leader), None)
    if leader is None:
        raise NoLeaderError
    return await proxied(request, await manager.tunnels.open(leader))


def _start(
    own: SwarmNode, nodes: Iterable[Node], now: float
) -> tuple[Iterator[None], Sequence[NodeResult]]:
    """The steps of a drill, and the list that they fill."""
    manager = manager_of(own)
    if (images := manager.images()) is None:
        raise NoLeaderError
    drill = Drill(manager.store.state, manager.managers(), now, images.catalog)
    ids = [node.id for node in sorted(nodes, key=lambda node: natural(node_name(node)))]
    return drill.steps(ids), drill.results


async def _take_turn(steps: Iterator[None], clock: Clock) -> bool:
    """Runs some steps, and then the event loop's other tasks. Returns False at the end."""
    ends = clock.monotonic() + TURN_SECONDS
    for _ in steps:
        if clock.monotonic() >= ends:
            await asyncio.sleep(0)
            return True
    return False


def _node(state: State, result: NodeResult) -> dict[str, Any]:
    return {
        "ID": result.id,
        "Name": result.name,
        "KeepsQuorum": result.keeps_quorum,
        "Notes": list(result.notes),
        "Services": [_service(state, service) for service in result.services],
    }


def _service(state: State, result: ServiceResult) -> dict[str, Any]:
    return {
        "ID": result.id,
        "Name": result.name,
        "Protected": result.is_protected,
        "Fails": result.is_failure,
        "Outcome": result.fate.value,
        "Nodes": list(result.nodes),
        "Seconds": math.ceil(result.seconds),
        "LossSeconds": math.ceil(result.loss_seconds),
        "PauseLossSeconds": math.ceil(result.pause_loss_seconds),
        "CutOffLossSeconds": math.ceil(result.cut_off_loss_seconds),
        "Reason": result.reason.text(state) if result.reason else "",
        "Command": result.reason.command(state) if result.reason else "",
    }
