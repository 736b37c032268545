"""The flags of ``service create`` and ``service update`` as tables, and the specs made from them.

A setting has one value; ``create`` and ``update`` share it. A collection is given whole at creation (``--env``) and
changed item by item afterwards (``--env-add``, ``--env-rm``). ``created`` and ``updated`` are pure.
"""

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.flags import arguments, container_arguments, list_updates, mounts, ports
from cli.swarmctl.flags.csv_fields import join_fields, split_fields
from cli.swarmctl.flags.flag_tables import (
    Collection,
    Setting,
    Spec,
    add,
    add_and_remove,
    apply_settings,
    items,
)
from cli.swarmctl.flags.route_flags import apply_routes
from common.labels.table import AUTOSCALE, LABELS, SCHEDULE, SCHEDULE_SUSPEND, Label
from common.labels.values import INTEGER

_FIELDS: Final = {"Aliases", "DriverOpts"}
"""What a service says of its end of a network."""
FLAGS = ("network-add", "network-rm")
IdOf = Callable[[str], str]
"""The id of a network of the cluster; it raises where there is none of that name."""
_TASK = ("TaskTemplate",)
_CONTAINER = (*_TASK, "ContainerSpec")
_LIMITS = (*_TASK, "Resources", "Limits")
_RESERVATIONS = (*_TASK, "Resources", "Reservations")
_RESTART = (*_TASK, "RestartPolicy")
_PLACEMENT = (*_TASK, "Placement")
_HEALTH = (*_CONTAINER, "Healthcheck")
_ROLLOUT_SECTIONS: Final = ("UpdateConfig", "RollbackConfig")
_ONLY_REPLICATED: Final = "replicas can only be used with replicated or replicated-job mode"
_ONLY_REPLICATED_JOBS: Final = "max-concurrent can only be used with replicated-job mode"


def network(text: str) -> dict[str, Any]:
    """``NAME`` or ``name=NAME[,alias=…,driver-opt=key=value]``.

    Raises:
        ValueError: a field that a service's networks do not have, or no name.
    """
    name, end = container_arguments.network(text)
    if not end.keys() <= _FIELDS:
        raise ValueError(
            f"invalid network {text!r}: a service supports only the fields name, alias and driver-opt"
        )
    return {"Target": name, **end}


def with_network_ids(given: Mapping[str, Any], id_of: IdOf) -> dict[str, Any]:
    """The flags of an update with ids in place of names, so that they meet what the spec has."""
    changed = dict(given)
    for flag in FLAGS:
        texts: Sequence[str] = given.get(flag, ())
        if texts:
            changed[flag] = tuple(_with_id(text, id_of) for text in texts)
    return changed


def _with_id(text: str, id_of: IdOf) -> str:
    found = id_of(network(text)["Target"])
    if "=" not in text:
        return found
    others = [field for field in split_fields(text) if not field.lower().startswith("name=")]
    return join_fields([f"name={found}", *others])


def _rollout(prefix: str, section: str) -> tuple[Setting, ...]:
    def setting(
        name: str, key: str, read: Callable[[str], Any], text: str, *choices: str
    ) -> Setting:
        return Setting(
            flag=f"{prefix}-{name}",
            path=(section, key),
            read=read,
            help=text.format(prefix),
            choices=choices,
        )

    actions = ("pause", "continue", "rollback") if prefix == "update" else ("pause", "continue")
    return (
        setting(
            "parallelism",
            "Parallelism",
            arguments.count,
            "Tasks to replace at a time in each {}; 0 for all",
        ),
        setting("delay", "Delay", arguments.duration, "Delay between tasks in each {}"),
        setting(
            "monitor",
            "Monitor",
            arguments.duration,
            "Time to monitor each task for failure after its {}",
        ),
        setting("failure-action", "FailureAction", str, "Action on {} failure", *actions),
        setting(
            "max-failure-ratio",
            "MaxFailureRatio",
            arguments.ratio,
            "Failure rate to tolerate in each {}",
        ),
        setting(
            "order",
            "Order",
            str,
            "Whether the {} starts the new task or stops the old one first",
            "start-first",
            "stop-first",
        ),
    )


