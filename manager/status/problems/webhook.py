"""The problems of a webhook or a heartbeat URL that cannot be called."""

from collections.abc import Iterator
from typing import Final

from common.model.webhook import Webhook
from manager.cluster.reasons import swarmctl
from manager.status.problems.problem import ObjectType, Problem, Severity

WEBHOOK_FAILING: Final = "webhook-failing"


def webhook_problems(webhook: Webhook) -> Iterator[Problem]:
    """A notification that is being retried or was dropped, and a heartbeat that fails."""
    if webhook.error:
        yield Problem(
            type=ObjectType.SWARM,
            id=webhook.id,
            name="webhook",
            kind=WEBHOOK_FAILING,
            state="not delivered",
            severity=Severity.WARNING,
            command=swarmctl("webhook test"),
            reasons=(webhook.error,),
        )
    if webhook.heartbeat_error:
        yield Problem(
            type=ObjectType.SWARM,
            id=webhook.id,
            name="heartbeat",
            kind="heartbeat-failing",
            state="not delivered",
            severity=Severity.WARNING,
            command=swarmctl("webhook test"),
            reasons=(webhook.heartbeat_error,),
        )
