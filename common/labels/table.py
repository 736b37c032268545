"""The table of all ``swarmd.*`` labels. Pure.

Validation, what a label needs, what a rollback does with it, what credentials may set, the flags of ``service create``
and ``service update``, compose keys with a single value, and docs/reference/labels.md are derived from it. To add a
label, add a row and run ``scripts/label_reference.py``.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple

from common.labels import needs, values
from common.labels.needs import Condition, Requirement, When
from common.labels.permissions import Allowed, LabelPermission, Needs
from common.labels.rollback import Rollback
from common.labels.values import ValueType, one_of, or_off, structured
from common.privileges import Privilege

PREFIX: Final = "swarmd."
RUN_PREFIX: Final = "swarmd.run."
HEALTH_PREFIX: Final = "swarmd.health."
PORT: Final = "PORT"
"""In a label's name, it stands for a port number."""


class Target(StrEnum):
    """The kind of object that a label is set on."""

    SERVICE = "service"
    CONTAINER = "container"
    MOUNT = "volume mount"
    CONFIG = "config"
    NODE = "node"
    NETWORK = "network"
    """As a driver option."""


class Label(NamedTuple):
    """One row of the table."""

    name: str
    targets: tuple[Target, ...]
    type: ValueType
    """Parses and validates the value."""
    permission: LabelPermission
    description: str
    """One line, for ``--help`` and the reference page."""
    default: str = ""
    """What applies without the label."""
    flag: str = ""
    """The swarmctl flag that sets it, without dashes."""
    commands: tuple[str, ...] = ("service create", "service update")
    """The commands that have the flag."""
    compose: tuple[str, ...] = ()
    """The keys of a compose service that set it."""
    manual: str = ""
    """The section of docs/ that has the details."""
    needs: tuple[Requirement, ...] = ()
    """What a service must have for it, in the order of the checks."""
    rollback: Rollback = Rollback.RESTORED
    follows_volumes: bool = False
    """Of a setting: it passes to the service that takes over the volumes. Other settings follow the routes."""

    def value_in(self, labels: Mapping[str, str]) -> Any:  # noqa: ANN401 - as its type parses it
        """None without a valid value: release 0.1.0 stored labels unchecked."""
        text = labels.get(self.name)
        try:
            return None if text is None else self.type.parse(text)
        except ValueError:
            return None


_SERVICE: Final = (Target.SERVICE,)
_CONTAINER: Final = (Target.CONTAINER,)
_CLIENT_ADDRESS: Final = structured("`preserve` or `proxy-protocol`")


def _option_of(main: Label) -> Requirement:
    hint = f"add --{main.flag}, or remove this label"
    return needs.unless_off(
        Condition.LABEL, "{label} has no effect without {other}", hint, main.name
    )


def _for_failover(condition: Condition, other: Label, example: str, reason: str) -> Requirement:
    hint = f"add --{other.flag} {example}, or --{{flag}} off"
    return needs.unless_off(condition, "{label} needs {other}, because " + reason, hint, other.name)


# ------------------------------------------------------------------------------------------ services

