"""``/swarmd/stacks/{name}/protect`` and ``/swarmd/protections``: the protection of stacks."""

import math
import random  # noqa: TID251 - only named as a type
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from aiohttp import web

from common.access.caller import Caller, needs_admin
from common.engine_api.http import flag, json_response
from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.features import PAIRS, PROTECTION, REWINDS, is_enabled
from common.ids import id_source
from common.labels.table import VOLUME_FAILOVER_MAX_LOSS
from common.labels.values import duration_between
from common.model.protection import DEFAULT_POINTS_SECONDS, Protection, ServiceProtection
from common.model.service import Service
from common.model.stack import Stack, check_stack_name
from common.system.clock import Clock
from common.text.spans import days_as_hours, exact_span
from manager.api import protection_text
from manager.api.client_store import ClientStore, hidden_conflict, state_of, visible_state
from manager.api.interfaces import SwarmNode
from manager.api.rollouts import require_feature
from manager.api.services import until
from manager.api.version_check import update_in_sequence
from manager.data.moves import colocation
from manager.data.protection import checks
from manager.data.protection.preview import Preview
from manager.services.protection_conflicts import (
    SHARED_VOLUME,
    check_reach,
    check_writes,
    conflict_of_writes,
)
from manager.services.stacks.history import services_of
from manager.store.changes import Change, Create, Delete, Update
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.volumes.claims import name_of_node
from manager.volumes.protected_services import Services, protection_of

Json = dict[str, Any]
_NEVER: Final = "never"
_WAIT: Final = duration_between(min_seconds=0, max_hours=12)
_OFF: Final = "off"
_POINTS: Final = duration_between(min_seconds=600, max_hours=30 * 24)


class Protections:
    """The handlers."""

    def __init__(self, node: SwarmNode, clock: Clock, rng: random.Random) -> None:
        self._node, self._clock, self._new_id = node, clock, id_source(rng)

    async def list(self, request: web.Request) -> web.Response:
        """``GET /swarmd/protections``; with ``survival``, also whether each stack would survive."""
        state = state_of(self._node, request)
        names = sorted(state.protected_stacks.keys())
        rows = [{"Stack": name, **_settings(protection_of(state, name))} for name in names]
        if flag(request, "survival") and rows:
            from manager.api.drills import add_survival  # noqa: PLC0415 - only with protection

            await add_survival(self._node, state, rows, self._clock)
        return json_response(rows)

    async def protect(self, request: web.Request) -> web.Response:
        """``POST /swarmd/stacks/{name}/protect``. It can be repeated.

        With ``deploy``, the services are those that the deploy's check has judged, and not the stored ones.
        """
        store, name = ClientStore(self._node, request), request.match_info["name"]
        check_stack_name(name)
        is_deploy, is_dry_run = flag(request, "deploy"), flag(request, "dry-run")
        answer: Json = {}

        def decide() -> list[Change]:
            state = unfiltered(store.state)
            wanted = wanted_protection(state, name, request.query, is_deploy=is_deploy)
            if wanted and not (is_deploy or services_of(state, name) or protection_of(state, name)):
                raise NotFoundError(f"nothing found in stack: {name}")
            if wanted and is_deploy:
                checks.check_swarm(state, name, wanted)
                _check_own(state, store.caller, Preview(state, name, wanted, {}))
                answer.update(_change(state, name, wanted))
            else:
                answer.update(plan(state, store.caller, name, wanted, {}, self._clock.now()))
            if is_dry_run:
                return []
            if answer.get("Moves") and not (answer["Previous"] or flag(request, "moves")):
                hint = "run the command again to see them"
                raise ConflictError(f"the protection of stack {name} needs moves", hint=hint)
            return _stored(state, name, wanted)

        await update_in_sequence(store, decide)
        if answer["MaxLoss"] and not is_dry_run and (flag(request, "moves") or is_deploy):
            await self._start_moves(store, name, only_whole=is_deploy)
        return json_response(answer)

    async def _start_moves(self, store: ClientStore, name: str, *, only_whole: bool) -> None:
        """The leader joins split volumes by itself, but later, and moves no whole group off the only manager."""
        state = unfiltered(store.state)

        def derived() -> Sequence[Service] | None:
            protection = protection_of(state, name)
            wanted = Preview(state, name, protection, {}).covered if protection else []
            is_stored = all(state.services[one.id].protection == one.protection for one in wanted)
            return wanted if is_stored else None

        def decide() -> list[Change]:
            plans = colocation.plan_colocations(state, derived() or (), self._clock.now())
            due = (one for one in plans if not (only_whole and one.parts[1:]))
            return [change for one in due for change in colocation.start(state, one, self._new_id)]

        await until(store, lambda _: derived() is not None)
        await update_in_sequence(store, decide)


def wanted_protection(
    state: State, stack: str, query: Mapping[str, str], *, is_deploy: bool = False
) -> Protection | None:
    """By ``max-loss``, which may be "off", ``failover-after`` and ``restore-points``. An omitted one keeps its value.

    Raises:
        InvalidInputError: a value is invalid.
        ConflictError: a manager runs an older release.
    """
    text, wait = query.get("max-loss", ""), query.get("failover-after", "")
    points = query.get("restore-points", "")
    try:
        seconds = VOLUME_FAILOVER_MAX_LOSS.type.parse(text) if text else 0.0
    except ValueError:  # its text offers "off" and 1s, which the command and the checks refuse
        raise InvalidInputError(
            f'invalid --max-loss "{text}"', hint="use a duration of up to 12h, such as 5m"
        ) from None
    if seconds is None:
        if wait or points:
            name = "failover-after" if wait else "restore-points"
            raise InvalidInputError(f"{name} cannot be combined with max-loss=off")
        return None
    require_feature(state, "the protection of a stack", PROTECTION)
    stored = protection_of(state, stack)
    present = stored or Protection(guards_binds=is_enabled(state.cluster(), PAIRS))
    # Restore points retain deleted data, so an unchanged deploy must not turn them on.
    gets_default = present.points_seconds is None and not (stored and is_deploy)
    if points:
        require_feature(state, "--restore-points", REWINDS)
        present = replace(present, points_seconds=_points_seconds(points))
    elif gets_default and is_enabled(state.cluster(), REWINDS):
        present = replace(present, points_seconds=DEFAULT_POINTS_SECONDS)
    wait_seconds = _wait_seconds(wait) if wait else present.failover_after_seconds
    if wait_seconds != 0:
        require_feature(state, "--failover-after", PAIRS)
    return replace(
        present,
        max_loss_seconds=seconds or present.max_loss_seconds,
        failover_after_seconds=wait_seconds,
    )


