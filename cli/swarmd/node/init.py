"""``docker swarm init``: a new swarm with this node as its only manager; also restore and ``--force-new-cluster``."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import replace

from cli.swarmd.node.autolock import apply_autolock, lock_of
from cli.swarmd.node.lifecycle import Lifecycle, Running
from cli.swarmd.node.member import Start
from cli.swarmd.node.member_address import new_membership, refuse_taken_port, with_new_address
from cli.swarmd.node.state_directory import Membership
from common.errors import InvalidInputError, StaleVersionError, UnavailableError
from common.features import SUPPORTED
from common.ids import id_source
from common.model.cluster import (
    DEFAULT_CERT_EXPIRY_SECONDS,
    DEFAULT_DATA_PATH_PORT,
    Cluster,
    ClusterSpec,
    EncryptionConfig,
    RootCa,
)
from common.model.node import (
    Availability,
    Node,
    NodeDescription,
    NodeSpec,
    NodeState,
    NodeStatus,
    Role,
)
from common.model.traffic import Traffic, TrafficStage
from common.pki.files import Credentials
from common.pki.identity import PeerIdentity
from common.pki.lock import Lock
from manager.allocator.ingress import ingress_network
from manager.api.interfaces import InitRequest, SavedState
from manager.node import Manager
from manager.raft.replicated_log import ReplicatedLog
from manager.store.changes import Change, Create, Update
from manager.store.state import State
from manager.volumes.history_notes import rolled_back

FIRST_ATTEMPTS_MAX = 10
NODES_PER_ENTRY_MAX = 100
"""Nodes changed in one Raft entry."""
FirstEntries = Callable[[Manager], Sequence[Sequence[Change]]]
"""The changes that the first manager writes, one list per Raft entry."""
log = logging.getLogger("swarmd.node")


def new_root_ca(now: float) -> RootCa:
    """A new root CA with its join tokens. CPU-bound: run it in a thread."""
    from common.pki.authority import new_root  # noqa: PLC0415 - slow to load
    from common.pki.tokens import new_token  # noqa: PLC0415

    root = new_root(now)
    return RootCa(
        certificate=root.certificate,
        key=root.key,
        worker_token=str(new_token(root.certificate)),
        manager_token=str(new_token(root.certificate)),
    )


def first_credentials(
    root: RootCa, membership: Membership, now: float, lifetime_seconds: float
) -> Credentials:
    """The certificate that the first manager signs for itself. CPU-bound: run it in a thread.

    Raises:
        InvalidInputError: the backup has no root CA key.
    """
    from common.pki.authority import (  # noqa: PLC0415 - slow to load
        Root,
        new_request,
        sign,
    )

    if not root.key:
        raise InvalidInputError("the saved swarm has no certificate authority")
    key, request = new_request()
    subject = PeerIdentity(
        node_id=membership.node_id, role=Role.MANAGER, cluster_id=membership.cluster_id
    )
    certificate = sign(
        Root(certificate=root.certificate, key=root.key), request, subject, now, lifetime_seconds
    )
    return Credentials(root=root.certificate, certificate=certificate, key=key)


def new_cluster(cluster_id: str, request: InitRequest, root: RootCa) -> Cluster:
    """The cluster object of a new swarm."""
    return Cluster(
        id=cluster_id,
        spec=request.spec,
        traffic=Traffic(
            encrypts=request.encrypts_traffic,
            prefers_nearby=True,
            stage=TrafficStage.ENCRYPTED if request.encrypts_traffic else TrafficStage.PLAIN,
        ),
        data_path_port=request.data_path_port or DEFAULT_DATA_PATH_PORT,
        default_addr_pool=request.default_addr_pool or ("10.0.0.0/8",),
        subnet_size=request.subnet_size,
        root_ca=root,
        has_had_ingress=True,
        features=SUPPORTED,
        has_adopted_volumes=True,
        unlock_key=Lock.new().text if request.spec.encryption_config.auto_lock_managers else "",
    )


def first_node(
    membership: Membership, availability: Availability, description: NodeDescription
) -> Node:
    """The node object of the first manager."""
    return Node(
        id=membership.node_id,
        spec=NodeSpec(role=Role.MANAGER, availability=availability),
        description=description,
        status=NodeStatus(state=NodeState.UNKNOWN, addr=membership.address),
    )


def only_manager_changes(state: State, own: Node) -> Sequence[Sequence[Change]]:
    """Changes, one list per Raft entry, that make ``own`` the only manager and demote all others to workers."""
    known = state.nodes.get(own.id)
    first: Change = Create(object=own)
    if known is not None:
        spec = replace(known.spec, role=Role.MANAGER)
        if own.spec.availability is not Availability.ACTIVE:  # the default of a request
            spec = replace(spec, availability=own.spec.availability)
        status = replace(known.status, addr=own.status.addr)
        first = Update(object=replace(known, spec=spec, status=status))
    changes = [first]
    changes += [
        Update(object=replace(node, spec=replace(node.spec, role=Role.WORKER), was_manager=True))
        for node in state.nodes.values()
        if node.spec.role is Role.MANAGER and node.id != own.id
    ]
    return [
        changes[at : at + NODES_PER_ENTRY_MAX] for at in range(0, len(changes), NODES_PER_ENTRY_MAX)
    ]


def _continued_alone(state: State, own: Node, now: float) -> Sequence[Sequence[Change]]:
    """The first entries after a restore or a forced new cluster, whose state may lack changes."""
    marks = [Update(object=rolled_back(cluster, now)) for cluster in state.clusters.values()]
    if routings := [one for one in state.routings.values() if one.dns.manages_records]:
        from manager.data.restores.dns_pause import paused  # noqa: PLC0415 - only with records

        marks += [Update(object=paused(one)) for one in routings]
    first, *rest = only_manager_changes(state, own)
    return [[*marks, *first], *rest]


async def init(lifecycle: Lifecycle, request: InitRequest) -> str:
    """Implements ``SwarmNode.init``; the caller holds ``lifecycle.change_lock``."""
    if request.force_new_cluster and lifecycle.running is not None:
        return await _force_new_cluster(lifecycle, lifecycle.running.member.membership, request)
    lifecycle.refuse_in_a_swarm()
    if request.encrypts_traffic and not lifecycle.describe().wireguard_key:
        raise InvalidInputError(
            "cannot encrypt all traffic: this host has no WireGuard",
            hint="install wireguard-go, and restart swarmd",
        )
    new_id = id_source(lifecycle.deps.rng)
    membership = await new_membership(lifecycle.deps, request, new_id(), new_id())
    root = await asyncio.to_thread(new_root_ca, lifecycle.deps.clock.now())
    cluster = new_cluster(membership.cluster_id, request, root)
    ingress = ingress_network(new_id())

    def first_entries(_: Manager) -> Sequence[Sequence[Change]]:
        node = first_node(membership, request.availability, lifecycle.describe())
        return [[Create(object=cluster), Create(object=node), Create(object=ingress)]]

    lifetime = request.spec.ca_config.node_cert_expiry_seconds
    await lifecycle.forget()  # an earlier removal may have failed
    refuse_taken_port(cluster.data_path_port)
    lock = lock_of(cluster)
    if lock is not None:  # first, so that no key is ever on disk unencrypted
        await asyncio.to_thread(lifecycle.paths.node_keys.begin, lock)
    await _create(
        lifecycle, membership, root, lifetime, start=_bootstrap, first_entries=first_entries
    )
    log.info(
        "initialized a swarm",
        extra={"node": membership.node_id, "address": membership.cluster_address},
    )
    return membership.node_id


async def restore(lifecycle: Lifecycle, request: InitRequest, saved: SavedState) -> str:
    """Implements ``SwarmNode.restore``; the caller holds ``lifecycle.change_lock``."""
    lifecycle.refuse_in_a_swarm()
    if not saved.root.key:
        raise InvalidInputError("the backup does not contain a complete swarm")
    node_id = id_source(lifecycle.deps.rng)()
    membership = await new_membership(lifecycle.deps, request, saved.cluster_id, node_id)

    async def start(log: ReplicatedLog) -> None:
        await log.restore(saved.index, saved.parts())

    def first_entries(manager: Manager) -> Sequence[Sequence[Change]]:
        node = first_node(membership, request.availability, lifecycle.describe())
        return _continued_alone(manager.store.state, node, manager.clock.after_all_writes())

    lifetime = DEFAULT_CERT_EXPIRY_SECONDS
    await lifecycle.forget()  # an earlier removal may have failed
    if saved.unlock_key:  # first, so that no key is ever on disk unencrypted
        await asyncio.to_thread(lifecycle.paths.node_keys.begin, Lock.parse(saved.unlock_key))
    await _create(
        lifecycle, membership, saved.root, lifetime, start=start, first_entries=first_entries
    )
    log.info(
        "restored a swarm",
        extra={"node": membership.node_id, "address": membership.cluster_address},
    )
    return membership.node_id


async def _create(
    lifecycle: Lifecycle,
    membership: Membership,
    root: RootCa,
    lifetime_seconds: float,
    *,
    start: Start,
    first_entries: FirstEntries,
) -> None:
    """Starts the only manager of a swarm; leaves nothing behind if that fails."""
    now = lifecycle.deps.clock.now()
    credentials = await asyncio.to_thread(
        first_credentials, root, membership, now, lifetime_seconds
    )
    try:
        lifecycle.write_certificate(credentials)
        running = await lifecycle.start(membership, start)
        await _write_first_entries(lifecycle, running, first_entries)
    except BaseException:
        lifecycle.paths.membership.remove()
        lifecycle.paths.forget()
        raise
    lifecycle.set_running(running)


async def _write_first_entries(
    lifecycle: Lifecycle, running: Running, first_entries: FirstEntries
) -> None:
    """Writes the first entries and stores the membership; stops the manager if that fails."""
    manager = running.member.manager
    assert manager is not None, "init starts a manager"  # noqa: S101 - our own mistake
    try:
        await manager.log.until_leader()
        await _propose_first_entries(manager, first_entries)
        await apply_autolock(manager.store, lifecycle.paths.node_keys)
        lifecycle.paths.membership.write(running.member.membership)
    except BaseException:
        await running.end()
        raise


async def _propose_first_entries(manager: Manager, first_entries: FirstEntries) -> None:
    """The new leader is already at work, and may update the cluster or a node first."""
    for attempt in range(1, FIRST_ATTEMPTS_MAX + 1):
        try:
            for changes in first_entries(manager):
                await manager.store.propose(changes)
        except StaleVersionError:
            if attempt == FIRST_ATTEMPTS_MAX:
                raise
        else:
            return


async def _force_new_cluster(lifecycle: Lifecycle, before: Membership, request: InitRequest) -> str:
    """Restarts this manager as the only one, with the state in its Raft log."""
    if not before.member_id:
        raise UnavailableError(
            "This node is not a swarm manager: only managers store the swarm state"
        )
    after = replace(await with_new_address(lifecycle.deps, before, request), is_joining=False)
    await lifecycle.stop()
    lifecycle.failure = "failed to force a new cluster; restart swarmd"
    running = await lifecycle.start(after, ReplicatedLog.force_new_cluster)
    if replace(request.spec, encryption_config=EncryptionConfig()) != ClusterSpec():
        log.warning("the requested Spec has no effect: a forced cluster keeps its settings")

    def first_entries(manager: Manager) -> Sequence[Sequence[Change]]:
        node = first_node(after, request.availability, lifecycle.describe())
        return _continued_alone(manager.store.state, node, manager.clock.after_all_writes())

    await _write_first_entries(lifecycle, running, first_entries)
    lifecycle.set_running(running)
    log.warning(
        "forced a new cluster: this node is the only manager", extra={"node": after.node_id}
    )
    return after.node_id


async def _bootstrap(log: ReplicatedLog) -> None:
    await log.start(bootstrap=True)
