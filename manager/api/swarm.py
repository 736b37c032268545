"""``/swarm``: init, join, leave, unlock, inspect, update."""

import asyncio
from collections.abc import Mapping
from dataclasses import replace

from aiohttp import web

from common.access.audit import audit_detail
from common.access.permissions import caller_of
from common.engine_api.http import flag, integer, json_response, read_json
from common.errors import (
    ConflictError,
    NotFoundError,
    NotInSwarmError,
    StaleVersionError,
    UnavailableError,
)
from common.model.cluster import Cluster, ClusterSpec, RootCa
from common.model.engine_json import parse
from common.model.node import ManagerStatus, NodeState, Reachability
from common.pki.lock import Lock
from common.pki.tokens import new_token
from common.specs.raw import body_object, member
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import LocalState, SwarmNode
from manager.api.manager_access import has_leader, manager_of, swarm_exists
from manager.api.parse import no_effect
from manager.api.parse.cluster_spec import (
    parse_address_request,
    parse_cluster_spec,
    parse_init_request,
    parse_join_request,
)
from manager.api.render.cluster import render_cluster_info, render_swarm
from manager.api.services import until
from manager.api.version_check import out_of_sequence
from manager.cluster.node_ca.removed_nodes import longest_life
from manager.cluster.node_ca.root_request import (
    requests_rotation,
    rotated_root,
    without_signing_key,
)
from manager.security.access.credentials import rotation_warnings
from manager.store.changes import Update
from manager.store.state import State

READY_SECONDS_MAX = 20.0
"""How long ``init`` waits for the node to become ready; Docker's value."""
NOT_IN_SWARM = "This node is not part of a swarm"
_NOT_A_MANAGER = "This node is not participating as a Swarm manager"
_LEAVING_AS_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
)
_LAST_MANAGER = (
    "Removing the last manager erases all current state of the swarm. "
    "Use `--force` to ignore this message. "
)
_LOST_CONSENSUS = (
    "The only way to restore a swarm that has lost consensus is to reinitialize it with "
    "`--force-new-cluster`. Use `--force` to suppress this message."
)
_NOT_LOCKED = "swarm is not locked"
_LOCKED = (
    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message."
)
_ROTATIONS = {"worker": "rotateWorkerToken", "manager": "rotateManagerToken"}