DEPENDS_ON: Final = Label(
    "swarmd.depends-on",
    _SERVICE,
    structured("list of `SERVICE[:CONDITION][:restart][:optional]`"),
    Allowed.OWN_SERVICES,
    "services that must be started, healthy or completed before new tasks start",
    compose=("depends_on",),
    manual="guides/services.md#dependencies",
)
PULL: Final = Label(
    "swarmd.pull",
    _SERVICE,
    one_of("always", "missing", "never"),
    Allowed.ANY_VALUE,  # ``policy.images`` decides on it together with the image
    "when a node pulls the image before it starts a task",
    default="as Docker",
    flag="pull",
    compose=("pull_policy",),
    manual="guides/services.md#images",
)
DRAIN: Final = Label(
    "swarmd.drain",
    _SERVICE,
    values.DURATION,
    Allowed.ANY_VALUE,
    "how long open TCP connections may delay a task's stop signal, at most the stop grace period",
    default="2s",
    manual="guides/networks.md#tasks-that-come-and-go",
)
STICKY: Final = Label(
    "swarmd.balance.sticky",
    _SERVICE,
    values.BOOLEAN,
    Allowed.ANY_VALUE,
    "send connections from one address to one task, while the set of tasks does not change",
    default="false",
)
CLIENT_ADDRESS: Final = Label(
    "swarmd.publish.client-address",
    _SERVICE,
    _CLIENT_ADDRESS,
    Allowed.ANY_VALUE,
    "how tasks learn the client's address on published ports, like the fields of `--publish`",
    default="hidden",
    manual="guides/networks.md#the-address-of-clients",
)
CLIENT_ADDRESS_OF_PORT: Final = Label(
    "swarmd.publish.PORT.client-address",
    _SERVICE,
    _CLIENT_ADDRESS,
    Allowed.ANY_VALUE,
    "overrides `swarmd.publish.client-address` for one published or target port",
    manual="guides/networks.md#the-address-of-clients",
)
DISCONNECT_STOP_AFTER: Final = Label(
    "swarmd.disconnect.stop-after",
    _SERVICE,
    # With the stop grace period, it must expire long before the tasks of a down node are marked as orphaned.
    values.duration_between(min_seconds=1, max_hours=12),
    Allowed.ANY_VALUE,
    "stop tasks whose node has had no manager for this long, and only then replace them",
    default="never",
    flag="disconnect-stop-after",
    manual="guides/nodes.md#never-two-copies",
    needs=(Requirement(Condition.SHORT_STOP, "a service with {label} must stop within 1h"),),
    rollback=Rollback.SETTING,
    follows_volumes=True,
)
DISCONNECT_REPLACE: Final = Label(
    "swarmd.disconnect.replace",
    _SERVICE,
    one_of("true", "false"),
    Allowed.ANY_VALUE,
    "whether tasks are replaced while their node is down",
    default="true; false with a volume",
    flag="disconnect-replace",
    manual="guides/nodes.md#one-writer-for-a-volume",
    needs=(
        needs.excludes(
            DISCONNECT_STOP_AFTER.name,
            "a task with {other} is replaced once it is certain to have stopped",
        ),
    ),
)

# -------------------------------------------------------------------------------------------- routes

ROUTE: Final = Label(
    "swarmd.route",
    _SERVICE,
    structured("list of `HOST[/PATH]:PORT`"),
    Allowed.GRANTED_HOSTS,
    "send HTTPS requests for these host names and paths to that port of the tasks, like `--route`",
    manual="guides/routes.md",
    needs=(
        needs.ROUTES,
        Requirement(Condition.NO_JOB, "{label}: a job cannot have a route", when=When.ROUTED),
        Requirement(Condition.NO_MIGRATION, "{label}: a job cannot have a route", when=When.ROUTED),
        Requirement(
            Condition.NO_HOST_NETWORK,
            "{label}: a service on the network {found} cannot have a route",
            when=When.ROUTED,
        ),
    ),
)


def _route_option(
    option: str,
    syntax: str,
    description: str,
    default: str,
    rollback: Rollback = Rollback.RESTORED,
    *features: Requirement,
) -> Label:
    """An option of all routes of a service, or with the suffix ``.HOST[/PATH]`` of one."""
    name, manual = f"{ROUTE.name}.{option}", "guides/routes.md#options"
    route = Requirement(Condition.ROUTE, "{label}: " + needs.NO_ROUTE_FOR_OPTION)
    return Label(
        name,
        _SERVICE,
        structured(syntax),
        Allowed.ANY_VALUE,
        description,
        default,
        manual=manual,
        needs=(*features, route),
        rollback=rollback,
    )


