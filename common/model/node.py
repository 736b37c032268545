"""A node: spec, description and status."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from common.model.fields import NOT_IN_JSON, NOT_ZERO, Bytes, Timestamp, called
from common.model.host import HostReport
from common.model.host_checks import CheckResult
from common.model.meta import Stored
from common.model.network import OVERLAY
from common.model.placement import Platform
from common.model.resources import Resources
from common.model.restic import ResticFacts
from common.model.traffic import TrafficStage

MESSAGE_PACED: Final = (
    "heartbeat failure on many nodes at once: the replacement of their tasks is paced; "
    "check the network and the load of the managers"
)
"""Of a disconnected node that would be down if it were the only silent one."""


class Role(StrEnum):
    """Whether the node is a manager."""

    WORKER = "worker"
    MANAGER = "manager"


class Availability(StrEnum):
    """Whether the node accepts new tasks (active), keeps its tasks (pause), or runs none (drain)."""

    ACTIVE = "active"
    PAUSE = "pause"
    DRAIN = "drain"


class NodeState(StrEnum):
    """The state of the node's agent, as the dispatcher sees it."""

    UNKNOWN = "unknown"
    DOWN = "down"
    READY = "ready"
    DISCONNECTED = "disconnected"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSpec:
    """The user's settings for the node."""

    name: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    role: Role = Role.WORKER
    availability: Availability = Availability.ACTIVE


@dataclass(frozen=True, slots=True, kw_only=True)
class Plugin:
    """A plugin or driver of the engine."""

    type: str = ""
    name: str = ""


OVERLAYS = Plugin(type="Network", name=OVERLAY)
"""The plugin of engines that support swarm networks."""
HOST_ADDRESSES = Plugin(type="Ports", name="host-address")
"""The plugin of engines that publish a service's port at one address of their host, not on all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Engine:
    """The engine that runs containers there."""

    engine_version: str = ""
    labels: Mapping[str, str] = field(default_factory=dict, metadata=NOT_ZERO)
    plugins: tuple[Plugin, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsInfo:
    """The trusted root and the issuer of the node's certificate."""

    trust_root: str = ""
    cert_issuer_subject: Bytes = b""
    cert_issuer_public_key: Bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAddresses:
    """The state of a node's addresses."""

    advertised: str = ""
    """Without the port."""
    lost: str = ""
    """An address in use that the host no longer has, and that has no obvious replacement."""
    former: str = ""
    """Of a manager that has moved: the ``host:port`` that some workers may still use."""
    owns_data_path: bool = False
    """Whether the data path address belongs to an interface of the host, rather than to a NAT gateway."""


UNVERIFIED_PROXIES_MAX: Final = 10
SOURCE_ADDRESSES_MAX = 32
"""Of ``NodeDescription.source_addresses``; half of them for each version of IP."""
EVENTS_KEPT = 3
"""Of a node's ``losses``, and of its ``ended_drains``."""
OVERLAY_PEERS_MAX = 6
"""The nodes that one node probes over the overlay."""
DISTANCES_MAX: Final = 32
"""Of each list in ``Distances``, and therefore of the sites of a swarm."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Distances:
    """The IDs of the nodes whose round trips call for a change of the sites."""

    near: tuple[str, ...] = ()
    far: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class OverlayReport:
    """The result of a node's overlay probes."""

    unreachable: tuple[str, ...] = ()
    """IDs of the probed nodes that do not answer, including those that are down or run an older release."""
    is_isolated: bool = False
    """Whether no probed node answers."""
    encrypted_unreachable: tuple[str, ...] = ()
    is_encrypted_isolated: bool = False
    """The same two for WireGuard, while the swarm has an encrypted network."""
    encrypted_awaited: tuple[str, ...] | None = None
    """IDs of the nodes whose first answer through WireGuard is still awaited; None while it is not probed.

    Each of them answers or becomes unreachable. Once empty it stays so, whichever nodes join."""
    narrow_peer: str = ""
    """ID of the node with the narrowest path that loses packets of full size; "" if there is none."""
    narrow_mtu: int = 0
    """The MTU of that path."""
    silent: tuple[str, ...] = ()
    """IDs of the probed nodes that have not answered on some transport for three seconds, but are not unreachable."""
    stage: TrafficStage = TrafficStage.PLAIN
    """The stage that the kernel has for all networks of this node."""
    untested: tuple[str, ...] = ()
    """Between the first and the last stage: the paths that are not known to work, as ``TRANSPORT/NODE_ID``."""
    distances: Distances = Distances()


