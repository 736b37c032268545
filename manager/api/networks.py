"""``/networks``: the cluster's networks and the node-local ones, in one list.

References are resolved among node-local networks first, as in Docker, unless the request names a scope.
"""

import random  # noqa: TID251 - only named as a type
from collections.abc import Collection, Iterator
from typing import Any

from aiohttp import web

from common.access.caller import needs_admin
from common.access.permissions import caller_of
from common.engine_api.filters import Filters, name_filter
from common.engine_api.http import (
    filters,
    flag,
    json_list_response,
    json_response,
    moment_of,
    parse_body,
    read_json,
)
from common.engine_api.network_request import WireNetwork, find_network, parse_network
from common.error_codes import ErrorCode
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
)
from common.ids import id_source
from common.model.engine_json import shown_time
from common.model.network import (
    GATEWAY_NETWORK,
    NODE_NETWORKS,
    OVERLAY,
    SWARM,
    Network,
    NetworkSpec,
)
from common.model.service import Service, UpdateState
from common.model.task import SHORT_ID_LENGTH, Task
from common.network.driver_options import BRIDGE_DRIVER, VNI_OPTION, ignored_options, requested_vnis
from common.specs.network_spec import cluster_spec_of
from common.system.clock import Clock
from manager.allocator.node_routes import overlaps, routes_of
from manager.allocator.subnets import SubnetsError, check_ipam, subnet_conflict
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.render.objects import render_network, render_services, services_on
from manager.api.services import until
from manager.raft.log import LogPausedError
from manager.store.apply import holds_network
from manager.store.changes import Create, Delete
from manager.store.indexes import networks_of_task
from manager.store.state import State

FILTERS = ("dangling", "driver", "id", "label", "name", "scope", "type")
LOCAL = "local"
BUILTIN = NODE_NETWORKS | {"ingress", GATEWAY_NETWORK}
_TRUE, _FALSE = frozenset({"true", "1"}), frozenset({"false", "0"})
Json = dict[str, Any]
_ENDS = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