ROUTE_STRIP_PREFIX: Final = _route_option(
    "strip-prefix", "boolean", "remove the route's path from requests", "false"
)
ROUTE_REDIRECT: Final = _route_option(
    "redirect", "host name", "redirect requests for other names to this one", ""
)
ROUTE_BASIC_AUTH: Final = _route_option(
    "basic-auth",
    "name of a secret, or `none`",
    "ask for a password; the service's secret is an htpasswd file, or has lines of `USER:PASSWORD`",
    "none",
    Rollback.SETTING,
)._replace(manual="guides/route-auth.md#passwords")
ROUTE_AUTH: Final = _route_option(
    "auth",
    "`[STACK/]SERVICE:PORT[/PATH]`, or `none`",
    "forward auth: that service decides whether a request may pass",
    "none",
    Rollback.SETTING,
    needs.ROUTE_PROTECTION,
)._replace(permission=Allowed.GRANTED_AUTH, manual="guides/route-auth.md#forward-auth")
ROUTE_IDENTITY_HEADERS: Final = _route_option(
    "identity-headers",
    "list of header names, or `none`",
    "further request headers that only the auth service can set",
    "none",
    Rollback.SETTING,
    needs.ROUTE_GUARDS,
)._replace(manual="guides/route-auth.md#identity-headers")
ROUTE_ALLOW: Final = _route_option(
    "allow",
    "list of addresses and subnets, or `all`",
    "serve only these clients",
    "all",
    Rollback.SETTING,
)
ROUTE_STICKY: Final = _route_option(
    "sticky", "boolean", "keep each browser on one task, with a cookie", "false"
)
ROUTE_MAINTENANCE: Final = _route_option(
    "maintenance",
    "boolean or text",
    "answer with 503 and a maintenance page",
    "false",
    Rollback.SETTING,
)
ROUTE_HEADERS: Final = _route_option(
    "headers",
    "lines of `Name: value`, or `none`",
    "set these response headers; an empty value removes one",
    "none",
    Rollback.SETTING,
    needs.ROUTE_PROTECTION,
)
ROUTE_RATE_LIMIT: Final = _route_option(
    "rate-limit",
    "`REQUESTS/PERIOD` such as `20/10s`, or `none`",
    "answer with 429 once a client has sent this many requests to one router",
    "none",
    Rollback.SETTING,
    needs.ROUTE_PROTECTION,
)
PUBLIC_ADDRESS: Final = Label(
    "swarmd.public-address",
    (Target.NODE,),
    or_off(values.HOST_ADDRESSES),
    Allowed.NO_VALUE,
    "where clients reach this router; `--dns-records` points the names of routes there",
    default="the node's address, if it is public",
    manual="reference/dns.md#the-addresses-of-routers",
)

# ------------------------------------------------------------------------------------------ rollouts

