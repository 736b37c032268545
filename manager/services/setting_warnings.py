"""Warns of what a rollback has done to the settings of a service, and of kept settings that cannot work. Pure."""

from common.labels.table import (
    ROUTE_BASIC_AUTH,
    ROUTE_HEADERS,
    ROUTE_IDENTITY_HEADERS,
    ROUTE_RATE_LIMIT,
    VOLUME_FAILOVER_MAX_LOSS,
)
from common.model.cluster import Cluster
from common.model.service import Service, ServiceSpec
from common.routes.labels import Route, known_routes, protection_of
from common.services.revisions import revision_numbered, revisions_of, spec_of
from common.services.scaling import autoscale_of, most_replicas, sleep_after_seconds
from common.services.standby_labels import failover_seconds, max_loss_seconds, standby_seconds
from common.text.spans import exact_span
from common.text.wording import and_more
from manager.autoscaling.sleep import SLEEPING_SLOTS_MAX
from manager.orchestrator.label_rollback import restored
from manager.routes.basic_auth import routes_without_secret, secret_ids


def ineffective_warnings(cluster: Cluster | None, spec: ServiceSpec) -> list[str]:
    """Settings that cannot work. The API refuses most in a new spec, but they stay when the rest of it changes."""
    found = []
    if closed := routes_without_secret(spec):
        secrets = and_more(sorted({one.secret[:100] for one in closed}))
        found.append(
            f"service {spec.name}: every request for {and_more([one.name for one in closed])} is refused, because "
            f"{ROUTE_BASIC_AUTH.name} names the secret {secrets}, which the service no longer has: add it with "
            "--secret-add, or under secrets in the compose file"
        )
    if least := missed_loss_seconds(cluster, spec):
        found.append(
            f"service {spec.name} might not fail over: {VOLUME_FAILOVER_MAX_LOSS.name} must be at least "
            f"{exact_span(least)}"
        )
    if sleep_after_seconds(spec) and (most := most_replicas(spec) or 0) > SLEEPING_SLOTS_MAX:
        found.append(
            f"service {spec.name} does not sleep while it has more than {SLEEPING_SLOTS_MAX:,} tasks, and is set "
            f"to have {'up to ' if autoscale_of(spec) else ''}{most:,}"
        )
    return found


def handover_warnings(old: ServiceSpec, new: ServiceSpec) -> list[str]:
    """Settings belong to a service, so a route loses them when another one takes it over, as after a rename."""
    before = {route.name: _settings(route) for route in known_routes(old.labels)}
    lost = {
        route.name: missing
        for route in known_routes(new.labels)
        if (missing := before.get(route.name, set()) - _settings(route))
    }
    text = (
        f"service {new.name} takes over {and_more(list(lost))} from service {old.name}, without its "
        f"{and_more(sorted(set[str]().union(*lost.values())))}"
    )
    return [text] if lost else []


def password_warnings(present: ServiceSpec, restored_spec: ServiceSpec) -> list[str]:
    """A rollback keeps ``basic-auth``, but the secret that it names belongs to the spec."""
    old, new = secret_ids(present), secret_ids(restored_spec)
    routes = [name for name, secret_id in new.items() if old.get(name, secret_id) != secret_id]
    text = (
        f"service {restored_spec.name}: the rollback restores an earlier secret of {ROUTE_BASIC_AUTH.name}, so "
        f"the former users and passwords of {and_more(routes)} work again, and newer ones do not"
    )
    return [text] if routes else []


def _settings(route: Route) -> set[str]:
    others = {
        ROUTE_HEADERS.name: route.headers,
        ROUTE_IDENTITY_HEADERS.name: route.identity_headers,
        ROUTE_RATE_LIMIT.name: route.requests_max,
    }
    return {*protection_of(route), *(name for name, value in others.items() if value)}


def missed_loss_seconds(cluster: Cluster | None, spec: ServiceSpec) -> float:
    """The loss that a failover must accept, if the service's limit is lower; else 0.0."""
    if VOLUME_FAILOVER_MAX_LOSS.name not in spec.labels:
        return 0.0
    interval, loss = standby_seconds(spec.labels), max_loss_seconds(spec.labels)
    if interval is None or loss is None or cluster is None:
        return 0.0
    least = interval + failover_seconds(cluster, spec)
    return least if loss < least else 0.0


def rollback_warnings(cluster: Cluster | None, service: Service) -> list[str]:
    """For a service whose current revision is a rollback. An automatic one has no response that could carry them."""
    *earlier, current = revisions_of(service)
    if not (earlier and current.restores):
        return []
    found = ineffective_warnings(cluster, service.spec)
    found += password_warnings(spec_of(service, earlier[-1]), service.spec)
    if (target := revision_numbered(service, current.restores)) is None:
        return found
    merged = restored(spec_of(service, target), spec_of(service, earlier[-1]))
    return [*(merged.warnings if merged.spec.labels == service.spec.labels else ()), *found]