@dataclass(frozen=True, slots=True, kw_only=True)
class RouterReport:
    """The state of the proxy that serves routes on a node."""

    is_serving: bool = False
    fault: str = ""
    """Why it does not, although the node is a router."""
    is_stopped: bool = False
    """Because of the fault no proxy runs at all, not even an earlier one."""
    unverified_proxies: tuple[str, ...] = ()
    """Subnets of nodes and bridges that are cut out of the trusted proxies, and have lately named a client."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeDescription:
    """Platform, resources and engine of the node; reported by its agent."""

    hostname: str = ""
    platform: Platform = field(default_factory=Platform)
    resources: Resources = field(default_factory=Resources)
    engine: Engine = field(default_factory=Engine)
    tls_info: TlsInfo | None = called("TLSInfo", default=None)
    data_path_address: str = field(default="", metadata=NOT_IN_JSON)
    """Where the other nodes send overlay traffic; "": to ``NodeStatus.addr``."""
    wireguard_key: bytes = field(default=b"", metadata=NOT_IN_JSON)
    """Public key (32 bytes) of its end of encrypted networks; b"" where it cannot have any."""
    disk_fault: str = field(default="", metadata=NOT_IN_JSON)
    """What is wrong with the disk that its images and containers are on, "/var/lib/swarmd: almost full"; "": nothing.
    Shown as ``Status.Message``."""
    image_port: int = field(default=0, metadata=NOT_IN_JSON)
    """TCP port at which other nodes get layers from it; 0: only through the managers."""
    features: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """What its release supports (``common.features``)."""
    has_restic: bool = field(default=False, metadata=NOT_IN_JSON)
    """Whether restic is installed and not too old, which backups and restores need."""
    snapshot_fault: str = field(default="", metadata=NOT_IN_JSON)
    """Why this manager's last local snapshot failed; "" if it did not."""
    addresses: NodeAddresses = field(default=NodeAddresses(), metadata=NOT_IN_JSON)
    overlay: OverlayReport = field(default=OverlayReport(), metadata=NOT_IN_JSON)
    audit_fault: str = field(default="", metadata=NOT_IN_JSON)
    """Why the node's audit log cannot be written; "" if it can."""
    damage: str = field(default="", metadata=NOT_IN_JSON)
    """What the node has found damaged on its disk and set aside; "" if nothing."""
    restic: ResticFacts | None = field(default=None, metadata=NOT_IN_JSON)
    """None from releases before 0.3.0."""
    router: RouterReport = field(default=RouterReport(), metadata=NOT_IN_JSON)
    is_shutting_down: bool = field(default=False, metadata=NOT_IN_JSON)
    """The host shuts down, and stops routed tasks and writers with a standby. It stays set until swarmd is back."""
    wants_sync: bool = field(default=False, metadata=NOT_IN_JSON)
    """swarmd is about to exit and cannot tell why, so it asks for one more sync of those volumes."""
    is_exiting: bool = field(default=False, metadata=NOT_IN_JSON)
    """swarmd is about to exit, and asks for longer leases. It stays set until swarmd is back."""
    disk_failure: str = field(default="", metadata=NOT_IN_JSON)
    """Why the node can run no task. The leader then refuses its session and marks it as down; this is never stored."""
    source_addresses: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The host's addresses with which its containers' connections may leave. Routers trust none as a proxy."""
    host: HostReport = field(default=HostReport(), metadata=NOT_IN_JSON)
    host_routes: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The subnets that the host has routes to, apart from swarmd's own. New networks avoid them."""
    overlapping_bridges: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The subnets of its local bridge networks that overlap one of those routes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """The node's status; written by the dispatcher."""

    state: NodeState = NodeState.UNKNOWN
    message: str = ""
    addr: str = ""
    routed_addresses: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """Of a router that is down: where on the ingress network its proxy may still send requests."""
    silent_seconds: float = field(default=0.0, metadata=NOT_IN_JSON)
    """For how long no leader had heard the node when it was marked as down. Needs the feature ``protection``."""