UPDATE_DEADLINE: Final = Label(
    "swarmd.update.deadline",
    _SERVICE,
    values.duration_between(min_seconds=1, max_hours=168),
    Allowed.ANY_VALUE,
    "how long a new task may make no progress before the update or rollback fails",
    default="10m",
    flag="update-deadline",
    manual="guides/services.md#the-progress-deadline",
    needs=(needs.ROLLOUTS,),
)
UPDATE_MESSAGE: Final = Label(
    "swarmd.update.message",
    _SERVICE,
    values.TEXT,
    Allowed.ANY_VALUE,
    "describes the next revision in `service history`; used only when it changes",
    flag="message",
    manual="guides/services.md#revisions",
    needs=(needs.ROLLOUTS,),
)
CANARY: Final = Label(
    "swarmd.update.canary",
    _SERVICE,
    values.INTEGER,
    Allowed.ANY_VALUE,
    "number of new tasks that run beside the old ones until the update is promoted",
    default="0",
    flag="canary",
    manual="guides/services.md#canaries",
    needs=(
        needs.ROLLOUTS,
        needs.excludes(
            DISCONNECT_STOP_AFTER.name, "a canary is a second copy of a task", When.NOT_EMPTY
        ),
        Requirement(Condition.NO_JOB, "{label} does not apply to jobs", when=When.NOT_EMPTY),
    ),
)
PROMOTE_AFTER: Final = Label(
    "swarmd.update.promote-after",
    _SERVICE,
    values.duration_between(min_seconds=0, max_hours=168),
    Allowed.ANY_VALUE,
    "promote the update once its canaries have been healthy for this long",
    default="never",
    flag="promote-after",
    manual="guides/services.md#canaries",
    needs=(needs.ROLLOUTS,),
)
CANARY_WEIGHT: Final = Label(
    "swarmd.update.canary-weight",
    _SERVICE,
    or_off(values.integer_between(0, 100, "%")),
    Allowed.ANY_VALUE,
    "the percentage of routed requests that the canaries get",
    default="off",
    flag="canary-weight",
    manual="guides/error-rates.md#send-a-share-to-canaries",
    needs=(needs.REQUESTS, needs.ROUTE),
)
MAX_ERROR_RATE: Final = Label(
    "swarmd.update.max-error-rate",
    _SERVICE,
    or_off(values.percentage_between(0, 100)),
    Allowed.ANY_VALUE,
    "fail an update that raises the share of failed or unanswered requests by more than this, such as `2%`",
    default="off",
    flag="max-error-rate",
    manual="guides/error-rates.md",
    needs=(needs.REQUESTS, needs.ROUTE),
    rollback=Rollback.SETTING,
)
PROMOTE_IDLE: Final = Label(
    "swarmd.update.promote-idle",
    _SERVICE,
    values.BOOLEAN,
    Allowed.ANY_VALUE,
    "promote canaries on time even if they had too few requests for an error rate",
    default="false",
    flag="promote-idle",
    manual="guides/error-rates.md#few-requests",
    needs=(needs.REQUESTS, _option_of(MAX_ERROR_RATE)),
)
UPDATE_ACTION: Final = Label(
    "swarmd.update.action",
    _SERVICE,
    values.ACTION,
    Allowed.ANY_VALUE,
    "runs the swarmctl command of that name, for other clients; the label is not stored",
    manual="guides/services.md#with-other-clients",
    needs=(needs.ROLLOUTS,),
)
REBALANCE: Final = Label(
    "swarmd.rebalance",
    _SERVICE,
    one_of("auto", "manual"),
    Allowed.ANY_VALUE,
    "whether tasks move to nodes that have joined or come back",
    default="manual",
    manual="guides/services.md#rebalancing",
    needs=(needs.ROLLOUTS,),
)
DRAIN_DEADLINE: Final = Label(
    "swarmd.drain.deadline",
    (Target.NODE,),
    values.duration_between(min_seconds=0, max_hours=168),
    Allowed.NO_VALUE,
    "how long after the start of a drain the remaining tasks are stopped at once",
    default="5m",
    flag="deadline",
    commands=("node drain",),
    manual="guides/nodes.md#drain-a-node",
)

# ------------------------------------------------------------------------------------------- scaling

