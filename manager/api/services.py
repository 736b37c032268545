"""``/services``: list, create, inspect, update, roll back, remove."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from aiohttp import web

from common.clock import Clock
from common.depends_on import known_dependencies
from common.disconnect import STOP_AFTER_LABEL, stop_after_seconds
from common.engine_api.filters import Filters
from common.engine_api.http import (
    filters,
    flag,
    integer,
    json_list_response,
    json_response,
    read_json,
)
from common.errors import (
    ConflictError,
    InvalidInputError,
    NotImplementedHereError,
    OutcomeUnknownError,
    SwarmdError,
)
from common.ids import id_source
from common.model.endpoint import Endpoint
from common.model.node import NodeState
from common.model.service import (
    Global,
    GlobalJob,
    Replicated,
    ReplicatedJob,
    Service,
    ServiceSpec,
    UpdateState,
    UpdateStatus,
)
from common.model.task import TaskSpec, TaskState, with_registry_auth
from common.random_names import unused_name
from manager.allocator.published_ports import port_conflict, requested_ports
from manager.allocator.service_networks import lacks_virtual_ips
from manager.api.defaults import task_template_with_defaults, with_defaults
from manager.api.filters import SERVICE_FILTERS, shows_service
from manager.api.interfaces import LocalEngine, RunningManager, SwarmNode
from manager.api.manager_access import manager_of, state_of
from manager.api.parse.references import check_named_exist, with_network_ids
from manager.api.parse.service_spec import parse_service_spec
from manager.api.render.objects import ServiceStatus, render_service
from manager.api.service_images import auth_of, with_registry_facts
from manager.api.service_uses import USE_FILTERS, resolved_uses, uses
from manager.api.version_check import check_in_sequence, update_in_sequence
from manager.orchestrator.dependencies import circle
from manager.orchestrator.tasks import is_allocated
from manager.store.changes import Change, Create, Delete, Update
from manager.store.state import State
from manager.store.store import Store
from manager.store.watch import WatchLaggedError
from manager.volumes.warnings import service_warnings

LEASE_PERIODS_MIN = 3
"""The shortest lease in heartbeat periods, so that one late heartbeat does not end it."""
ALLOCATION_WAIT_SECONDS = 1.0
"""How long a response waits for the allocation; afterwards it is sent without."""
MANUAL_ROLLBACK = "manually requested rollback"

log = logging.getLogger("swarmd.api")


class Services:
    """The handlers of ``/services``."""

    def __init__(
        self, node: SwarmNode, engine: LocalEngine, clock: Clock, rng: random.Random
    ) -> None:
        self._node, self._engine, self._clock, self._rng = node, engine, clock, rng
        self._new_id = id_source(rng)

    async def list(self, request: web.Request) -> web.StreamResponse:
        """``GET /services``."""
        state = state_of(self._node)
        wanted = resolved_uses(state, filters(request, *SERVICE_FILTERS, *USE_FILTERS))
        shown = [
            service
            for service in _candidates(state, wanted)
            if shows_service(wanted, service) and uses(wanted, service)
        ]
        if not flag(request, "status"):
            return await json_list_response(request, shown, render_service)

        def with_status(service: Service) -> dict[str, Any]:
            return render_service(service, service_status(state, service))

        return await json_list_response(request, shown, with_status)

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /services/{id}``."""
        service = state_of(self._node).find_service(request.match_info["id"])
        if flag(request, "insertDefaults"):
            service = replace(service, spec=with_defaults(service.spec))
        return json_response(render_service(service))

    async def create(self, request: web.Request) -> web.Response:
        """``POST /services/create``."""
        manager = manager_of(self._node)
        spec = parse_service_spec(await read_json(request))
        spec, warnings = await with_registry_facts(spec, request, self._engine)
        service = await self._committed(manager, spec)
        warnings = [*warnings, *await _warnings(manager.store, service.id)]
        return json_response({"ID": service.id, "Warnings": warnings}, status=201)

    async def _committed(self, manager: RunningManager, spec: ServiceSpec) -> Service:
        """The new service once it is committed.

        The commit shows that this manager led all the while, so a leader asks the others beforehand only if it would
        refuse the service: its state may be outdated.
        """
        store = manager.store
        if manager.leads:
            try:
                return await self._commit(store, spec, only_this_epoch=True)
            except OutcomeUnknownError:
                raise
            except SwarmdError as error:
                log.debug("a service is checked again", extra={"reason": error})
        await store.up_to_date()
        return await self._commit(store, spec)

    async def _commit(
        self, store: Store, spec: ServiceSpec, *, only_this_epoch: bool = False
    ) -> Service:
        taken = store.state.service_holding_name
        if not spec.name:
            spec = replace(spec, name=unused_name(self._rng, lambda name: taken(name) is not None))
        elif taken(spec.name) is not None:
            raise _name_taken(spec.name)
        spec = self._with_network_ids(store.state, spec)
        _check_ports(store.state, spec)
        _check_lease(store.state, spec)
        _check_dependencies(store.state, spec)
        check_named_exist(store.state, spec.task_template.container_spec)
        service = Service(id=self._new_id(), spec=spec)
        try:
            await store.propose([Create(object=service)], only_this_epoch=only_this_epoch)
        except ConflictError:
            raise _name_taken(spec.name) from None
        return service

    async def update(self, request: web.Request) -> web.Response:
        """``POST /services/{id}/update``."""
        store = manager_of(self._node).store
        version = integer(request, "version")
        is_rollback = _is_rollback(request.query)
        body = await read_json(request)
        before = store.state.find_service(request.match_info["id"])
        requested: ServiceSpec | None = None
        warnings: Sequence[str] = ()
        if not is_rollback:
            spec = parse_service_spec(body)
            requested, warnings = await with_registry_facts(spec, request, self._engine, before)

        def decide() -> list[Change]:
            service = store.state.find_service(before.id)
            if requested is None:
                changed = _rolled_back(service, self._clock.now())
                check_named_exist(store.state, changed.spec.task_template.container_spec)
            else:
                spec = self._with_network_ids(store.state, requested)
                changed = _updated(service, replace(spec, name=spec.name or service.spec.name))
                _check_ports(store.state, spec, own_id=service.id)
                _check_lease(store.state, spec)
                _check_dependencies(store.state, changed.spec)
                check_named_exist(store.state, spec.task_template.container_spec)
            check_in_sequence(
                service, version
            )  # after this check the kept credentials belong to the present spec
            return [Update(object=changed), *_restart_dependents(store.state, service, changed)]

        await update_in_sequence(store, decide)
        return json_response({"Warnings": [*warnings, *await _warnings(store, before.id)]})

    def _with_network_ids(self, state: State, spec: ServiceSpec) -> ServiceSpec:
        own = self._engine.own_networks
        return with_network_ids(state, spec, lambda name: own.find(name) is not None)

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /services/{id}``."""
        store = manager_of(self._node).store
        service = store.state.find_service(request.match_info["id"])
        await store.propose([Delete(table="service", id=service.id)])
        return web.Response()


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
    store: Store,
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


async def _warnings(store: Store, service_id: str) -> Sequence[str]:
    """What the user should know about a service that was just created or updated."""
    service = store.state.services.get(service_id)
    about_volumes = () if service is None else service_warnings(store.state, service)
    return [*await _until_allocated(store, service_id), *about_volumes]


async def _until_allocated(store: Store, service_id: str) -> Sequence[str]:
    """Waits briefly for ports and virtual IPs; returns a warning if some cannot be had now."""

    def is_settled(state: State) -> bool:
        service = state.services.get(service_id)
        if service is None or service.endpoint.err:
            return True
        return is_allocated(service) and not lacks_virtual_ips(
            service, state.networks, state.ingress_network()
        )

    await until(store, is_settled)
    service = store.state.services.get(service_id)
    if service is None or not service.endpoint.err:
        return ()
    return (f"service {service.spec.name} waits: {service.endpoint.err}",)


def _check_ports(state: State, spec: ServiceSpec, *, own_id: str = "") -> None:
    requested = requested_ports(spec)
    if not requested:
        return
    others = {
        service.id: service
        for port in requested
        if port.published_port
        for service in state.services_with_port(port.protocol, port.published_port)
    }
    conflict = port_conflict(requested, others.values(), state.tasks_of_service, own_id)
    if conflict is not None:
        raise InvalidInputError(conflict)


def _check_dependencies(state: State, spec: ServiceSpec) -> None:
    needed = [one.service for one in known_dependencies(spec.labels)]
    names = circle(spec.name, needed, state.service_named)
    if names:
        raise InvalidInputError(f"services depend on each other: {' → '.join(names)}")


def _restart_dependents(state: State, before: Service, after: Service) -> Iterable[Change]:
    """Restarts the services that asked for it (``restart: true`` in compose files) when this one gets new tasks."""
    if before.spec.task_template == after.spec.task_template:
        return
    for service in state.services_depending_on(after.spec.name):
        dependencies = known_dependencies(service.spec.labels)
        if any(one.restart and one.service == after.spec.name for one in dependencies):
            task = service.spec.task_template
            task = replace(task, force_update=task.force_update + 1)
            yield Update(object=_updated(service, replace(service.spec, task_template=task)))


def _check_lease(state: State, spec: ServiceSpec) -> None:
    """Refuses a lease that would expire between heartbeats."""
    cluster, lease = state.cluster(), stop_after_seconds(spec.labels)
    if cluster is None or lease is None:
        return
    shortest = LEASE_PERIODS_MIN * cluster.spec.dispatcher.heartbeat_period_seconds
    if lease < shortest:
        raise InvalidInputError(
            f"{STOP_AFTER_LABEL} must not be shorter than {LEASE_PERIODS_MIN} heartbeats "
            f"of a node ({shortest:g}s)"
        )


def _is_rollback(query: Mapping[str, str]) -> bool:
    rollback = query.get("rollback", "")
    if rollback not in ("", "none", "previous"):
        raise InvalidInputError(f"unrecognized rollback option {rollback}")
    return rollback == "previous"


def _updated(service: Service, spec: ServiceSpec) -> Service:
    if type(spec.mode) is not type(service.spec.mode):
        raise NotImplementedHereError("service mode change is not allowed")
    if spec.name != service.spec.name:
        raise NotImplementedHereError("renaming services is not supported")
    present = with_registry_auth(service.spec.task_template, auth_of(spec))
    if _means_the_same(spec.task_template, present):
        # Clients that read with defaults send them back, which must not restart all tasks.
        spec = replace(spec, task_template=present)
    changed = replace(service, spec=spec, endpoint=_untold(service), update_status=None)
    if _goes_on_with_the_last(service, spec):
        return changed
    return replace(changed, previous_spec=service.spec, previous_spec_version=service.spec_version)


def _untold(service: Service) -> Endpoint:
    """Its endpoint, whose error the allocator writes anew if it stands with another spec."""
    return replace(service.endpoint, err="") if service.endpoint.err else service.endpoint


def _goes_on_with_the_last(service: Service, spec: ServiceSpec) -> bool:
    """Whether an update changes nothing, or repeats one that has not completed.

    ``previous_spec`` is then kept: a rollback must not return to the spec that is being rolled out or has failed.
    """
    if spec == service.spec:
        return True
    status = service.update_status
    if status is None or status.state not in (UpdateState.UPDATING, UpdateState.PAUSED):
        return False
    present = service.spec.task_template
    requested = with_registry_auth(spec.task_template, auth_of(service.spec))
    return replace(requested, force_update=present.force_update) == present


def _means_the_same(one: TaskSpec, other: TaskSpec) -> bool:
    return task_template_with_defaults(one) == task_template_with_defaults(other)


def _rolled_back(service: Service, now: float) -> Service:
    if service.previous_spec is None:
        raise InvalidInputError(f"service {service.id} does not have a previous spec")
    return replace(
        service,
        spec=service.previous_spec,
        endpoint=_untold(service),
        previous_spec=service.spec,
        previous_spec_version=service.spec_version,
        update_status=UpdateStatus(
            state=UpdateState.ROLLBACK_STARTED, started_at=now, message=MANUAL_ROLLBACK
        ),
    )


def service_status(state: State, service: Service) -> ServiceStatus:
    """The number of tasks as in ``docker service ls``."""
    running = desired = completed = 0
    is_down = _nodes_down(state)
    for task in state.tasks_of_service(service.id):
        observed, wanted = task.status.state, task.desired_state
        running += observed == TaskState.RUNNING and not is_down(task.node_id)
        completed += observed == TaskState.COMPLETE
        desired += wanted in (TaskState.RUNNING, TaskState.COMPLETE)
    match service.spec.mode:
        case Replicated(replicas=replicas):
            return ServiceStatus(running=running, desired=replicas)
        case Global():
            return ServiceStatus(running=running, desired=desired)
        case ReplicatedJob(max_concurrent=concurrent):
            return ServiceStatus(running=running, desired=concurrent, completed=completed)
        case GlobalJob():
            return ServiceStatus(running=running, desired=desired, completed=completed)


def _nodes_down(state: State) -> Callable[[str], bool]:
    def is_down(node_id: str) -> bool:
        node = state.nodes.get(node_id)
        return node is None or node.status.state is NodeState.DOWN

    return is_down


def _name_taken(name: str) -> ConflictError:
    """Docker's error for a duplicate name."""
    return ConflictError(
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: "
        f"service {name} already exists"
    )