class Reachability(StrEnum):
    """Whether the leader reaches this manager."""

    UNKNOWN = "unknown"
    UNREACHABLE = "unreachable"
    REACHABLE = "reachable"


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerStatus:
    """The node as a manager."""

    leader: bool = False
    reachability: Reachability = Reachability.UNKNOWN
    addr: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Node(Stored):
    """A node of the cluster."""

    spec: NodeSpec = field(default_factory=NodeSpec)
    description: NodeDescription = field(default_factory=NodeDescription)
    status: NodeStatus = field(default_factory=NodeStatus)
    number: int = field(default=0, metadata=NOT_IN_JSON)
    """Of no other node at the same time, 1 to 32,766; 0 until the allocator, which writes it, has looked. Addresses of
    the node within the data path follow from it (``common.network.data_path``)."""
    spec_version: int = field(default=0, metadata=NOT_IN_JSON)
    """Raft index at which ``spec`` was last written; 0: not since the store keeps it."""
    has_abandoned_volumes: bool = field(default=False, metadata=NOT_IN_JSON)
    """It was drained while it was down: its tasks start elsewhere without their volumes. Set by the API; cleared when
    the node registers or is no longer drained."""
    drained_at: Timestamp = field(default=0.0, metadata=NOT_IN_JSON)
    """When its drain started, from which the deadline counts; 0.0 if it is not drained, or by release 0.1.0."""
    was_manager: bool = field(default=False, metadata=NOT_IN_JSON)
    """It was demoted, and may still have an audit log."""
    losses: tuple[float, ...] = field(default=(), metadata=NOT_IN_JSON)
    """When it was marked as down, oldest first; written by the dispatcher. Needs the feature ``protection``."""
    ended_drains: tuple[float, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The ``drained_at`` of its earlier drains, likewise; written by the API."""
    check_results: Mapping[str, CheckResult] = field(default_factory=dict, metadata=NOT_IN_JSON)
    """The results of its host checks, by ``HostCheck.key``; written by the dispatcher. Needs ``pairs``."""
    is_outgoing_only: bool = field(default=False, metadata=NOT_IN_JSON)
    """It is behind a NAT router that forwards no connections to it; written by the leader. Needs ``mesh``."""
    site: int = field(default=0, metadata=NOT_IN_JSON)
    """The number that it shares with nearby nodes, or 0 if it has none; written by the leader. Needs ``mesh``."""
    is_anchor: bool = field(default=False, metadata=NOT_IN_JSON)
    """The distance to its site is measured to this node; written with ``site``."""


def is_down(node: Node | None) -> bool:
    """Whether the dispatcher has marked the node as down. Its tasks may still run, whatever they last reported.

    A missing node is not down: a task may have none yet, and removing a node must not start a failover.
    """
    return node is not None and node.status.state is NodeState.DOWN


def is_overdue(node: Node) -> bool:
    """Whether the node has missed its heartbeats, also if pacing keeps it from being down."""
    return is_down(node) or node.status.message == MESSAGE_PACED


def is_down_or_removed(node: Node | None) -> bool:
    """Whether no report can be expected from the node of an assigned task or of a volume."""
    return node is None or is_down(node)


def is_down_or_disconnected(node: Node) -> bool:
    """Whether a request to the node would fail now. It is disconnected until it has missed enough heartbeats."""
    return is_down(node) or node.status.state is NodeState.DISCONNECTED


def is_shutting_down(node: Node | None) -> bool:
    """Whether the node has announced the shutdown of its host. It gets no new tasks."""
    return node is not None and node.description.is_shutting_down


def is_open(node: Node) -> bool:
    """Whether the node accepts new tasks."""
    is_up = node.status.state is NodeState.READY and not is_shutting_down(node)
    return is_up and node.spec.availability is Availability.ACTIVE


def node_name(node: Node) -> str:
    """What users call the node."""
    return node.spec.name or node.description.hostname or node.id


def share_address(node: Node) -> str:
    """``host:port`` at which the node serves images and volumes to others; "" if it does not."""
    host, port = node.status.addr, node.description.image_port
    if not (host and port):
        return ""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