AUTOSCALE: Final = Label(
    "swarmd.autoscale",
    _SERVICE,
    or_off(values.BOUNDS),
    Allowed.ANY_VALUE,
    "scale with the load between these numbers of replicas, such as `2:20`",
    default="off",
    flag="autoscale",
    manual="guides/scaling.md#autoscaling",
    needs=(
        needs.REQUESTS,
        needs.REPLICATED,
        needs.unless_off(
            Condition.NO_SINGLE_WRITER,
            "{label} cannot be combined with volume {found}, which has a single writer",
            "mount it read-only, put {{{{.Task.Slot}}}} in its name, or set swarmd.volume.pin=false for a cache",
        ),
    ),
    rollback=Rollback.LIKE_REPLICAS,
)
AUTOSCALE_CPU: Final = Label(
    "swarmd.autoscale.cpu",
    _SERVICE,
    or_off(values.percentage_between(1, 10_000)),
    Allowed.ANY_VALUE,
    "the autoscaler's target for a task's CPU use, of its reservation, its limit or one core",
    default="70% without another target",
    flag="autoscale-cpu",
    manual="guides/scaling.md#autoscaling",
    needs=(needs.REQUESTS, _option_of(AUTOSCALE)),
    rollback=Rollback.LIKE_REPLICAS,
)
AUTOSCALE_REQUESTS: Final = Label(
    "swarmd.autoscale.requests",
    _SERVICE,
    or_off(values.integer_between(1, 100_000)),
    Allowed.ANY_VALUE,
    "the autoscaler's target for a task's concurrent requests",
    default="off",
    flag="autoscale-requests",
    manual="guides/scaling.md#autoscaling",
    needs=(needs.REQUESTS, _option_of(AUTOSCALE), needs.ROUTE),
    rollback=Rollback.LIKE_REPLICAS,
)
SLEEP_AFTER: Final = Label(
    "swarmd.sleep.after",
    _SERVICE,
    or_off(values.duration_between(min_seconds=10, max_hours=168)),
    Allowed.ANY_VALUE,
    "stop all tasks after this long without a routed request; the next one starts them",
    default="off",
    flag="sleep-after",
    manual="guides/scaling.md#sleep",
    needs=(
        needs.REQUESTS,
        needs.REPLICATED,
        needs.ROUTE,
        needs.unless_off(
            Condition.NO_PUBLISHED_PORT,
            "{label} cannot be combined with a published port",
            "only a route wakes a service, so remove the port",
        ),
    ),
)
SLEEP_UPTIME_PATH: Final = Label(
    "swarmd.sleep.uptime-path",
    _SERVICE,
    or_off(values.URL_PATH),
    Allowed.ANY_VALUE,
    "a path for uptime checks, which the router answers without waking the service",
    default="off",
    flag="sleep-uptime-path",
    manual="guides/scaling.md#uptime-checks",
    needs=(needs.REQUESTS, _option_of(SLEEP_AFTER)),
)

# ---------------------------------------------------------------------------------------------- jobs

_USE_JOB_MODE: Final = "use --mode replicated-job or global-job"

JOB_TIMEOUT: Final = Label(
    "swarmd.job.timeout",
    _SERVICE,
    values.duration_between(min_seconds=1, max_hours=8760),
    Allowed.ANY_VALUE,
    "how long a run of a job or a migration may take before it is stopped and fails",
    default="no limit",
    flag="timeout",
    manual="guides/jobs.md#failures",
    needs=(
        needs.JOBS,
        Requirement(
            Condition.JOB_OR_MIGRATION, "{label} applies only to jobs and migrations", _USE_JOB_MODE
        ),
    ),
)
MIGRATION: Final = Label(
    "swarmd.migration",
    _SERVICE,
    values.BOOLEAN,
    Allowed.ANY_VALUE,
    "run to completion once per revision, and not again for a rollback",
    default="false",
    compose=("depends_on",),
    manual="guides/jobs.md#migrations",
    needs=(needs.JOBS,),
)
SCHEDULE: Final = Label(
    "swarmd.schedule",
    _SERVICE,
    structured("cron expression, such as `0 3 * * *` or `@daily`"),
    Allowed.ANY_VALUE,
    "when a job runs; deploying it does not run it",
    flag="schedule",
    manual="guides/jobs.md#schedules",
    needs=(
        needs.JOBS,
        Requirement(Condition.JOB, "{label} applies only to jobs", _USE_JOB_MODE),
        Requirement(
            Condition.NO_MIGRATION,
            "{label} and {other} are mutually exclusive",
            "other services cannot wait for the completion of a scheduled job",
            MIGRATION.name,
        ),
    ),
)
_OF_SCHEDULE: Final = (
    needs.JOBS,
    Requirement(Condition.LABEL, "{label} needs {other}", "set it, or remove both", SCHEDULE.name),
)
SCHEDULE_TIMEZONE: Final = Label(
    "swarmd.schedule.timezone",
    _SERVICE,
    structured("time zone, such as `Europe/Berlin`"),
    Allowed.ANY_VALUE,
    "the time zone of the schedule",
    default="UTC",
    flag="schedule-timezone",
    manual="guides/jobs.md#schedules",
    needs=_OF_SCHEDULE,
)
SCHEDULE_OVERLAP: Final = Label(
    "swarmd.schedule.overlap",
    _SERVICE,
    one_of("forbid", "replace"),
    Allowed.ANY_VALUE,
    "if the previous run has not ended, whether the next one is skipped or replaces it",
    default="forbid",
    flag="schedule-overlap",
    manual="guides/jobs.md#schedules",
    needs=_OF_SCHEDULE,
)
SCHEDULE_SUSPEND: Final = Label(
    "swarmd.schedule.suspend",
    _SERVICE,
    values.BOOLEAN,
    Allowed.ANY_VALUE,
    "start no scheduled runs; `service trigger` still works",
    default="false",
    flag="schedule-suspend",
    manual="guides/jobs.md#schedules",
    needs=_OF_SCHEDULE,
    rollback=Rollback.KEPT_IF_TRUE,  # the job may have been suspended as harmful
)
REHEARSE_CHECK: Final = Label(
    "swarmd.rehearse.check",
    _SERVICE,
    values.BOOLEAN,
    Allowed.ANY_VALUE,
    "run this job only in rehearsals, after all other services have converged",
    default="false",
    needs=(
        needs.feature("protection", "the label {label}", needs.Stage.REQUEST),
        Requirement(Condition.JOB, "{label} applies only to jobs", _USE_JOB_MODE),
        needs.excludes(SCHEDULE.name, "a check runs once in each rehearsal"),
        Requirement(
            Condition.NO_MIGRATION,
            "{label} and {other} are mutually exclusive",
            "a check runs last, so no service can wait for it",
            MIGRATION.name,
        ),
    ),
)

