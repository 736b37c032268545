"""The cluster API of a manager: agent sessions, node tunnels, logs, and members that join or leave."""

import contextlib
import logging
import re
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

from aiohttp import web

from common.aio.isolated_task import run_isolated
from common.cluster_listener import (
    Access,
    Caller,
    ClusterEndpoint,
    closed_when_expired,
    read_json_body,
)
from common.engine_api.http import json_response
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NoLeaderError,
    NotFoundError,
    SwarmdError,
    UnavailableError,
)
from common.model.cluster import traffic_of
from common.model.engine_json import parse
from common.model.node import Node, Role
from common.network.addresses import ip_address
from common.pki.identity import PeerIdentity
from common.protocol import byte_stream
from common.protocol.byte_stream import ByteStream
from common.protocol.channel import Channel
from common.protocol.stream import FramedStream
from common.protocol.tls_channel import MANAGER_END, PROTOCOL, manager_end
from common.protocol.upgrade import accept, host_and_port, serve
from common.system.clock import Clock
from manager.cluster.features import FeatureGate
from manager.cluster.forwarding.confirmations import CONFIRM, ClusterConfirmations
from manager.cluster.forwarding.node_tunnel import CALL, REACH, REACHED, TO, DialBacks
from manager.cluster.forwarding.node_tunnel import PROTOCOL as BYTES
from manager.cluster.forwarding.session_relay import (
    FOR,
    FROM,
    PASS_ON,
    DialManager,
    RelayedStream,
    SessionRelay,
    join,
)
from manager.cluster.forwarding.volume_relay import MOVE, VOLUMES, VolumeRelay
from manager.cluster.node_ca.removed_nodes import is_removed, removal
from manager.dispatcher.dispatcher import Dispatcher
from manager.dispatcher.logbroker import server as log_server
from manager.dispatcher.logbroker.broker import LogBroker
from manager.dispatcher.logbroker.server import LOGS, answer
from manager.images.relay import BLOB, DIGEST, OFFSET, BlobRelay, WantedBlob
from manager.raft.membership import MEMBER_ID_DIGITS, Peer, RaftStatus
from manager.raft.replicated_log import ReplicatedLog
from manager.store.changes import Update
from manager.store.store import Store

DISPATCH: Final = "/dispatch"
JOIN: Final = "/raft/join"
LEAVE: Final = "/raft/leave"
MISDIRECTED: Final = 421
"""The status of a response that redirects to the leader."""
_NODE_ID: Final = re.compile(r"[0-9A-Za-z][0-9A-Za-z_.-]{0,63}")
_CALL_ID: Final = re.compile(r"[0-9a-z]{1,64}")
_MEMBER_ID: Final = re.compile(f"[0-9a-f]{{{MEMBER_ID_DIGITS}}}")

log = logging.getLogger("swarmd.cluster")


class ClusterManager(Protocol):
    """The parts of ``manager.node.Manager`` that other nodes reach."""

    store: Store
    log: ReplicatedLog
    feature_gate: FeatureGate
    dispatcher: Dispatcher
    log_broker: LogBroker
    dial: DialManager
    dial_backs: DialBacks
    confirmations: ClusterConfirmations

    @property
    def leads(self) -> bool:
        """Whether this manager is the leader."""

    def leader(self) -> Peer:
        """The leader as far as this manager knows."""

    def status(self) -> RaftStatus:
        """The Raft status."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberRequest:
    """The body of ``JOIN`` and ``LEAVE``."""

    member_id: str = ""
    address: str = ""
    """``host:port`` of the member's cluster listener."""
    features: tuple[str, ...] = ()
    """What the member's release supports; 0.1.0 sends none."""


