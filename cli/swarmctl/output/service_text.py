"""``service inspect --pretty``: a service in readable text, in docker's order. Pure."""

from collections.abc import Iterator, Mapping
from typing import Any

from cli.swarmctl.output.formatting import ago, go_duration
from cli.swarmctl.output.job_text import duration, job_kind, last_run, next_run
from common.labels.table import JOB_TIMEOUT, SCHEDULE, SCHEDULE_OVERLAP, SCHEDULE_TIMEZONE
from common.routes.labels import known_routes

_NANO = 1e9


def pretty_service(service: dict[str, Any], now: float, networks: Mapping[str, str]) -> str:
    """A service in readable text; ``now`` is what ages are counted to, ``networks`` are names by id."""
    return "\n".join(_lines(service, now, networks))


def _lines(service: dict[str, Any], now: float, networks: Mapping[str, str]) -> Iterator[str]:
    spec = service["Spec"]
    container = spec["TaskTemplate"].get("ContainerSpec", {})
    yield f"\nID:\t\t{service['ID']}"
    yield f"Name:\t\t{spec.get('Name', '')}"
    yield from _pairs("Labels:", spec.get("Labels"))
    yield from _mode(spec["Mode"])
    yield from _scaling(service.get("SwarmdScaling") or {})
    yield from _job(service, now)
    yield from _protection(service.get("SwarmdProtection") or {})
    yield from _revision(service.get("SwarmdRollout") or {})
    if not job_kind(service):  # a job has one only for the docker CLI
        yield from _update_status(service.get("UpdateStatus") or {}, now)
    yield from _placement(spec["TaskTemplate"].get("Placement") or {})
    if not job_kind(service):
        yield from _rollout("UpdateConfig:", spec.get("UpdateConfig"))
        yield from _rollout("RollbackConfig:", spec.get("RollbackConfig"))
    yield "ContainerSpec:"
    yield f" Image:\t\t{container.get('Image', '')}"
    for key, name in (
        ("Args", "Args"),
        ("Command", "Command"),
        ("Env", "Env"),
        ("User", "User"),
        ("Dir", "Dir"),
    ):
        if container.get(key):
            value = container[key]
            yield f" {name}:\t\t{' '.join(value) if isinstance(value, list) else value}"
    yield from _mounts(container.get("Mounts") or [])
    yield from _resources(spec["TaskTemplate"].get("Resources") or {})
    if targets := [one["Target"] for one in spec["TaskTemplate"].get("Networks") or []]:
        yield f"Networks: {' '.join(networks.get(target, target) for target in targets)}"
    yield f"Endpoint Mode:\t{(service.get('Endpoint', {}).get('Spec') or {}).get('Mode', 'vip')}"
    ports = service.get("Endpoint", {}).get("Ports") or []
    if ports:
        yield "Ports:"
    for port in ports:
        yield f" PublishedPort = {port.get('PublishedPort', 0)}"
        yield f"  Protocol = {port.get('Protocol', 'tcp')}"
        yield f"  TargetPort = {port.get('TargetPort', 0)}"
        yield f"  PublishMode = {port.get('PublishMode', 'ingress')}"
        if port.get("HostIP"):
            yield f"  HostIP = {port['HostIP']}"
    yield from _routes(spec.get("Labels") or {})


def _routes(labels: Mapping[str, str]) -> Iterator[str]:
    routes = known_routes(labels)
    if routes:
        yield "Routes:"
    for route in routes:
        yield f" https://{route.name}"
        fields = {
            "TargetPort": route.port,
            "StripPrefix": route.strips_prefix and "true",
            "Redirect": route.redirect,
            "BasicAuth": route.secret,
            "Auth": route.auth and route.auth.text,
            "IdentityHeaders": ", ".join(route.identity_headers),
            "Allow": ", ".join(route.allowed),
            "Sticky": route.is_sticky and "true",
            "Maintenance": route.maintenance and "true",
            "Headers": ", ".join(one.partition(":")[0] for one in route.headers),
            "RateLimit": route.requests_max and f"{route.requests_max}/{route.period_seconds}s",
        }
        yield from (f"  {name} = {value}" for name, value in fields.items() if value)


def _pairs(title: str, items: dict[str, str] | None) -> Iterator[str]:
    if items:
        yield title
        yield from (f" {key}={value}" for key, value in sorted(items.items()))


def _scaling(scaling: dict[str, Any]) -> Iterator[str]:
    if scaling.get("Sleeping"):
        yield " Sleeping:\ttrue"
    for one in scaling.get("Decisions", ()):
        yield f" Scaled:\t{one['At'][:19]}Z from {one['From']} to {one['To']}: {one['Reason']}"


def _protection(protection: dict[str, str]) -> Iterator[str]:
    if protection:
        yield "Protection:"
    yield from (f" {key}:\t\t{value}" for key, value in protection.items() if value)


