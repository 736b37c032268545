"""The interfaces that the API needs: this node, its manager, its engine."""

from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Collection,
    Coroutine,
    Iterator,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Protocol

from common.engine_api.facts import EngineFacts
from common.engine_api.filters import Filters
from common.engine_api.network_report import NetworkReport
from common.engine_api.network_request import WireNetwork
from common.images.lookup import ImageLookup
from common.images.reference import Reference
from common.model.backup import BackupSpec
from common.model.cluster import ClusterSpec, RootCa
from common.model.network import Network
from common.model.node import Availability, ManagerStatus
from common.pki.renewal import CertificateFacts
from common.protocol.byte_stream import ByteStream
from common.protocol.messages import LogLine, RemovedTasks
from manager.data.backups.interfaces import Storage
from manager.images.listing import SwarmImages
from manager.store.confirmation import Confirmations
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.store.watch import Watch

if TYPE_CHECKING:
    from common.metrics.reports import NodeMonitor


@dataclass(frozen=True, slots=True, kw_only=True)
class InitRequest:
    """``POST /swarm/init``: checked, but addresses are as the user wrote them ("" where nothing was said)."""

    spec: ClusterSpec
    listen_addr: str
    """``address:port`` or ``interface:port``."""
    advertise_addr: str
    data_path_addr: str
    data_path_port: int
    default_addr_pool: tuple[str, ...]
    subnet_size: int
    availability: Availability
    force_new_cluster: bool
    encrypts_traffic: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinRequest:
    """``POST /swarm/join``: checked, but addresses are as the user wrote them ("" where nothing was said)."""

    listen_addr: str
    """``address:port`` or ``interface:port``."""
    advertise_addr: str
    data_path_addr: str
    remote_addrs: tuple[str, ...]
    """``address:port`` of managers, at least one, always with a port."""
    join_token: str
    """As the user wrote it; not empty."""
    availability: Availability


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressRequest:
    """``POST /swarmd/addresses``: addresses as the user wrote them; "" keeps the current one."""

    advertise_addr: str = ""
    data_path_addr: str = ""
    listen_addr: str = ""
    managers: tuple[str, ...] = ()
    """``address:port`` of managers that have moved, always with a port."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedState:
    """A saved cluster, validated, ready to be restored."""

    cluster_id: str
    index: int
    """The Raft index of the state; the new log continues after it."""
    root: RootCa
    """The root CA; without a key if it was saved without one."""
    parts: Callable[[], Iterator[bytes]]
    """The parts from ``Replica.snapshot``. Call and iterate in a thread: it reads a file."""
    unlock_key: str = field(default="", repr=False)
    """Empty without autolock."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalSnapshot:
    """A snapshot that this manager has taken by itself."""

    id: str
    created_at: float
    size_bytes: int
    is_locked: bool
    needs_key: bool
    """It is locked, and this node does not know its unlock key."""


class LocalState(StrEnum):
    """The state of this node in a swarm (Engine API ``LocalNodeState``)."""

    INACTIVE = "inactive"
    PENDING = "pending"
    ACTIVE = "active"
    ERROR = "error"
    LOCKED = "locked"


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSelection:
    """Which lines of some tasks. ``tail`` -1 is all; ``since_ns`` and ``until_ns`` 0 are unbounded."""

    follow: bool = False
    stdout: bool = True
    stderr: bool = True
    since_ns: int = 0
    until_ns: int = 0
    tail: int = -1
    details: bool = False
    removed: RemovedTasks | None = None
    """As in ``LogRequest``."""


class LogReader(Protocol):
    """Reads the logs of tasks on any node (``manager.dispatcher.logbroker.remote.ClusterLogs``)."""

    def read(
        self, task_ids: Sequence[str], selection: LogSelection
    ) -> AsyncGenerator[LogLine, None]:
        """Yields log lines as they arrive; closing the iterator stops reading on all nodes.

        Raises:
            NotLeaderError: the manager that leads has changed meanwhile: nothing more will come.
            UnavailableError: lines are missing, because a node is gone or does not answer; says which.
        """
        ...


class Tunnels(Protocol):
    """Opens connections to the engines of other nodes (``manager.cluster.forwarding.node_tunnel``)."""

    async def open(self, node_id: str) -> ByteStream:
        """Opens a tunnel to the API of another node.

        Raises:
            UnavailableError: it cannot be reached now, and why.
        """
        ...


