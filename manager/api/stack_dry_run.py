"""Runs the writes of a deploy on a copy-on-write view of the state, with the checks of single writes."""

from collections import ChainMap
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, TypeVar

from typing_extensions import override

from common.access.caller import ROOT, Caller
from common.access.needed_grants import MissingGrantError
from common.access.refusals import raise_combined
from common.error_codes import ErrorCode
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    SwarmdError,
)
from common.labels.table import UPDATE_ACTION
from common.labels.validation import settings_in
from common.model.cluster import Cluster
from common.model.config import Config
from common.model.endpoint import Protocol
from common.model.network import Network
from common.model.secret import Secret
from common.model.service import PinnedImage, Service, ServiceSpec
from common.model.stack import STACK_LABEL, PendingWrite
from common.model.task import Task, with_registry_auth
from common.routes.labels import option_of, plain_routes
from common.services.jobs import slot_count
from common.services.revisions import current_revision
from common.services.scaling import without_shown_count
from common.services.template import Facts, expand_spec
from common.specs.network_spec import cluster_spec_of
from common.specs.raw import member
from common.specs.service_spec import parse_service_spec
from common.text.wording import and_more
from manager.api.client_store import hidden_conflict, visible_state
from manager.api.interfaces import LocalEngine
from manager.api.networks import check_subnets, request_and_warning
from manager.api.parse import no_effect
from manager.api.parse.references import with_network_ids
from manager.api.rollouts import check_features
from manager.api.secrets_and_configs import CONFIGS, SECRETS, check_can_generate
from manager.api.service_updates import checked
from manager.api.stack_forecast import Effect
from manager.orchestrator.kept_routes import Settled
from manager.orchestrator.label_settings import Merged, shown
from manager.orchestrator.spec_changes import auth_of, image_of
from manager.orchestrator.transitions import check_same_kind
from manager.services.stacks.service_writes import deployed, file_settings_in
from manager.services.stacks.settings import from_files
from manager.store.filtered import unfiltered
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.store.watch import Changed

_Written = TypeVar("_Written", Service, Network)


class _PlannedState(State):
    """The planned objects over the swarm's state, for the queries of the checks. Their names are their ids."""

    def __init__(self, actual: State) -> None:
        super().__init__()
        self.actual = actual
        self.removed: set[str] = set()
        self.expected: set[str] = set()
        """Both have names of services."""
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
        others = (service for service in staying if service.spec.name not in self.expected)
        return [*super().services_with_host(name), *others]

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


class RefusedError(SwarmdError):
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
        raise RefusedError(error) from None


class _DryRun:
    """Checks one write after another. An object that another deploy has just created is no error."""

    def __init__(
        self, actual: State, engine: LocalEngine, stack: str, caller: Caller = ROOT
    ) -> None:
        self._state, self._actual = _PlannedState(actual), actual
        self.planned: State = self._state
        self._kept_routes: dict[str, tuple[str, str]] = {}
        """The routes that services keep although their files lack them, each with its service and advice."""
        self._wanted_routes: set[str] = set()
        self._engine, self._stack, self._caller = engine, stack, caller

    def _expect(self, names: object) -> None:
        """Announces all services of a release that the leader applies: they can exchange routes in any order."""
        if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
            raise InvalidInputError("a release must be a list of service names")
        self._state.expected = {
            service.spec.name
            for service in filter(None, map(self._actual.service_named, names))
            if service.spec.labels.get(STACK_LABEL) == self._stack
        }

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
        except RefusedError as error:
            if error.grants:
                self._state.add(new)
            raise

    def _admit_without_networks(
        self, before: Service | None, spec: ServiceSpec, refused: RefusedError
    ) -> None:
        """Raises a refusal of networks together with that of the rest of the service, if there is one."""
        names, template = {name for _, name in refused.grants}, spec.task_template
        kept = tuple(one for one in template.networks or spec.networks if one.target not in names)
        spec = replace(spec, networks=(), task_template=replace(template, networks=kept))
        refusals = [refused.refusal]
        with suppress(SwarmdError):  # other errors are reported once the networks are allowed
            try:
                self._admit(before, self._as_written(before, self._with_network_ids(spec))[0])
            except RefusedError as error:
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
            case "release":
                self._expect(spec)
                return Effect()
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
        except RefusedError as error:
            self._admit_without_networks(before, spec, error)
            raise
        resolved = without_shown_count(resolved, before) if before else resolved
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
        return Effect(before, after, warnings, labels, resolved)

    def _check_kept_routes(self, wanted: ServiceSpec, merge: Merged) -> None:
        """The usual advice, to remove the route from its owner, is wrong if the files have done that."""
        routes = {one.name for one in plain_routes(wanted.labels)}
        self._wanted_routes |= routes
        for route in {one.name for one in plain_routes(merge.spec.labels)} - routes:
            own = [one for one in sorted(merge.kept) if option_of(one)[1] == route]
            labels = and_more([shown(one, merge.spec.labels) for one in own or sorted(merge.kept)])
            hint = (
                f"it keeps the route for settings that are not in the files: {labels}; deploy once with the "
                "route and these labels on that service, then move both"
            )
            self._kept_routes[route] = wanted.name, hint
        if route := min(self._wanted_routes & self._kept_routes.keys(), default=""):
            owner, hint = self._kept_routes.pop(route)
            message = f"route {route} is already in use by service {owner}"
            raise InvalidInputError(message, hint=hint, code=ErrorCode.ROUTE_IN_USE)

    def _as_written(self, before: Service | None, spec: ServiceSpec) -> tuple[Service, Merged]:
        """The service after the write, if its tag keeps its meaning and it keeps its registry credentials."""
        write = PendingWrite(name=spec.name)
        if before is not None:
            template = with_registry_auth(spec.task_template, auth_of(before.spec))
            spec = replace(spec, task_template=template)
            has_same_image = image_of(spec) == image_of(before.spec)
            image = current_revision(before).image if has_same_image else PinnedImage()
            write = replace(write, service_id=before.id, image=image)
        merge = from_files(self._actual, spec, before, self._state.removed)
        wanted = Settled(merge.spec, file_settings_in(spec))
        return deployed(self._actual, write, wanted, spec.name, 0.0), merge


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
        except RefusedError:
            raise
        except SwarmdError as error:
            self._visible.check(kind, spec)
            raise hidden_conflict(error, f"a name, port or subnet of the {kind}") from None
        self._visible.check(kind, spec)
        return effect


def dry_run_for(
    state: State, engine: LocalEngine, stack: str, caller: Caller
) -> _DryRun | _ConfinedDryRun:
    """A dry run on the whole state, with the rights of the caller."""
    return (_DryRun if caller.is_admin else _ConfinedDryRun)(state, engine, stack, caller)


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
