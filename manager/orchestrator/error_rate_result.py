"""The result of an error-rate check, and the reasons for its waits. Pure."""

from typing import Final, NamedTuple

from common.labels.table import MAX_ERROR_RATE
from manager.autoscaling.view import RESPONSES_MIN

FOR_BASELINE: Final = "measuring the error rate of the old tasks"
FOR_RESPONSES: Final = f"the new tasks need {RESPONSES_MIN} or more responses within the error rate"
FOR_UPGRADE: Final = "a router runs swarmd 0.3.0, which does not count requests that hang"
FOR_REPORTS: Final = "a router does not report its requests"
FOR_DOWN_ROUTER: Final = (
    "a router that may get this service's requests is down, and the others have none"
)
FOR_RECOVERY: Final = "old and new tasks both fail most requests, so the error rate is unknown"
FOR_ANSWERS: Final = "the new tasks have requests that they have not answered"
FOR_SUCCESSES: Final = "the new tasks fail most of their requests so far"
_OVERRIDE: Final = f"deploy again, or with {MAX_ERROR_RATE.name}=off"
BOUNDED_WAITS: Final = {
    FOR_REPORTS: f"a router does not report (see `swarmctl status`). Repair it and {_OVERRIDE}",
    FOR_DOWN_ROUTER: (
        "a router that may get this service's requests is down. Restore or remove its node, "
        f"or send requests through another router, and {_OVERRIDE}"
    ),
    FOR_RECOVERY: f"old and new tasks both fail most requests. Repair what they depend on and {_OVERRIDE}",
    FOR_SUCCESSES: f"the new tasks fail most of their few requests. Check their logs and {_OVERRIDE}",
    FOR_ANSWERS: f"the new tasks leave requests unanswered. Check their logs and {_OVERRIDE}",
}
"""The waits that end at the progress deadline, each with the reason for that failure."""
WAITS: Final = (FOR_BASELINE, FOR_RESPONSES, FOR_UPGRADE, *BOUNDED_WAITS)


class ErrorRateCheck(NamedTuple):
    """The default lets the rollout continue."""

    failure: str = ""
    """The cause for the failure action."""
    exceeds_limit: bool = False
    waits_for: str = ""
    """Why it is neither promoted nor completed yet."""
    missing_routers: str = ""
    """Names the nodes that cause this wait."""
    blocks_updates: bool = False
    """No further slot is updated meanwhile."""
    keeps_old_tasks: bool = False
    """They are not stopped yet, although their successors run."""
    why_not_judged: str = ""
    """Why it continues without a result."""
    why_no_rollback: str = ""
    """Set if the old tasks do worse. It applies to a failure of any cause."""
    look_again_at: float | None = None