class ExpectedRecords(Protocol):
    """The network records that each node should have (``manager.dispatcher.assignments.networks``)."""

    def digests(self, node_id: str) -> Mapping[str, str]:
        """The digests (``common.engine_api.network_report.digest``) of the node's expected records, by key."""
        ...


class ReadOnlyStore(Protocol):
    """``manager.store.store.Store`` without ``propose``: handlers write through ``client_store.ClientStore``."""

    @property
    def state(self) -> State:
        """The present state."""
        ...

    def watch(self, *kinds: type[StoredObject]) -> Watch:
        """Watches commits."""
        ...

    async def up_to_date(self) -> None:
        """Returns once ``state`` holds everything that was committed before."""
        ...


class SnapshotStore(ReadOnlyStore, Protocol):
    """A store that can be saved as a whole."""

    def now(self) -> float:
        """Swarm time."""
        ...

    def snapshot(self) -> Iterator[bytes]:
        """The whole state in parts; iterate in a thread."""
        ...


class RunningManager(Protocol):
    """The manager on this node (``manager.node.Manager``)."""

    @property
    def store(self) -> SnapshotStore:
        """The replicated state of the swarm."""
        ...

    @property
    def leads(self) -> bool:
        """Whether this manager is the leader, as far as it knows."""
        ...

    @property
    def logs(self) -> LogReader:
        """The logs of tasks on any node."""
        ...

    @property
    def tunnels(self) -> Tunnels:
        """Tunnels to other nodes."""
        ...

    @property
    def confirmations(self) -> Confirmations:
        """The nodes' confirmations of deployments."""
        ...

    def expected_records(self) -> ExpectedRecords:
        """The network records that nodes should have now."""
        ...

    def images(self) -> SwarmImages | None:
        """What is known of the nodes' images; None while another manager leads."""
        ...

    async def open_storage(self, state: State, spec: BackupSpec) -> Storage:
        """The repositories of backup settings.

        Raises:
            InvalidInputError: their secrets are of no use.
        """
        ...

    def managers(self) -> Mapping[str, ManagerStatus]:
        """The status of each manager by node id, as this manager sees it.

        Without a known leader none is marked as leader. A manager is reachable if this one has a link to it;
        UNKNOWN if it cannot tell.
        """
        ...


class SwarmNode(Protocol):
    """This node's membership in a swarm (``cli.swarmd.node``)."""

    @property
    def node_id(self) -> str:
        """The node id; "" outside of a swarm."""
        ...

    @property
    def node_addr(self) -> str:
        """The advertised address; "" outside of a swarm."""
        ...

    @property
    def manager(self) -> RunningManager | None:
        """The manager on this node; None on a worker and outside of a swarm."""
        ...

    @property
    def certificate(self) -> CertificateFacts | None:
        """This node's certificate; None outside of a swarm."""
        ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs work that outlives a request. An exception in it stops the daemon."""
        ...

    def local_state(self) -> LocalState:
        """The state of this node in a swarm."""
        ...

    def local_error(self) -> str:
        """The reason for the states ERROR and LOCKED; "" otherwise."""
        ...

    async def init(self, request: InitRequest) -> str:
        """Creates a new swarm with this node as its manager; returns the node id.

        With ``request.force_new_cluster`` a manager continues its present swarm as the only manager;
        ``request.spec`` is ignored.

        Raises:
            InvalidInputError: an invalid address, or several to choose from.
            UnavailableError: it is part of a swarm already.
        """
        ...

    async def join(self, request: JoinRequest) -> Sequence[str]:
        """Joins an existing swarm; the join token determines the role. Returns warnings.

        Raises:
            InvalidInputError: the token or an address cannot be right; nothing was changed.
            ForbiddenError: the managers do not take the token.
            UnavailableError: it is part of a swarm already, or no manager can be reached, or none leads. Should it take
                longer than the request may, it goes on in the background and ``local_state`` is PENDING.
        """
        ...

    async def restore(self, request: InitRequest, saved: SavedState) -> str:
        """Creates a new swarm with this node from a saved one; returns the node id.

        The cluster keeps its id, its CA and its objects; ``request.spec`` is ignored. The former managers are
        not members of the new swarm.

        Raises:
            InvalidInputError: an invalid address, or several to choose from, or the saved state
                cannot be read.
            UnavailableError: it is part of a swarm already.
        """
        ...

    async def set_addresses(self, request: AddressRequest) -> None:
        """Changes this node's addresses, or the addresses at which it finds the managers.

        Raises:
            InvalidInputError: an address is invalid; nothing was changed.
            UnavailableError: the node is not an active member, or no manager answers at a given address.
        """
        ...

    async def local_snapshots(self) -> Sequence[LocalSnapshot]:
        """This node's local snapshots, newest first."""
        ...

    async def roll_back(self, snapshot_id: str, key: str, *, force: bool) -> str:
        """Replaces the Raft log by a local snapshot, with this node as the only manager; returns the node id.

        Raises:
            ConflictError: other managers are running, or there is a log and ``force`` is false.
            InvalidInputError: the snapshot is damaged, or ``key`` does not unlock it; nothing was changed.
        """
        ...

    async def unlock(self, key: str) -> None:
        """Unlocks the manager (state LOCKED).

        Raises:
            ConflictError: they are not.
            InvalidInputError: it is another key, or none; nothing was changed.
        """
        ...

    async def leave(self, *, force: bool) -> None:
        """Leaves the swarm and stops its tasks. The caller has checked whether a manager may leave.

        Raises:
            UnavailableError: it is part of no swarm.
        """
        ...