class Networks:
    """The handlers of ``/networks``."""

    def __init__(
        self, node: SwarmNode, engine: LocalEngine, clock: Clock, rng: random.Random
    ) -> None:
        self._node, self._engine, self._clock = node, engine, clock
        self._new_id = id_source(rng)

    async def list(self, request: web.Request) -> web.StreamResponse:
        """``GET /networks``."""
        wanted = filters(request, *FILTERS)
        if not wanted.get("type") <= {"builtin", "custom"}:
            raise InvalidInputError("invalid filter 'type'", hint="use builtin or custom")
        is_named = name_filter(wanted)
        store = await self._store(request)
        shown = [*self._engine.own_networks.all()]
        if caller_of(request).is_confined:
            shown = [{**one, "Containers": {}} for one in shown if one["Name"] in NODE_NETWORKS]
        shown += map(render_network, self._known(request, store))
        found = [one for one in shown if is_named(one["Name"]) and _shows(wanted, one)]
        if dangling := _dangling(wanted):
            found = [
                one
                for one in found
                if (not _is_builtin(one) and not self._is_used(store, one)) in dangling
            ]
        return await json_list_response(request, found, lambda one: one)

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /networks/{id}``.

        With scope ``swarm`` predefined networks such as ``host`` have their name as id, as services refer to
        them.
        """
        reference, scope = request.match_info["id"], request.query.get("scope", "")
        own = self._engine.own_networks
        if scope not in ("", LOCAL, SWARM):
            raise NotFoundError(f"network {reference} not found")
        if caller_of(request).is_confined:
            return json_response(await self._inspect_confined(request, reference, scope))
        if scope != SWARM and (found := own.find(reference)) is not None:
            return json_response(found)
        if scope == LOCAL:
            raise NotFoundError(f"network {reference} not found")
        store = await self._store(request)
        if store is not None and reference in NODE_NETWORKS:
            return json_response({**(own.find(reference) or {}), "Id": reference, "Scope": SWARM})
        network = self._find(store, reference)
        shown = {**render_network(network), "Containers": own.containers_on(network.id)}
        if flag(request, "verbose") and store is not None:
            shown["Services"] = render_services(store.state, network)
        return json_response(shown)

    async def _inspect_confined(self, request: web.Request, reference: str, scope: str) -> Json:
        """Of the node's own networks only the predefined ones, and never containers or services of other stacks."""
        if reference in NODE_NETWORKS:
            found = {**(self._engine.own_networks.find(reference) or {}), "Containers": {}}
            return {**found, "Id": reference, "Scope": SWARM} if scope == SWARM else found
        store = await self._store(request)
        if store is None or scope == LOCAL:
            raise NotFoundError(f"network {reference} not found")
        network = store.state.find_network(reference)
        containers = {
            key: one
            for key, one in self._engine.own_networks.containers_on(network.id).items()
            if one.get("Name", "").rpartition(".")[2] in store.caller.scope.tasks
        }
        shown = {**render_network(network), "Containers": containers}
        if flag(request, "verbose"):
            shown["Services"] = render_services(store.state, network)
        return shown

    async def create(self, request: web.Request) -> web.Response:
        """``POST /networks/create``."""
        wire, warning = await parse_body(request, request_and_warning)
        if not wire.is_of_the_cluster and not (caller := caller_of(request)).is_admin:
            raise needs_admin(caller, "a network of a single node")
        self._check_name(request, wire.name)
        if not wire.is_of_the_cluster:
            new_id = await self._engine.own_networks.create(wire)
            warning = "; ".join(
                filter(None, (*self._engine.own_networks.overlaps(new_id), warning))
            )
            return json_response({"Id": new_id, "Warning": warning}, status=201)
        if self._node.manager is None:
            raise ForbiddenError(
                "This node is not a swarm manager: only a manager can create swarm-scoped networks",
                hint='run "swarmctl swarm init" to make this node a manager',
            )
        store = ClientStore(self._node, request)
        await store.up_to_date()
        spec = cluster_spec_of(wire)
        if spec.ingress and store.state.ingress_network() is not None:
            raise ConflictError("ingress network is already present")
        store.unfiltered(lambda state: check_subnets(state, spec), "the subnet or the VXLAN id")
        network = Network(id=self._new_id(), spec=spec)
        try:
            await store.propose([Create(object=network)])
        except ConflictError:
            raise ConflictError(
                f"network with name {spec.name} already exists", code=ErrorCode.NAME_TAKEN
            ) from None
        await until(store, lambda state: _is_settled(state, network.id))
        made = store.state.networks.get(network.id, network)
        waits = made.err and f"network {spec.name} has no subnet yet: {made.err}"
        hidden = overlaps(made, routes_of(store.state.nodes.values())).values()
        warning = "; ".join(filter(None, (waits, *hidden, warning)))
        return json_response({"Id": network.id, "Warning": warning}, status=201)

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /networks/{id}``."""
        reference = request.match_info["id"]
        own = self._engine.own_networks.find(reference)
        if own is not None and caller_of(request).is_admin:
            await self._engine.own_networks.remove(own["Id"])
            return web.Response(status=204)
        network = self._find(await self._store(request), reference)
        store = ClientStore(self._node, request)
        store.unfiltered(
            lambda state: _check_removable(state, network),
            f"the removal of network {network.spec.name}",
        )
        await store.propose([Delete(table="network", id=network.id)])
        return web.Response(status=204)

    async def prune(self, request: web.Request) -> web.Response:
        """``POST /networks/prune``: all unused networks, except predefined ones and ingress."""
        wanted = filters(request, "label", "label!", "until")
        limits = [moment_of(text, now=self._clock.now()) for text in wanted.get("until")]
        removed = await self._engine.own_networks.prune(wanted)
        try:
            store = await self._store(request)
        except LogPausedError:  # an error would end `system prune` before it frees the disk
            store = None
        for network in [*store.state.networks.values()] if store is not None else ():
            is_old = all(shown_time(network.created_at) < limit for limit in limits)
            if network.spec.ingress or not is_old or not wanted.accepts_labels(network.spec.labels):
                continue
            if store is None or _users(store.state, network):
                continue
            try:
                await store.propose([Delete(table="network", id=network.id)])
            except (InvalidInputError, NotFoundError):
                continue  # it was taken into use or removed meanwhile
            removed.append(network.spec.name)
        return json_response({"NetworksDeleted": removed or None})

    async def connect(self, request: web.Request) -> web.Response:
        """``POST /networks/{id}/connect``."""
        network_id, name = await self._joined(request, request.match_info["id"])
        await self._engine.own_networks.connect(network_id, name, await read_json(request))
        return web.Response()

    async def disconnect(self, request: web.Request) -> web.Response:
        """``POST /networks/{id}/disconnect``.

        The network may be deleted: a stopped container may still refer to it.
        """
        reference = request.match_info["id"]
        try:
            network_id, name = await self._joined(request, reference)
        except NotFoundError:
            network_id = name = reference
        await self._engine.own_networks.disconnect(network_id, name, await read_json(request))
        return web.Response()

    def _check_name(self, request: web.Request, name: str) -> None:
        """Names are unique across the cluster's and the node-local networks.

        The present state of this node suffices: local networks must be creatable without a leader.
        """
        manager, own = self._node.manager, self._engine.own_networks
        if manager is None:
            is_known = any(one.spec.name == name for one in self._engine.cluster_networks())
        else:
            holder = state_of(self._node, request).network_holding_name(name)
            is_known = holder is not None and holder.spec.name == name
        if is_known or own.has_name(name):
            raise ConflictError(
                f"network with name {name} already exists", code=ErrorCode.NAME_TAKEN
            )

    async def _joined(self, request: web.Request, reference: str) -> tuple[str, str]:
        """The id and name of a network to connect to; a worker does not know all of them."""
        own = self._engine.own_networks.find(reference)
        if own is not None:
            return own["Id"], own["Name"]
        store = await self._store(request)
        if store is None and find_network(self._engine.cluster_networks(), reference) is None:
            return reference, reference
        network = self._find(store, reference)
        return network.id, network.spec.name

    async def _store(self, request: web.Request) -> ClientStore | None:
        """The up-to-date store; None on a worker."""
        manager = self._node.manager
        if manager is None:
            return None
        await manager.store.up_to_date()
        return ClientStore(self._node, request)

    def _known(self, request: web.Request, store: ClientStore | None) -> Collection[Network]:
        """The cluster's networks: all on a manager, on a worker those that it knows."""
        if store is None:
            return () if caller_of(request).is_confined else self._engine.cluster_networks()
        return store.state.networks.values()

    def _find(self, store: ClientStore | None, reference: str) -> Network:
        """Finds a cluster network.

        Raises:
            NotFoundError: there is none, or this node does not know it.
            InvalidInputError: several ids begin so.
        """
        if store is not None:
            return store.state.find_network(reference)
        found = find_network(self._engine.cluster_networks(), reference)
        if found is None:
            raise NotFoundError(f"network {reference} not found")
        return found

    def _is_used(self, store: ClientStore | None, shown: Json) -> bool:
        if shown["Scope"] == SWARM and store is not None:
            network = store.state.networks.get(shown["Id"])
            return network is not None and bool(_users(store.state, network))
        return bool(self._engine.own_networks.containers_on(shown["Id"]))