# ------------------------------------------------------------------------------------------- volumes

VOLUME_PIN: Final = Label(
    "swarmd.volume.pin",
    (Target.SERVICE, Target.MOUNT),
    values.BOOLEAN,
    Allowed.ANY_VALUE,
    "run tasks on the node that has their named volumes; set it to false for caches",
    default="true",
    flag="volume-pin",
    manual="guides/volumes.md",
)
VOLUME_STANDBY: Final = Label(
    "swarmd.volume.standby",
    _SERVICE,
    or_off(values.duration_between(min_seconds=1, max_hours=24)),
    Allowed.ANY_VALUE,
    "keep a copy of the service's volumes on another node, and update it at this interval",
    default="off",
    flag="standby",
    manual="guides/standby.md",
    needs=(
        needs.STANDBY,
        needs.excludes_value(DISCONNECT_REPLACE.name, "true"),
        needs.unless_off(
            Condition.FOLLOWED_VOLUME,
            "{label} needs a named volume that the service's tasks follow",
            "bind mounts, anonymous volumes, volumes with driver options or "
            f"{VOLUME_PIN.name}=false, and those of global services get no standby",
        ),
    ),
    rollback=Rollback.SETTING,
    follows_volumes=True,
)
VOLUME_FAILOVER_MAX_LOSS: Final = Label(
    "swarmd.volume.failover-max-loss",
    _SERVICE,
    # Below the day after which a task without a lease is marked as orphaned, although it may still run.
    or_off(values.duration_between(min_seconds=1, max_hours=12)),
    Allowed.ANY_VALUE,
    "switch to the standby when the node is lost, if that loses at most this period of writes",
    default="off",
    flag="failover-max-loss",
    manual="guides/standby.md#automatic-failover",
    needs=(
        needs.STANDBY,
        _for_failover(
            Condition.LABEL_NOT_OFF, VOLUME_STANDBY, "1m", "a failover switches to the standby"
        ),
        _for_failover(
            Condition.LABEL, DISCONNECT_STOP_AFTER, "30s", "the old task must be certain to stop"
        ),
    ),
    rollback=Rollback.SETTING,
    follows_volumes=True,
)
VOLUME_KEEP_ANONYMOUS: Final = Label(
    "swarmd.volume.keep-anonymous",
    _SERVICE,
    values.BOOLEAN,
    Allowed.ANY_VALUE,
    "reuse a task's anonymous volumes for the next task of its slot on the same node",
    default="false; true under `compose up`",
    manual="guides/stacks.md#on-one-host",
)
MOUNTS: Final = Label(
    "swarmd.mounts",
    _SERVICE,
    values.MOUNT_DECLARATIONS,
    Allowed.ANY_VALUE,
    "the binds and anonymous volumes that need no copy, by their paths in the container",
    manual="reference/binds.md#shared-and-disposable-mounts",
)
BACKUP: Final = Label(
    "swarmd.backup",
    (Target.SERVICE, Target.MOUNT),
    values.BOOLEAN,
    Allowed.ANY_VALUE,
    "include the named volumes in backups",
    default="true",
    flag="backup",
    manual="guides/backup.md#excluding-volumes",
)
BACKUP_MODE: Final = Label(
    "swarmd.backup.mode",
    _SERVICE,
    one_of("freeze", "stop"),
    Allowed.ANY_VALUE,
    "how a backup gets a consistent copy of the volumes",
    default="freeze",
    flag="backup-mode",
    manual="guides/backup.md#consistent-copies",
)
BACKUP_DUMP: Final = Label(
    "swarmd.backup.dump",
    _SERVICE,
    values.TEXT,
    Allowed.ANY_VALUE,
    "shell command that runs in the task during a backup; its output is saved in addition to the files",
    flag="backup-dump",
    manual="guides/backup.md#dump",
    needs=(needs.excludes_value(BACKUP_MODE.name, "stop"),),
)
BACKUP_TIMEOUT: Final = Label(
    "swarmd.backup.timeout",
    _SERVICE,
    values.duration_between(1, 24),
    Allowed.ANY_VALUE,
    "how long a backup may freeze or stop the service before the backup fails",
    default="1m for a freeze, 10m for a stop",
    flag="backup-timeout",
    manual="guides/backup.md#timeouts",
)
DRAIN_VOLUMES: Final = Label(
    "swarmd.drain.volumes",
    (Target.NODE,),
    one_of("move", "wait"),
    Allowed.NO_VALUE,
    "whether a drain moves volumes with their tasks, or stops the tasks and leaves the data",
    default="move",
    flag="volumes",
    commands=("node drain",),
    manual="guides/volumes.md",
)
REBOOT_AVAILABILITY: Final = Label(
    "swarmd.reboot.availability",
    (Target.NODE,),
    one_of("active", "pause", "drain"),
    Allowed.NO_VALUE,
    "set by `cluster reboot`: the availability that it restores",
    manual="guides/cluster.md#reboot",
)
REBOOT_BOOT_ID: Final = Label(
    "swarmd.reboot.boot-id",
    (Target.NODE,),
    values.TEXT,
    Allowed.NO_VALUE,
    "set by `cluster reboot` until all hosts are done: the boot ID before the reboot",
    manual="guides/cluster.md#reboot",
)

