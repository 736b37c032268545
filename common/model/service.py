"""A service: spec, revisions, endpoint and update status."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from common.encoding.codec import tagged
from common.model.endpoint import Endpoint, EndpointSpec
from common.model.fields import NOT_IN_JSON, Timestamp
from common.model.meta import Stored
from common.model.placement import Platform
from common.model.policies import UpdateConfig
from common.model.protection import ServiceProtection
from common.model.task import NetworkAttachmentConfig, TaskSpec
from common.model.volume import VolumeGuard


@dataclass(frozen=True, slots=True, kw_only=True)
class Replicated:
    """A number of equal tasks."""

    replicas: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Global:
    """One task on each node that qualifies."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicatedJob:
    """A number of tasks that run to completion."""

    max_concurrent: int = 1
    total_completions: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class GlobalJob:
    """One task that runs to completion on each node that qualifies."""


Mode = Replicated | Global | ReplicatedJob | GlobalJob
"""JSON: an object with one key, the class's name: ``{"Replicated": {"Replicas": 3}}``."""

tagged(Replicated, Global, ReplicatedJob, GlobalJob)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceSpec:
    """The user's specification of a service."""

    name: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    task_template: TaskSpec = field(default_factory=TaskSpec)
    mode: Mode = field(default_factory=Replicated)
    update_config: UpdateConfig | None = None
    rollback_config: UpdateConfig | None = None
    networks: tuple[NetworkAttachmentConfig, ...] = ()
    endpoint_spec: EndpointSpec | None = None


class UpdateState(StrEnum):
    """The state of an update."""

    UPDATING = "updating"
    PAUSED = "paused"
    COMPLETED = "completed"
    ROLLBACK_STARTED = "rollback_started"
    ROLLBACK_PAUSED = "rollback_paused"
    ROLLBACK_COMPLETED = "rollback_completed"


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateStatus:
    """The last update: written by the orchestrator."""

    state: UpdateState = UpdateState.UPDATING
    started_at: Timestamp = 0.0
    completed_at: Timestamp = 0.0
    message: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PinnedImage:
    """What the tag of a revision's image was resolved to."""

    digest: str = ""
    """Of the manifest or index; "" if it is not known, or if the label ``swarmd.pull`` leaves it to the nodes."""
    platforms: tuple[Platform, ...] = ()
    missing: str = ""
    """The error, if neither a registry nor a node had the image."""
    is_late: bool = False
    """It was resolved after tasks of the revision had been created; these have no digest."""