class Swarm:
    """The handlers of ``/swarm``."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /swarm``."""
        cluster = cluster_of(state_of(self._node, request))
        has_tokens = caller_of(request).is_admin
        return json_response(render_swarm(cluster) if has_tokens else render_cluster_info(cluster))

    async def init(self, request: web.Request) -> web.Response:
        """``POST /swarm/init``."""
        requested = parse_init_request(await read_json(request))
        if self._node.local_state() is not LocalState.INACTIVE:
            if not requested.force_new_cluster:
                raise swarm_exists()
            if self._node.local_state() is LocalState.LOCKED:
                manager_of(self._node)  # raises the error
            if self._node.manager is None:
                raise UnavailableError(_NOT_A_MANAGER)
        node_id = await self._node.init(requested)
        await self._until_ready(node_id)
        if requested.force_new_cluster and requested.spec.encryption_config.auto_lock_managers:
            await self._enable_autolock(request, requested.spec)
        return json_response(node_id)

    async def _enable_autolock(self, request: web.Request, requested: ClusterSpec) -> None:
        """For a forced cluster, which starts with its previous spec. An existing unlock key stays valid."""
        store = ClientStore(self._node, request)
        cluster = cluster_of(store.state)
        spec = replace(cluster.spec, encryption_config=requested.encryption_config)
        if spec != cluster.spec:
            changed = replace(cluster, spec=spec)
            changed = replace(changed, unlock_key=_unlock_key(changed, rotates=False))
            await store.propose([Update(object=changed)])

    async def _until_ready(self, node_id: str) -> None:
        """Waits until the node is ready, as Docker does, so that a service created next can run."""
        manager = self._node.manager

        def is_ready(state: State) -> bool:
            node = state.nodes.get(node_id)
            return node is None or node.status.state is NodeState.READY

        if manager is not None:
            await until(manager.store, is_ready, READY_SECONDS_MAX)

    async def join(self, request: web.Request) -> web.Response:
        """``POST /swarm/join``."""
        requested = parse_join_request(await read_json(request))
        if self._node.local_state() is not LocalState.INACTIVE:
            raise swarm_exists()
        warnings = await self._node.join(requested)
        return json_response({"Warnings": warnings}) if warnings else web.Response()

    async def set_addresses(self, request: web.Request) -> web.Response:
        """``POST /swarmd/addresses``."""
        requested = parse_address_request(await read_json(request))
        if self._node.local_state() is LocalState.INACTIVE:
            raise NotInSwarmError(NOT_IN_SWARM)
        await self._node.set_addresses(requested)
        addresses = (
            ("advertise-addr", requested.advertise_addr and self._node.node_addr),
            ("data-path-addr", requested.data_path_addr),
            ("listen-addr", requested.listen_addr),
            ("manager", ",".join(requested.managers)),
        )
        audit_detail(request, " ".join(f"{name}={value}" for name, value in addresses if value))
        return json_response({"NodeAddr": self._node.node_addr})

    async def leave(self, request: web.Request) -> web.Response:
        """``POST /swarm/leave``."""
        force = flag(request, "force")
        if self._node.local_state() is LocalState.INACTIVE:
            raise NotInSwarmError(NOT_IN_SWARM)
        if self._node.manager is not None and not force:
            raise UnavailableError(_why_a_manager_stays(self._node.manager.managers()))
        if self._node.local_state() is LocalState.LOCKED and not force:
            raise UnavailableError(_LOCKED)
        await self._node.leave(force=force)
        return web.Response()

    async def unlock(self, request: web.Request) -> web.Response:
        """``POST /swarm/unlock``."""
        body = body_object(await read_json(request))
        if self._node.local_state() is not LocalState.LOCKED:
            manager_of(self._node)
            raise ConflictError(_NOT_LOCKED)
        await self._node.unlock(parse(str, member(body, "UnlockKey") or "", "UnlockKey"))
        return web.Response()

    async def unlock_key(self, request: web.Request) -> web.Response:
        """``GET /swarm/unlockkey``: "" without autolock."""
        return json_response({"UnlockKey": cluster_of(state_of(self._node, request)).unlock_key})

    async def update(self, request: web.Request) -> web.Response:
        """``POST /swarm/update``."""
        store = ClientStore(self._node, request)
        version = integer(request, "version")
        body = await read_json(request)
        cluster = cluster_of(store.state)
        requested = parse_cluster_spec(body, cluster.spec)
        if version != cluster.version:
            raise out_of_sequence()
        changed = await self._with_authority(cluster, requested)
        for role, name in _ROTATIONS.items():
            if flag(request, name):
                changed = replace(changed, root_ca=_with_new_token(changed.root_ca, role))
        rotates = flag(request, "rotateManagerUnlockKey")
        changed = replace(changed, unlock_key=_unlock_key(changed, rotates=rotates))
        try:
            await store.propose([Update(object=changed)])
        except StaleVersionError:
            raise out_of_sequence() from None
        known = no_effect.of_swarm(cluster.spec) if requested.raft == cluster.spec.raft else []
        warnings = [text for text in no_effect.of_swarm(requested) if text not in known]
        if changed.root_ca.rotation not in (None, cluster.root_ca.rotation):
            warnings += rotation_warnings(store.state, self._clock.now())
        return json_response({"Warnings": warnings}) if warnings else web.Response()

    async def _with_authority(self, cluster: Cluster, requested: ClusterSpec) -> Cluster:
        """The cluster with this spec; starts a root CA rotation if it requests one."""
        root, config = cluster.root_ca, requested.ca_config
        if requests_rotation(cluster.spec.ca_config, config):
            root = await asyncio.to_thread(rotated_root, root, config, self._clock.now())
        return replace(
            cluster,
            spec=replace(requested, ca_config=without_signing_key(config)),
            root_ca=root,
            longest_cert_seconds=max(longest_life(cluster), config.node_cert_expiry_seconds),
        )


def _with_new_token(root_ca: RootCa, role: str) -> RootCa:
    token = str(new_token(root_ca.certificate))
    if role == "worker":
        return replace(root_ca, worker_token=token)
    return replace(root_ca, manager_token=token)


def _unlock_key(cluster: Cluster, *, rotates: bool) -> str:
    """The unlock key of the cluster from now on."""
    if not cluster.spec.encryption_config.auto_lock_managers:
        return ""
    return Lock.new().text if rotates or not cluster.unlock_key else cluster.unlock_key


def cluster_of(state: State) -> Cluster:
    """Raises ``NotFoundError`` before the swarm's first entry."""
    cluster = state.cluster()
    if cluster is None:
        raise NotFoundError("swarm not found")
    return cluster


def _why_a_manager_stays(managers: Mapping[str, ManagerStatus]) -> str:
    reachable = sum(one.reachability is Reachability.REACHABLE for one in managers.values())
    if len(managers) <= 1:
        return _LEAVING_AS_MANAGER + _LAST_MANAGER
    if not has_leader(managers):
        return _LEAVING_AS_MANAGER + _LOST_CONSENSUS
    if reachable - 2 <= len(managers) - reachable:  # Docker's rule
        return (
            f"{_LEAVING_AS_MANAGER}Removing this node leaves {reachable - 1} managers "
            f"out of {len(managers)}. Without a Raft quorum your swarm will be inaccessible. "
            + _LOST_CONSENSUS
        )
    return _LEAVING_AS_MANAGER + _LOST_CONSENSUS
