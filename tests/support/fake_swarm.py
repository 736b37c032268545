"""A node as the API sees it: a store in memory, an engine that says what it is told, logs out of a list."""

import asyncio
import math
import random
from collections.abc import AsyncGenerator, Collection, Coroutine, Mapping, Sequence
from typing import Any

from typing_extensions import override

from common.encoding.codec import encode
from common.engine_api.facts import EngineFacts
from common.engine_api.filters import Filters
from common.engine_api.network_report import NetworkReport
from common.engine_api.network_request import WireNetwork
from common.errors import (
    ForbiddenError,
    InvalidInputError,
    NoLeaderError,
    NotFoundError,
    UnavailableError,
)
from common.images.lookup import ImageLookup
from common.images.reference import Reference
from common.model.cluster import Cluster
from common.model.network import Network
from common.model.node import (
    ManagerStatus,
    Node,
    NodeDescription,
    NodeSpec,
    NodeState,
    NodeStatus,
    Reachability,
    Role,
)
from common.pki.renewal import CertificateFacts
from common.protocol.byte_stream import ByteStream
from common.protocol.messages import LogLine
from common.system.clock import Clock
from manager.api.interfaces import (
    AddressRequest,
    InitRequest,
    JoinRequest,
    LocalSnapshot,
    LocalState,
    LogSelection,
    SavedState,
)
from manager.dispatcher.assignments.networks import ExpectedRecords
from manager.images.catalog import Catalog
from manager.images.listing import SwarmImages
from manager.raft.log import REQUEST_ID_BYTES, Applied
from manager.store.changes import Change, Create, Entry
from manager.store.confirmation import Unconfirmed
from manager.store.replica import Replica
from manager.store.store import MemoryLog, Store
from tests.support.fake_monitor import FakeMonitor
from tests.support.fake_storage import FakeStorage

NODE_ID = "n" * 25
CLUSTER_ID = "c" * 25
UNLOCK_KEY = "SWMKEY-1-" + "A" * 43
FACTS = EngineFacts(
    id="engine",
    name="host",
    swarmd_version="0.1.0",
    cdi_directories=("/etc/cdi",),
    cdi_devices=("vendor.com/gpu=0",),
    architecture="x86_64",
    ncpu=2,
    mem_total=2**32,
    operating_system="Debian GNU/Linux 12 (bookworm)",
    kernel_version="6.1.0",
)


class FakeEngine:
    """Resolves the images that it is given digests for; remembers what it was asked."""

    def __init__(self) -> None:
        self.digests: dict[str, str] = {}
        self.lookups: dict[str, ImageLookup] = {}
        self.served: dict[str, str] = {}
        """The images of registries, with the credentials that each needs."""
        self.private_registries: set[str] = set()
        """Those that only the node itself can use."""
        self.resolved: list[tuple[str, str]] = []
        self.own_networks = FakeOwnNetworks()
        self.report = NetworkReport()
        self.monitor = FakeMonitor()
        self.told: list[Network] = []

    async def facts(self) -> EngineFacts:
        return FACTS

    async def resolve_image(self, image: str, auth: str) -> ImageLookup:
        self.resolved.append((image, auth))
        digest = self.digests.get(image, "").partition("@")[2]
        return self.lookups.get(image) or ImageLookup(digest=digest)

    async def image_manifest(
        self, name: Reference, registry_auth: str, *, is_filtered: bool = False
    ) -> tuple[str, bytes]:
        if is_filtered and name.domain in self.private_registries:
            raise ForbiddenError(f"the role deploy cannot connect to {name.domain}")
        if self.served.get(name.familiar) not in ("", registry_auth):
            raise NotFoundError(f"pull access denied for {name.familiar_name}")
        return name.digest, b"{}"

    def cluster_networks(self) -> Collection[Network]:
        return self.told

    async def network_report(self) -> NetworkReport:
        return self.report