def _label_setting(label: Label) -> Setting:
    """The flag that sets a service label. The manager validates the value; its syntax is also checked here."""
    text = label.description[0].upper() + label.description[1:]
    read: Callable[[str], str] = str
    if label.type.name.startswith("duration"):
        read = arguments.duration_as_written
    elif label.type is INTEGER:
        read = arguments.count_as_text
    return Setting(
        flag=label.flag,
        path=("Labels", label.name),
        read=read,
        is_switch=label is SCHEDULE_SUSPEND,
        choices=label.type.choices,
        help=f"{text} (default: {label.default})" if label.default else text,
    )


SETTINGS: tuple[Setting, ...] = (
    Setting(
        flag="user",
        short="u",
        path=(*_CONTAINER, "User"),
        help="Username or UID (format: <name|uid>[:<group|gid>])",
    ),
    Setting(
        flag="workdir",
        short="w",
        path=(*_CONTAINER, "Dir"),
        help="Working directory inside the container",
    ),
    Setting(flag="hostname", path=(*_CONTAINER, "Hostname"), help="Container host name"),
    Setting(
        flag="entrypoint",
        path=(*_CONTAINER, "Command"),
        read=arguments.command,
        help="Overwrite the default ENTRYPOINT of the image",
    ),
    Setting(
        flag="stop-signal",
        path=(*_CONTAINER, "StopSignal"),
        help="Signal to stop the container",
    ),
    Setting(
        flag="stop-grace-period",
        path=(*_CONTAINER, "StopGracePeriod"),
        read=arguments.duration,
        help="Time to wait before force killing a container (default 10s)",
    ),
    *(_label_setting(row) for row in LABELS if row.flag and "service create" in row.commands),
    Setting(
        flag="read-only",
        path=(*_CONTAINER, "ReadOnly"),
        is_switch=True,
        help="Mount the container's root filesystem as read only",
    ),
    Setting(
        flag="tty",
        short="t",
        path=(*_CONTAINER, "TTY"),
        is_switch=True,
        help="Allocate a pseudo-TTY",
    ),
    Setting(
        flag="init",
        path=(*_CONTAINER, "Init"),
        is_switch=True,
        help="Run an init inside the container that forwards signals and reaps processes",
    ),
    Setting(
        flag="isolation", path=(*_CONTAINER, "Isolation"), help="Container isolation technology"
    ),
    Setting(
        flag="oom-score-adj",
        path=(*_CONTAINER, "OomScoreAdj"),
        read=arguments.whole,
        help="Tune the host's OOM preferences (-1000 to 1000)",
    ),
    Setting(
        flag="limit-cpu",
        path=(*_LIMITS, "NanoCPUs"),
        read=arguments.cpus,
        help="Limit CPUs, such as 0.5",
    ),
    Setting(
        flag="limit-memory",
        path=(*_LIMITS, "MemoryBytes"),
        read=arguments.size,
        help="Limit memory, such as 64m",
    ),
    Setting(
        flag="limit-pids",
        path=(*_LIMITS, "Pids"),
        read=arguments.count,
        help="Limit the number of processes; 0 for unlimited",
    ),
    Setting(
        flag="reserve-cpu",
        path=(*_RESERVATIONS, "NanoCPUs"),
        read=arguments.cpus,
        help="Reserve CPUs",
    ),
    Setting(
        flag="reserve-memory",
        path=(*_RESERVATIONS, "MemoryBytes"),
        read=arguments.size,
        help="Reserve memory",
    ),
    Setting(
        flag="memory-swap",
        path=(*_TASK, "Resources", "SwapBytes"),
        read=arguments.size,
        help="Limit swap, such as 64m",
    ),
    Setting(
        flag="memory-swappiness",
        path=(*_TASK, "Resources", "MemorySwappiness"),
        read=arguments.count,
        help="Tune container memory swappiness (0 to 100)",
    ),
    Setting(
        flag="restart-condition",
        path=(*_RESTART, "Condition"),
        choices=("none", "on-failure", "any"),
        help="Restart when this condition is met (default any)",
    ),
    Setting(
        flag="restart-delay",
        path=(*_RESTART, "Delay"),
        read=arguments.duration,
        help="Delay between restart attempts (default 5s)",
    ),
    Setting(
        flag="restart-max-attempts",
        path=(*_RESTART, "MaxAttempts"),
        read=arguments.count,
        help="Maximum number of restarts before giving up",
    ),
    Setting(
        flag="restart-window",
        path=(*_RESTART, "Window"),
        read=arguments.duration,
        help="Window used to evaluate the restart policy",
    ),
    Setting(
        flag="replicas-max-per-node",
        path=(*_PLACEMENT, "MaxReplicas"),
        read=arguments.count,
        help="Maximum number of tasks per node; 0 for unlimited",
    ),
    Setting(
        flag="endpoint-mode",
        path=("EndpointSpec", "Mode"),
        choices=("vip", "dnsrr"),
        help="Endpoint mode: a virtual IP, or DNS round robin",
    ),
    Setting(flag="log-driver", path=(*_TASK, "LogDriver", "Name"), help="Logging driver"),
    Setting(
        flag="health-cmd",
        path=(*_HEALTH, "Test"),
        read=lambda text: ["CMD-SHELL", text],
        help="Shell command to run to check health",
    ),
    Setting(
        flag="health-interval",
        path=(*_HEALTH, "Interval"),
        read=arguments.duration,
        help="Time between running the check (default 30s)",
    ),
    Setting(
        flag="health-timeout",
        path=(*_HEALTH, "Timeout"),
        read=arguments.duration,
        help="Maximum time to allow one check to run (default 30s)",
    ),
    Setting(
        flag="health-retries",
        path=(*_HEALTH, "Retries"),
        read=arguments.count,
        help="Consecutive failures needed to report unhealthy (default 3)",
    ),
    Setting(
        flag="health-start-period",
        path=(*_HEALTH, "StartPeriod"),
        read=arguments.duration,
        help="Start period, during which failed checks do not count",
    ),
    Setting(
        flag="health-start-interval",
        path=(*_HEALTH, "StartInterval"),
        read=arguments.duration,
        help="Time between checks during the start period (default 5s)",
    ),
    Setting(
        flag="no-healthcheck",
        path=(*_HEALTH, "Test"),
        read=lambda _text: ["NONE"],
        is_switch=True,
        help="Disable the image's HEALTHCHECK",
    ),
    *_rollout("update", "UpdateConfig"),
    *_rollout("rollback", "RollbackConfig"),
)


