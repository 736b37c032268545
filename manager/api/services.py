"""``/services``: list, create, inspect, update, roll back, remove."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from aiohttp import web

from common.engine_api.filters import Filters
from common.engine_api.http import (
    filters,
    flag,
    integer,
    json_list_response,
    json_response,
    parse_body,
)
from common.error_codes import ErrorCode
from common.errors import (
    ConflictError,
    InvalidInputError,
    OutcomeUnknownError,
    SwarmdError,
)
from common.ids import id_source
from common.labels.table import UPDATE_ACTION
from common.labels.values import Action
from common.model.service import (
    Global,
    GlobalJob,
    PinnedImage,
    Replicated,
    ReplicatedJob,
    Service,
    ServiceSpec,
)
from common.model.stack import STACK_LABEL
from common.model.task import TaskState, is_known_to_run
from common.services.jobs import is_of_run, last_run
from common.services.scaling import wanted_replicas, without_shown_count
from common.specs.limits import values_of_update
from common.specs.service_spec import parse_service_spec
from common.system.clock import Clock
from common.text.random_names import unused_name
from manager.allocator.service_networks import lacks_virtual_ips, uses_ingress
from manager.api.client_store import ClientStore, state_of
from manager.api.filters import SERVICE_FILTERS, check_service_filters, shows_service
from manager.api.interfaces import LocalEngine, ReadOnlyStore, SwarmNode
from manager.api.manager_access import manager_of
from manager.api.parse import no_effect
from manager.api.render.objects import ServiceStatus, render_service
from manager.api.render.redaction import for_client
from manager.api.rollouts import (
    acted,
    changes_of,
    check_features,
    revision_field,
    split_action,
)
from manager.api.route_checks import closed_path_warnings, opened_paths
from manager.api.service_checks import PORT_OR_DEPENDENCY
from manager.api.service_images import (
    ImagePinning,
    moved_tag_warnings,
    with_newest_tag,
    with_registry_facts,
)
from manager.api.service_updates import (
    Source,
    checked,
    updated,
    written_warnings,
)
from manager.api.service_uses import USE_FILTERS, resolved_uses, uses
from manager.api.stacks import recorded, release_id_of
from manager.api.version_check import check_in_sequence, update_in_sequence
from manager.api.volumes import removal_response
from manager.orchestrator import transitions
from manager.orchestrator.defaults import with_defaults
from manager.orchestrator.label_settings import Merged
from manager.orchestrator.tasks import is_allocated
from manager.services.stacks import releases
from manager.services.stacks.history import history_of
from manager.services.stacks.lost_settings import created_warnings, removal_warnings
from manager.services.stacks.service_writes import file_settings_in
from manager.services.stacks.setting_records import recording_stack
from manager.services.stacks.settings import from_files
from manager.services.stacks.shared_routes import (
    remembered,
)
from manager.store.changes import Change, Create, Delete
from manager.store.state import State
from manager.store.watch import WatchLaggedError

ALLOCATION_WAIT_SECONDS = 1.0
"""How long a response waits for the allocation; afterwards it is sent without."""

_Transition = Callable[[State, Service], tuple[Service, list[str]]]
"""Gives the service to store, and the warnings for the client."""

log = logging.getLogger("swarmd.api")


class Services:
    """The handlers of ``/services``."""

    def __init__(
        self, node: SwarmNode, engine: LocalEngine, clock: Clock, rng: random.Random
    ) -> None:
        self._node, self._engine, self._clock, self._rng = node, engine, clock, rng
        self._new_id = id_source(rng)
        self._images = ImagePinning(engine, clock)
        self._removal_lock = asyncio.Lock()

    async def list(self, request: web.Request) -> web.StreamResponse:
        """``GET /services``."""
        state = state_of(self._node, request)
        wanted = resolved_uses(state, filters(request, *SERVICE_FILTERS, *USE_FILTERS))
        check_service_filters(wanted)
        shown = [
            service
            for service in _candidates(state, wanted)
            if shows_service(wanted, service) and uses(wanted, service)
        ]
        if not flag(request, "status"):
            return await json_list_response(request, shown, for_client(request, render_service))

        def with_status(service: Service) -> dict[str, Any]:
            return render_service(service, service_status(state, service))

        return await json_list_response(request, shown, for_client(request, with_status))

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /services/{id}``."""
        service = state_of(self._node, request).find_service(request.match_info["id"])
        if flag(request, "insertDefaults"):
            service = replace(service, spec=with_defaults(service.spec))
        return json_response(for_client(request, render_service)(service))

    async def create(self, request: web.Request) -> web.Response:
        """``POST /services/create``."""
        manager, store = manager_of(self._node), ClientStore(self._node, request, self._engine)
        spec, ignored = await parse_body(request, _spec_and_warnings)
        if UPDATE_ACTION.name in spec.labels:
            raise InvalidInputError(f"{UPDATE_ACTION.name} applies to an existing service")
        spec, warnings = await with_registry_facts(spec, request, self._engine)
        image, about_image = await self._images.for_create(spec, manager, store.state)
        if release_id := release_id_of(request):
            service, about_settings = await self._commit_in_release(store, spec, image, release_id)
        else:
            service = await self._committed(store, spec, image)
            about_settings = created_warnings(store.state, service.spec)
        warnings = [*ignored, *warnings, *about_image, *about_settings]
        warnings += await _warnings(store, service.id)
        answer = {"ID": service.id, "Warnings": warnings}
        return json_response(answer | revision_field(store.state, service), status=201)

    async def _committed(
        self, store: ClientStore, spec: ServiceSpec, image: PinnedImage
    ) -> Service:
        """The new service once it is committed.

        The commit shows that this manager led all the while, so a leader asks the others beforehand only if it would
        refuse the service: its state may be outdated.
        """
        if manager_of(self._node).leads:
            try:
                return await self._commit(store, spec, image, only_this_epoch=True)
            except OutcomeUnknownError:
                raise
            except SwarmdError as error:
                log.debug("validating the service again", extra={"reason": error})
        await store.up_to_date()
        return await self._commit(store, spec, with_newest_tag(image, spec, store.state))

    async def _commit(
        self,
        store: ClientStore,
        spec: ServiceSpec,
        image: PinnedImage,
        *,
        only_this_epoch: bool = False,
    ) -> Service:
        service = self._new_service(store, Merged(spec), image)
        try:
            await store.propose([Create(object=service)], only_this_epoch=only_this_epoch)
        except ConflictError:
            raise _name_taken(service.spec.name) from None
        return service

    async def _commit_in_release(
        self, store: ClientStore, spec: ServiceSpec, image: PinnedImage, release_id: str
    ) -> tuple[Service, Sequence[str]]:
        """The new service, and the warnings about its settings."""
        await store.up_to_date()
        releases.open_release(store.state, release_id)
        merge = from_files(store.state, spec, None)
        service = self._new_service(store, merge, image)
        service = replace(service, file_settings=file_settings_in(spec) or None)
        changes = [Create(object=service)]
        await update_in_sequence(
            store, lambda: recorded(store.state, release_id, changes, self._clock.now())
        )
        return service, merge.warnings

    def _new_service(self, store: ClientStore, merge: Merged, image: PinnedImage) -> Service:
        state, spec = store.state, merge.spec
        taken = state.service_holding_name
        if not spec.name:
            spec = replace(spec, name=unused_name(self._rng, lambda name: taken(name) is not None))
        elif taken(spec.name) is not None:
            raise _name_taken(spec.name)
        spec = store.with_network_ids(spec, self._engine)
        check_features(state, spec)
        new = transitions.created(self._new_id(), spec, self._clock.now(), image, store.author())
        store.unfiltered(lambda whole: checked(whole, None, new, merge), PORT_OR_DEPENDENCY)
        return new

    async def update(self, request: web.Request) -> web.Response:
        """``POST /services/{id}/update``."""
        store = ClientStore(self._node, request)
        version = integer(request, "version")
        is_rollback = _is_rollback(request.query)
        before = store.state.find_service(request.match_info["id"])
        stored = before.spec
        values_needed = partial(values_of_update, [stored])
        if is_rollback:  # as in Docker, the spec is not used
            await parse_body(request, lambda _: None, values_needed)
            return await self._update(request, before, version, self._action(Action("rollback")))
        parse = partial(_spec_and_warnings, stored=stored)
        spec, ignored = await parse_body(request, parse, values_needed)
        before = store.state.find_service(before.id)
        check_features(store.state, spec)
        spec, warnings = await with_registry_facts(spec, request, self._engine, before)
        spec = store.with_network_ids(
            replace(spec, name=spec.name or before.spec.name), self._engine
        )
        spec = without_shown_count(spec, before)
        if (action := split_action(spec, before)) is not None:
            return await self._update(request, before, version, self._action(action))
        redeploys, image = flag(request, "redeploy"), None
        if transitions.resolves_image(before, spec, redeploys=redeploys):
            image, about_image = await self._images.for_update(spec, store.state, before)
            warnings += about_image
        else:
            warnings += moved_tag_warnings(before, store.state)

        def transition(state: State, service: Service) -> tuple[Service, list[str]]:
            source, now = _source_of(request), self._clock.now()
            after, merge = updated(
                state, service, spec, now, source=source, image=image, redeploys=redeploys
            )
            return after, [*ignored, *warnings, *checked(state, service, after, merge)]

        return await self._update(request, before, version, transition, has_spec=True)

    def _action(self, action: Action) -> _Transition:
        return lambda state, service: acted(state, service, action, self._clock.now())

    async def _update(
        self,
        request: web.Request,
        before: Service,
        version: int,
        transition: _Transition,
        *,
        has_spec: bool = False,
    ) -> web.Response:
        store, release_id = ClientStore(self._node, request, self._engine), release_id_of(request)
        answer: dict[str, Any] = {}

        def decide() -> list[Change]:
            if release_id:
                releases.open_release(store.state, release_id)
            service = store.state.find_service(before.id)
            return store.unfiltered(partial(changes_in, service), PORT_OR_DEPENDENCY)

        def changes_in(service: Service, state: State) -> list[Change]:
            after, warnings = transition(state, service)
            # After this check, the credentials and the image were looked up for the present spec.
            check_in_sequence(service, version)
            answer.update(revision_field(store.state, after), Warnings=warnings)
            now = self._clock.now()
            changes = changes_of(state, service, after, now)
            writes = recorded(state, release_id, changes, now) if release_id else changes
            if has_spec:
                is_named = flag(request, "removesRoutes")
                writes = [
                    *writes,
                    *opened_paths(state, service, after, release_id, is_named=is_named),
                ]
            return [*writes, *remembered(state, changes)]

        await update_in_sequence(store, decide)
        warnings = [*answer["Warnings"], *await _warnings(store, before.id)]
        warnings += () if release_id else closed_path_warnings(store.state, before)
        answer["Warnings"] = list(dict.fromkeys(warnings))
        return json_response(answer)

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /services/{id}``."""
        store = ClientStore(self._node, request)
        service = store.state.find_service(request.match_info["id"])
        release_id, now = release_id_of(request), self._clock.now()

        def decide() -> list[Change]:
            state, delete = store.state, Delete(table="service", id=service.id)
            writes = releases.recorded(state, release_id, [delete], now) if release_id else [delete]
            return [
                *writes,
                *opened_paths(state, service, None, release_id, is_named=False),
                *remembered(state, [delete]),
            ]

        # Removals that update the record of their stack would make each other stale.
        is_recorded = recording_stack(store.state, service) is not None
        async with self._removal_lock if is_recorded else nullcontext():
            await update_in_sequence(store, decide)
        warnings = removal_warnings(store.state, service)
        # `stack rm` removes the releases first, and the other routes next.
        if not release_id and history_of(store.state, service.spec.labels.get(STACK_LABEL, "")):
            warnings += closed_path_warnings(store.state, service)
        removes_volumes = flag(request, "removesVolumes")
        return removal_response(store.state, service, warnings, removes_volumes=removes_volumes)


def _source_of(request: web.Request) -> Source:
    """A release sends the stored spec with new constraints, too, but that is no ``redeploy``."""
    if release_id_of(request) and flag(request, "redeploy"):
        return Source.FILES
    return Source.FLAGS if flag(request, "changesSettings") else Source.UNKNOWN


def _spec_and_warnings(
    raw: object, stored: ServiceSpec | None = None
) -> tuple[ServiceSpec, list[str]]:
    spec = parse_service_spec(raw, stored)
    return spec, no_effect.of_service(spec, raw)


def _candidates(state: State, wanted: Filters) -> Collection[Service]:
    """The smallest set of services that the indexes can provide, the oldest first."""
    for name, beginning in (
        ("id", state.services_with_id_prefix),
        ("name", state.services_with_name_prefix),
    ):
        if name in wanted.values:
            found = {one.id: one for prefix in wanted.get(name) for one in beginning(prefix)}
            return sorted(found.values(), key=_age)
    label = next((label for label in wanted.get("label") if "=" in label), None)
    if label is not None:
        return sorted(state.services_labelled(label), key=_age)
    return state.services.values()


def _age(service: Service) -> tuple[float, str]:
    return service.created_at, service.id


async def until(
    store: ReadOnlyStore,
    is_settled: Callable[[State], bool],
    seconds_max: float | None = None,
) -> None:
    """Waits briefly for the allocator, so that the client reads a settled version next."""
    if is_settled(store.state):
        return
    with suppress(TimeoutError, WatchLaggedError):
        seconds = ALLOCATION_WAIT_SECONDS if seconds_max is None else seconds_max
        async with asyncio.timeout(seconds), store.watch() as watch:
            while not is_settled(store.state):
                await watch.take()


async def _warnings(store: ClientStore, service_id: str) -> Sequence[str]:
    """What the user should know about a service that was just created or updated."""
    service = store.state.services.get(service_id)
    if service is None:
        return ()
    found = written_warnings(store.state, service)
    if not is_allocation_settled(store.state, service):
        await until(
            store, lambda state: is_allocation_settled(state, state.services.get(service_id))
        )
        service = store.state.services.get(service_id)
    return [*pending_warnings(service), *found]


def pending_warnings(service: Service | None) -> list[str]:
    """Says why the allocator cannot give a service its ports or addresses."""
    if service is None or not service.endpoint.err:
        return []
    return [f"service {service.spec.name} is pending: {service.endpoint.err}"]


def is_allocation_settled(state: State, service: Service | None) -> bool:
    """Whether the allocator has assigned the ports and virtual IPs, or has reported why it cannot."""
    if service is None or service.endpoint.err:
        return True
    if not is_allocated(service):
        return False
    spec = service.spec
    if not (uses_ingress(spec) or spec.task_template.networks or spec.networks):
        return True
    return not lacks_virtual_ips(service, state.networks, state.ingress_network())


def _is_rollback(query: Mapping[str, str]) -> bool:
    rollback = query.get("rollback", "")
    if rollback not in ("", "none", "previous"):
        raise InvalidInputError(f"unrecognized rollback option {rollback}")
    return rollback == "previous"


def service_status(state: State, service: Service) -> ServiceStatus:
    """The number of tasks as in ``docker service ls``."""
    running = desired = completed = 0
    run = last_run(service)
    for task in state.tasks_of_service(service.id):
        if service.job_status is not None and not is_of_run(task, run):
            continue
        running += is_known_to_run(task, state.nodes)
        is_finished = task.status.state == TaskState.COMPLETE and service.job_status is not None
        completed += is_finished
        desired += task.desired_state == TaskState.RUNNING and not is_finished
    match service.spec.mode:
        case Replicated():
            replicas = wanted_replicas(service)
            inherited = min(service.job_status.completions, replicas) if service.job_status else 0
            return ServiceStatus(
                running=running, desired=replicas, completed=max(completed, inherited)
            )
        case ReplicatedJob(max_concurrent=concurrent):
            return ServiceStatus(running=running, desired=concurrent, completed=completed)
        case Global() | GlobalJob():
            return ServiceStatus(running=running, desired=desired, completed=completed)


def _name_taken(name: str) -> ConflictError:
    """Docker's error for a duplicate name."""
    return ConflictError(
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: "
        f"service {name} already exists",
        code=ErrorCode.NAME_TAKEN,
    )