class Outcome(StrEnum):
    """How the rollout of a revision ended."""

    PENDING = "pending"
    """Not every replica has run it for the monitor period yet."""
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    SUPERSEDED = "superseded"
    """The next revision came while it was pending."""
    UNTESTED = "untested"
    """The next revision came while the service had no replicas."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Revision:
    """One release of a service: a task template with its image. Labels and the number of replicas create none."""

    number: int
    """1, 2, …; a rollback gets a new number, too."""
    version: int = 0
    """The Raft index of its latest rollout attempt, and the ``spec_version`` of its tasks. The store replaces 0."""
    spec: ServiceSpec | None = None
    """The service's last spec with this revision; None for the current revision, whose spec is ``Service.spec``."""
    image: PinnedImage = field(default_factory=PinnedImage)
    created_at: Timestamp = 0.0
    message: str = ""
    outcome: Outcome = Outcome.PENDING
    reason: str = ""
    """Why it failed."""
    restores: int = 0
    """For a rollback, the number of the revision that it returns to."""
    author: str = ""
    """The credential that deployed it, or "local"; "" if the swarm created it by itself."""
    commit: str = ""
    awaits_dependencies: bool = False
    """Of a scheduled job: its dependencies have not been met yet, so the schedule runs an earlier revision."""
    must_pass: bool = False
    """The same tasks have exceeded the error rate before, so it completes only if it passes the check."""
    rolled_back_digest: str = ""
    """Inherited from the revision before it, if that has the same image: see ``history.rolled_back_digest``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollout:
    """The latest attempt to roll out the current revision."""

    started_at: Timestamp = 0.0
    canaries: int = 0
    """The number of new tasks that run beside old ones until the promotion."""
    promote_after_seconds: float | None = None
    promoted_at: Timestamp = 0.0
    is_scaled: bool = False
    """The number of replicas has changed since it started."""
    waits_for: str = ""
    """What it waits for besides its tasks: a volume that has to move, or responses."""
    canaries_ready_at: Timestamp = 0.0
    """When all canaries had run for the monitor period."""
    why_not_judged: str = ""
    """Why it has completed without a result of its error-rate check."""
    unknown_since: Timestamp = 0.0
    """Since when an outage, unanswered requests or a silent router keep that check from a result."""
    is_better_than_old: bool = False
    """It has failed, but the old tasks did worse, so nothing rolls it back automatically."""
    handed_over: tuple[str, ...] = ()
    """The routes that its release has given to other services. This and the following fields need ``releases``."""
    port_query: int = 0
    """The number of a release that gives its published ports to another service, and asks which of them it serves."""
    awaited_ports: tuple[tuple[int, int], ...] = ()
    """As ``Task.awaited_ports``: those that it has taken from another service."""


class RunCause(StrEnum):
    """What started a run of a job."""

    DEPLOY = "deploy"
    SCHEDULE = "schedule"
    TRIGGER = "trigger"


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One execution of a job: Docker's iteration."""

    number: int
    """0, 1, …; its tasks have it as ``Task.run``."""
    revision: int
    cause: RunCause = RunCause.DEPLOY
    scheduled_at: Timestamp = 0.0
    """The instant of the schedule that it is for."""
    started_at: Timestamp = 0.0
    ended_at: Timestamp = 0.0
    outcome: Outcome = Outcome.PENDING
    reason: str = ""
    """Why it failed or was superseded."""
    task_id: str = ""
    """The task that decided its outcome."""
    exit_code: int | None = None
    """Of that task, if it has exited."""
    since_version: int = 0
    """If the service became a job when it already had tasks: older tasks than this are not part of the run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OneOff:
    """Marks a job that ``service run`` has created; it is removed when its client is gone."""

    service_id: str
    """The service whose settings it has."""
    is_attached: bool = False
    """Until then its task is prepared, but does not start."""
    stack: str = ""
    """The stack of that service. The job has no such label, because it is not part of a release."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobStatus:
    """The runs of a service that runs to completion: a job or a migration."""

    job_iteration: int = 0
    """The number of the latest run."""
    last_execution: Timestamp = 0.0
    runs: tuple[Run, ...] = ()
    """The latest ones, oldest first. Only the last can be pending."""
    completions: int = 0
    """How many slots the current revision of a migration has completed; a rollback inherits them."""
    next_run_at: Timestamp = 0.0
    """The next instant of the schedule; 0.0 without one, and while it is suspended."""
    scheduled_from: Timestamp = 0.0
    """The time from which ``next_run_at`` was computed."""
    skipped_runs: int = 0
    """Instants since the start of the latest run at which it was still running."""
    one_off: OneOff | None = None
    is_awaited: bool = False
    """It has a job mode, and another service waits for its completion: that makes it a migration."""
    earlier_success_at: Timestamp = 0.0
    """The end of the last successful run that is no longer in ``runs``."""
    undone_by: tuple[str, ...] = ()
    """Of a migration: the volumes whose data has gone back to a time before it. Cleared when a run succeeds."""
    calendar_offset_seconds: float = 0.0
    """Calendar time minus swarm time, as used for ``next_run_at``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScalingDecision:
    """A change of the number of replicas that the swarm has made by itself."""

    at: Timestamp
    before: int
    after: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SleepingSlot:
    """What a slot ran, and where, when its service fell asleep."""

    number: int
    node_id: str
    image: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Scaling:
    """What the load of a service has decided. Read it through ``common.services.scaling``."""

    replicas: int = 0
    """The autoscaler's count, before its bounds apply; 0: that of the spec."""
    is_asleep: bool = False
    decisions: tuple[ScalingDecision, ...] = ()
    """The latest ones, oldest first."""
    sleeping_slots: tuple[SleepingSlot, ...] = ()
    """They outlast the wake, until the new tasks have their containers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Service(Stored):
    """A stored service."""

    spec: ServiceSpec
    """As the user sent it. It, the revisions and the rollout are written by ``manager.orchestrator.transitions``."""
    previous_spec: ServiceSpec | None = None
    """The spec before the last update, as Docker shows it. Rollbacks use ``revisions``."""
    spec_version: int = 0
    """Raft index at which ``spec`` was last written (not the object's own ``version``, which every write moves)."""
    previous_spec_version: int = 0
    endpoint: Endpoint = field(default_factory=Endpoint)
    """Written by the allocator."""
    update_status: UpdateStatus | None = None
    """As Docker shows it: None after a create, and after an update that replaces no tasks."""
    job_status: JobStatus | None = None
    """Set for every service that runs to completion, also for a migration whose mode is not a job mode."""
    revisions: tuple[Revision, ...] = field(default=(), metadata=NOT_IN_JSON)
    """Oldest first. Empty if release 0.1.0 wrote the service: read them through ``common.services.revisions``."""
    rollout: Rollout = field(default_factory=Rollout, metadata=NOT_IN_JSON)
    undo_spec: ServiceSpec | None = field(default=None, metadata=NOT_IN_JSON)
    """The spec before the last change, if that created no revision."""
    volume_guard: VolumeGuard | None = field(default=None, metadata=NOT_IN_JSON)
    """Set once a ``deploy`` credential has written a spec with named volumes."""
    sent_at: Timestamp = field(default=0.0, metadata=NOT_IN_JSON)
    """In a stack: when a client last sent its spec, changed or not; 0.0 if that was part of a release."""
    scaling: Scaling | None = field(default=None, metadata=NOT_IN_JSON)
    """Written by ``manager.autoscaling.transitions``."""
    file_settings: tuple[str, ...] | None = field(default=None, metadata=NOT_IN_JSON)
    """The settings that the files of its last deploy had, by label. Read it through ``file_settings_of``."""
    protection: ServiceProtection | None = field(default=None, metadata=NOT_IN_JSON)
    """Derived from the protection of a stack. Read it through ``common.services.standby_labels``."""
