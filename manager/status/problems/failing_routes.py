"""The problem of a service that fails most of its requests. Loaded once the leader has stored such a failure."""

from collections.abc import Iterator

from common.model.routes import RouteFailure
from common.model.service import Service
from common.text.wording import and_more
from manager.cluster.clock.display import shown_date_seconds
from manager.cluster.reasons import swarmctl
from manager.routes.failing import REFRESH_SECONDS
from manager.routes.failure_watch import WHOLE, open_routes
from manager.status.problems.failure_causes import last_deploy, missing_services, relocation
from manager.status.problems.problem import ROUTE_FAILING, ObjectType, Problem, Severity
from manager.store.state import State


def failing_problems(
    state: State, service: Service, failure: RouteFailure, now: float
) -> Iterator[Problem]:
    """None if the service is no longer meant to answer: the leader deletes the failure a little later."""
    routes = open_routes(service)
    hosts, named = [*routes.values()], [one for one in failure.routes if one in routes]
    if not named and WHOLE in failure.routes:
        named = [one for one in failure.hosts if one in hosts] or hosts[:1]
    if not named:
        return
    host = routes.get(named[0], named[0])
    statuses = f" ({', '.join(failure.statuses)})" if failure.statuses else ""
    counted = (
        f"the last {failure.requests} requests before {shown_date_seconds(failure.last_failed_at)}"
    )
    share = f"{failure.failed} of {counted} failed"
    summary = f"{share}{statuses} at {and_more(named)}"
    if failure.succeeding_since:
        reasons = [
            f"requests have been succeeding since {shown_date_seconds(failure.succeeding_since)}",
            "no rollback is needed while they do; this clears after more successes",
            f"earlier, {summary}",
        ]
    else:
        reasons = _reasons(state, service, failure, summary, now)
    has_5xx = bool(failure.statuses) and failure.statuses[0].isdecimal()
    yield Problem(
        type=ObjectType.SERVICE,
        id=service.id,
        name=service.spec.name,
        kind=ROUTE_FAILING,
        state="recovering" if failure.succeeding_since else "requests fail",
        severity=Severity.CRITICAL,
        command=(
            swarmctl("route logs --status 5xx", host) if has_5xx else swarmctl("route logs", host)
        ),
        reasons=tuple(filter(None, reasons)),
    )


def _reasons(
    state: State, service: Service, failure: RouteFailure, summary: str, now: float
) -> list[str]:
    cause = missing_services(state, service, now) or relocation(state, service, failure)
    reasons = [
        cause,
        f"{summary}; failing since {shown_date_seconds(failure.since)}",
        f"paths: {', '.join(failure.paths)}" if failure.paths else "",
        last_deploy(state, service, failure.since, now, may_be_cause=not cause),
    ]
    if now - failure.last_failed_at > 2 * REFRESH_SECONDS:
        reasons.append(
            f"too few requests to judge since {shown_date_seconds(failure.last_failed_at)}: "
            "this clears once requests succeed"
        )
    return reasons