def _map(
    flag: str,
    path: tuple[str, ...],
    text: str,
    read: Callable[[str], Any] = arguments.key_value,
    short: str = "",
) -> Collection:
    return Collection(flag=flag, path=path, read=read, is_map=True, help=text, short=short)


def _files(noun: str, section: str, read: Callable[[str], Any]) -> Collection:
    """Secrets or configs. ``service_files`` adds the ids of what is named."""
    name = f"{noun.title()}Name"
    return Collection(
        flag=noun,
        path=(*_CONTAINER, section),
        read=read,
        key=lambda item: (item[name], item["File"]["Name"]),
        without=lambda present, text: [item for item in present if item[name] != text],
        help=f"{section} to expose: NAME, or source=NAME[,target=...,uid=...,gid=...,mode=0400]",
    )


COLLECTIONS: tuple[Collection, ...] = (
    Collection(
        flag="env",
        short="e",
        path=(*_CONTAINER, "Env"),
        read=arguments.environment,
        last_counts=True,
        key=lambda item: item.partition("=")[0],
        help="Environment variables: NAME=value, or NAME to use your own value",
    ),
    _map("label", ("Labels",), "Service labels", arguments.label, short="l"),
    _map("container-label", (*_CONTAINER, "Labels"), "Container labels", arguments.label),
    Collection(
        flag="constraint",
        path=(*_PLACEMENT, "Constraints"),
        removes_last=True,
        help="Placement constraints, such as node.role==worker",
    ),
    Collection(
        flag="placement-pref",
        path=(*_PLACEMENT, "Preferences"),
        read=arguments.preference,
        without=lambda present, text: [one for one in present if one != arguments.preference(text)],
        help="Placement preferences, such as spread=node.labels.rack",
    ),
    Collection(
        flag="mount",
        path=(*_CONTAINER, "Mounts"),
        read=mounts.mount,
        key=lambda item: item["Target"],
        help="Filesystem mounts: type=bind|volume|tmpfs,source=...,target=...[,readonly]",
    ),
    _files("secret", "Secrets", mounts.secret),
    _files("config", "Configs", mounts.config),
    Collection(
        flag="publish",
        short="p",
        path=("EndpointSpec", "Ports"),
        read=ports.publish_service,
        many=True,
        key=list_updates.port_key,
        without=list_updates.without_ports,
        help="Ports to publish on every node: published:target[/protocol], or "
        "published=...,target=...,preserve-source-ip",
    ),
    Collection(
        flag="network",
        path=(*_TASK, "Networks"),
        read=network,
        key=lambda item: item["Target"],
        help="Swarm network attachments: NAME, or name=NAME,alias=...",
    ),
    Collection(
        flag="host",
        path=(*_CONTAINER, "Hosts"),
        read=arguments.host_line,
        without=list_updates.without_host,
        help="Custom host-to-IP mappings (host:ip)",
    ),
    Collection(
        flag="dns",
        path=(*_CONTAINER, "DNSConfig", "Nameservers"),
        read=str.strip,
        removes_last=True,
        help="Custom DNS servers",
    ),
    Collection(
        flag="dns-search",
        path=(*_CONTAINER, "DNSConfig", "Search"),
        removes_last=True,
        help="Custom DNS search domains",
    ),
    Collection(
        flag="dns-option",
        path=(*_CONTAINER, "DNSConfig", "Options"),
        removes_last=True,
        help="DNS options",
    ),
    Collection(
        flag="group",
        path=(*_CONTAINER, "Groups"),
        removes_last=True,
        help="Supplementary user groups",
    ),
    _map("sysctl", (*_CONTAINER, "Sysctls"), "Sysctl options")._replace(
        without=list_updates.without_sysctl
    ),
    Collection(
        flag="ulimit",
        path=(*_CONTAINER, "Ulimits"),
        read=arguments.ulimit,
        last_counts=True,
        key=lambda item: item["Name"],
        without=list_updates.without_ulimit,
        help="Ulimit options: name=soft[:hard]",
    ),
    Collection(
        flag="generic-resource",
        path=(*_RESERVATIONS, "GenericResources"),
        read=arguments.generic_resource,
        removes_last=True,
        key=lambda item: next(iter(item.values()))["Kind"],
        help="User-defined resources: kind=value",
    ),
)

