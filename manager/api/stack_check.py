"""``POST /swarmd/stacks/{name}/check``: validates the writes of a deploy without applying them.

It runs the checks of the routes that create and update objects, against the state that the earlier writes would leave.
The response also has their warnings, the settings that they keep, and the updates that they resume.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from functools import cache, partial
from typing import Final

from aiohttp import web

from common.access.grants import GRANTS_MAX
from common.access.needed_grants import Needed, update_command
from common.access.permissions import caller_of
from common.engine_api.http import MAX_JSON_BODY_BYTES, flag, json_response, parse_json
from common.errors import (
    InvalidInputError,
    SwarmdError,
    TooLargeError,
)
from common.model.service import Service
from common.model.stack import STACK_LABEL, check_stack_name
from common.specs.limits import values_of_update
from common.system.clock import Clock
from manager.api.client_store import visible_state
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.manager_access import manager_of
from manager.api.secrets_and_configs import CONFIGS, check_archive
from manager.api.stack_dry_run import RefusedError, dry_run_for
from manager.api.stack_forecast import Effect, Forecast
from manager.routes.forward_auth import missing_auth
from manager.store.state import State

BODY_BYTES_MAX: Final = 128 * 1024 * 1024
WRITES_MAX: Final = 50_000
ERRORS_MAX: Final = 50
MESSAGE_CHARACTERS_MAX: Final = 1000
_KINDS: Final = ("release", "removal", "network", "secret", "config", "service")


class StackCheck:
    """The handler."""

    def __init__(self, node: SwarmNode, engine: LocalEngine, clock: Clock) -> None:
        self._node, self._engine, self._clock = node, engine, clock

    async def check(self, request: web.Request) -> web.Response:
        """Takes a line for each write: its kind, a space, and the JSON body of its request."""
        stack = request.match_info["name"]
        errors: list[dict[str, object]] = []
        effects: dict[int, Effect] = {}
        check_stack_name(stack)
        state, caller = manager_of(self._node).store.state, caller_of(request)
        dry_run = dry_run_for(state, self._engine, stack, caller)
        stored = [one.spec for one in state.services_labelled(f"{STACK_LABEL}={stack}")]
        values_needed = cache(partial(values_of_update, stored))
        has_all_references, position = True, 0
        missing: dict[Needed, None] = {}
        async for line in _lines(request):
            word, _, body = line.partition(b" ")
            kind, position = word[:20].decode(errors="replace"), position + 1
            if kind not in _KINDS:
                raise InvalidInputError(
                    f"line {position} must begin with one of {', '.join(_KINDS)}"
                )
            is_reported = len(errors) < ERRORS_MAX and (kind != "service" or has_all_references)
            if not (is_reported or missing):
                continue
            try:
                raw = parse_json(body, values_needed)
                effects[position] = dry_run.check(kind, raw)
                if kind == "config":
                    await check_archive(state, CONFIGS.parse(raw))
            except SwarmdError as error:
                has_all_references &= kind == "service"
                grants = error.grants if isinstance(error, RefusedError) else ()
                if is_reported or (grants and len(errors) < ERRORS_MAX):
                    errors.append(_error_json(position, error))
                if len(missing) < GRANTS_MAX:
                    missing |= dict.fromkeys(grants)
        errors = errors or _check_auth(state, dry_run.planned, stack, effects)
        protection = {} if errors else self._check_protection(request, state, effects)
        found = await _rendered(
            visible_state(state, caller), effects, with_warnings=flag(request, "warnings")
        )
        optional = {"Effects": found, "GrantCommand": update_command(caller.name, missing)}
        present = {key: value for key, value in optional.items() if value}
        return json_response({"Errors": errors} | present | protection)

    def _check_protection(
        self, request: web.Request, state: State, effects: dict[int, Effect]
    ) -> dict[str, object]:
        """Judges the services together, and gives them the protection that they will have."""
        max_loss = request.query.get("max-loss")
        if max_loss is None and not state.protected_stacks.keys():
            return {}
        from manager.api.protections import for_deploy  # noqa: PLC0415 - only with protection

        written: dict[str, Service | None] = {
            one.before.id: None for one in effects.values() if one.before
        }
        written |= {one.after.id: one.after for one in effects.values() if one.after}
        stack, caller, now = request.match_info["name"], caller_of(request), self._clock.now()
        answer, derived = for_deploy(state, caller, stack, request.query, written, now)
        for line, effect in effects.items():
            if effect.after is not None:
                after = replace(effect.after, protection=derived.get(effect.after.id))
                effects[line] = effect._replace(after=after)
        return {} if max_loss is None else {"Protection": answer}


def _error_json(line: int, error: SwarmdError) -> dict[str, object]:
    message, hint = error.message[:MESSAGE_CHARACTERS_MAX], error.hint or ""
    return {"Line": line, "Message": message, "Hint": hint, "Code": error.code}


def _check_auth(
    actual: State, planned: State, stack: str, effects: dict[int, Effect]
) -> list[dict[str, object]]:
    """The errors for routes that the writes leave without their auth service. An old fault only gets a warning."""
    services = ((line, one.after or one.before) for line, one in effects.items())
    lines = {one.spec.name: line for line, one in services if one is not None}
    stored = (one.spec.name for one in actual.services_labelled(f"{STACK_LABEL}={stack}"))
    errors = []
    for service in filter(None, map(planned.service_named, sorted({*lines, *stored}))):
        before = actual.service_named(service.spec.name)
        known = missing_auth(actual, before.spec) if before else {}
        for (name, port), error in missing_auth(planned, service.spec).items():
            if not (line := lines.get(service.spec.name) or lines.get(name)):
                continue
            if (name, port) in known:
                warnings = (*effects[line].warnings, f"the deploy will fail: {error}")
                effects[line] = effects[line]._replace(warnings=warnings)
            else:
                errors.append(_error_json(line, error))
    return errors[:ERRORS_MAX]


async def _rendered(
    state: State, effects: Mapping[int, Effect], *, with_warnings: bool
) -> list[dict[str, object]]:
    """The lines that have any effect to report. The event loop runs between them."""
    forecast = Forecast(state, effects.values())
    found: list[dict[str, object]] = []
    for line, effect in effects.items():
        warnings = forecast.handover_warnings(effect)
        warnings += forecast.write_warnings(effect) if with_warnings else ()
        fields = {"Labels": effect.labels, "Resumes": effect.resumes, "Warnings": warnings}
        if present := {key: value for key, value in fields.items() if value}:
            found.append({"Line": line, **present})
        await asyncio.sleep(0)
    return found


async def _lines(request: web.Request) -> AsyncIterator[bytearray]:
    """The lines of the body; the event loop runs between them."""
    pending, total, count = bytearray(), 0, 0
    async for chunk in request.content.iter_any():
        total += len(chunk)
        *ends, rest = chunk.split(b"\n")
        count += len(ends)
        if total > BODY_BYTES_MAX or count > WRITES_MAX:
            raise TooLargeError(
                f"request body too large: over {BODY_BYTES_MAX} bytes or {WRITES_MAX} lines"
            )
        for end in ends:
            yield pending + end
            pending.clear()
            await asyncio.sleep(0)
        pending += rest
        if len(pending) > MAX_JSON_BODY_BYTES:
            raise TooLargeError(
                f"an object of the stack is too large: over {MAX_JSON_BODY_BYTES} bytes"
            )
    if pending:
        yield pending
