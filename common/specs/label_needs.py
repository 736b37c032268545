"""Checks a service's spec against the column ``needs`` of the label table. Pure."""

from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from common.errors import SwarmdError
from common.features import is_enabled
from common.labels.needs import Condition, Requirement, Stage, When
from common.labels.table import LABELS, Label
from common.labels.validation import row_name, service_rows
from common.model.cluster import Cluster
from common.model.service import Replicated, Service, ServiceSpec
from common.network.host_ports import ports_at_of
from common.routes.labels import known_routes, plain_routes
from common.services.disconnect import STOP_GRACE_SECONDS_MAX, stop_grace_seconds
from common.services.jobs import is_job_mode, is_labelled_migration
from common.services.service_volumes import NamedVolume, follows_volumes, volumes_of_service

_POSITION = {row.name: position for position, row in enumerate(LABELS)}
_ROW = {row.name: row for row in LABELS}


class Unmet(NamedTuple):
    """A requirement of a label that a spec does not meet."""

    name: str
    need: Requirement
    error: SwarmdError


def check_needs(spec: ServiceSpec, stage: Stage, cluster: Cluster | None = None) -> None:
    """Refuses the first requirement of this stage that is not met, in the order of the table.

    Raises:
        InvalidInputError: a label cannot work for this service.
        ConflictError: the swarm cannot have it yet.
    """
    if found := next(_unmet(spec, lambda need: need.stage is stage, cluster), None):
        raise found.error


def unmet_needs(spec: ServiceSpec) -> Iterator[Unmet]:
    """What the labels of a spec lack in a swarm with all features, in the order of the table."""
    return _unmet(spec, lambda need: need.condition is not Condition.FEATURE, None)


def can_have(spec: ServiceSpec, rows: Collection[Label]) -> bool:
    """Whether the spec has what its labels of these rows need, in a swarm with all features."""
    return not any(_ROW[row_name(one.name)] in rows for one in unmet_needs(spec))


def _unmet(
    spec: ServiceSpec, is_checked: Callable[[Requirement], bool], cluster: Cluster | None
) -> Iterator[Unmet]:
    if not (rows := service_rows(spec.labels)):
        return
    for name, row in sorted(rows.items(), key=lambda one: _POSITION[one[1].name]):
        for need in filter(is_checked, row.needs):
            if found := _violation(need, name, row, spec, cluster):
                words = {"label": name, "flag": row.flag, "found": found, **need._asdict()}
                hint = need.hint.format(**words) or None
                yield Unmet(name, need, need.error(need.refusal.format(**words), hint=hint))


def _violation(
    need: Requirement, name: str, row: Label, spec: ServiceSpec, cluster: Cluster | None
) -> str | bool:
    """False if the label has what it needs. Otherwise true, or the name of what is in the way."""
    return _applies(need.when, name, row, spec) and _violates(need, spec, cluster)


def _applies(when: When, name: str, row: Label, spec: ServiceSpec) -> bool:
    text = spec.labels[name]
    match when:
        case When.PRESENT:
            return True
        case When.NOT_OFF:
            return row.value_in({row.name: text}) is not None
        case When.NOT_EMPTY:
            return bool(text.strip() and row.value_in({row.name: text}))
        case When.ROUTED:
            return bool(known_routes(spec.labels))


def _violates(need: Requirement, spec: ServiceSpec, cluster: Cluster | None) -> str | bool:  # noqa: C901, PLR0911, PLR0912 - a table
    labels, template = spec.labels, spec.task_template
    match need.condition:
        case Condition.FEATURE:
            return not is_enabled(cluster, need.other)
        case Condition.LABEL:
            return need.other not in labels
        case Condition.LABEL_NOT_OFF:
            return _ROW[need.other].value_in(labels) is None
        case Condition.NO_LABEL:
            return need.other in labels
        case Condition.NO_VALUE:
            return labels.get(need.other) == need.value
        case Condition.ROUTE:
            return not plain_routes(labels)
        case Condition.REPLICATED:
            return not isinstance(spec.mode, Replicated) or is_labelled_migration(labels)
        case Condition.JOB:
            return not is_job_mode(spec.mode)
        case Condition.JOB_OR_MIGRATION:
            return not (is_job_mode(spec.mode) or is_labelled_migration(labels))
        case Condition.NO_JOB:
            return is_job_mode(spec.mode)
        case Condition.NO_MIGRATION:
            return is_labelled_migration(labels)
        case Condition.NO_PUBLISHED_PORT:
            return bool((spec.endpoint_spec and spec.endpoint_spec.ports) or ports_at_of(template))
        case Condition.NO_HOST_NETWORK:
            targets = (one.target for one in template.networks or spec.networks)
            return next((one for one in targets if one in ("host", "none")), False)
        case Condition.FOLLOWED_VOLUME:
            return all(one.options_digest for one in _followed_volumes(spec))
        case Condition.NO_SINGLE_WRITER:
            volumes = _followed_volumes(spec)
            return next((one.name for one in volumes if one.writes and not one.is_per_slot), False)
        case Condition.SHORT_STOP:
            return stop_grace_seconds(template.container_spec) > STOP_GRACE_SECONDS_MAX


def _followed_volumes(spec: ServiceSpec) -> Iterator[NamedVolume]:
    service = Service(id="id", spec=spec)
    volumes = volumes_of_service(service, 1) if follows_volumes(service) else ()
    return (one for one in volumes if one.is_pinned)
