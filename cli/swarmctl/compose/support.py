"""Keys of a service that a swarm cannot honour: which are refused, and which are warned of (docs/stacks.md)."""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from cli.swarmctl.compose.document import Way
from cli.swarmctl.compose.mounts import OF_CONTAINER
from cli.swarmctl.compose.project import COMPLETED, Project, is_job, is_scheduled


class Refusal(NamedTuple):
    """Why a key is refused, and what to do instead."""

    reason: str
    instead: str


REFUSED: Final[Mapping[str, Refusal]] = {
    "credential_spec": Refusal("it is for Windows", "leave it out"),
    "external_links": Refusal(
        "services reach others by the network that both are on", "name that network as external"
    ),
    "models": Refusal("there is no model runner", "run one as a service, and name its address"),
    "post_start": Refusal(
        "services have no hooks",
        "run the command in a service of its own with the same volumes, and depend on its end",
    ),
    "pre_stop": Refusal(
        "services have no hooks",
        "let the program do it at its stop signal, within stop_grace_period",
    ),
    "provider": Refusal("there are no providers", "run what it provides as a service"),
    "use_api_socket": Refusal(
        "services get no credentials of yours", "mount the socket of swarmd as a volume"
    ),
}
"""Without them a service would not be what its author wants."""

WARNED: Final[Mapping[str, str]] = {
    "annotations": "only OCI runtimes read them",
    "blkio_config": "services have no limits of block devices",
    "cpu_count": "it is for Windows",
    "cpu_percent": "it is for Windows",
    "cpu_rt_period": "services have no real-time scheduling",
    "cpu_rt_runtime": "services have no real-time scheduling",
    "mac_address": "tasks get theirs from the network",
    "oom_kill_disable": "it would stop the whole node when memory is short",
    "pull_refresh_after": "use pull_policy: always",
    "storage_opt": "the root file system of a service has no options",
}
"""Without them it works all the same."""

SILENT: Final = frozenset(
    {"attach", "build", "container_name", "develop", "expose", "label_file", "links", "profiles"}
)
"""What has done its work when the files are read, or has none in a swarm."""


def unsupported(project: Project) -> Iterator[tuple[Way, str, str, bool]]:
    """What of a project is not honoured: where, why, what to do instead, and whether it is refused."""
    for name, service in project.services.items():
        for key in service:
            way: Way = ("services", name, key)
            if key in REFUSED:
                yield way, REFUSED[key].reason, REFUSED[key].instead, True
            elif key in WARNED:
                yield way, f"has no effect: {WARNED[key]}", "", False
        yield from _unsupported_values(project, name, service)
        yield from _unsupported_for_jobs(project, name, service)


def _unsupported_for_jobs(
    project: Project, name: str, service: Mapping[str, Any]
) -> Iterator[tuple[Way, str, str, bool]]:
    way: Way = ("services", name, "deploy")
    for config in ("update_config", "rollback_config"):
        if is_job(service) and config in service["deploy"]:
            yield (*way, config), "has no effect: jobs have no rolling updates", "", False
    if is_scheduled(service) and name in project.migrations:
        reason = "a deploy does not run a scheduled job, so no service can wait for its completion"
        yield (*way, "labels"), reason, "remove the schedule or the depends_on", True
    replicas = service.get("deploy", {}).get("replicas", service.get("scale", 1))
    if name in project.migrations and replicas > 1 and not is_job(service):
        key = ("services", name, "scale") if "scale" in service else (*way, "replicas")
        yield key, f"this migration runs {replicas} times at once", "set it to 1", False
    for other, given in service.get("depends_on", {}).items():
        if given["condition"] == COMPLETED and not given["required"] and other in project.services:
            reason = f"{name} does not wait for {other}, and also starts if it fails"
            place = ("services", name, "depends_on", other, "required")
            yield place, reason, "remove required: false", False


def _unsupported_values(
    project: Project, name: str, service: Mapping[str, Any]
) -> Iterator[tuple[Way, str, str, bool]]:
    way: Way = ("services", name)
    for key in ("network_mode", "pid", "ipc", "uts", "cgroup"):
        if str(service.get(key, "")).startswith(("service:", "container:")):
            instead = "let both be on one network" if key == "network_mode" else "leave it out"
            yield (*way, key), "tasks may run on different nodes", instead, True
    for position, text in enumerate(service.get("volumes_from", [])):
        if reason := _not_inherited(project, text):
            yield (*way, "volumes_from", position), reason, "name the volume in both services", True
    for network, end in (service.get("networks") or {}).items():
        for key in set(end or {}) - {"aliases", "driver_opts"}:
            place: Way = (*way, "networks", network, key)
            yield place, "has no effect: tasks get their places from the network", "", False


def _not_inherited(project: Project, text: str) -> str:
    """Why the volumes of another service or container cannot be had; empty: they can."""
    if text.startswith(OF_CONTAINER):
        return "tasks may run on different nodes than that container"
    other = project.services.get(text.partition(":")[0], {})
    nameless = [one["target"] for one in other.get("volumes", []) if not one.get("source")]
    if not nameless:
        return ""
    return f"a volume without a name belongs to one task alone: {', '.join(nameless)}"
