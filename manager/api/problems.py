"""``GET /swarmd/problems``: what is wrong in the swarm, as ``manager.status.problems`` computes it."""

import asyncio
from dataclasses import replace
from typing import Any, Final

from aiohttp import web

from common.engine_api.http import filters, json_response
from common.errors import NoLeaderError
from common.system.clock import Clock
from manager.api.client_store import state_of
from manager.api.interfaces import RunningManager, SwarmNode
from manager.api.manager_access import has_leader, manager_of, takes_stale
from manager.api.render.problems import render_incident, render_problems
from manager.cluster.reasons import swarmctl
from manager.raft.log import LogPausedError
from manager.status.problems.problem import Problem
from manager.status.problems.survey import Survey

STEPS_PER_TURN: Final = 500
"""Nodes, tasks or slots that are checked before other work runs."""


class Problems:
    """The handler of ``/swarmd/problems``."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock

    async def list(self, request: web.Request) -> web.Response:
        """Answers from this manager's state, also without a quorum."""
        manager = manager_of(self._node)
        references = filters(request, "service").get("service")
        is_stale = takes_stale(request)
        error = None if is_stale else await _catch_up(manager)
        has_quorum = has_leader(manager.managers()) if is_stale else error is None
        state = state_of(self._node, request)
        only = {service.id: service for service in map(state.find_service, sorted(references))}
        survey = Survey(state, manager.managers(), self._clock.now(), has_quorum=has_quorum)
        for count, _ in enumerate(survey.steps([*only.values()] if only else None), 1):
            if count % STEPS_PER_TURN == 0:
                await asyncio.sleep(0)
        problems = (_explained(problem, error) for problem in survey.problems())
        answer = {
            "Problems": render_problems(problems, survey.incidents),
            "Notes": render_problems(survey.notes, survey.incidents),
            "Summary": _summary(survey),
        }
        if survey.incidents:
            answer["Incidents"] = [*map(render_incident, survey.incidents)]
        if survey.survival:
            answer["Survival"] = [survey.survival[name] for name in sorted(survey.survival)]
        return json_response(answer)


async def _catch_up(manager: RunningManager) -> NoLeaderError | None:
    """Brings the state up to date; returns the error if no leader has confirmed it."""
    try:
        await manager.store.up_to_date()
    except NoLeaderError as error:
        return error
    return None


def _explained(problem: Problem, error: NoLeaderError | None) -> Problem:
    """Names a full disk that has cost this manager its leader: the stored state cannot record that any more."""
    if problem.kind != "no-quorum" or not isinstance(error, LogPausedError):
        return problem
    reasons = (
        error.message,
        "this manager cannot accept changes, and this list may be out of date",
    )
    return replace(problem, reasons=reasons, command=swarmctl("system df"))


def _summary(survey: Survey) -> dict[str, Any]:
    kinds: dict[str, dict[str, int]] = {}
    for (object_type, kind), count in sorted(survey.counts.items()):
        kinds.setdefault(object_type.value, {})[kind] = count
    return {
        "Nodes": survey.nodes,
        "Services": survey.services,
        "RunningTasks": survey.running_tasks,
        "Problems": survey.counts.total(),
        "Kinds": kinds,
    }
