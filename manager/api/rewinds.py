"""``/swarmd/stacks/{name}/restore-points`` and ``/swarmd/stacks/{name}/rewind``."""

import math
import random  # noqa: TID251 - only named as a type
from typing import Any

from aiohttp import web

from common.engine_api.http import flag, integer, json_response, moment_of
from common.errors import InvalidInputError, NotFoundError
from common.features import REWINDS
from common.ids import id_source
from common.model.engine_json import rfc3339_seconds
from common.model.stack import Release, check_stack_name
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.rollouts import require_feature
from manager.api.stacks import check_id, is_started, release_json, write
from manager.cluster.clock.display import shown_date_seconds
from manager.data.rewinds import points, requests
from manager.data.rewinds.points import Instant, Selector
from manager.data.standbys.archives import missing_points
from manager.data.standbys.warnings import dropped_points
from manager.services.stacks import releases
from manager.services.stacks.history import services_of
from manager.services.stacks.rewound import why_not_restorable
from manager.store.changes import Change
from manager.store.state import State

Json = dict[str, Any]


def calendar_time(state: State, text: str, now: float) -> float:
    """The parameter ``at``. A duration counts from the swarm's time, since the client's clock may be wrong.

    Raises:
        InvalidInputError: it is no time in the past.
    """
    today = state.time.to_calendar(now)
    if not 0 < (at := moment_of(text, now=today)) <= today + 1:
        raise InvalidInputError(
            "the requested time is not in the past",
            hint=f"the swarm's time is {rfc3339_seconds(today)}",
        )
    return at


class Rewinds:
    """The handlers."""

    def __init__(self, node: SwarmNode, clock: Clock, rng: random.Random) -> None:
        self._node, self._clock, self._new_id = node, clock, id_source(rng)

    async def list_points(self, request: web.Request) -> web.Response:
        """``GET /swarmd/stacks/{name}/restore-points``: those that can be restored, oldest first."""
        state, name = state_of(self._node, request), request.match_info["name"]
        _check_stack(state, name)
        unavailable = points.why_unavailable(state, name)
        found = [] if unavailable else points.instants(state, name)
        periods = {instant.period.id: instant.period for instant in found if instant.period}
        reasons = {key: why_not_restorable(state, period) for key, period in periods.items()}
        notes = [unavailable, *(missing.text for missing in missing_points(state, name))] + [
            f"some restore points are left out until a deploy brings back what they need: {why}"
            for why in reasons.values()
            if why
        ]
        notes += (
            dropped_points(state, item, self._clock.now())
            for item in state.standbys_by_stack.of(name)
        )
        usable = (item for item in found if item.period and not reasons[item.period.id])
        return json_response(
            {
                "Points": [self._rendered(state, instant) for instant in usable],
                "Size": sum(item.target.points_bytes for item in state.standbys_by_stack.of(name)),
                "Warnings": list(dict.fromkeys(filter(None, notes))),
            }
        )

    async def rewind(self, request: web.Request) -> web.Response:
        """``POST /swarmd/stacks/{name}/rewind``. With the parameter ``id`` it can be repeated."""
        store, name = ClientStore(self._node, request), request.match_info["name"]
        _check_stack(store.state, name)
        draft = Release(id=request.query.get("id") or self._new_id(), stack=name, number=0)
        check_id(draft.id, "release")
        selector, preview = self._selector(store.state, request), Json()
        is_dry_run = flag(request, "dry-run")

        def decide(state: State) -> list[Change]:
            if is_started(state, draft):
                return []
            releases.refuse_during_rewind(state, name)
            instant = points.chosen(state, name, selector)
            release = requests.drafted(state, draft, instant, is_undo=selector.is_undo)
            if is_dry_run and release.rewind and instant.period:
                changes, left = requests.preview(state, release, release.rewind, instant.period)
                preview.update(self._rendered(state, instant), Changes=changes, NotCovered=left)
            return releases.started(state, release, self._clock.now(), self._new_id)

        if is_dry_run:
            await store.admitted(store.unfiltered(decide, "the rewind"))
            return json_response(preview)
        await write(store, decide, "the rewind")
        return json_response(release_json(store.state, draft.id, self._clock.now()), status=201)

    def _selector(self, state: State, request: web.Request) -> Selector:
        at = request.query.get("at", "")
        selector = Selector(
            at=calendar_time(state, at, self._clock.now()) if at else 0.0,
            before_release=integer(request, "before-release", default=0),
            is_undo=flag(request, "undo"),
        )
        key = request.query.get("point", "")
        if sum(map(bool, selector)) not in ((0, 1) if key else (1,)):
            raise InvalidInputError("a rewind needs one of at, before-release, undo and point")
        return selector._replace(key=key)

    def _rendered(self, state: State, instant: Instant) -> Json:
        today = state.time.to_calendar(self._clock.now())

        def age(moment: float) -> int:
            return max(0, math.ceil(today - state.time.to_calendar(moment)))

        return {
            "ID": instant.key,
            "Time": instant.shown_time,
            "AgeSeconds": age(instant.at),
            "Release": instant.period.release if instant.period else 0,
            "BeforeRelease": instant.before.number if instant.before else 0,
            "BeforeRewind": bool(instant.before and instant.before.rewind),
            "Groups": [
                {
                    "Volumes": group.volumes,
                    "NodeID": state.standbys[group.standby_id].source_id,
                    "WrittenUntil": shown_date_seconds(group.written_until),
                    "AgeSeconds": age(group.written_until),
                }
                for group in requests.groups_of(state, instant)
            ],
        }


def _check_stack(state: State, name: str) -> None:
    check_stack_name(name)
    require_feature(state, "stack rewind", REWINDS)
    if name not in state.stacks and not services_of(state, name):
        raise NotFoundError(f"nothing found in stack: {name}")