_CAPABILITIES: Final = (
    Collection(
        flag="cap-add",
        path=(*_CONTAINER, "CapabilityAdd"),
        read=arguments.capability,
        key=arguments.capability,
        help="Add Linux capabilities",
    ),
    Collection(
        flag="cap-drop",
        path=(*_CONTAINER, "CapabilityDrop"),
        read=arguments.capability,
        key=arguments.capability,
        help="Drop Linux capabilities",
    ),
)
_LOG_OPTIONS: Final = _map("log-opt", (*_TASK, "LogDriver", "Options"), "Logging driver options")
APPENDED: tuple[Collection, ...] = (*_CAPABILITIES, _LOG_OPTIONS)
"""Named the same at creation and in updates."""

_SERVICE_SECTIONS: Final = ("Labels", *_ROLLOUT_SECTIONS)
SERVICE_ONLY: Final = frozenset(
    {"replicas", "max-concurrent", "label-add", "label-rm", "route-add", "route-rm"}
    | {setting.flag for setting in SETTINGS if setting.path[0] in _SERVICE_SECTIONS}
)
"""The flags of an update that leave the spec of the tasks as it is."""


def created(name: str, image: str, args: Sequence[str], given: Mapping[str, Any]) -> Spec:
    """The spec of a new service out of the flags given (by their names)."""
    spec: Spec = {
        "Labels": {},
        "TaskTemplate": {"ContainerSpec": {"Image": image}},
        "Mode": _mode(given),
    }
    if name:
        spec["Name"] = name
    if args:
        spec["TaskTemplate"]["ContainerSpec"]["Args"] = list(args)
    _apply_settings(spec, given)
    for collection in (*COLLECTIONS, *APPENDED):
        add(spec, collection, given.get(collection.flag, ()))
    apply_routes(spec, given)
    return spec


def updated(spec: Spec, given: Mapping[str, Any]) -> Spec:
    """The spec with the flags given applied; the former spec stays as it is."""
    spec = copy.deepcopy(spec)
    container = spec.setdefault("TaskTemplate", {}).setdefault("ContainerSpec", {})
    if "image" in given:
        container["Image"] = given["image"]
    if "args" in given:
        container["Args"] = arguments.command(given["args"])
    if given.get("force"):
        spec["TaskTemplate"]["ForceUpdate"] = spec["TaskTemplate"].get("ForceUpdate", 0) + 1
    if "replicas" in given:
        spec["Mode"] = with_replicas(spec, given["replicas"])
    if "max-concurrent" in given:
        if "ReplicatedJob" not in spec.get("Mode", {}):
            raise ValueError(_ONLY_REPLICATED_JOBS)
        spec["Mode"]["ReplicatedJob"]["MaxConcurrent"] = given["max-concurrent"]
    _drop_superseded(spec["TaskTemplate"], given)
    _apply_settings(spec, given)
    given = _with_implied_ports(spec, given)
    for collection in COLLECTIONS:
        add_and_remove(spec, collection, given)
    apply_routes(spec, given)
    add(spec, _LOG_OPTIONS, given.get(_LOG_OPTIONS.flag, ()))
    if "cap-add" in given or "cap-drop" in given:
        container["CapabilityAdd"], container["CapabilityDrop"] = list_updates.capabilities(
            (container.get("CapabilityAdd") or (), container.get("CapabilityDrop") or ()),
            *(items(row, given.get(row.flag, ())) for row in _CAPABILITIES),
        )
    return spec


