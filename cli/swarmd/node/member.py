"""A member of a swarm: everything that runs on a node while it is in one, below a single task."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Never

from cli.swarmd.local_api import LocalApi
from cli.swarmd.node.address_history import AddressHistory, reported
from cli.swarmd.node.addresses import local_host, with_port
from cli.swarmd.node.api_port import follow_api_port
from cli.swarmd.node.autolock import follow_autolock
from cli.swarmd.node.certificate_renewal import (
    CertificateRenewal,
    RenewedCertificate,
    renew_at_managers,
    renew_locally,
)
from cli.swarmd.node.enabled_features import follow_features
from cli.swarmd.node.manager_connection import (
    C,
    Dial,
    ManagerConnection,
    ManagerDialer,
    ObservedChannel,
)
from cli.swarmd.node.moved_manager import (
    CHECK_SECONDS,
    ask_peer_for_managers,
    keep_raft_address,
    notify_workers,
)
from cli.swarmd.node.node_tunnel import NodeTunnel
from cli.swarmd.node.peer_links import PeerLinks, SourceDialer
from cli.swarmd.node.snapshot_schedule import SnapshotSchedule, take_snapshots
from cli.swarmd.node.state_directory import Membership, NodePaths
from cli.swarmd.node.webhook import follow_webhook
from common.aio.doorbell import Doorbell
from common.aio.write_retry import WriteRetry
from common.cluster_listener import ClusterListener
from common.errors import (
    NotLeaderError,
    SwarmdError,
    SystemFailureError,
    UnavailableError,
)
from common.events import EventLog
from common.model.node import Role
from common.pki.files import Tls
from common.pki.identity import PeerIdentity
from common.protocol.byte_stream import ByteStream
from common.protocol.channel import Channel, local_channel
from common.restic.cache import CACHE_DIRECTORY
from common.system.clock import Clock
from manager.api import tell_swarm_events
from manager.api.cluster_api import ManagerEndpoints
from manager.cluster.node_ca.renewals import Renewals
from manager.cluster.node_ca.server import CaServer
from manager.node import Manager
from manager.raft.membership import Peer, RaftStatus
from manager.raft.replicated_log import ReplicatedLog
from manager.raft.storage.open_storage import Storage
from manager.raft.transport.tls_links import TlsLinks
from worker.agent.session import Connect
from worker.images.sharing.client import NodeBlobsClient
from worker.node import WorkerNode

Start = Callable[[ReplicatedLog], Awaitable[None]]

KNOWN_MANAGERS_MAX = 16
"""Addresses that a worker keeps when managers announce new ones."""
LEAVE = "leave the swarm, then join it again"

log = logging.getLogger("swarmd.node")


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberDependencies:
    """The parts of the daemon that a member uses."""

    data_root: Path
    worker: WorkerNode
    addresses: Callable[[], Awaitable[Mapping[str, Sequence[str]]]]
    """This host's addresses by interface, without the loopback and swarmd's own bridges."""
    api: LocalApi
    events: EventLog
    clock: Clock
    rng: random.Random
    share_port: int = 0
    """Where other nodes get images and volumes from this one; 0: only through the managers."""
    snapshots: SnapshotSchedule = field(default_factory=SnapshotSchedule)


class Member:
    """This node in its swarm: a worker's agent or a manager. ``run`` runs it; ``started`` is its readiness."""

    def __init__(
        self,
        deps: MemberDependencies,
        paths: NodePaths,
        membership: Membership,
        history: AddressHistory,
        save_history: Callable[[AddressHistory], None],
    ) -> None:
        """The certificates must be on disk.

        Raises:
            SystemFailureError: a certificate is missing or damaged.
        """
        self.membership = membership
        self.history, self._save_history = history, save_history
        self.lost_addresses: Sequence[str] = ()
        """Addresses in use that the host no longer has."""
        self._deps, self._paths = deps, paths
        self.tls = Tls(paths.certificates)
        self._dialer = ManagerDialer(self.tls, membership.cluster_id)
        self._leader_connection = ManagerConnection(self._dial_dispatcher, deps.clock, deps.rng)
        self._tunnel = NodeTunnel(self._dial_back, deps.api.connect)
        self._peers = PeerLinks(deps.worker, self._dial_back, deps.clock)
        self._peers.on_manager_moved = self._on_manager_moved
        self._peers.known_managers = lambda: (
            self.manager.addresses() if self.manager else self.membership.managers
        )
        self._is_cut_off = asyncio.Event()
        """Set until this worker has connected to the leader."""
        self._manager_hint: Sequence[str] = ()
        """An address from another node. It is tried, but never stored: that node may be wrong."""
        deps.worker.images.requests.on_send_blob = self._peers.on_request
        deps.worker.volume_sync.on_send_volumes = self._peers.on_request
        self.renewal = CertificateRenewal(
            self.tls,
            self._renew_certificate,
            deps.clock,
            deps.rng,
            keeps_role=lambda: self.manager is not None and not self.membership.is_joining,
        )
        self.renewal.on_change = self._on_certificate_change
        self.renewal.on_root_dropped = self._reconnect
        self.changed = Doorbell(deps.clock)
        """Rung when the node's role or its membership may have changed."""
        self.is_removed_from_raft = False
        """Whether this manager was removed from the Raft group: it continues as a worker."""
        self.rejection = ""
        """Why the leader says that this node is not part of the swarm; "" if it has not."""
        self._membership_retry = WriteRetry("the managers' addresses", deps.clock)
        self._channel: Channel | None = None
        """The agent's channel to the leader."""
        self.started: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done when the Raft log is open and the cluster listener listens; otherwise the error."""
        self.manager: Manager | None = None
        if membership.member_id:
            me = peer_of(membership)
            self.manager = Manager(
                Storage.at(paths.log, paths.node_keys.log_key),
                me,
                partial(self._new_links, me),
                self._dialer.stream,
                deps.clock,
                deps.rng,
            )
            self.manager.on_removed = self._on_removed_from_raft
            self.manager.ask_registry = deps.worker.images.manifest
            self.manager.restic_cache = deps.data_root / CACHE_DIRECTORY

    def is_to_be_promoted(self) -> bool:
        """Whether this worker is to be promoted, and already has a manager's certificate."""
        renewal = self.renewal
        return self.manager is None and renewal.wanted_role is renewal.facts.role is Role.MANAGER

    def failure(self) -> str:
        """Why this worker cannot take part in the swarm; "" if it can. Managers renew their own certificate."""
        failure = self.renewal.failure() if self.manager is None else ""
        return f"{failure}: check this host's clock, and if it is right, {LEAVE}" if failure else ""

    def is_promotion_cancelled(self) -> bool:
        """Whether this node was demoted before its promotion was complete."""
        return self.membership.is_promoted and self.renewal.wanted_role is Role.WORKER

    def other_managers(self) -> tuple[str, ...]:
        """``host:port`` of the other managers in the Raft group; empty if unknown."""
        own = self.membership.cluster_address
        try:
            known = self.manager.addresses() if self.manager is not None else ()
        except NotLeaderError:
            return ()
        return tuple(address for address in known if address != own)

    def set_lost_addresses(self, lost: Sequence[str]) -> None:
        """Reports this node's addresses to the managers."""
        if lost and lost != self.lost_addresses:
            log.warning("this host no longer has an address in use", extra={"address": lost[0]})
        self.lost_addresses = lost
        self._deps.worker.description.show_addresses(reported(self.history, self.membership, lost))

    def try_managers(self, addresses: Sequence[str]) -> None:
        """Makes a manager also dial these addresses for members that it cannot reach."""
        if self.manager is not None:
            self._links.try_addresses(addresses)

    async def run(self, start: Start) -> None:
        """Runs until cancelled; containers keep running. ``start`` bootstraps, restores or restarts the Raft log."""
        self._deps.worker.description.show_trust(self.renewal.trust)
        try:
            if self.manager is None:
                await self._run_worker()
            else:
                await self._run_manager(self.manager, start)
        except Exception as error:
            if self.started.done():
                raise
            self.started.set_exception(_unwrapped(error))  # the caller of start() handles it
        finally:
            self.started.cancel()

    async def _run_worker(self) -> None:
        async with asyncio.TaskGroup() as group:
            self.started.set_result(None)
            tasks = [
                group.create_task(self.renewal.run()),
                group.create_task(self._tunnel.run()),
                group.create_task(self._membership_retry.run(self._write_membership)),
                group.create_task(self._look_for_managers()),
            ]
            try:
                await self._run_agent(self._connect_worker)
            finally:
                for task in tasks:
                    task.cancel()

    async def _run_manager(self, manager: Manager, start: Start) -> None:
        async with asyncio.TaskGroup() as group, self._listener(manager, group):
            try:
                await start(manager.log)
                self.started.set_result(None)
                await self._run_tasks(manager, group)
            finally:
                await manager.hand_over()
                await manager.log.stop()

    async def _run_tasks(self, manager: Manager, group: asyncio.TaskGroup) -> None:
        deps, node_keys, me = self._deps, self._paths.node_keys, peer_of(self.membership)
        tasks = [
            group.create_task(follow_autolock(manager.store, node_keys, deps.clock, deps.rng)),
            group.create_task(follow_features(manager.store, self._paths, deps.clock)),
            group.create_task(
                take_snapshots(
                    manager.store,
                    node_keys,
                    deps.snapshots,
                    deps.worker.description.show_snapshot_fault,
                    deps.clock,
                )
            ),
            group.create_task(follow_api_port(manager, self.membership, deps.api, deps.clock)),
            group.create_task(
                follow_webhook(manager, self.membership.node_id, manager.clock, deps.rng)
            ),
            group.create_task(manager.run()),
            group.create_task(
                keep_raft_address(manager, me, self.tls, self._links.hints, deps.clock)
            ),
            group.create_task(self._notify_workers(manager, me)),
            group.create_task(tell_swarm_events(manager.store, self._deps.events)),
            group.create_task(self.renewal.run()),
            group.create_task(self._tunnel.run()),
        ]

        def local() -> Channel:
            ours, theirs = local_channel()
            group.create_task(_serve(manager, theirs))
            # A rejection is ignored: this node is missing from its own list only while a backup is being restored.
            return self._observed(ours, lambda _: None)

        async def connect() -> Channel:
            self._channel = await self._connect(self._leader_connection, local)
            return self._channel

        try:
            await self._run_agent(connect)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _notify_workers(self, manager: Manager, me: Peer) -> None:
        if former := self.history.former:
            await notify_workers(manager, me, self.tls, former, self._deps.clock, self._deps.rng)
            self.history = replace(self.history, former=())
            self._save_history(self.history)
            self.set_lost_addresses(self.lost_addresses)

    async def _run_agent(self, connect: Connect) -> Never:
        membership, peers = self.membership, self._peers
        tunnel, clock, rng = self._deps.worker.tunnel, self._deps.clock, self._deps.rng
        sources = SourceDialer(
            self.tls, membership.cluster_id, self._volumes_through_managers, tunnel, clock, rng
        )
        async with (
            NodeBlobsClient(
                self.tls.client,
                self._blob_through_managers,
                clock,
                tunnel.best_address,
                tunnel.new_socket,
            ) as blobs,
            peers.listening(
                membership.listen_host,
                self._deps.share_port,
                self.tls,
                membership.cluster_id,
                may_be_missing=membership.listen_host in self.history.origins,
            ),
            asyncio.TaskGroup() as group,
        ):
            tasks = [group.create_task(peers.run())]
            if self._deps.share_port:
                tasks.append(group.create_task(peers.serve_tunnel(self.tls, membership.cluster_id)))
            try:
                await self._deps.worker.run_agent(membership.node_id, connect, blobs, sources)
            finally:
                for task in tasks:
                    task.cancel()
        raise AssertionError("the agent runs until it is cancelled")

    # ------------------------------------------------------------------------------ connections

    def _listener(self, manager: Manager, group: asyncio.TaskGroup) -> ClusterListener:
        membership = self.membership
        manager_endpoints = ManagerEndpoints(
            manager, group.create_task, self._deps.clock, self._tunnel.serve
        )
        endpoints = [
            *CaServer(manager.store, self._deps.clock, manager.is_member).endpoints(),
            *manager_endpoints.endpoints(),
            self._links.endpoint(),
        ]
        address = with_port(membership.listen_host, membership.listen_port)
        return ClusterListener(
            address,
            self.tls.server,
            membership.cluster_id,
            endpoints,
            vouch=manager_endpoints.vouch,
            clock=self._deps.clock,
            may_be_missing=membership.listen_host in self.history.origins,
        )

    def _new_links(self, me: Peer, status: Callable[[], RaftStatus]) -> TlsLinks:
        self._links = TlsLinks(
            me,
            self.membership.cluster_id,
            self.tls.client,
            status,
            clock=self._deps.clock,
            rng=self._deps.rng,
        )
        return self._links

    async def _connect_worker(self) -> Channel:
        self._is_cut_off.set()
        managers = (*self.membership.managers, *self._manager_hint)
        self._channel = await self._leader_connection.connect_from_worker(managers)
        self._is_cut_off.clear()
        self._manager_hint = ()
        return self._channel

    async def _look_for_managers(self) -> Never:
        deps = self._deps
        while True:
            await self._is_cut_off.wait()
            await deps.clock.sleep(CHECK_SECONDS)
            if self._is_cut_off.is_set():
                found = await ask_peer_for_managers(deps.worker.tunnel, self.tls, deps.rng)
                if unknown := [item for item in found if item not in self.membership.managers]:
                    self._manager_hint = (deps.rng.choice(unknown),)

    async def _connect(self, connection: ManagerConnection[C], local: Callable[[], C]) -> C:
        """Connects to the leader. Other managers are asked for it if this node's Raft log cannot know it."""
        manager = self.manager
        if manager is None or self.membership.is_promoted:
            return await connection.connect_from_worker(self.membership.managers)
        if manager.log.disk_fault and (others := self.other_managers()):
            return await connection.connect_from_worker(others)
        return await connection.connect_from_manager(manager, local)

    async def _dial_dispatcher(self, address: str, headers: Mapping[str, str]) -> Channel:
        return self._observed(await self._dialer.dispatcher(address, headers), self._on_rejection)

    def _observed(self, channel: Channel, on_rejected: Callable[[str], None]) -> Channel:
        observed = ObservedChannel(
            channel,
            self._on_managers,
            on_rejected,
            self.renewal.on_node_told,
            self._tunnel.on_dial_back,
        )
        if self.manager is not None:
            observed.on_sync_figures = self.manager.store.state.note_syncs
        return observed

    async def _dial_back(self, call_id: str) -> ByteStream:
        """Opens the byte stream to the leader that answers a ``DialBack``."""
        return await self._dial_leader(partial(self._dialer.answer, call_id))

    async def _blob_through_managers(self, node_id: str, digest: str, offset: int) -> ByteStream:
        """Opens the byte stream with a blob of a node that this one cannot reach."""
        return await self._dial_leader(partial(self._dialer.blob, node_id, digest, offset))

    async def _volumes_through_managers(self, move_id: str) -> ByteStream:
        """Opens a byte stream to the source of a move that this node cannot reach."""
        return await self._dial_leader(partial(self._dialer.volumes, move_id))

    async def _dial_leader(self, dial: Dial[ByteStream]) -> ByteStream:
        """Opens a byte stream to the leader, also to this node's own manager."""
        manager = self.manager
        if manager is not None and manager.leads:
            return await dial(
                with_port(local_host(self.membership.listen_host), self.membership.listen_port), {}
            )
        connection = ManagerConnection(dial, self._deps.clock, self._deps.rng)
        return await self._connect(connection, _no_local_stream)

    def _on_managers(self, managers: tuple[str, ...]) -> None:
        """Stores the managers' addresses, to find another one when the leader fails."""
        is_in_log = self.manager is not None and not self.membership.is_joining
        if is_in_log or set(managers) == set(self.membership.managers):
            return
        self.membership = replace(self.membership, managers=managers)
        try:
            self._paths.membership.write(self.membership)
        except SystemFailureError as error:
            self._membership_retry.failed(error)

    async def _write_membership(self) -> None:
        self._paths.membership.write(self.membership)

    def _on_manager_moved(self, former: Sequence[str], address: str) -> None:
        """Adds the new address of a known manager. The next session replaces the whole list."""
        known = self.membership.managers
        if address not in known and not set(former).isdisjoint(known):
            log.info("a manager has a new address", extra={"address": address})
            self._on_managers((address, *known)[:KNOWN_MANAGERS_MAX])

    def _on_rejection(self, reason: str) -> None:
        self.rejection = self.rejection or reason
        self.changed.ring()

    def _on_removed_from_raft(self) -> None:
        self.is_removed_from_raft = True
        self.changed.ring()

    # ------------------------------------------------------------------------------ certificate

    async def _renew_certificate(self, request: bytes) -> RenewedCertificate:
        membership = self.membership
        if self.manager is not None and not membership.is_joining:
            own = PeerIdentity(
                node_id=membership.node_id, role=Role.MANAGER, cluster_id=membership.cluster_id
            )
            renewals = Renewals(self.manager.store, self._deps.clock, self.manager.is_member)
            is_in_date = self.renewal.is_in_date()
            return await renew_locally(request, renewals, own, is_in_date=is_in_date)
        managers = self._deps.rng.sample(membership.managers, len(membership.managers))
        return await renew_at_managers(request, managers, self.tls)

    def _on_certificate_change(self) -> None:
        self._deps.worker.description.show_trust(self.renewal.trust)
        self.changed.ring()

    def _reconnect(self) -> None:
        """Closes this node's outgoing connections, which were verified with a root that is no longer trusted."""
        if self._channel is not None:
            self._channel.close()
        if self.manager is not None:
            self._links.dial_anew()


def _no_local_stream() -> ByteStream:
    raise UnavailableError("this manager became the leader and needs no tunnel to its own node")


def _unwrapped(error: Exception) -> Exception:
    """The error itself, without the task groups' wrapping."""
    while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


async def _serve(manager: Manager, channel: Channel) -> None:
    """Serves a session of this node's agent; the agent reconnects if it fails."""
    try:
        await manager.dispatcher.serve(channel)
    except SwarmdError as error:
        log.warning("a session with this node's agent ended", extra={"error": error})
    finally:
        channel.close()


def peer_of(membership: Membership) -> Peer:
    """This manager as a peer of the Raft group."""
    return Peer(
        member_id=membership.member_id,
        node_id=membership.node_id,
        address=membership.cluster_address,
    )