def request_and_warning(raw: object) -> tuple[WireNetwork, str]:
    """The request, and a warning that names its settings without effect."""
    wire = parse_network(raw)
    driver = wire.driver or BRIDGE_DRIVER
    ignored = [] if wire.config_only else [*ignored_options(driver, wire.options)]
    if driver == OVERLAY and len(requested_vnis(wire.options)) > 1:
        ignored.append(f"all but the first id of {VNI_OPTION}")
    if wire.is_of_the_cluster and wire.ipam is not None and wire.ipam.options:
        ignored.append("IPAM.Options")
    return wire, f"ignored options: {', '.join(ignored)}" if ignored else ""


def _check_vni(state: State, spec: NetworkSpec) -> None:
    """Refuses a VXLAN id that another network has."""
    if spec.driver.name != OVERLAY or not (vnis := requested_vnis(spec.driver.options)):
        return
    for other in state.networks.values():
        if str(vnis[0]) == str(other.vni or other.spec.driver.options.get(VNI_OPTION)):
            raise ConflictError(f"VXLAN id {vnis[0]} is in use by network {other.spec.name}")


def _is_settled(state: State, network_id: str) -> bool:
    network = state.networks.get(network_id)
    return network is None or network.is_allocated or bool(network.err)


def check_subnets(state: State, spec: NetworkSpec) -> None:
    """Refuses subnets and a VXLAN id that the allocator could never allocate."""
    try:
        check_ipam(spec)
    except SubnetsError as error:
        raise InvalidInputError(str(error)) from error
    _check_vni(state, spec)
    conflict = subnet_conflict(spec, state.subnets)
    if conflict is not None:
        raise ForbiddenError(f"Pool overlaps with other one on this address space: {conflict}")


