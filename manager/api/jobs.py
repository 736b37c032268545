"""The runs of jobs, and the query of dependencies that a stack deploy makes."""

from typing import Any, Final

from aiohttp import web

from common.engine_api.http import integer, json_response, read_json
from common.errors import InvalidInputError, value_errors
from common.services import depends_on
from common.services.jobs import last_run
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.render.jobs import render_run
from manager.api.version_check import update_in_sequence
from manager.orchestrator import runs
from manager.orchestrator.dependencies import unmet
from manager.store.changes import Change, Update

QUERIES_MAX: Final = 10_000
"""Services in one query of dependencies."""


class Jobs:
    """The handlers of runs and dependencies."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock

    async def runs(self, request: web.Request) -> web.Response:
        """``GET /swarmd/services/{id}/runs``."""
        service = state_of(self._node, request).find_service(request.match_info["id"])
        if service.job_status is None:
            raise InvalidInputError(f"service {service.spec.name} is not a job")
        return json_response([render_run(run) for run in service.job_status.runs])

    async def trigger(self, request: web.Request) -> web.Response:
        """``POST /swarmd/services/{id}/trigger``."""
        store = ClientStore(self._node, request)
        given = request.query.get("after")
        after_run = None if given is None else -1 if given == "-1" else integer(request, "after")
        answer: dict[str, Any] = {}

        def decide() -> list[Change]:
            before = store.state.find_service(request.match_info["id"])
            after = runs.triggered(before, self._clock.now(), after_run=after_run)
            answer["SwarmdRun"] = run.number if (run := last_run(after)) else None
            return [] if after is before else [Update(object=after)]

        await store.up_to_date()
        await update_in_sequence(store, decide)
        return json_response(answer)

    async def dependencies(self, request: web.Request) -> web.Response:
        """``POST /swarmd/dependencies``: what services with these labels would wait for."""
        store, body = ClientStore(self._node, request), await read_json(request)
        body = {} if body is None else body
        is_valid = isinstance(body, dict) and all(isinstance(one, str) for one in body.values())
        if not is_valid or len(body) > QUERIES_MAX:
            raise InvalidInputError(
                f"expected an object with up to {QUERIES_MAX} values of {depends_on.LABEL}"
            )
        with value_errors(depends_on.LABEL):
            found = {
                name: depends_on.dependencies({depends_on.LABEL: text})
                for name, text in body.items()
            }
        await store.up_to_date()  # the deploy may have written through another manager
        return json_response(
            {name: unmet(each, store.state, is_deploy=True) for name, each in found.items()}
        )