def _mode(modes: dict[str, Any]) -> Iterator[str]:
    mode, settings = next(iter(modes.items()))
    yield f"Service Mode:\t{mode.replace('Job', ' Job')}"
    if mode == "Replicated":
        yield f" Replicas:\t{settings.get('Replicas', 1)}"
    elif mode == "ReplicatedJob":
        yield f" Completions:\t{settings['TotalCompletions']}"
        yield f" Max Concurrent: {settings['MaxConcurrent']}"


def _job(service: dict[str, Any], now: float) -> Iterator[str]:
    kind, labels = job_kind(service), service["Spec"].get("Labels") or {}
    if kind == "migration":
        yield " Migration:\truns once per revision"
    if kind and JOB_TIMEOUT.name in labels:
        yield f" Timeout:\t{labels[JOB_TIMEOUT.name]}"
    if kind == "scheduled":
        yield f"Schedule:\t{labels[SCHEDULE.name]}"
        for title, label in (("Time zone", SCHEDULE_TIMEZONE), ("Overlap", SCHEDULE_OVERLAP)):
            yield f" {title}:\t{labels.get(label.name, label.default)}"
        yield f" Next run:\t{next_run(service, now)}"
        if skipped := service["SwarmdJob"].get("SkippedRuns"):
            yield f" Skipped runs:\t{skipped}"
    if run := last_run(service):
        yield f"Last run:\t{run['Run']} ({run['Cause']})"
        yield f" Started:\t{ago(run['StartedAt'], now)}"
        yield f" Duration:\t{duration(run, now)}"
        for key, title in (("Outcome", "Outcome"), ("ExitCode", "Exit code"), ("Reason", "Reason")):
            if run.get(key) not in (None, ""):
                yield f" {title}:\t{run[key]}"


def _revision(rollout: dict[str, Any]) -> Iterator[str]:
    if not rollout:
        return
    yield f"Revision:\t{rollout['Revision']}"
    for key, title in (
        ("Outcome", "Outcome"),
        ("Reason", "Reason"),
        ("Restores", "Restores"),
        ("Digest", "Digest"),
        ("WaitsFor", "Waits for"),
    ):
        if rollout.get(key):
            yield f" {title}:\t{rollout[key]}"
    if rollout.get("Canaries"):
        state = "ready for promotion" if rollout.get("CanariesReady") else "not ready yet"
        yield f" Canaries:\t{rollout['Canaries']}, {state}"


def _update_status(status: dict[str, Any], now: float) -> Iterator[str]:
    if status:
        yield "UpdateStatus:"
        yield f" State:\t\t{status.get('State', '')}"
        for key, title in (("StartedAt", "Started:"), ("CompletedAt", "Completed:")):
            if status.get(key):
                yield f" {title}\t{ago(status[key], now)}"
        yield f" Message:\t{status.get('Message', '')}"


def _placement(placement: dict[str, Any]) -> Iterator[str]:
    if placement.get("Constraints") or placement.get("MaxReplicas"):
        yield "Placement:"
    if placement.get("Constraints"):
        yield f" Constraints:\t[{', '.join(placement['Constraints'])}]"
    if placement.get("MaxReplicas"):
        yield f" Max Replicas Per Node:\t{placement['MaxReplicas']}"


def _rollout(title: str, config: dict[str, Any] | None) -> Iterator[str]:
    if config:
        yield title
        yield f" Parallelism:\t{config.get('Parallelism', 1)}"
        if config.get("Delay"):
            yield f" Delay:\t\t{go_duration(config['Delay'])}"
        yield f" On failure:\t{config.get('FailureAction', 'pause')}"
        if config.get("Monitor"):
            yield f" Monitoring Period: {go_duration(config['Monitor'])}"
        yield f" Max failure ratio: {config.get('MaxFailureRatio', 0):g}"
        order = "Update order:" if title == "UpdateConfig:" else "Rollback order:"
        yield f" {order:<18} {config.get('Order', 'stop-first')}"


def _mounts(mounts: list[dict[str, Any]]) -> Iterator[str]:
    if mounts:
        yield "Mounts:"
    for mount in mounts:
        yield f" Target:\t{mount['Target']}"
        yield f"  Source:\t{mount.get('Source', '')}"
        yield f"  ReadOnly:\t{str(mount.get('ReadOnly', False)).lower()}"
        yield f"  Type:\t\t{mount.get('Type', 'volume')}"


def _resources(resources: dict[str, Any]) -> Iterator[str]:
    yield "Resources:"
    for key in ("Reservations", "Limits"):
        amount = resources.get(key) or {}
        if any(amount.get(name) for name in ("NanoCPUs", "MemoryBytes", "Pids")):
            yield f" {key}:"
        if amount.get("NanoCPUs"):
            yield f"  CPU:\t\t{amount['NanoCPUs'] / _NANO:g}"
        if amount.get("MemoryBytes"):
            yield f"  Memory:\t{amount['MemoryBytes'] / 2**20:g}MiB"
        if amount.get("Pids"):
            yield f"  Pids:\t\t{amount['Pids']}"
