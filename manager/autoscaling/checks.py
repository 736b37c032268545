"""Checks that a spec's labels for error rates, canary weights, autoscaling and sleep can work. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.errors import ConflictError, InvalidInputError
from common.features import REQUESTS, is_enabled
from common.labels import table
from common.model.cluster import Cluster
from common.model.service import Replicated, Service, ServiceSpec
from common.network.host_ports import ports_at_of
from common.routes.labels import plain_routes
from common.services.jobs import is_labelled_migration
from common.services.scaling import AUTOSCALE_LABELS
from common.services.service_volumes import volumes_of_service
from common.services.volume_labels import is_pinned

_NEED_ROUTE: Final = (
    table.MAX_ERROR_RATE,
    table.CANARY_WEIGHT,
    table.AUTOSCALE_REQUESTS,
    table.SLEEP_AFTER,
)
_NEED_REPLICAS: Final = (table.AUTOSCALE, table.SLEEP_AFTER)
_OPTION_OF: Final = {
    table.AUTOSCALE_CPU: table.AUTOSCALE,
    table.AUTOSCALE_REQUESTS: table.AUTOSCALE,
    table.SLEEP_UPTIME_PATH: table.SLEEP_AFTER,
    table.PROMOTE_IDLE: table.MAX_ERROR_RATE,
}
_LABELS: Final = {one.name: one for one in (*_NEED_REPLICAS, *_NEED_ROUTE, *_OPTION_OF)}


def check_load_labels(cluster: Cluster | None, spec: ServiceSpec) -> None:
    """Checks a spec whose labels have valid values.

    Raises:
        InvalidInputError: a label cannot work for this service.
        ConflictError: the swarm cannot have it yet.
    """
    for name in filter(spec.labels.__contains__, _LABELS):
        if not is_enabled(cluster, REQUESTS):
            raise ConflictError(
                f"{name} needs the feature {REQUESTS}, which this swarm has not enabled yet",
                hint="upgrade swarmd on all managers; `swarmctl status` lists them",
            )
        for reason, hint in _obstacles(_LABELS[name], spec):
            raise InvalidInputError(f"{name} {reason}", hint=hint)


def with_autoscale_of(spec: ServiceSpec, other: ServiceSpec) -> ServiceSpec:
    """The spec with the other's autoscaler, if that can work for it."""
    names = [label.name for label in AUTOSCALE_LABELS]
    labels = {name: text for name, text in spec.labels.items() if name not in names}
    labels |= {name: other.labels[name] for name in names if name in other.labels}
    after = replace(spec, labels=labels)
    return spec if any(any(_obstacles(label, after)) for label in AUTOSCALE_LABELS) else after


def with_error_limit_of(spec: ServiceSpec, other: ServiceSpec) -> ServiceSpec:
    """The spec with the other's limit of the error rate, if it has none and can have one."""
    label = table.MAX_ERROR_RATE
    if label.value_in(spec.labels) is not None or label.value_in(other.labels) is None:
        return spec
    after = replace(spec, labels={**spec.labels, label.name: other.labels[label.name]})
    return spec if any(_obstacles(label, after)) else after


def _obstacles(label: table.Label, spec: ServiceSpec) -> Iterator[tuple[str, str]]:
    """Why the label cannot work, and what to do."""
    if label.value_in(spec.labels) is None:
        return
    if (main := _OPTION_OF.get(label)) and main.name not in spec.labels:
        yield f"has no effect without {main.name}", f"add --{main.flag}, or remove this label"
    is_replicated = isinstance(spec.mode, Replicated) and not is_labelled_migration(spec.labels)
    if label in _NEED_REPLICAS and not is_replicated:
        yield "needs a replicated service", "remove it from global services, jobs and migrations"
    if label in _NEED_ROUTE and not plain_routes(spec.labels):
        yield "needs a route", f"give the service one, or use --{label.flag} off"
    if label is table.SLEEP_AFTER and _publishes_ports(spec):
        yield (
            "cannot be combined with a published port",
            "only a route wakes a service, so remove the port",
        )
    if label is table.AUTOSCALE and (name := _single_writer_volume(spec)):
        yield (
            f"cannot be combined with volume {name}, which has a single writer",
            f"mount it read-only, put {{{{.Task.Slot}}}} in its name, or set {table.VOLUME_PIN.name}=false for a cache",
        )


def _publishes_ports(spec: ServiceSpec) -> bool:
    return bool(
        (spec.endpoint_spec and spec.endpoint_spec.ports) or ports_at_of(spec.task_template)
    )


def _single_writer_volume(spec: ServiceSpec) -> str:
    volumes = volumes_of_service(Service(id="id", spec=spec), 1) if is_pinned(spec.labels) else ()
    return next(
        (one.name for one in volumes if one.writes and one.is_pinned and not one.is_per_slot), ""
    )
