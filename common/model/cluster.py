"""The cluster object: the swarm's settings, of which exactly one is stored."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from common.model.access import ApiListener, ApiSettings
from common.model.container_spec import Driver
from common.model.fields import NOT_IN_JSON, Bytes, CalendarTime, Seconds, Timestamp, called
from common.model.meta import Stored
from common.model.traffic import Traffic

DEFAULT_TASK_HISTORY = 5
DEFAULT_HEARTBEAT_SECONDS = 5.0
DEFAULT_CERT_EXPIRY_SECONDS = 90 * 24 * 3600.0
DEFAULT_DATA_PATH_PORT = 4789


@dataclass(frozen=True, slots=True, kw_only=True)
class OrchestrationConfig:
    """Task history."""

    task_history_retention_limit: int = DEFAULT_TASK_HISTORY


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """Settings of Raft."""

    snapshot_interval: int = 10_000
    keep_old_snapshots: int = 0
    log_entries_for_slow_followers: int = 500
    election_tick: int = 10
    heartbeat_tick: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class DispatcherConfig:
    """Settings of the dispatcher."""

    heartbeat_period_seconds: Seconds = DEFAULT_HEARTBEAT_SECONDS


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalCa:
    """An external CA."""

    protocol: str = ""
    url: str = called("URL", default="")
    options: Mapping[str, str] = field(default_factory=dict)
    ca_cert: str = called("CACert", default="")


@dataclass(frozen=True, slots=True, kw_only=True)
class CaConfig:
    """Settings of the CA."""

    node_cert_expiry_seconds: Seconds = DEFAULT_CERT_EXPIRY_SECONDS
    signing_ca_cert: str = called("SigningCACert", default="")
    """PEM; only in a request: what is stored has it in ``RootCa``."""
    signing_ca_key: str = field(default="", repr=False, metadata={"json": "SigningCAKey"})
    """PEM; only in a request."""
    force_rotate: int = 0
    """A changed number triggers a root rotation."""
    external_cas: tuple[ExternalCa, ...] = called("ExternalCAs", default=())
    """Only in a request; not supported."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EncryptionConfig:
    """Autolock."""

    auto_lock_managers: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskDefaults:
    """Defaults for tasks."""

    log_driver: Driver | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSpec:
    """What the user can change of the cluster."""

    name: str = "default"
    labels: Mapping[str, str] = field(default_factory=dict)
    orchestration: OrchestrationConfig = field(default_factory=OrchestrationConfig)
    raft: RaftConfig = field(default_factory=RaftConfig)
    dispatcher: DispatcherConfig = field(default_factory=DispatcherConfig)
    ca_config: CaConfig = called("CAConfig", default_factory=CaConfig)
    task_defaults: TaskDefaults = field(default_factory=TaskDefaults)
    encryption_config: EncryptionConfig = field(default_factory=EncryptionConfig)


@dataclass(frozen=True, slots=True, kw_only=True)
class RootRotation:
    """The new root CA during a rotation: it already signs, and is cross-signed by the current one."""

    certificate: Bytes = b""
    """PEM, self-signed."""
    key: Bytes = field(default=b"", repr=False)
    """PEM of the private key."""
    cross_signed: Bytes = b""
    """PEM: the same key and name, signed by the current root."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RootCa:
    """The root CA, created with the cluster. Only managers have it."""

    certificate: Bytes = b""
    """PEM."""
    key: Bytes = field(default=b"", repr=False)
    """PEM of the private key: never leaves the managers, and is in no response or log."""
    worker_token: str = field(default="", repr=False)
    manager_token: str = field(default="", repr=False)
    rotation: RootRotation | None = None
    """The rotation in progress: set by the API, cleared by the leader when it is complete."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster(Stored):
    """The cluster."""

    spec: ClusterSpec = field(default_factory=ClusterSpec)
    root_rotation_in_progress: bool = False
    """Unused, but part of the stored format. See ``root_ca.rotation``."""
    data_path_port: int = DEFAULT_DATA_PATH_PORT
    default_addr_pool: tuple[str, ...] = ("10.0.0.0/8",)
    subnet_size: int = 24
    root_ca: RootCa = field(default_factory=RootCa, metadata=NOT_IN_JSON)
    removed_nodes: Mapping[str, CalendarTime] = field(default_factory=dict, metadata=NOT_IN_JSON)
    """Ids of removed nodes, and when their last certificate expires."""
    unlock_key: str = field(default="", repr=False, metadata=NOT_IN_JSON)
    """The unlock key; "" without autolock."""
    longest_cert_seconds: Seconds = field(default=DEFAULT_CERT_EXPIRY_SECONDS, metadata=NOT_IN_JSON)
    """The longest lifetime that node certificates ever had."""
    has_had_ingress: bool = field(default=False, metadata=NOT_IN_JSON)
    """Whether the ingress network was created: this happens only once, as the user may remove it."""
    features: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The enabled features (``common.features``). They are never disabled."""
    has_adopted_volumes: bool = field(default=False, metadata=NOT_IN_JSON)
    """Whether the volumes of tasks from before the feature was enabled have been claimed."""
    api: ApiSettings = field(default_factory=ApiSettings, metadata=NOT_IN_JSON)
    api_listeners: Mapping[str, ApiListener] = field(default_factory=dict, metadata=NOT_IN_JSON)
    """By node id; each manager writes its own."""
    removed_node_names: Mapping[str, str] = field(default_factory=dict, metadata=NOT_IN_JSON)
    """By id, for the latest of ``removed_nodes``: their tasks outlive them."""
    rolled_back_at: Timestamp = field(default=0.0, metadata=NOT_IN_JSON)
    """When the state was last replaced by one that may lack changes. Nodes may know more about the time before."""
    traffic: Traffic = field(default=Traffic(), metadata=NOT_IN_JSON)


def traffic_of(cluster: Cluster | None) -> Traffic:
    """The settings for overlay traffic."""
    return cluster.traffic if cluster else Traffic()