def _with_implied_ports(spec: Spec, given: Mapping[str, Any]) -> Mapping[str, Any]:
    """Decided before any port is removed, so that the order of the flags does not matter."""
    texts = given.get("publish-rm", ())
    present = (spec.get("EndpointSpec") or {}).get("Ports") or []
    try:
        implied = list_updates.implied_ports(present, texts)
    except ValueError as error:
        raise ValueError(f"--publish-rm: {error}") from None
    return {**given, "publish-rm": (*texts, *map(list_updates.port_selector, implied))}


def _drop_superseded(task: Spec, given: Mapping[str, Any]) -> None:
    """Removes settings that would defeat a flag: another log driver's options, and ``--no-healthcheck``."""
    driver = task.get("LogDriver") or {}
    if driver.get("Name") and given.get("log-driver", driver["Name"]) != driver["Name"]:
        driver.pop("Options", None)
    health = task["ContainerSpec"].get("Healthcheck") or {}
    if health.get("Test") == ["NONE"] and any(name.startswith("health-") for name in given):
        del health["Test"]


def with_replicas(spec: Spec, replicas: int) -> dict[str, Any]:
    """The service's mode with another number of replicas; for a job, that is the number of completions.

    Raises:
        ValueError: the service is global.
    """
    mode = spec.get("Mode", {})
    if "ReplicatedJob" in mode:
        return {"ReplicatedJob": {**mode["ReplicatedJob"], "TotalCompletions": replicas}}
    if "Replicated" not in mode:
        raise ValueError(_ONLY_REPLICATED)
    return {"Replicated": {"Replicas": replicas}}


def autoscaled_replicas(spec: Spec) -> int:
    """The replicas of a spec that has an autoscaler; 0 if it has none, or is stopped."""
    is_autoscaled = AUTOSCALE.value_in(spec.get("Labels") or {}) is not None
    return int(spec["Mode"].get("Replicated", {}).get("Replicas", 0)) if is_autoscaled else 0


def _mode(given: Mapping[str, Any]) -> dict[str, Any]:
    mode = given.get("mode", "replicated-job" if SCHEDULE.flag in given else "replicated")
    if "max-concurrent" in given and mode != "replicated-job":
        raise ValueError(_ONLY_REPLICATED_JOBS)
    if mode == "replicated":
        return {"Replicated": {"Replicas": given.get("replicas", 1)}}
    if mode == "replicated-job":
        total = given.get("replicas", given.get("max-concurrent", 1))
        concurrent = given.get("max-concurrent", max(total, 1))
        return {"ReplicatedJob": {"MaxConcurrent": concurrent, "TotalCompletions": total}}
    if "replicas" in given:
        raise ValueError(_ONLY_REPLICATED)
    return {"Global": {}} if mode == "global" else {"GlobalJob": {}}


def _apply_settings(spec: Spec, given: Mapping[str, Any]) -> None:
    apply_settings(spec, SETTINGS, given)
    if SCHEDULE_SUSPEND.flag in given:  # a switch sets a boolean, but labels are strings
        spec["Labels"][SCHEDULE_SUSPEND.name] = str(given[SCHEDULE_SUSPEND.flag]).lower()
    is_job = not spec.get("Mode", {}).keys().isdisjoint(("ReplicatedJob", "GlobalJob"))
    if is_job and any(one.flag in given and one.path[0] in _ROLLOUT_SECTIONS for one in SETTINGS):
        raise ValueError("update and rollback configuration is not supported for jobs")
    for section in _ROLLOUT_SECTIONS:
        if section in spec:  # as docker: what is left unsaid would be 0, all at once
            spec[section].setdefault("Parallelism", 1)
    if given.get("no-healthcheck") and any(name.startswith("health-") for name in given):
        raise ValueError("--no-healthcheck conflicts with --health-* options")