# ---------------------------------------------------------------------------------------- containers

HEALTH_HTTP: Final = Label(
    "swarmd.health.http",
    _CONTAINER,
    structured("`PORT[/PATH]`"),
    Allowed.ANY_VALUE,  # the syntax has no host
    "healthcheck by an HTTP request",
    manual="guides/containers.md#healthchecks-without-a-program-in-the-image",
)
HEALTH_TCP: Final = Label(
    "swarmd.health.tcp",
    _CONTAINER,
    structured("`PORT`"),
    Allowed.ANY_VALUE,  # the syntax has no host
    "healthcheck by a TCP connection",
    manual="guides/containers.md#healthchecks-without-a-program-in-the-image",
)


def _run(
    option: str, type_: ValueType, permission: LabelPermission, description: str, *compose: str
) -> Label:
    """An option of ``docker run`` that Docker's services lack; ``RunOptions`` has a field of that name."""
    return Label(RUN_PREFIX + option, _CONTAINER, type_, permission, description, compose=compose)


RUN_PUBLISH: Final = _run(
    "publish",
    structured("list such as `127.0.0.1:8080:80,[::1]:53:53/udp`"),
    Allowed.GRANTED_PORTS,
    "ports published on one address of the host",
    "ports",
)
RUN_PRIVILEGED: Final = _run(
    "privileged",
    one_of("true", "false"),
    Needs(Privilege.PRIVILEGED, harmless=("false",)),
    "run a privileged container",
    "privileged",
)
RUN_DEVICE: Final = _run(
    "device",
    structured("list such as `/dev/fuse,/dev/a:/dev/b:rw`"),
    Needs(Privilege.DEVICES),
    "devices of the host, by path or CDI name",
    "devices",
)
RUN_DEVICE_CGROUP_RULE: Final = _run(
    "device-cgroup-rule",
    values.LIST,
    Needs(Privilege.DEVICES),
    "device access rules, such as `c 1:3 mr`",
    "device_cgroup_rules",
)
RUN_GPUS: Final = _run(
    "gpus",
    values.TEXT,
    Needs(Privilege.DEVICES),
    "GPUs: `all`, a number, or names",
    "gpus",
    "deploy.resources.reservations.devices",
)
RUN_PID: Final = _run(
    "pid", one_of("host"), Needs(Privilege.HOST_NAMESPACES), "PID namespace", "pid"
)
RUN_IPC: Final = _run(
    "ipc",
    one_of("none", "private", "shareable", "host"),
    Needs(Privilege.HOST_NAMESPACES, harmless=("none", "private", "shareable")),
    "IPC namespace",
    "ipc",
)
RUN_UTS: Final = _run(
    "uts", one_of("host"), Needs(Privilege.HOST_NAMESPACES), "UTS namespace", "uts"
)
RUN_USERNS: Final = _run(
    "userns", one_of("host"), Needs(Privilege.HOST_NAMESPACES), "user namespace", "userns_mode"
)
RUN_CGROUPNS: Final = _run(
    "cgroupns",
    one_of("host", "private"),
    Needs(Privilege.HOST_NAMESPACES, harmless=("private",)),
    "cgroup namespace",
    "cgroup",
)
RUN_CGROUP_PARENT: Final = _run(
    "cgroup-parent",
    values.CGROUP_PATH,
    Needs(Privilege.PRIVILEGED),
    "parent cgroup",
    "cgroup_parent",
)
RUN_CPU_SHARES: Final = _run(
    "cpu-shares",
    values.INTEGER,
    Allowed.ANY_VALUE,
    "relative CPU weight, such as `512`",
    "cpu_shares",
)
RUN_CPUSET_CPUS: Final = _run(
    "cpuset-cpus", values.CPU_SET, Allowed.ANY_VALUE, "CPUs that the container may use", "cpuset"
)
RUN_RUNTIME: Final = _run(
    "runtime", values.TEXT, Needs(Privilege.PRIVILEGED), "OCI runtime", "runtime"
)
RUN_DOMAINNAME: Final = _run(
    "domainname", values.TEXT, Allowed.ANY_VALUE, "domain name", "domainname"
)
RUN_APPARMOR: Final = _run(
    "apparmor",
    values.TEXT,
    Needs(Privilege.UNCONFINED),
    "name of an AppArmor profile that the host has loaded",
    "security_opt",
)

ARCHIVE: Final = Label(
    "swarmd.archive",
    (Target.CONFIG,),
    one_of("tar.gz"),
    Allowed.ANY_VALUE,
    "nodes unpack the data at the target",
    manual="reference/containers.md#archives",
)

# ------------------------------------------------------------------------------------------ networks

CHECKSUM_OFFLOAD: Final = Label(
    "swarmd.checksum-offload",
    (Target.NETWORK,),
    values.ON_OR_OFF,
    Allowed.ANY_VALUE,
    "`off` for network cards that corrupt checksums inside VXLAN packets",
    default="on",
)

LABELS: Final = tuple(row for row in tuple(globals().values()) if isinstance(row, Label))
"""All rows above, in their order."""
