"""``POST /swarmd/stacks/{name}/check``: validates the writes of a deploy without applying them.

It runs the checks of the routes that create and update objects, against the state that the earlier writes would leave.
The response also has their warnings, the settings that they keep, and the updates that they resume.
"""

import asyncio
import math
from collections import ChainMap
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache, partial
from typing import Any, Final, TypeVar

from aiohttp import web
from typing_extensions import override

from common.access.caller import ROOT, Caller
from common.access.grants import GRANTS_MAX
from common.access.needed_grants import MissingGrantError, Needed, update_command
from common.access.permissions import caller_of
from common.access.refusals import raise_combined
from common.engine_api.http import MAX_JSON_BODY_BYTES, flag, json_response, parse_json
from common.error_codes import ErrorCode
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    SwarmdError,
    TooLargeError,
)
from common.labels.table import UPDATE_ACTION
from common.labels.validation import settings_in
from common.model.cluster import Cluster
from common.model.config import Config
from common.model.endpoint import Protocol
from common.model.network import Network
from common.model.secret import Secret
from common.model.service import PinnedImage, Service, ServiceSpec
from common.model.stack import STACK_LABEL, Release, Stack, check_stack_name
from common.model.task import Task, with_registry_auth
from common.routes.labels import option_of, plain_routes
from common.services.jobs import slot_count
from common.services.revisions import current_revision
from common.services.scaling import without_shown_count
from common.services.template import Facts, expand_spec
from common.specs.limits import values_of_update
from common.specs.network_spec import cluster_spec_of
from common.specs.raw import member
from common.specs.service_spec import parse_service_spec
from common.system.clock import Clock
from common.text.wording import and_more
from manager.api.client_store import hidden_conflict, visible_state
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.manager_access import manager_of
from manager.api.networks import check_subnets, request_and_warning
from manager.api.parse import no_effect
from manager.api.parse.references import with_network_ids
from manager.api.rollouts import check_features
from manager.api.secrets_and_configs import CONFIGS, SECRETS, check_archive, check_can_generate
from manager.api.service_updates import Source, checked, updated
from manager.api.stack_forecast import Effect, Forecast
from manager.orchestrator.label_settings import Merged, shown
from manager.orchestrator.spec_changes import auth_of, image_of
from manager.orchestrator.transitions import check_same_kind, created
from manager.routes.forward_auth import missing_auth
from manager.services.stacks.history import history_of, services_of
from manager.services.stacks.settings import from_files, remembered
from manager.store.changes import Delete, Update
from manager.store.filtered import unfiltered
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.store.watch import Changed

BODY_BYTES_MAX: Final = 128 * 1024 * 1024
WRITES_MAX: Final = 50_000
ERRORS_MAX: Final = 50
MESSAGE_CHARACTERS_MAX: Final = 1000
_KINDS: Final = ("removal", "network", "secret", "config", "service")
_Written = TypeVar("_Written", Service, Network)


