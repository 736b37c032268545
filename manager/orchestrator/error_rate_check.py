"""What the responses of a service mean for its rollout: it fails, waits for more of them, or continues.

A rollout waits twice: for a baseline before its first task, and for the responses of its first new tasks before the
others. So it cannot end before its result, and old and new tasks are compared at the same time. What is unknown never
passes: too few requests, or gRPC statuses that routers cannot read, let it continue with a warning, and any other cause
fails it at the progress deadline. An outage does so sooner once no old task is left to show its end.
"""

from collections.abc import Iterable
from typing import Final

from common.labels.table import MAX_ERROR_RATE, PROMOTE_IDLE
from common.model.node import node_name
from common.model.task import is_serving, keeps_running
from common.protocol.load_messages import REPORT_SECONDS
from common.services.revisions import awaits_promotion, current_revision
from common.text.wording import named
from manager.autoscaling.down_routers import recently_used
from manager.autoscaling.view import BASELINE_RESPONSES, Load, Responses
from manager.orchestrator import outages, overlap
from manager.orchestrator.error_rate_result import (
    BOUNDED_WAITS,
    FOR_ANSWERS,
    FOR_BASELINE,
    FOR_DOWN_ROUTER,
    FOR_RECOVERY,
    FOR_REPORTS,
    FOR_RESPONSES,
    FOR_SUCCESSES,
    FOR_UPGRADE,
    ErrorRateCheck,
)
from manager.orchestrator.request_outcomes import (
    NO_REQUESTS,
    Outcomes,
    after_stored_outage,
    outcomes_of,
)
from manager.orchestrator.slot_rollouts import deadline_after
from manager.orchestrator.slots import ServiceView, is_wanted

BASELINE_SECONDS: Final = 10.0
RESPONSES_SECONDS: Final = 30.0
"""How long the two waits last for a service with few requests."""
_FAILED_BEFORE: Final = (
    "because this release has exceeded the error rate before, and got too few requests to pass now: "
    f"deploy it while it gets requests, or with {MAX_ERROR_RATE.name}=off"
)


def check_error_rate(view: ServiceView, load: Load, now: float) -> ErrorRateCheck:
    """No change in the store announces responses, so a rollout that they judge is polled."""
    return _weigh(view, load, now)._replace(look_again_at=now + REPORT_SECONDS)


def _weigh(view: ServiceView, load: Load, now: float) -> ErrorRateCheck:
    service = view.service
    limit, revision = MAX_ERROR_RATE.value_in(service.spec.labels), current_revision(service)
    new = [task for task in view.tasks if task.revision == revision.number]
    # A task that has stopped before the rollout was resumed must not use up the wait of one that is starting.
    own = (task for task in new if is_wanted(task) or task.running_at >= service.rollout.started_at)
    starts = [task.running_at for task in own if task.running_at]
    if not starts:
        waits = not new and _lacks_baseline(view, load, now)
        return ErrorRateCheck(waits_for=FOR_BASELINE if waits else "", blocks_updates=waits)
    since = max(min(starts), service.rollout.started_at)
    found = _outcomes(view, load, limit, since, now)
    is_down = found.is_still_down and not found.fails and load.covered_seconds is not None
    if is_down and outages.has_outlasted_old_tasks(view, max(starts), now):
        # The old counts are from the outage, so they are no reason against a rollback.
        return ErrorRateCheck(failure=f"{outages.FAILS_ALONE}: {found.counts}")
    waited, needed = min(now - since, load.covered_seconds or 0.0), RESPONSES_SECONDS
    if recently_used(load, view.nodes, service.rollout.started_at, now):
        # The clients of that router may arrive late, and their first answers must not end the wait.
        waited = min(waited, next((one.age_seconds for one in load.intervals if any(one.new)), now))
    overlaps = overlap.is_needed(view)
    if overlaps and overlap.has_taken_requests(load.intervals, now - since):
        # If their share is too small for a result, the new tasks get the same time again, alone.
        waited, needed = min(waited, found.seconds_since_outage), 2 * RESPONSES_SECONDS
    check = _judge(view, load, found, now, has_waited=waited >= needed)
    if found.old_is_worse and any(is_serving(task, view.nodes) for task in new):
        return check._replace(
            why_no_rollback="it is not rolled back, because the old tasks fail more requests"
        )
    is_early = check.waits_for == FOR_RESPONSES and waited < RESPONSES_SECONDS
    return check._replace(
        keeps_old_tasks=overlaps and (is_early or check.waits_for in BOUNDED_WAITS)
    )


def _outcomes(view: ServiceView, load: Load, limit: float, since: float, now: float) -> Outcomes:
    """The new tasks have run ``since`` then."""
    is_final, failure = now - since >= RESPONSES_SECONDS, view.route_failure
    found = outcomes_of(load.intervals, limit, is_final=is_final)
    if failure is not None and failure.since < since:
        stored = Responses(failure.requests, failure.failed, failure.requests)
        found = after_stored_outage(load.intervals, found, stored, is_final=is_final)
    if found.counts != NO_REQUESTS:
        return found
    if load.covered_seconds is None or load.down_routers:
        return found._replace(counts="no router has reported a request to the new tasks")
    if load.misses_hangs:
        return found._replace(counts="no request to the new tasks has finished")
    return found