def _users(state: State, network: Network) -> list[str]:
    """The users of a network: services, standalone containers, and tasks of former specs."""
    users = [f"service {service.spec.name}" for service in services_on(state, network)]
    attachment_tasks = state.attachment_tasks_on(network.id)
    users += [_container_of(state, task) for task in attachment_tasks if holds_network(task)]
    return [*users, *_not_yet_updated(state, network)]


def _container_of(state: State, task: Task) -> str:
    """Docker's description of a standalone container, with its node."""
    attachment, node = task.spec.network_attachment_spec, state.nodes.get(task.node_id)
    if attachment is None or node is None:
        return f"task {task.id}"
    container_id = attachment.container_id[:SHORT_ID_LENGTH]
    return f"task {task.id} (container {container_id} on node {node.description.hostname})"


def _not_yet_updated(state: State, network: Network) -> Iterator[str]:
    """Tasks on the network that an update has not replaced yet, one of each service.

    The present spec may no longer contain the network, but its tasks and a rollback need it.
    """
    for service in state.services_with_tasks_on(network.id):
        if not _is_changing(service):
            continue
        for task in state.tasks_of_service(service.id):
            if holds_network(task) and network.id in networks_of_task(task):
                yield f"task {task.id} of service {service.spec.name}"
                break


def _is_changing(service: Service) -> bool:
    """Whether there may be tasks with a former spec."""
    if service.update_status is None:
        return service.previous_spec is not None
    return service.update_status.state not in _ENDS


def _check_removable(state: State, network: Network) -> None:
    users = _users(state, network)
    if users and network.spec.ingress:
        raise InvalidInputError(
            f"ingress network cannot be removed because {users[0]} depends on it"
        )
    if users:
        raise InvalidInputError(f"network {network.spec.name} is in use by {users[0]}")


def _is_builtin(network: Json) -> bool:
    return network["Name"] in BUILTIN


def _dangling(wanted: Filters) -> frozenset[bool]:
    """The values of the ``dangling`` filter; empty if it is absent."""
    given = wanted.get("dangling")
    if not given <= _TRUE | _FALSE:
        raise InvalidInputError("invalid filter 'dangling'", hint="use true or false")
    if len(given) > 1:
        raise InvalidInputError('got more than one value for filter key "dangling"')
    return frozenset(value in _TRUE for value in given)


def _shows(wanted: Filters, network: Json) -> bool:
    kind = "builtin" if _is_builtin(network) else "custom"
    return (
        wanted.accepts_value("driver", network["Driver"])
        and wanted.accepts_prefix("id", [network["Id"]])
        and wanted.accepts_labels(network["Labels"])
        and wanted.accepts_value("scope", network["Scope"])
        and wanted.accepts("type", lambda value: value == kind)
    )