class _PlannedState(State):
    """The planned objects over the swarm's state, for the queries of the checks. Their names are their ids."""

    def __init__(self, actual: State) -> None:
        super().__init__()
        self.actual = actual
        self.removed: set[str] = set()
        """The names of services."""
        self.secrets = ChainMap(self.secrets, actual.secrets)  # type: ignore[arg-type]  # only read
        self.configs = ChainMap(self.configs, actual.configs)  # type: ignore[arg-type]  # only read
        self.networks = ChainMap(self.networks, actual.networks)  # type: ignore[arg-type]  # only read
        self.stacks, self.credentials = actual.stacks, actual.credentials
        self.copies_by_name, self.image_tags = actual.copies_by_name, actual.image_tags
        self.route_hosts, self.routings = actual.route_hosts, actual.routings
        self.releases, self.clones = actual.releases, actual.clones
        self.clones_by_name, self.clones_by_source = actual.clones_by_name, actual.clones_by_source

    def add(self, item: StoredObject) -> None:
        self.put(0, [Changed(old=None, new=item)])

    @override
    def services_labelled(self, label: str) -> Collection[Service]:
        return self.actual.services_labelled(label)

    @override
    def services_with_name_prefix(self, prefix: str) -> Iterator[Service]:
        return self.actual.services_with_name_prefix(prefix)

    @override
    def cluster(self) -> Cluster | None:
        return self.actual.cluster()

    @override
    def tasks_of_service(self, service_id: str) -> Collection[Task]:
        return self.actual.tasks_of_service(service_id)

    @override
    def service_named(self, name: str) -> Service | None:
        actual = None if name in self.removed else self.actual.service_named(name)
        return super().service_named(name) or actual

    @override
    def services_with_port(self, protocol: Protocol, port: int) -> Collection[Service]:
        """A planned service has only its new ports: a deploy awaits its update before it reuses the others."""
        staying = filter(self._stays, self.actual.services_with_port(protocol, port))
        return [*super().services_with_port(protocol, port), *staying]

    @override
    def services_with_host(self, name: str) -> Collection[Service]:
        staying = filter(self._stays, self.actual.services_with_host(name))
        return [*super().services_with_host(name), *staying]

    @override
    def names_below(self, wildcard: str) -> Iterator[str]:
        yield from self.actual.names_below(wildcard)
        yield from super().names_below(wildcard)

    @override
    def route_count(self) -> int:
        planned, actual = self.services_by_route.keys(), self.actual.services_by_route.keys()
        return len(actual) + sum(name not in actual for name in planned)

    @override
    def has_routes_besides(self, service_name: str) -> bool:
        index = self.actual.services_by_host
        actual = (one for host in index.keys() for one in index.of(host))  # noqa: SIM118 - no mapping
        return any(self._stays(one) and one.spec.name != service_name for one in actual)

    def _stays(self, service: Service) -> bool:
        return service.spec.name not in self.removed and service.spec.name not in self.services

    @override
    def find_network(self, reference: str) -> Network:
        return self.networks.get(reference) or self.actual.find_network(reference)


class _RefusedError(SwarmdError):
    """An error of the admission: unlike others, it names nothing of another stack."""

    def __init__(self, refusal: ForbiddenError) -> None:
        lacking = refusal if isinstance(refusal, MissingGrantError) else None
        super().__init__(refusal.message, hint=lacking.needs if lacking else refusal.hint)
        self.refusal, self.grants = refusal, lacking.grants if lacking else ()


@contextmanager
def _as_refusal() -> Iterator[None]:
    try:
        yield
    except ForbiddenError as error:
        raise _RefusedError(error) from None