def _wait_seconds(text: str) -> float | None:
    """Whole seconds, as responses show them, so that a repeated deploy changes nothing."""
    try:
        return None if text.lower() == _NEVER else float(math.ceil(_WAIT.parse(text)))
    except ValueError:
        raise InvalidInputError(
            f'invalid --failover-after "{text}"',
            hint="use a duration of up to 12h, such as 10m, or never",
        ) from None


def _points_seconds(text: str) -> float:
    try:
        return 0.0 if text.lower() == _OFF else float(math.ceil(_POINTS.parse(days_as_hours(text))))
    except ValueError:
        raise InvalidInputError(
            f'invalid --restore-points "{text}"', hint="use a duration from 10m to 30d, or off"
        ) from None


def plan(
    state: State,
    caller: Caller,
    stack: str,
    wanted: Protection | None,
    written: Mapping[str, Service | None],
    now: float,
) -> Json:
    """The response for a change of the protection, with the services of a deploy. ``state`` is unfiltered.

    Raises:
        SwarmdError: as ``checks``; or the caller does not own all that it would cover.
    """
    if wanted is None:
        return _change(state, stack, None)
    checks.check_swarm(state, stack, wanted)
    _check_own(state, caller, Preview(state, stack, wanted, written))
    preview = Preview(visible_state(state, caller), stack, wanted, written)
    plans = colocation.plan_colocations(preview, preview.covered, now)
    checks.check_stack(preview, plans)
    moves = [
        {
            "Volumes": part.names,
            "Services": sorted(service.spec.name for service in part.services),
            "From": name_of_node(state, part.node_id),
            "To": name_of_node(state, one.target_id),
        }
        for one in plans
        for part in one.moves
    ]
    texts = {
        "Notes": protection_text.notes(preview, has_backups=state.backup.config() is not None),
        "Warnings": protection_text.warnings(preview, now),
    }
    return _change(state, stack, wanted) | texts | {"Moves": moves}


def for_deploy(
    state: State,
    caller: Caller,
    stack: str,
    query: Mapping[str, str],
    written: Mapping[str, Service | None],
    now: float,
) -> tuple[Json, Mapping[str, ServiceProtection | None]]:
    """Checks a deploy, whose files may ask for a protection. Returns the ``plan``, and that of its services.

    A stack that stays as protected as it is can be deployed, even while the swarm could not fail over.

    Raises:
        SwarmdError: as ``plan`` and ``check_writes``.
    """
    present = protection_of(state, stack)
    wanted = (
        wanted_protection(state, stack, query, is_deploy=True) if "max-loss" in query else present
    )
    if wanted != present:
        covered = Preview(state, stack, wanted, written).covered if wanted else ()
        answer = plan(state, caller, stack, wanted, written, now)
        return answer, {one.id: one.protection for one in covered}
    check_reach(state, visible_state(state, caller), caller, written)
    if error := conflict_of_writes(state, written):
        check_writes(visible_state(state, caller), written)
        raise hidden_conflict(error, "a protected volume")
    derived = Services(state, written).protections([*filter(None, written.values())])
    return _change(state, stack, wanted), derived


def _check_own(state: State, caller: Caller, preview: Preview) -> None:
    """A lease and a move can stop a service."""
    visible = visible_state(state, caller)
    for service in preview.covered if caller.is_confined else ():
        if service.id in state.services and service.id not in visible.services:
            raise needs_admin(caller, SHARED_VOLUME)


def _change(state: State, stack: str, wanted: Protection | None) -> Json:
    present = protection_of(state, stack)
    before = _settings(present)
    old, new = ((item.points_seconds if item else None) or 0.0 for item in (present, wanted))
    return _settings(wanted) | {
        "Previous": before["MaxLoss"],
        "PreviousFailoverAfter": before["FailoverAfter"],
        "PreviousRestorePoints": before["RestorePoints"],
        "DeletesRestorePoints": new < old,
    }


def _settings(protection: Protection | None) -> Json:
    """``FailoverAfter`` is empty if a failover does not wait, and ``RestorePoints`` if they were never set."""
    wait = protection.failover_after_seconds if protection else 0.0
    points = protection.points_seconds if protection else None
    return {
        "MaxLoss": exact_span(protection.max_loss_seconds) if protection else "",
        "FailoverAfter": _NEVER if wait is None else exact_span(wait) if wait else "",
        "RestorePoints": "" if points is None else exact_span(points) if points else _OFF,
    }


def _stored(state: State, name: str, wanted: Protection | None) -> list[Change]:
    stack = state.stacks.get(name)
    if protection_of(state, name) == wanted:
        return []
    if stack is None:
        return [Create(object=Stack(id=name, protection=wanted))]
    if wanted is None and not (stack.release_ids or services_of(state, name)):
        return [Delete(table="stack", id=name, basis=stack.version)]
    return [Update(object=replace(stack, protection=wanted))]