class ManagerEndpoints:
    """The handlers of the cluster API; each acts for the node in the client's certificate."""

    def __init__(
        self,
        manager: ClusterManager,
        spawn: Callable[[Coroutine[Any, Any, None]], object],
        clock: Clock,
        own_engine: Callable[[ByteStream], Coroutine[Any, Any, None]],
    ) -> None:
        """``spawn`` runs a session outside of its handler.

        aiohttp would cancel the handler when the connection ends. ``own_engine`` serves the API of this node
        on a stream.
        """
        self._manager, self._spawn, self._clock = manager, spawn, clock
        self._own_engine = own_engine
        self._relay = SessionRelay(manager.dial, clock)
        self._blobs = BlobRelay(manager.dial_backs, lambda: manager.dispatcher.images)
        self._volume_relay = VolumeRelay(
            manager.dial_backs,
            lambda: manager.store.state,
            self._ask_source,
        )

    def endpoints(self) -> list[ClusterEndpoint]:
        """The endpoints for the cluster listener."""
        return [
            ClusterEndpoint(
                method="POST", path=DISPATCH, access=Access.NODE, handler=self._dispatch
            ),
            ClusterEndpoint(method="POST", path=REACHED, access=Access.NODE, handler=self._reached),
            ClusterEndpoint(method="POST", path=REACH, access=Access.MANAGER, handler=self._reach),
            ClusterEndpoint(method="POST", path=BLOB, access=Access.NODE, handler=self._blob),
            ClusterEndpoint(method="POST", path=VOLUMES, access=Access.NODE, handler=self._volumes),
            ClusterEndpoint(method="POST", path=LOGS, access=Access.MANAGER, handler=self._logs),
            ClusterEndpoint(
                method="POST", path=CONFIRM, access=Access.MANAGER, handler=self._confirm
            ),
            ClusterEndpoint(method="POST", path=JOIN, access=Access.MANAGER, handler=self._join),
            ClusterEndpoint(method="POST", path=LEAVE, access=Access.MANAGER, handler=self._leave),
        ]

    def vouch(self, peer: PeerIdentity, access: Access) -> None:
        """Refuses manager endpoints to a node that was removed or demoted, even if its certificate is valid.

        Those for every node report a removal themselves, with an answer that stops the node from retrying. An unknown
        node is let through: this manager's store may be behind. For the same reason a removed raft member is refused
        by the endpoint it calls, which knows the member's id, and not here.

        Raises:
            ForbiddenError: the node is no manager.
        """
        if access is not Access.MANAGER:
            return
        state = self._manager.store.state
        node = state.nodes.get(peer.node_id)
        is_gone = is_removed(state.cluster(), peer.node_id)
        if not is_gone and (node is None or node.spec.role is Role.MANAGER):
            return
        status = self._manager.status()
        if peer.node_id not in status.nodes | status.removed_nodes:
            raise ForbiddenError(f"node {peer.node_id} is not a manager of this swarm")

    # ------------------------------------------------------------------------------------- agents

    async def _dispatch(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        if not self._manager.leads:
            return await self._pass_on(request, caller, RelayedStream(path=DISPATCH))
        node_id, address = self._whose_session(request, caller)
        stream = accept(request, PROTOCOL, MANAGER_END)
        self._spawn(self._serve_agent(manager_end(stream), caller, node_id, address))
        return await serve(stream)

    async def _pass_on(
        self, request: web.Request, caller: Caller, relayed: RelayedStream
    ) -> web.StreamResponse:
        """Relays a stream of a node to the leader if the node asks for it; else says where the leader is."""
        if PASS_ON not in request.headers:
            return self._misdirected()
        return await self._relay.relay(request, caller, self._manager.leader().address, relayed)

    def _whose_session(self, request: web.Request, caller: Caller) -> tuple[str, str]:
        """The node of a session and its IP address; for a relayed session as the relaying manager reports them."""
        node_id = request.headers.get(FOR)
        if node_id is None:
            return caller.identity.node_id, caller.address
        self._check_manager(caller)
        if not _NODE_ID.fullmatch(node_id):
            raise InvalidInputError(f"{FOR} is not a valid node id")
        return node_id, _ip_address(request.headers.get(FROM, ""))

    def _check_manager(self, caller: Caller) -> None:
        """Admits only managers by the list of nodes or by the log of this leader.

        ``vouch`` is not enough where a manager acts for others: it also admits removed members, so that they
        can be notified.

        Raises:
            ForbiddenError: it is none.
        """
        state, node_id = self._manager.store.state, caller.identity.node_id
        node = state.nodes.get(node_id)
        is_listed = node is not None and node.spec.role is Role.MANAGER
        if (
            caller.identity.role is not Role.MANAGER
            or is_removed(state.cluster(), node_id)
            or not (is_listed or node_id in self._manager.status().nodes)
        ):
            raise ForbiddenError(f"node {node_id} is not a manager of this swarm")

    async def _serve_agent(
        self, channel: Channel, caller: Caller, node_id: str, address: str
    ) -> None:
        async with closed_when_expired(channel.close, caller, self._clock):
            try:
                await self._manager.dispatcher.serve(channel, address, node_id)
            except SwarmdError as error:
                log.info("session ended", extra={"node": node_id, "reason": error})
            except Exception:
                # one failing session must not affect the others
                log.exception("session failed", extra={"node": node_id})

    async def _reached(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        """An agent dials back to open a tunnel."""
        call_id = request.headers.get(CALL, "")
        if not _CALL_ID.fullmatch(call_id):
            raise InvalidInputError(f"{CALL} is not a valid call id")
        if not self._manager.leads:
            return await self._pass_on(request, caller, _relayed_bytes(REACHED, {CALL: call_id}))
        node_id, _ = self._whose_session(request, caller)
        self._manager.dial_backs.check(call_id, node_id)
        stream = accept(request, BYTES, byte_stream.BOUNDS)
        self._manager.dial_backs.answer(call_id, node_id, stream)
        async with closed_when_expired(stream.close, caller, self._clock):
            return await serve(stream)
        raise AssertionError("it has returned or raised")

    async def _blob(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        """A node gets a blob of another one, which it cannot reach itself."""
        headers = {name: request.headers.get(name, "") for name in (TO, DIGEST, OFFSET)}
        wanted = WantedBlob.parse(*headers.values())
        if not self._manager.leads:
            return await self._pass_on(request, caller, _relayed_bytes(BLOB, headers))
        node_id, _ = self._whose_session(request, caller)
        inbound = _joined(request, await self._blobs.open(node_id, wanted), "the node disconnected")
        async with closed_when_expired(inbound.close, caller, self._clock):
            return await serve(inbound)
        raise AssertionError("it has returned or raised")

    def _ask_source(self, node_id: str, request_id: str, move_id: str) -> None:
        self._manager.dispatcher.ask_to_send_volumes(node_id, request_id, move_id)

    async def _volumes(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        """The target of a move opens a stream to its source, which it cannot reach itself."""
        move_id = request.headers.get(MOVE, "")
        if not _CALL_ID.fullmatch(move_id):
            raise InvalidInputError(f"{MOVE} is not a valid move id")
        if not self._manager.leads:
            return await self._pass_on(request, caller, _relayed_bytes(VOLUMES, {MOVE: move_id}))
        node_id, _ = self._whose_session(request, caller)
        outbound = await self._volume_relay.open(node_id, move_id)
        inbound = _joined(request, outbound, "the node disconnected")
        async with closed_when_expired(inbound.close, caller, self._clock):
            return await serve(inbound)
        raise AssertionError("it has returned or raised")

    # ------------------------------------------------------------------------------------ managers

    async def _reach(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        """Another manager opens a tunnel to a node."""
        if not self._manager.leads:
            return self._misdirected()
        self._check_manager(caller)
        node_id = request.headers.get(TO, "")
        if not _NODE_ID.fullmatch(node_id):
            raise InvalidInputError(f"{TO} is not a valid node id")
        if node_id == self._manager.status().me.node_id:
            inbound = accept(request, BYTES, byte_stream.BOUNDS)
            self._spawn(self._own_engine(ByteStream(inbound)))
        else:
            outbound = await self._manager.dial_backs.open(node_id)
            inbound = _joined(request, outbound, "the manager disconnected")
        async with closed_when_expired(inbound.close, caller, self._clock):
            return await serve(inbound)
        raise AssertionError("it has returned or raised")

    async def _logs(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        """Another manager reads logs."""
        if not self._manager.leads:
            return self._misdirected()
        self._check_manager(caller)
        stream = accept(request, log_server.PROTOCOL, log_server.BOUNDS)
        self._spawn(self._answer_logs(log_server.leader_end(stream), caller))
        return await serve(stream)

    async def _answer_logs(self, channel: Channel, caller: Caller) -> None:
        async with closed_when_expired(channel.close, caller, self._clock):
            try:
                await run_isolated(answer(channel, self._manager.log_broker))
            except* SwarmdError as errors:
                details = {"node": caller.identity.node_id, "reason": errors.exceptions[0]}
                log.info("a manager's log connection ended", extra=details)

    async def _confirm(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        """Another manager waits for the nodes to confirm a deployment."""
        if not self._manager.leads:
            return self._misdirected()
        self._check_manager(caller)
        stream = accept(request, BYTES, byte_stream.BOUNDS)
        self._spawn(self._answer_confirm(ByteStream(stream), caller))
        return await serve(stream)

    async def _answer_confirm(self, stream: ByteStream, caller: Caller) -> None:
        try:
            await self._manager.confirmations.answer(stream)
        except (SwarmdError, TimeoutError) as error:
            details = {"node": caller.identity.node_id, "reason": error}
            log.info("a manager's query for confirmations was not answered", extra=details)

    async def _join(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        """Adds the client's manager to the Raft log. Idempotent."""
        requested = await _member_request(request)
        if not self._manager.leads:
            return self._misdirected()
        host_and_port(requested.address)
        node_id = caller.identity.node_id
        await self._manager.store.up_to_date()
        node = self._manager.store.state.nodes.get(node_id)
        if node is None:
            raise ForbiddenError(f"node {node_id} is not part of this swarm")
        if node.spec.role is not Role.MANAGER:
            raise ForbiddenError(f"node {node_id} has the role worker, not manager")
        if traffic_of(self._manager.store.state.cluster()).encrypts:
            await self._check_reachable(node, requested.address)
        peer = Peer(member_id=requested.member_id, node_id=node_id, address=requested.address)
        async with self._manager.feature_gate.admit(node_id, requested.features):
            await self._add(peer)
        log.info("a manager joined", extra={"node": node_id, "address": requested.address})
        members = self._manager.status().members
        return json_response({"Managers": [member.address for member in members]})

    async def _check_reachable(self, node: Node, address: str) -> None:
        """Raft links work in either direction, but no node could open a session with such a leader."""
        from manager.cluster.traffic import inbound  # noqa: PLC0415 - rarely needed

        manager, store = self._manager, self._manager.store
        if node.id in manager.status().nodes or await inbound.is_node_at(
            manager.dial, node.id, address
        ):
            return
        node = store.state.find_node(node.id)
        error = inbound.unreachable_manager(node, address)
        log.warning("refused a manager", extra={"node": node.id, "reason": error})
        # A promoted node would try for ever. One that joins has no session yet, and removes itself.
        if node.description.tls_info is not None:
            worker = replace(node, spec=replace(node.spec, role=Role.WORKER))
            await store.propose([Update(object=worker)])
        raise error

    async def _add(self, peer: Peer) -> None:
        """Adds a member; a former member of the same node is removed first."""
        status = self._manager.status()
        if peer.member_id in status.removed:
            raise ConflictError(f"manager {peer.member_id} was removed from this swarm")
        try:
            for before in status.members:
                if before.node_id == peer.node_id and before.member_id != peer.member_id:
                    await self._manager.log.remove(before.member_id)
            await self._manager.log.add(peer)
        except ConflictError as error:
            raise UnavailableError(error.message, hint=error.hint) from error

    async def _leave(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        """Cancels a join: removes the client's manager from the log and its node from the list."""
        requested = await _member_request(request)
        if not self._manager.leads:
            return self._misdirected()
        node_id = caller.identity.node_id
        for peer in self._manager.status().members:
            if peer.member_id == requested.member_id:
                if peer.node_id != node_id:
                    raise ForbiddenError(f"manager {peer.member_id} is not on node {node_id}")
                await self._manager.log.remove(peer.member_id)
        with contextlib.suppress(NotFoundError):
            cluster, now = self._manager.store.state.cluster(), self._clock.now()
            await self._manager.store.propose(removal(cluster, node_id, now))
        log.info("a node cancelled its join", extra={"node": node_id})
        return json_response({})

    def _misdirected(self) -> web.Response:
        leader = self._manager.log.leader
        if leader is None:
            raise NoLeaderError
        return json_response(
            {"message": f"the leader is the manager at {leader.address}", "leader": leader.address},
            status=MISDIRECTED,
        )


def _relayed_bytes(path: str, headers: Mapping[str, str]) -> RelayedStream:
    """A stream of bytes to another manager's endpoint."""
    bounds = byte_stream.BOUNDS
    return RelayedStream(
        path=path, protocol=BYTES, agent_end=bounds, manager_end=bounds, headers=headers
    )


def _joined(request: web.Request, outbound: FramedStream, gone: str) -> FramedStream:
    """The stream of a request, connected to another one; if the client has left, that ends with the reason ``gone``."""
    try:
        inbound = accept(request, BYTES, byte_stream.BOUNDS)
    except SwarmdError:
        outbound.abort(gone)
        raise
    join(inbound, outbound)
    return inbound


def _ip_address(text: str) -> str:
    try:
        return str(ip_address(text)) if text else ""
    except ValueError:
        raise InvalidInputError(f"{FROM} is not a valid IP address") from None


async def _member_request(request: web.Request) -> MemberRequest:
    requested = parse(MemberRequest, await read_json_body(request), "the request")
    if not _MEMBER_ID.fullmatch(requested.member_id):
        raise InvalidInputError(f"{requested.member_id!r} is not a valid member id")
    return requested