class _DryRun:
    """Checks one write after another. An object that another deploy has just created is no error."""

    def __init__(
        self, actual: State, engine: LocalEngine, stack: str, caller: Caller = ROOT
    ) -> None:
        self._state, self._actual = _PlannedState(actual), actual
        self.planned: State = self._state
        self._kept_routes: dict[str, tuple[str, str]] = {}
        """The routes that services keep although their files lack them, each with its service and advice."""
        self._engine, self._stack, self._caller = engine, stack, caller
        self._pruned = State()
        """The stack with a pending release, after the removals so far. New services get their settings from it."""
        release = Release(id="planned", stack=stack, number=0, created_at=math.inf)
        record = actual.stacks.get(stack) or Stack(id=stack)
        record = replace(record, release_ids=(*record.release_ids, release.id))
        items = (
            actual.cluster(),
            record,
            *history_of(actual, stack),
            release,
            *services_of(actual, stack),
        )
        self._pruned.put(0, [Changed(old=None, new=item) for item in items if item])

    def _admit(self, old: StoredObject | None, new: StoredObject | None) -> None:
        """The admission of the write. Registries are not asked: this request has no credentials for them."""
        if not self._caller.is_admin:
            from manager.security.policy import admission, ownership  # noqa: PLC0415 - only with credentials

            with _as_refusal():
                admission.check_write(ownership.Ownership(self._state, self._caller), old, new)

    def _confined(self, old: Service | None, new: _Written) -> _Written:
        """The object as ``ClientStore.propose`` would store it among clones."""
        state = unfiltered(self._actual)
        if not state.clones_by_name.keys():
            return new
        from manager.data.clones import confinement  # noqa: PLC0415 - only with clones

        if isinstance(new, Network):
            return replace(new, spec=confinement.confined_network(state, new.spec))
        confinement.check_write(state, self._state.networks, old, new)
        return new

    def _admit_reference(self, old: StoredObject | None, new: Network | Secret | Config) -> None:
        """An object that only lacks grants is planned, so that the grants of its services can be reported too."""
        try:
            self._admit(old, new)
        except _RefusedError as error:
            if error.grants:
                self._state.add(new)
            raise

    def _admit_without_networks(
        self, before: Service | None, spec: ServiceSpec, refused: _RefusedError
    ) -> None:
        """Raises a refusal of networks together with that of the rest of the service, if there is one."""
        names, template = {name for _, name in refused.grants}, spec.task_template
        kept = tuple(one for one in template.networks or spec.networks if one.target not in names)
        spec = replace(spec, networks=(), task_template=replace(template, networks=kept))
        refusals = [refused.refusal]
        with suppress(SwarmdError):  # other errors are reported once the networks are allowed
            try:
                self._admit(before, self._as_written(before, self._with_network_ids(spec))[0])
            except _RefusedError as error:
                refusals.append(error.refusal)
        with _as_refusal():
            raise_combined(refusals)

    def _with_network_ids(self, spec: ServiceSpec) -> ServiceSpec:
        if not self._caller.is_admin:
            from manager.security.policy import admission  # noqa: PLC0415 - only with credentials

            with _as_refusal():
                admission.check_network_references(self._actual, self._caller, spec)
        return with_network_ids(self._state, spec, self._engine.own_networks.has_name)

    def check(self, kind: str, spec: Any) -> Effect:  # noqa: ANN401 - JSON
        match kind:
            case "removal":
                return self._removal(str(spec))
            case "network":
                return self._network(spec)
            case "service":
                return self._service(spec)
            case _:
                self._payload(kind, spec)
                return Effect()

    def _removal(self, name: str) -> Effect:
        if (service := self._actual.service_named(name)) is not None:
            self._admit(service, None)
        if stored := self._pruned.service_named(name):
            for change in remembered(self._pruned, [Delete(table="service", id=stored.id)]):
                if isinstance(change, Update):
                    self._pruned.put(
                        0, [Changed(old=self._pruned.stacks[self._stack], new=change.object)]
                    )
            self._pruned.put(0, [Changed(old=stored, new=None)])
        self._state.removed.add(name)
        return Effect(before=service)

    def _network(self, raw: Any) -> Effect:  # noqa: ANN401 - JSON
        wire, warning = request_and_warning(raw)
        if self._engine.own_networks.has_name(wire.name):
            raise ConflictError(
                f"network with name {wire.name} already exists on this node",
                hint="remove that local network, or choose another name",
            )
        spec, actual = cluster_spec_of(wire), self._actual.network_holding_name(wire.name)
        _check_name_is_free(wire.name, self._state.network_holding_name(wire.name), actual)
        self._admit_reference(actual, Network(id=spec.name, spec=spec))
        if actual is None:
            check_subnets(self._actual, spec)
            check_subnets(self._state, spec)
            self._state.add(self._confined(None, Network(id=spec.name, spec=spec)))
        return Effect(warnings=[f"network {spec.name}: {warning}"] if warning else ())

    def _payload(self, kind: str, raw: Any) -> None:  # noqa: ANN401 - JSON
        noun = SECRETS if kind == "secret" else CONFIGS
        spec = noun.parse(raw)
        noun.check(spec)
        check_can_generate(self._actual, spec)
        model = Secret if kind == "secret" else Config
        before = self._actual.name_holder(model, spec.name)
        _check_name_is_free(spec.name, self._state.name_holder(model, spec.name), before)
        self._admit_reference(before, noun.make(spec.name, spec))
        self._state.add(noun.make(spec.name, spec))

    def _service(self, raw: Any) -> Effect:  # noqa: ANN401 - JSON
        state, stored = self._state, self._actual.service_named(str(member(raw, "Name")))
        spec = parse_service_spec(raw, stored.spec if stored else None)
        before = self._actual.service_holding_name(spec.name)
        if before is not None and before.spec.name in state.removed:
            before = None
        _check_name_is_free(spec.name, state.service_holding_name(spec.name), before)
        if before is not None:
            if before.spec.labels.get(STACK_LABEL) != self._stack:
                raise ConflictError(f"service {spec.name} already exists outside of this stack")
            check_same_kind(before.spec, spec)
        if UPDATE_ACTION.name in spec.labels:
            raise InvalidInputError(f"{UPDATE_ACTION.name} cannot be part of a stack")
        warnings = no_effect.of_service(spec, raw)
        try:
            resolved = self._with_network_ids(spec)
        except _RefusedError as error:
            self._admit_without_networks(before, spec, error)
            raise
        after, merge = self._as_written(before, resolved)
        self._admit(before, after)
        self._confined(before, after)
        check_features(state, spec)
        self._check_kept_routes(spec, merge)
        warnings += checked(state, before, after, merge)
        lacking = settings_in(before.spec.labels).keys() - spec.labels.keys() if before else ()
        labels = merge.spec.labels if lacking or merge.spec.labels != spec.labels else None
        spec = after.spec
        container = spec.task_template.container_spec
        if container is not None and slot_count(spec.mode) != 0:
            expand_spec(container, Facts(service_name=spec.name, service_labels=spec.labels))
        state.add(Service(id=spec.name, spec=spec))
        return Effect(before, after, warnings, labels)

    def _check_kept_routes(self, wanted: ServiceSpec, merge: Merged) -> None:
        """The usual advice, to remove the route from its owner, is wrong if the files have done that."""
        routes = {one.name for one in plain_routes(wanted.labels)}
        if route := min(routes & self._kept_routes.keys(), default=""):
            raise InvalidInputError(
                f"route {route} is already in use by service {self._kept_routes[route][0]}",
                hint=self._kept_routes[route][1],
                code=ErrorCode.ROUTE_IN_USE,
            )
        for route in {one.name for one in plain_routes(merge.spec.labels)} - routes:
            own = [one for one in sorted(merge.kept) if option_of(one)[1] == route]
            labels = and_more([shown(one, merge.spec.labels) for one in own or sorted(merge.kept)])
            hint = (
                f"it keeps the route for settings that are not in the files: {labels}; deploy once with the "
                "route and these labels on that service, then move both"
            )
            self._kept_routes[route] = wanted.name, hint

    def _as_written(self, before: Service | None, spec: ServiceSpec) -> tuple[Service, Merged]:
        """The service after the write, if its tag keeps its meaning and it keeps its registry credentials."""
        state = self._actual
        if before is None:
            merge = from_files(self._pruned, spec, None)
            return created(spec.name, merge.spec, 0.0), merge
        template = with_registry_auth(spec.task_template, auth_of(before.spec))
        spec = without_shown_count(replace(spec, task_template=template), before)
        has_same_image = image_of(spec) == image_of(before.spec)
        image = current_revision(before).image if has_same_image else PinnedImage()
        return updated(state, before, spec, 0.0, source=Source.FILES, image=image, redeploys=True)


