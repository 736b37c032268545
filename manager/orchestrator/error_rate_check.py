"""What the responses of a service mean for its rollout: it fails, waits for more of them, or continues.

A rollout waits twice: for a baseline before its first task, and for the responses of its first new tasks before the
others. So it cannot end before its result, and old and new tasks are compared at the same time.
"""

from typing import Final, NamedTuple

from common.labels.table import MAX_ERROR_RATE, PROMOTE_IDLE
from common.model.task import keeps_running
from common.protocol.load_messages import REPORT_SECONDS
from common.services.revisions import awaits_promotion, current_revision
from manager.autoscaling.view import Load, Responses
from manager.orchestrator.error_rate import BASELINE_RESPONSES, RESPONSES_MIN, Comparison, compare
from manager.orchestrator.slot_rollouts import deadline_after
from manager.orchestrator.slots import ServiceView

BASELINE_SECONDS: Final = 10.0
RESPONSES_SECONDS: Final = 30.0
"""How long the two waits last for a service with few requests."""
FOR_BASELINE: Final = "measuring the error rate of the old tasks"
FOR_RESPONSES: Final = f"the new tasks need {RESPONSES_MIN} or more responses within the error rate"
_NO_REPORTS: Final = "because its error rate is unknown: a router does not report"
_FAILED_BEFORE: Final = (
    "because this release has exceeded the error rate before, and got too few requests to pass now: "
    f"deploy it while it gets requests, or with {MAX_ERROR_RATE.name}=off"
)


class ErrorRateCheck(NamedTuple):
    """The default lets the rollout continue."""

    failure: str = ""
    """The cause for the failure action."""
    exceeds_limit: bool = False
    waits_for: str = ""
    """Why it is neither promoted nor completed yet."""
    blocks_updates: bool = False
    """No further slot is updated meanwhile."""
    why_not_judged: str = ""
    """Why it continues without a result."""
    look_again_at: float | None = None


def check_error_rate(view: ServiceView, now: float) -> ErrorRateCheck:
    """No change in the store announces responses, so a rollout that they judge is polled."""
    if view.load is None:
        return ErrorRateCheck()
    return _weigh(view, view.load, now)._replace(look_again_at=now + REPORT_SECONDS)


def _weigh(view: ServiceView, load: Load, now: float) -> ErrorRateCheck:
    service = view.service
    limit, revision = MAX_ERROR_RATE.value_in(service.spec.labels), current_revision(service)
    new = [task for task in view.tasks if task.revision == revision.number]
    starts = [task.running_at for task in new if task.running_at]
    if not starts:
        waits = not new and _lacks_baseline(view, load, now)
        return ErrorRateCheck(waits_for=FOR_BASELINE if waits else "", blocks_updates=waits)
    since = max(min(starts), service.rollout.started_at)
    has_waited = min(now - since, load.covered_seconds or 0.0) >= RESPONSES_SECONDS
    may_continue = has_waited and not revision.must_pass
    found = compare(load.intervals, is_final=now - since >= RESPONSES_SECONDS)
    if found.fails(limit):
        return ErrorRateCheck(failure=_cause(found, limit), exceeds_limit=True)
    if found.passes(limit):
        return ErrorRateCheck()
    if awaits_promotion(service):
        may_be_idle = PROMOTE_IDLE.value_in(service.spec.labels) and found.excess <= limit
        needs_none = service.rollout.promote_after_seconds is None or (may_continue and may_be_idle)
        return ErrorRateCheck(waits_for="" if needs_none else FOR_RESPONSES)
    deadline = deadline_after(max(starts) + RESPONSES_SECONDS, view)
    lacks_reports = load.covered_seconds is None and now >= deadline
    if lacks_reports or (has_waited and revision.must_pass):
        return ErrorRateCheck(failure=_NO_REPORTS if lacks_reports else _FAILED_BEFORE)
    waiting = ErrorRateCheck(waits_for=FOR_RESPONSES, blocks_updates=True)
    return ErrorRateCheck(why_not_judged=_why_not_judged(found, limit)) if may_continue else waiting


def _lacks_baseline(view: ServiceView, load: Load, now: float) -> bool:
    waited = max(now - view.service.rollout.started_at, load.covered_seconds or 0.0)
    return (
        waited < BASELINE_SECONDS
        and sum(one.old.total for one in load.intervals) < BASELINE_RESPONSES
        and any(map(keeps_running, view.tasks))
    )


def _cause(found: Comparison, limit: float) -> str:
    return f"because the error rate rose by more than {100 * limit:g}%: {_both_counts(found)}"


def _why_not_judged(found: Comparison, limit: float) -> str:
    if not found.new.total:
        return "the new tasks got no requests"
    return f"too few requests for a limit of {100 * limit:g}%: {_both_counts(found)}"


def _both_counts(found: Comparison) -> str:
    old = (
        f"the old ones {_counts(found.old)}"
        if found.old.total
        else "the old ones had none to compare"
    )
    return f"the new tasks failed {_counts(found.new)}, {old}"


def _counts(responses: Responses) -> str:
    return f"{responses.errors} of {responses.total} requests ({responses.errors / responses.total:.1%})"