class FakeOwnNetworks:
    """The default bridge, and what is made; remembers who joined and left."""

    def __init__(self) -> None:
        self.made: list[dict[str, Any]] = [own_network("bridge")]
        self.joined: list[tuple[str, str, dict[str, Any]]] = []

    def all(self) -> list[dict[str, Any]]:
        return self.made

    def has_name(self, name: str) -> bool:
        return any(one["Name"] == name for one in self.all())

    def find(self, reference: str) -> dict[str, Any] | None:
        return next((one for one in self.made if reference in (one["Name"], one["Id"])), None)

    def containers_on(self, network_id: str) -> dict[str, Any]:
        return {}

    async def create(self, wire: WireNetwork) -> str:
        self.made.append(own_network(wire.name))
        return str(self.made[-1]["Id"])

    def overlaps(self, network_id: str) -> list[str]:
        return []

    async def remove(self, network_id: str) -> None:
        self.made = [one for one in self.made if one["Id"] != network_id]

    async def prune(self, wanted: Filters) -> list[str]:
        return []

    async def connect(self, network_id: str, name: str, body: dict[str, Any]) -> None:
        self.joined.append((network_id, name, body))

    async def disconnect(self, network_id: str, name: str, body: dict[str, Any]) -> None:
        self.joined.remove((network_id, name, body))


def own_network(name: str) -> dict[str, Any]:
    return {"Name": name, "Id": f"{name}-id", "Scope": "local", "Driver": "bridge", "Labels": {}}


class FakeLogs:
    """Gives the lines of the tasks asked for, then the error if there is one; remembers what was asked."""

    def __init__(self) -> None:
        self.lines: list[LogLine] = []
        self.fault: UnavailableError | None = None
        self.asked: list[tuple[list[str], LogSelection]] = []

    async def read(
        self, task_ids: Sequence[str], selection: LogSelection
    ) -> AsyncGenerator[LogLine, None]:
        self.asked.append((list(task_ids), selection))
        for line in self.lines:
            if line.task_id in task_ids:
                yield line
        if self.fault is not None:
            raise self.fault


class FakeLog(MemoryLog):
    """A log that may be without a leader; counts how often it was brought up to date.

    Then it applies what it ``missed``.
    """

    def __init__(self, replica: Replica) -> None:
        super().__init__(replica.apply)
        self.has_leader = True
        self.looks = 0
        self.missed: list[Change] = []

    @override
    async def propose(self, entry: bytes, request_id: bytes) -> Applied:
        if not self.has_leader:
            raise NoLeaderError
        return await super().propose(entry, request_id)

    @override
    async def up_to_date(self) -> None:
        self.looks += 1
        if not self.has_leader:
            raise NoLeaderError
        if self.missed:
            entry, self.missed = Entry(at=0.0, changes=tuple(self.missed)), []
            await self.propose(encode(entry), b"missed".ljust(REQUEST_ID_BYTES))


class FakeReaching:
    """Opens the stream that it was given for a node."""

    def __init__(self) -> None:
        self.streams: dict[str, ByteStream] = {}

    async def open(self, node_id: str) -> ByteStream:
        if node_id not in self.streams:
            raise UnavailableError(f"node {node_id} is not available")
        return self.streams.pop(node_id)


class FakeConfirmations:
    """All nodes confirm at once, unless a test sets ``nodes``."""

    def __init__(self) -> None:
        self.nodes = Unconfirmed()
        self.asked: list[tuple[tuple[str, ...], int]] = []

    async def unconfirmed(
        self,
        service_ids: Sequence[str],
        since: int,
        *,
        seconds: float,
        asks: bool = True,
        age_seconds: float = math.inf,
    ) -> Unconfirmed:
        if asks:
            self.asked.append((tuple(service_ids), since))
        return self.nodes