class _ConfinedDryRun:
    """Checks against all stacks, but reports only what the caller's own explain, as ``ClientStore.unfiltered``."""

    def __init__(self, actual: State, engine: LocalEngine, stack: str, caller: Caller) -> None:
        self._whole = _DryRun(actual, engine, stack, caller)
        self._visible = _DryRun(visible_state(actual, caller), engine, stack)
        self.planned = self._whole.planned
        """Only for the auth services that the admission has let the caller name."""

    def check(self, kind: str, spec: Any) -> Effect:  # noqa: ANN401 - JSON
        try:
            effect = self._whole.check(kind, spec)
        except _RefusedError:
            raise
        except SwarmdError as error:
            self._visible.check(kind, spec)
            raise hidden_conflict(error, f"a name, port or subnet of the {kind}") from None
        self._visible.check(kind, spec)
        return effect


def _check_name_is_free(
    name: str,
    planned: Service | Network | Secret | Config | None,
    actual: Service | Network | Secret | Config | None,
) -> None:
    other = planned or (actual if actual is not None and actual.spec.name != name else None)
    if other is not None:
        raise ConflictError(
            f"name conflicts with {other.spec.name}", hint="names must differ in more than case"
        )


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
        dry_run = (_DryRun if caller.is_admin else _ConfinedDryRun)(
            state, self._engine, stack, caller
        )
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
                grants = error.grants if isinstance(error, _RefusedError) else ()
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
