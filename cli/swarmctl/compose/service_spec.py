"""One service of a compose file as the Engine API's ``ServiceSpec``."""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from cli.swarmctl.compose.budget import Budget
from cli.swarmctl.compose.mounts import local_binds, mounts_of
from cli.swarmctl.compose.project import Project, full_name, is_check, is_job, mode_of
from cli.swarmctl.flags import arguments
from common.images.reference import parse_reference
from common.labels import table
from common.model.container_spec import NO_ENTRYPOINT_LABEL
from common.network.host_ports import EVERYWHERE4, EVERYWHERE6, port_text
from common.routes.update_order import starts_first_by_default
from common.services.file_targets import SECRETS_DIRECTORY
from common.services.service_labels import PULL
from common.services.task_image import BUILT_IMAGE
from common.text.numbers import nanoseconds

Json = dict[str, Any]
_NANO: Final = 10**9
_MODE: Final = 0o444
_PROFILE_BYTES_MAX: Final = 1024 * 1024
_PROBE_WITH_HOST: Final = re.compile(r"(?:http://)?([\w.-]+):([0-9]+(?:/.*)?)")
_LIMITED: Final = {"cpus": "NanoCPUs", "memory": "MemoryBytes", "pids": "Pids"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Placed:
    """What must run on the node that the command talks to."""

    node_id: str = ""
    """That node; empty: files of this machine are not there."""
    is_only_node: bool = False
    everything: bool = False
    """All services, as with ``docker compose``; images that the node has are not looked for elsewhere."""
    built: Mapping[str, str] = field(default_factory=dict)
    """Services whose images are built there, with the images' ids. Other nodes get them from there."""
    keeps_anonymous_volumes: bool = False
    """Anonymous volumes outlive their tasks, as with ``docker compose``."""
    has_jobs: bool = False
    """The swarm has the feature ``jobs``: its managers run migrations, and accept exit code 0 as success."""


def service_spec(project: Project, name: str, own: Mapping[str, str], placed: Placed) -> Json:
    """The spec of a service; it names networks, secrets and configs by name.

    Args:
        project: The stack.
        name: The service's name in its files.
        own: The labels of everything in the stack.
        placed: What must run on this node.

    Raises:
        ValueError: a value means nothing to a service.
        InvalidInputError: the image's name is malformed.
    """
    service = project.services[name]
    deploy = service.get("deploy", {})
    parse_reference(service["image"])
    task: Json = {
        "ContainerSpec": _container(project, name, own, placed),
        "Resources": _resources(service, deploy),
        "Placement": _placement(project, service, deploy, placed),
        "Networks": _networks(project, name),
    }
    if policy := _restart_policy(project, name, placed):
        task["RestartPolicy"] = policy
    if "logging" in service:
        logging = service["logging"]
        task["LogDriver"] = {
            "Name": logging.get("driver", ""),
            "Options": logging.get("options", {}),
        }
    spec: Json = {
        "Name": full_name(project.name, name),
        "Labels": {**deploy.get("labels", {}), **own},
        "TaskTemplate": task,
        "Mode": _mode(service, deploy),
        "EndpointSpec": _endpoint(service, deploy),
    }
    if name in placed.built:
        spec["Labels"] |= {PULL: "never"} if placed.everything else {}
    elif pull := _PULLS.get(service.get("pull_policy", "missing" if placed.everything else "")):
        spec["Labels"].setdefault(PULL, pull)
    if placed.keeps_anonymous_volumes:
        spec["Labels"].setdefault(table.VOLUME_KEEP_ANONYMOUS.name, "true")
    if placed.has_jobs and name in project.migrations:
        spec["Labels"].setdefault(table.MIGRATION.name, "true")
    # The manager would add this order, and the next plan would see a difference.
    mounts = task["ContainerSpec"].get("Mounts", ())
    writable = (one["Type"] for one in mounts if not one.get("ReadOnly"))
    defaults = {"order": "start-first"} if starts_first_by_default(spec["Labels"], writable) else {}
    for key, name_ in (("update_config", "UpdateConfig"), ("rollback_config", "RollbackConfig")):
        if (key in deploy or defaults) and not is_job(service):
            spec[name_] = _rollout(defaults | deploy.get(key, {}))
    return spec


def _image_label(name: str, placed: Placed) -> Mapping[str, str]:
    """The label by which tasks are replaced when an image was built again under the same name."""
    return {BUILT_IMAGE: placed.built[name]} if name in placed.built else {}


_PULLS: Final = {"always": "always", "never": "never", "missing": "missing", "daily": "always"}


def _mode(service: Mapping[str, Any], deploy: Mapping[str, Any]) -> Json:
    replicas = deploy.get("replicas", service.get("scale", 1))
    match mode_of(service):
        case "global":
            return {"Global": {}}
        case "global-job":
            return {"GlobalJob": {}}
        case "replicated-job":
            return {"ReplicatedJob": {"MaxConcurrent": replicas, "TotalCompletions": replicas}}
        case _:
            return {"Replicated": {"Replicas": replicas}}


def _rollout(given: Mapping[str, Any]) -> Json:
    names = {
        "failure_action": "FailureAction",
        "max_failure_ratio": "MaxFailureRatio",
        "order": "Order",
    }
    config: Json = {"Parallelism": given.get("parallelism", 1)}
    config |= {name: given[key] for key, name in names.items() if key in given}
    return config | _durations(given, {"delay": "Delay", "monitor": "Monitor"})


def _durations(given: Mapping[str, Any], names: Mapping[str, str]) -> Json:
    return {name: nanoseconds(given[key]) for key, name in names.items() if key in given}


def _restart_policy(project: Project, name: str, placed: Placed) -> Json:
    """What ``deploy`` says, else ``restart``. Migrations, checks and ``compose up`` default to no restart."""
    service = project.services[name]
    given = service.get("deploy", {}).get("restart_policy")
    if given is not None:
        names = {"condition": "Condition", "max_attempts": "MaxAttempts"}
        policy = {title: given[key] for key, title in names.items() if key in given}
        return policy | _durations(given, {"delay": "Delay", "window": "Window"})
    word, _, attempts = str(service.get("restart", "")).partition(":")
    is_awaited = name in project.migrations
    runs_once = is_check(service) or (placed.has_jobs and (is_awaited or placed.everything))
    if not word and runs_once:
        word = "no"
    match word:
        case "" | "always" | "unless-stopped" if is_awaited:
            return {"Condition": "on-failure"}
        case "":
            return {}
        case "always" | "unless-stopped":
            return {"Condition": "any"}
        case "no" | "none":
            return {"Condition": "none"}
        case "on-failure":
            return {"Condition": "on-failure"} | (
                {"MaxAttempts": int(attempts)} if attempts else {}
            )
        case _:
            raise ValueError(
                f"restart: {word!r} is not one of no, always, on-failure, unless-stopped"
            )


# ---------------------------------------------------------------------------------------- resources


def _resources(service: Mapping[str, Any], deploy: Mapping[str, Any]) -> Json:
    given = deploy.get("resources", {})
    limits, reservations = dict(given.get("limits", {})), dict(given.get("reservations", {}))
    for key, name in (("cpus", "cpus"), ("mem_limit", "memory"), ("pids_limit", "pids")):
        if key in service:
            limits.setdefault(name, service[key])
    if service.get("cpu_quota", 0) > 0:
        limits.setdefault("cpus", service["cpu_quota"] / (service.get("cpu_period") or 100_000))
    if "mem_reservation" in service:
        reservations.setdefault("memory", service["mem_reservation"])
    found: Json = {"Limits": _amounts(limits), "Reservations": _amounts(reservations)}
    if "generic_resources" in reservations:
        found["Reservations"]["GenericResources"] = [
            {"DiscreteResourceSpec": {"Kind": spec.get("kind"), "Value": spec.get("value", 0)}}
            for spec in (one["discrete_resource_spec"] for one in reservations["generic_resources"])
        ]
    swap = int(service.get("memswap_limit", 0))
    if swap:
        found["SwapBytes"] = -1 if swap < 0 else max(0, swap - int(limits.get("memory", 0)))
    if "mem_swappiness" in service:
        found["MemorySwappiness"] = service["mem_swappiness"]
    return {key: value for key, value in found.items() if value != {}}


def _amounts(given: Mapping[str, Any]) -> Json:
    found = {}
    for key, name in _LIMITED.items():
        if key in given:
            amount = float(given[key])
            found[name] = round(amount * _NANO) if key == "cpus" else max(0, int(amount))
    return found


def _placement(
    project: Project,
    service: Mapping[str, Any],
    deploy: Mapping[str, Any],
    placed: Placed,
) -> Json:
    given = deploy.get("placement", {})
    constraints = list(given.get("constraints", []))
    if placed.node_id and (placed.everything or local_binds(project, service)):
        constraints.append(f"node.id=={placed.node_id}")
    placement: Json = {
        "Constraints": constraints,
        "Preferences": [
            {"Spread": {"SpreadDescriptor": one.get("spread", "")}}
            for one in given.get("preferences", [])
        ],
        "MaxReplicas": given.get("max_replicas_per_node", 0),
    }
    if "platform" in service:
        system, _, architecture = service["platform"].partition("/")
        platform = {"OS": system, "Architecture": architecture.partition("/")[0]}
        placement["Platforms"] = [platform]
    return {key: value for key, value in placement.items() if value}


# ----------------------------------------------------------------------------------------- networks


def _endpoint(service: Mapping[str, Any], deploy: Mapping[str, Any]) -> Json:
    endpoint: Json = {"Mode": deploy.get("endpoint_mode", "vip")}
    found = [
        {
            "Protocol": port["protocol"],
            "TargetPort": port["target"],
            "PublishedPort": _published(port),
            "PublishMode": port["mode"],
        }
        for port in _ports(service)
        if not _host_address(port)
    ]
    if found:
        endpoint["Ports"] = sorted(found, key=lambda port: port["PublishedPort"])
    return endpoint


def _ports(service: Mapping[str, Any]) -> list[Json]:
    """The ports that it publishes: on the host's own network there are none to publish."""
    ports: list[Json] = service.get("ports", [])
    return [] if service.get("network_mode") == "host" else ports


def _published(port: Mapping[str, Any]) -> int:
    return int(str(port.get("published") or 0).partition("-")[0])


def _host_address(port: Mapping[str, Any]) -> str:
    """The one address of the host that a port is published at; empty: all."""
    address = str(port.get("host_ip") or "")
    return "" if address in (EVERYWHERE4, EVERYWHERE6) else address


def _networks(project: Project, name: str) -> list[Json]:
    """The networks of a service, on which it has its name and others that its file gives it."""
    service = project.services[name]
    if "network_mode" in service:
        return [{"Target": service["network_mode"]}]
    found = []
    others = list(dict.fromkeys(_other_names(project, name)))
    Budget().spend(len(others) * len(service["networks"]))
    for key, end in service["networks"].items():
        aliases = [*(end or {}).get("aliases", []), *others, name]
        attachment: Json = {
            "Target": project.networks[key]["name"],
            "Aliases": list(dict.fromkeys(aliases)),
        }
        if options := (end or {}).get("driver_opts"):
            attachment["DriverOpts"] = options
        found.append(attachment)
    return sorted(found, key=lambda one: str(one["Target"]))


def _other_names(project: Project, name: str) -> Iterator[str]:
    """By what else containers look for a service on one host: its container's name, and the aliases of links."""
    if "container_name" in project.services[name]:
        yield project.services[name]["container_name"]
    yield from project.link_aliases.get(name, ())


# ---------------------------------------------------------------------------------------- container


def _container(project: Project, name: str, own: Mapping[str, str], placed: Placed) -> Json:
    service = project.services[name]
    environment = service.get("environment", {})
    found: Json = {
        "Image": service["image"],
        "Labels": {
            **service.get("labels", {}),
            **own,
            **_image_label(name, placed),
            **_run_labels(service),
        },
        "Command": service["entrypoint"],
        "Args": service["command"],
        "Env": [
            key if value is None else f"{key}={value}" for key, value in sorted(environment.items())
        ],
        "Mounts": mounts_of(project, service, own, is_here=placed.everything),
        "Hosts": [
            f"{address} {host}"
            for host, _, address in (line.partition("=") for line in service.get("extra_hosts", []))
        ],
        "DNSConfig": {
            name: service[key]
            for key, name in (
                ("dns", "Nameservers"),
                ("dns_search", "Search"),
                ("dns_opt", "Options"),
            )
            if service.get(key)
        },
        "CapabilityAdd": sorted(map(arguments.capability, service.get("cap_add", []))),
        "CapabilityDrop": sorted(map(arguments.capability, service.get("cap_drop", []))),
        "Ulimits": [
            ulimit(key, value) for key, value in sorted(service.get("ulimits", {}).items())
        ],
        "Healthcheck": _healthcheck(project, name),
        "Privileges": _privileges(service.get("security_opt", []), project.directory),
        "Secrets": [_file(project, "secrets", item) for item in service.get("secrets", [])],
        "Configs": [_file(project, "configs", item) for item in service.get("configs", [])],
    }
    found |= {name: service[key] for key, name in _AS_THEY_ARE.items() if service.get(key)}
    found |= _durations(service, {"stop_grace_period": "StopGracePeriod"})
    if service["entrypoint"] in ([], [""]):
        # Nodes of release 0.1.0 do not know [""], so it is only used for the image's own command.
        found |= {"Command": service["command"] or [""], "Args": None}
        found["Labels"][NO_ENTRYPOINT_LABEL] = "true"
    if "init" in service:
        found["Init"] = service["init"]
    found = {key: value for key, value in found.items() if value not in (None, [], {})}
    return {"Privileges": {}, **found}  # docker's client always sends them


def _run_labels(service: Mapping[str, Any]) -> dict[str, str]:
    """What only our services have, as the labels of ``common.services.run_options``."""
    found = {
        label: "true" if value is True else str(value)
        for label in table.LABELS
        if table.Target.CONTAINER in label.targets
        for value in map(service.get, label.compose)
        if value and not isinstance(value, list | dict)
    }
    for option in service.get("security_opt", []):
        if name := _apparmor_name(option):
            found[table.RUN_APPARMOR] = name
    if devices := service.get("devices"):
        found[table.RUN_DEVICE] = ",".join(
            f"{one['source']}:{one.get('target', one['source'])}:{one.get('permissions', 'rwm')}"
            if one["source"].startswith("/")
            else one["source"]
            for one in devices
        )
    at_addresses = [
        f"{port_text(address, _published(port))}:{port['target']}/{port['protocol']}"
        for port in _ports(service)
        if (address := _host_address(port))
    ]
    if at_addresses:
        found[table.RUN_PUBLISH] = ",".join(at_addresses)
    if rules := service.get("device_cgroup_rules"):
        found[table.RUN_DEVICE_CGROUP_RULE] = ",".join(rules)
    reservations = service.get("deploy", {}).get("resources", {}).get("reservations", {})
    for request in (*service.get("gpus", []), *reservations.get("devices", [])):
        count = request.get("count", -1)
        found[table.RUN_GPUS] = ",".join(request.get("device_ids", [])) or (
            "all" if count < 0 else str(count)
        )
    return {label.name: value for label, value in found.items()}


_AS_THEY_ARE: Final = {
    "hostname": "Hostname",
    "working_dir": "Dir",
    "user": "User",
    "group_add": "Groups",
    "tty": "TTY",
    "stdin_open": "OpenStdin",
    "read_only": "ReadOnly",
    "stop_signal": "StopSignal",
    "sysctls": "Sysctls",
    "isolation": "Isolation",
    "oom_score_adj": "OomScoreAdj",
}
"""Keys whose values the API takes as they are."""


def ulimit(name: str, given: int | Mapping[str, int]) -> Json:
    """A limit of processes: a number for both, or a soft and a hard one."""
    soft, hard = (given, given) if isinstance(given, int) else (given["soft"], given["hard"])
    return {"Name": name, "Soft": soft, "Hard": hard}


def _healthcheck(project: Project, name: str) -> Json:
    given = project.services[name].get("healthcheck", {})
    if given.get("disable"):
        return {"Test": ["NONE"]}
    names = {"interval": "Interval", "timeout": "Timeout"}
    names |= {"start_period": "StartPeriod", "start_interval": "StartInterval"}
    found = _durations(given, names)
    found |= {
        title: given[key]
        for key, title in (("test", "Test"), ("retries", "Retries"))
        if key in given
    }
    match given.get("test"):
        case [("HTTP" | "TCP") as kind, target]:
            found["Test"] = [kind, _without_own_host(project, name, target)]
        case _:
            pass
    return found


def _without_own_host(project: Project, name: str, target: str) -> str:
    """``web:8080/healthz`` as ``8080/healthz``: swarmd's own probes always connect to the task."""
    match = _PROBE_WITH_HOST.fullmatch(target)
    if match is None:
        return target
    own = {name, full_name(project.name, name), "localhost", "127.0.0.1"}
    own |= {alias for one in _networks(project, name) for alias in one.get("Aliases", ())}
    if match[1] not in own:
        raise ValueError(
            f"healthcheck: {match[1]} is not a name of this service: write {match[2]} to probe the task itself"
        )
    return match[2]


def _file(project: Project, section: str, item: Mapping[str, Any]) -> Json:
    """A secret or config at its place in the container."""
    noun = section.removesuffix("s").title()
    target = item.get("target", item["source"])
    file = {
        "Name": target.removeprefix(f"{SECRETS_DIRECTORY}/") if section == "secrets" else target,
        "UID": item.get("uid", "0"),
        "GID": item.get("gid", "0"),
        "Mode": int(item["mode"], 8) if "mode" in item else _MODE,
    }
    return {f"{noun}Name": getattr(project, section)[item["source"]]["name"], "File": file}


def _privileges(options: list[str], directory: Path) -> Json:
    """What ``security_opt`` says, where services have it."""
    found: Json = {}
    for option in options:
        key, _, value = option.replace("=", ":", 1).partition(":")
        match key, value:
            case "no-new-privileges", "" | "true" | "false":
                found["NoNewPrivileges"] = value != "false"
            case "seccomp", "unconfined":
                found["Seccomp"] = {"Mode": "unconfined"}
            case "seccomp", _:
                found["Seccomp"] = {"Mode": "custom", "Profile": _profile(directory / value)}
            case "apparmor", _ if _apparmor_name(option):
                pass  # a label says it
            case "apparmor", "unconfined":
                found["AppArmor"] = {"Mode": "disabled"}
            case "label", "disable":
                found["SELinuxContext"] = {"Disable": True}
            case _:
                raise ValueError(f"security_opt: {option} is not supported for services")
    return found


def _apparmor_name(option: str) -> str:
    """The AppArmor profile that a security option names; empty: none, or what the API has a field for."""
    key, _, name = option.replace("=", ":", 1).partition(":")
    return name if key == "apparmor" and name != "unconfined" else ""


def _profile(file: Path) -> str:
    import base64  # noqa: PLC0415 - rarely needed

    try:
        with file.open("rb") as opened:
            profile = opened.read(_PROFILE_BYTES_MAX)
        json.loads(profile)
    except (OSError, ValueError, RecursionError) as error:
        reason = getattr(error, "strerror", None) or error
        raise ValueError(
            f"security_opt: cannot read the seccomp profile {file}: {reason}"
        ) from None
    return base64.b64encode(profile).decode()
