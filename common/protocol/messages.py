"""The messages between the dispatcher and a node's agent.

A session is one channel. The agent opens it with ``Register``; the manager answers ``SessionOpened`` or
``SessionRefused`` and then sends assignments: the complete set first, then numbered changes. For flow control an agent
has at most one unacknowledged ``Report``, and at most ``LOG_WINDOW`` unacknowledged ``LogLines`` per request.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from common.encoding.codec import tagged
from common.model.config import Config
from common.model.engine_json import in_nanoseconds
from common.model.fields import Timestamp
from common.model.node import NodeDescription, Role
from common.model.pair import SwarmMoment, SyncFigures
from common.model.secret import Secret
from common.model.swarm_time import ClockReading
from common.model.task import Task, TaskStatus
from common.protocol.host_messages import PROTOCOL_OF_HOST_CHECKS, CheckHost, HostResults
from common.protocol.image_messages import (
    BlobFound,
    ChangeTags,
    FindBlob,
    FindImage,
    FindNeeded,
    HeldImages,
    ImageFound,
    ImagesReported,
    KeepImages,
    ManifestSent,
    MayServe,
    NeededFound,
    PullEnded,
    SendBlob,
    SendManifest,
    ServeDecision,
    TagsChanged,
)
from common.protocol.load_messages import LoadReport, MeasureLoad, RequestsHeld
from common.protocol.network_records import Record
from common.protocol.route_messages import RouteResults, WatchRoutes
from common.protocol.volume_messages import (
    MoveReports,
    PairReports,
    SendVolumes,
    VolumeAssignments,
    VolumeInventory,
)

PROTOCOL_VERSION = PROTOCOL_OF_HOST_CHECKS
"""What this code speaks. 1 (release 0.1.0) knows nothing of ``NodeTold``, secrets and configs, and is sent none; who
speaks less than 3 does not know ``DialBack``, who speaks less than 4 nothing of networks of the cluster, who speaks
less than 5 nothing of images that nodes give to each other (``image_messages``). Version 6 adds ``volume_messages``,
version 7 the messages about tags, version 8 ``load_messages``, version 9 ``route_messages``, version 10
``host_messages``."""
ATTACHMENTS_AT_ONCE_MAX = 64
"""``AttachNetwork`` of one node that may be without an answer."""
PROTOCOL_OF_NETWORKS = 4
"""The first version that knows networks of the cluster."""
RECORDS_PER_MESSAGE_MAX = 1000
"""Records of networks in one ``Assignments``."""
PAYLOAD_BYTES_PER_MESSAGE_MAX = 2 * 1024 * 1024
"""Bytes of secrets and configs in one ``Assignments``, unless it is a single larger one."""
TASKS_PER_MESSAGE_MAX = 200
"""Tasks in one ``Assignments``; a larger set is told in parts."""
REPORTS_PER_MESSAGE_MAX = 200
"""Statuses in one ``Report``; the rest waits for the acknowledgement."""
LOG_WINDOW = 4
"""``LogLines`` of one request that may be under way."""
LOG_BATCH_BYTES_MAX = 64 * 1024
"""Bytes of lines in one ``LogLines``, unless it is a single longer line."""

# ------------------------------------------------------------------------ from the agent


@dataclass(frozen=True, slots=True, kw_only=True)
class Register:
    """The first message of a session: node id and description. Sent again when the description changes."""

    node_id: str
    description: NodeDescription
    protocol: int = 1
    """The ``PROTOCOL_VERSION`` of the agent; only the first one of a session counts."""
    known_records: Mapping[str, bytes] = field(default_factory=dict)
    """The sum (``record_sums``) of what it knows of each network, from an earlier session; the first one counts."""
    clocks: ClockReading | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A heartbeat. Answered with ``HeartbeatTaken``."""

    allowance_seconds: float = 0.0
    """How much longer than usual to wait for the sender, which lags (``common.system.lag``)."""
    clocks: ClockReading | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskReport:
    """The latest status of one task."""

    task_id: str
    status: TaskStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """Statuses of tasks assigned to this node. Acknowledged with ``ReportTaken``; repeated until it is."""

    number: int
    reports: tuple[TaskReport, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RemovedTask:
    """A task that the store no longer has."""

    slot: int | None = None
    """As users see it; None for a global service."""
    node_id: str = ""
    """Set by the leader."""
    service_id: str = ""
    """Empty if the node or the leader runs 0.4.0."""
    log_owner: str | None = None
    """As ``Task.log_owner``; None if it is unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogLine:
    """One line (or a partial one) that a task wrote."""

    task_id: str
    stream: str
    """"stdout" or "stderr"."""
    at: Timestamp
    data: bytes
    at_ns: int = 0
    """The same to the nanosecond; 0 of a node whose release does not say it."""
    attributes: Mapping[str, str] = field(default_factory=dict)
    """Names and values that the log options select, if the request asks for ``details``."""
    removed: RemovedTask | None = None
    """This is no line: it announces a removed task whose lines may follow. Only if the request asks for those."""

    @property
    def moment_ns(self) -> int:
        """When it was written, in nanoseconds since the epoch."""
        return self.at_ns or in_nanoseconds(self.at)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogLines:
    """Part of the answer to a ``LogRequest``. The manager answers ``LogMore`` once its reader took it."""

    request_id: str
    lines: tuple[LogLine, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LogEnd:
    """No more lines will come for this request; ``error`` says why when that is not the plain end."""

    request_id: str
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Applied:
    """The network records of ``Assignments`` up to this number are applied in the node's kernel."""

    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AttachNetwork:
    """A container that is not a task wants to join a network. Answered with ``NetworkAttached``."""

    request_id: str
    network: str
    """Name or id."""
    container_id: str
    addresses: tuple[str, ...] = ()
    """That it asks for, without prefix lengths."""
    aliases: tuple[str, ...] = ()
    without_ipv6: bool = False
    """IPv6 is disabled in the container. An older manager ignores this, and allocates an IPv6 address."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DetachNetwork:
    """The container has left the network: its attachment can be freed. Not answered; repeated in every session."""

    task_id: str


# ---------------------------------------------------------------------- from the manager


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionOpened:
    """The answer to ``Register``, with the heartbeat period."""

    session_id: str
    heartbeat_period_seconds: float
    managers: tuple[str, ...] = ()
    """``host:port`` of every manager, so that the node finds the next leader; empty: not told."""
    protocol: int = 1
    """The ``PROTOCOL_VERSION`` of the manager: it does not know the messages of a later one."""
    allowance_seconds: float = 0.0
    """As in ``Heartbeat``."""
    sent: SwarmMoment | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionRefused:
    """The answer to ``Register`` if the node is not part of the swarm, or the manager is not the leader."""

    reason: str
    is_final: bool = False
    """The node was removed from the swarm: it must not retry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeTold:
    """The node's role, trusted roots and managers. Sent after ``SessionOpened``, and whenever they change."""

    role: Role
    """The role that its certificate must have."""
    trust: bytes
    """The root certificates to trust (PEM, one or more)."""
    issuer: bytes
    """The public key of the CA that must have issued its certificate (DER, SubjectPublicKeyInfo)."""
    managers: tuple[str, ...] = ()
    """As in ``SessionOpened``. Empty up to release 0.3.0."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatTaken:
    """The answer to ``Heartbeat``, with the period until the next one."""

    heartbeat_period_seconds: float
    managers: tuple[str, ...] = ()
    """As in ``SessionOpened``."""
    allowance_seconds: float = 0.0
    """As in ``Heartbeat``."""
    sent: SwarmMoment | None = None
    sync_figures: Mapping[str, SyncFigures] = field(default_factory=dict)
    """For managers: those of all pairs, by standby."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignments:
    """The node's assignment set: complete (``applies_to`` 0), or the changes since message ``applies_to``."""

    __shared__ = "records"  # common.encoding.codec: thousands of nodes receive the same records

    applies_to: int
    results_in: int
    tasks: tuple[Task, ...] = ()
    removed_task_ids: tuple[str, ...] = ()
    continues: bool = False
    """More follows in the next message: apply all of it together. Up to release 0.3.0, only of a complete set."""
    secrets: tuple[Secret, ...] = ()
    """Those that some task of the node needs and that the agent was not given yet: never later than that task."""
    configs: tuple[Config, ...] = ()
    removed_secret_ids: tuple[str, ...] = ()
    """No task of the node needs them any more: let them go."""
    removed_config_ids: tuple[str, ...] = ()
    records: tuple[Record, ...] = ()
    """What the node is to know of networks: never later than the first task that needs it."""
    removed_records: tuple[str, ...] = ()
    """Keys (``record_key``) of what is no longer so."""
    kept_networks: tuple[str, ...] = ()
    """With ``applies_to`` 0: what the agent said that it knows of these networks is right, and stays."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportTaken:
    """The report of that number is committed."""

    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RemovedTasks:
    """Selects retained logs of removed tasks."""

    key: str
    """``log_key`` of their service; "" searches all services for ``task_id``, which may then be a prefix."""
    node_ids: tuple[str, ...] = ()
    """The nodes that may send such logs."""
    tasks_max: int = 1
    """Of each node: the last ones."""
    slot: str = ""
    """Only of this slot: a number, or a node's id."""
    task_id: str = ""
    run: int | None = None
    """Only of this run of ``service_id``, as in ``Run`` with ``since_version``."""
    service_id: str = ""
    since_version: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LogRequest:
    """Send the lines of these tasks. ``tail`` -1 is all; ``since``/``until`` 0.0 are unbounded."""

    request_id: str
    task_ids: tuple[str, ...]
    follow: bool = False
    stdout: bool = True
    stderr: bool = True
    since: Timestamp = 0.0
    until: Timestamp = 0.0
    tail: int = -1
    since_ns: int = 0
    """As ``since``, to the nanosecond; 0 of a manager whose release does not say it."""
    until_ns: int = 0
    details: bool = False
    removed: RemovedTasks | None = None
    """Adds these logs, and has all lines sent in time order; not with ``follow``. Release 0.3.0 ignores it."""

    def exact(self) -> "LogRequest":
        """The request with its nanoseconds, whichever release has sent it."""
        return replace(
            self,
            since_ns=self.since_ns or in_nanoseconds(self.since),
            until_ns=self.until_ns or in_nanoseconds(self.until),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LogMore:
    """One ``LogLines`` of that request was taken: another may be sent."""

    request_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LogCancel:
    """Stop answering that request."""

    request_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DialBack:
    """Asks the node to open a byte stream with this id to the manager, which connects it to the node's API."""

    request_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkAttached:
    """The answer to ``AttachNetwork``, sent after the assignment of the attachment task."""

    request_id: str
    task_id: str = ""
    error: str = ""
    """Why the request failed; "" on success."""
    status: int = 0
    """The Engine API's status code of the error: 400, 404 or 503."""


KindAssignment = VolumeAssignments | SendVolumes | MeasureLoad | WatchRoutes | CheckHost
KindReport = (
    VolumeInventory
    | MoveReports
    | PairReports
    | LoadReport
    | RequestsHeld
    | RouteResults
    | HostResults
)
"""The messages of assignment kinds other than tasks. Each side routes them to the kind that declares them."""
FromAgent = (
    Register
    | Heartbeat
    | Report
    | LogLines
    | LogEnd
    | Applied
    | AttachNetwork
    | DetachNetwork
    | HeldImages
    | FindImage
    | FindBlob
    | PullEnded
    | MayServe
    | ManifestSent
    | KindReport
    | ChangeTags
    | ImagesReported
    | FindNeeded
)
FromManager = (
    SessionOpened
    | SessionRefused
    | NodeTold
    | HeartbeatTaken
    | Assignments
    | ReportTaken
    | LogRequest
    | LogMore
    | LogCancel
    | DialBack
    | NetworkAttached
    | ImageFound
    | BlobFound
    | ServeDecision
    | SendManifest
    | SendBlob
    | KeepImages
    | KindAssignment
    | TagsChanged
    | NeededFound
)
Message = FromAgent | FromManager

tagged(Register, Heartbeat, Report, LogLines, LogEnd)
tagged(SessionOpened, SessionRefused, NodeTold, HeartbeatTaken, Assignments, ReportTaken)
tagged(LogRequest, LogMore, LogCancel, DialBack)
tagged(Applied, AttachNetwork, DetachNetwork, NetworkAttached)