class FakeManager:
    """A store and logs."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.leads = False
        self.logs = FakeLogs()
        self.tunnels = FakeReaching()
        self.confirmations = FakeConfirmations()
        self.storage = FakeStorage()
        self.open_storage = self.storage.open
        self.standing = {NODE_ID: standing("192.0.2.1", leader=True)}
        self.known_images: SwarmImages | None = SwarmImages(catalog=Catalog(), connected=[])

    def images(self) -> SwarmImages | None:
        return self.known_images

    def managers(self) -> Mapping[str, ManagerStatus]:
        return self.standing

    def expected_records(self) -> ExpectedRecords:
        return ExpectedRecords(self.store.state)


class FakeNode:
    """A node that is no part of a swarm until ``init``."""

    def __init__(self, clock: Clock) -> None:
        replica = Replica()
        self.log = FakeLog(replica)
        self._store = Store(replica, self.log, clock, random.Random(1))
        self.node_id = ""
        self.node_addr = ""
        self.certificate: CertificateFacts | None = None
        self.spawned: list[asyncio.Task[None]] = []
        self.manager: FakeManager | None = None
        self.state = LocalState.INACTIVE
        self.requests: list[InitRequest] = []
        self.joined: list[JoinRequest] = []
        self.restored: list[tuple[InitRequest, SavedState, list[bytes]]] = []
        self.left: list[bool] = []
        self.unlocked: list[str] = []

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self.spawned.append(asyncio.get_running_loop().create_task(work))

    def local_state(self) -> LocalState:
        return self.state

    def local_error(self) -> str:
        return "the disk is full" if self.state is LocalState.ERROR else ""

    async def init(self, request: InitRequest) -> str:
        self.requests.append(request)
        self.node_id, self.node_addr = NODE_ID, "192.0.2.1"
        self.state, self.manager = LocalState.ACTIVE, FakeManager(self._store)
        cluster = Cluster(
            id=CLUSTER_ID,
            spec=request.spec,
            data_path_port=request.data_path_port,
            default_addr_pool=request.default_addr_pool,
            subnet_size=request.subnet_size,
        )
        if not request.force_new_cluster:
            await self._store.propose([Create(object=cluster), Create(object=ready_node(NODE_ID))])
        return self.node_id

    async def join(self, request: JoinRequest) -> None:
        self.joined.append(request)
        self.node_id, self.node_addr = NODE_ID, "192.0.2.1"
        self.state = LocalState.ACTIVE

    async def restore(self, request: InitRequest, saved: SavedState) -> str:
        self.restored.append((request, saved, [*saved.parts()]))
        return await self.init(request)

    async def set_addresses(self, request: AddressRequest) -> None:
        self.node_addr = request.advertise_addr or self.node_addr

    async def local_snapshots(self) -> list[LocalSnapshot]:
        return []

    async def roll_back(self, snapshot_id: str, key: str, *, force: bool) -> str:
        raise NotFoundError(f"no such snapshot: {snapshot_id}")

    async def unlock(self, key: str) -> None:
        self.unlocked.append(key)
        if key != UNLOCK_KEY:
            raise InvalidInputError("swarm could not be unlocked: invalid key provided")
        self.state, self.manager = LocalState.ACTIVE, FakeManager(self._store)

    async def leave(self, *, force: bool) -> None:
        self.left.append(force)
        self.node_id = self.node_addr = ""
        self.state, self.manager = LocalState.INACTIVE, None


def standing(address: str, *, leader: bool = False, reachable: bool = True) -> ManagerStatus:
    """How a manager stands."""
    reachability = Reachability.REACHABLE if reachable else Reachability.UNREACHABLE
    return ManagerStatus(leader=leader, reachability=reachability, addr=f"{address}:2377")


def ready_node(node_id: str, *, hostname: str = "host", role: Role = Role.MANAGER) -> Node:
    """A node that is there."""
    return Node(
        id=node_id,
        spec=NodeSpec(role=role),
        description=NodeDescription(hostname=hostname),
        status=NodeStatus(state=NodeState.READY, addr="192.0.2.1"),
    )