def _judge(
    view: ServiceView, load: Load, found: Outcomes, now: float, *, has_waited: bool
) -> ErrorRateCheck:
    service = view.service
    if found.fails:
        verb = "rose by more than" if found.has_baseline else "is above"
        cause = f"because the error rate {verb} {100 * found.limit:g}%: {found.counts}"
        return ErrorRateCheck(failure=cause, exceeds_limit=True)
    lost = _awaited_routers(view, load, found, now, has_waited=has_waited)
    if unknown := _why_unknown(load, found) or FOR_DOWN_ROUTER * bool(lost):
        since = service.rollout.unknown_since or now
        missing = _joined(_silent_nodes(view, load), _down_nodes(view, lost))
        if now < deadline_after(since, view):
            return ErrorRateCheck(
                waits_for=unknown,
                # A new leader has no reports at first, and each arrival would cause a write.
                missing_routers=missing if now - since >= RESPONSES_SECONDS else "",
                blocks_updates=not awaits_promotion(service),
            )
        cause = f"because its error rate is unknown: {BOUNDED_WAITS[unknown]}; {found.counts}"
        return ErrorRateCheck(failure=_joined(cause, missing))
    if found.passes and not load.misses_hangs:
        return ErrorRateCheck(why_not_judged=_joined(_why_excused(found), _why_unverified(found)))
    return _without_result(view, load, found, has_waited=has_waited)


def _awaited_routers(
    view: ServiceView, load: Load, found: Outcomes, now: float, *, has_waited: bool
) -> list[str]:
    """The down routers that keep a service without any answer from continuing as a quiet one.

    Their use is measured from the start of the rollout, or the wait would end in a success.
    """
    service, rollout = view.service, view.service.rollout
    continues_idle = not awaits_promotion(service) or (
        rollout.promote_after_seconds is not None and PROMOTE_IDLE.value_in(service.spec.labels)
    )
    if found.new.answered or not continues_idle or not (has_waited or rollout.unknown_since):
        return []
    return recently_used(load, view.nodes, rollout.started_at, now)


def _silent_nodes(view: ServiceView, load: Load) -> str:
    names = sorted(node_name(view.nodes[one]) for one in load.silent_routers)
    return f"no report from {named('node', names)}" if names else ""


def _down_nodes(view: ServiceView, node_ids: Iterable[str]) -> str:
    names = ", ".join(sorted(node_name(view.nodes[one]) for one in node_ids))
    return names and f"requests through routers that are down are not counted: {names}"


def _joined(*reasons: str) -> str:
    return "; ".join(filter(None, reasons))


def _why_excused(found: Outcomes) -> str:
    """The release may be a partial repair, so it is not failed."""
    if not found.depends_on_last_old:
        return ""
    lost = found.new.errors + found.new.abandoned
    return (
        f"{lost} of {max(found.new.begun, found.new.ended)} requests to the new tasks failed or were abandoned. "
        "That is within the limit only because the old tasks were failing too when they stopped"
    )


def _why_unverified(found: Outcomes) -> str:
    """Every successful gRPC call is among these, so waiting for others would block each release of such a service."""
    if not found.depends_on_unverified:
        return ""
    return (
        f"{found.new.unverified} of {found.new.total} responses had their gRPC status in trailers, "
        "which routers cannot read: check the service's logs for failed calls"
    )


def _without_result(
    view: ServiceView, load: Load, found: Outcomes, *, has_waited: bool
) -> ErrorRateCheck:
    """The requests are too few, or a router does not count all of them."""
    service = view.service
    must_pass = current_revision(service).must_pass and not (found.passes or found.is_repair)
    may_continue = has_waited and not must_pass
    if awaits_promotion(service):
        may_be_idle = PROMOTE_IDLE.value_in(service.spec.labels) and found.is_within_limit
        needs_none = service.rollout.promote_after_seconds is None or (may_continue and may_be_idle)
        reason = FOR_UPGRADE if found.passes else FOR_RESPONSES
        return ErrorRateCheck(waits_for="" if needs_none else reason)
    if not has_waited:
        return ErrorRateCheck(waits_for=FOR_RESPONSES, blocks_updates=True)
    if must_pass:
        return ErrorRateCheck(failure=_FAILED_BEFORE)
    why = _joined(_why_no_result(load, found), _down_nodes(view, load.down_routers))
    return ErrorRateCheck(why_not_judged=why)


def _why_no_result(load: Load, found: Outcomes) -> str:
    """The counts would present gRPC calls with an unknown status as successes."""
    counts = _why_unverified(found) or found.counts
    if load.misses_hangs:
        return f"{FOR_UPGRADE}: {counts}"
    few = f"too few requests for a limit of {100 * found.limit:g}%: {counts}"
    return few if any(found.new) else counts


def _why_unknown(load: Load, found: Outcomes) -> str:
    """One of ``BOUNDED_WAITS``, or "". After an outage, the new tasks get their time for responses again."""
    if load.covered_seconds is None:
        return FOR_REPORTS
    if found.is_in_outage or (found.seconds_since_outage < RESPONSES_SECONDS and not found.passes):
        return FOR_RECOVERY
    if not found.lacks_answers:
        return ""
    return (
        FOR_SUCCESSES if found.new.errors > found.new.abandoned + found.new.waiting else FOR_ANSWERS
    )


def _lacks_baseline(view: ServiceView, load: Load, now: float) -> bool:
    """A release that has failed before may now be the repair, which only fresh requests can show."""
    waited, intervals = now - view.service.rollout.started_at, load.intervals
    if current_revision(view.service).must_pass:
        intervals = [one for one in intervals if one.age_seconds <= waited]
    else:
        waited = max(waited, load.covered_seconds or 0.0)
    return (
        waited < BASELINE_SECONDS
        and sum(one.old.total for one in intervals) < BASELINE_RESPONSES
        and any(map(keeps_running, view.tasks))
    )
