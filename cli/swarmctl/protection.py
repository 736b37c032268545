"""The requests about the protection of stacks, and their text."""

from collections.abc import Mapping
from typing import Any, Final

from cli.swarmctl.client import ApiError, Client, is_unknown_endpoint, on_unknown_endpoint
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import FAILOVER_SECONDS, Failover
from common.engine_client.http1 import quoted
from common.text.wording import and_more, named

OFF: Final = "off"
FAILOVER_AFTER: Final = "failover-after"
RESTORE_POINTS: Final = "restore-points"
FIELDS: Final = {FAILOVER_AFTER: "FailoverAfter", RESTORE_POINTS: "RestorePoints"}
"""The field of the response for each parameter that release 0.4.0 lacks."""
OLDER_MANAGER: Final = (
    "this manager runs a release that cannot protect stacks: upgrade the managers"
)
OFF_SECONDS: Final = 5.0
"""Long enough for an election. ``--off`` is tried during an outage, when the user needs the error at once."""
Json = dict[str, Any]


def protected_stacks(client: Client) -> dict[str, Json]:
    """The settings of each, and its ``Survival`` unless the manager runs release 0.4.0."""
    try:
        return {row["Stack"]: row for row in client.get("/swarmd/protections", survival="1")}
    except ApiError as error:
        if is_unknown_endpoint(error):
            return {}
        raise


def request_protection(
    client: Client, failover: Failover, stack: str, max_loss: str, **flags: str
) -> Json:
    """Sets or ends the protection, and returns the plan. ``max_loss`` is a duration, ``OFF``, or ""."""
    path, query = f"/swarmd/stacks/{quoted(stack)}/protect", {"max-loss": max_loss, **flags}
    seconds = OFF_SECONDS if max_loss == OFF and "deploy" not in flags else FAILOVER_SECONDS
    with on_unknown_endpoint(OLDER_MANAGER):
        answer: Json = failover.call(lambda: client.post(path, **query), seconds)
    check_understood(query, answer)
    return answer


def check_understood(query: Mapping[str, str], plan: Json) -> None:
    """Fails if a manager of release 0.4.0 has ignored a parameter."""
    for name, field in FIELDS.items():
        if query.get(name) and field not in plan:
            raise failure(f"this manager runs a release without --{name}: upgrade the managers")


def plan_lines(plan: Json) -> list[str]:
    """What a protection means, the moves that it needs, and what it deletes."""
    moves = (
        f"Move:      {named('volume', one['Volumes'])} from {one['From']} to {one['To']}, "
        f"which restarts {and_more(one['Services'])}"
        for one in plan.get("Moves", ())
    )
    lines = [*plan.get("Notes", ()), *moves]
    if plan.get("DeletesRestorePoints"):
        kept = plan["RestorePoints"]
        older = "" if kept in ("", OFF) else f" older than {kept}"
        lines.append(f"Delete:    all restore points{older}")
    return lines