class LocalEngine(Protocol):
    """The engine on this node (``worker.api``)."""

    async def facts(self) -> EngineFacts:
        """The present facts about the engine."""
        ...

    async def resolve_image(self, image: str, auth: str) -> ImageLookup:
        """Asks the leader what a tag means now; it waits for a slow registry.

        Args:
            image: a reference without a digest.
            auth: the value of ``X-Registry-Auth``; "" for no credentials.

        Raises:
            UnavailableError: the leader does not answer.
        """
        ...

    async def image_manifest(
        self, name: Reference, registry_auth: str, *, is_filtered: bool = False
    ) -> tuple[str, bytes]:
        """Asks the registry itself for a manifest; returns its digest and its bytes.

        With ``is_filtered`` it uses neither this node's own addresses nor its registry credentials.

        Raises:
            SwarmdError: the registry has none, refuses, or cannot be reached.
        """
        ...

    async def load_images(self, archive: AsyncIterator[bytes], *, sets_tags: bool) -> None:
        """Loads the images of an archive, as ``POST /images/load`` does.

        Raises:
            InvalidInputError: the archive is damaged.
        """
        ...

    @property
    def own_networks(self) -> "OwnNetworks":
        """The node-local networks."""
        ...

    @property
    def monitor(self) -> "NodeMonitor":
        """This node's metrics and resource usage."""
        ...

    def cluster_networks(self) -> Collection[Network]:
        """The cluster networks that this node knows: those of its containers, and ingress."""
        ...

    async def network_report(self) -> NetworkReport:
        """The network records that this node has, and how its kernel differs from them."""
        ...


class OwnNetworks(Protocol):
    """The node-local networks (``worker.api.networks``)."""

    def all(self) -> list[dict[str, Any]]:
        """All networks, for ``GET /networks``."""
        ...

    def has_name(self, name: str) -> bool:
        """Whether a network has this name."""
        ...

    def find(self, reference: str) -> dict[str, Any] | None:
        """Finds a network by id, name or unique id prefix, with its containers; None: not found."""
        ...

    def containers_on(self, network_id: str) -> dict[str, Any]:
        """``Containers`` of a network, also of the cluster: those on this node."""
        ...

    async def create(self, wire: WireNetwork) -> str:
        """Creates a network as in ``POST /networks/create``; returns its id.

        Raises:
            SwarmdError: the network cannot be created.
        """
        ...

    def overlaps(self, network_id: str) -> Sequence[str]:
        """A warning for each requested subnet of a bridge network that overlaps a route of the host."""
        ...

    async def remove(self, network_id: str) -> None:
        """Removes a network.

        Raises:
            ForbiddenError: every node has it, or containers are on it.
        """
        ...

    async def prune(self, wanted: Filters) -> list[str]:
        """Removes unused networks that match the filters; returns their names."""
        ...

    async def connect(self, network_id: str, name: str, body: dict[str, Any]) -> None:
        """Connects a container as in ``POST /networks/{id}/connect``.

        Raises:
            SwarmdError: it cannot.
        """
        ...

    async def disconnect(self, network_id: str, name: str, body: dict[str, Any]) -> None:
        """Disconnects a container as in ``POST /networks/{id}/disconnect``.

        Raises:
            SwarmdError: it cannot.
        """
        ...
