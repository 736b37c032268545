"""A ``Survival`` in words and as JSON, so that every command and the dashboard say the same."""

import math
from collections.abc import Sequence
from typing import Any, Final

from common.text.spans import exact_span, lost_writes
from manager.cluster.reasons import Reason
from manager.status.problems.drill.survival import Survival, Survives
from manager.store.state import State

REASONS_MAX: Final = 10
REASONS_PER_SENTENCE_MAX: Final = 3


def render_survival(view: State, found: Survival) -> dict[str, Any]:
    """For a client with this view of the state."""
    answer: dict[str, Any] = {
        "Stack": found.stack,
        "Result": found.result.value,
        "Text": sentence(view, found),
        "Reasons": texts(view, found.reasons),
        "Notes": texts(view, found.notes),
    }
    times = {"LossSeconds": found.loss_seconds}
    if found.failover_after_seconds is not None:
        times["PauseLossSeconds"] = found.pause_loss_seconds
        times["CutOffLossSeconds"] = found.cut_off_loss_seconds
        times["Seconds"] = found.seconds
    return answer | {key: math.ceil(value) for key, value in times.items() if found.has_times}


def texts(view: State, reasons: Sequence[Reason], limit: int = REASONS_MAX) -> list[str]:
    """The first reasons, and the number of the others."""
    more = [f"and {len(reasons) - limit} more"] if reasons[limit:] else []
    return [*(reason.text(view) for reason in reasons[:limit]), *more]


def sentence(view: State, found: Survival) -> str:
    """What follows the name of the stack."""
    why = "; ".join(texts(view, found.reasons, REASONS_PER_SENTENCE_MAX))
    match found.result:
        case Survives.NO:
            return f"would not survive the loss of a host now: {why}"
        case Survives.UNKNOWN:
            return f"may or may not survive the loss of a host: {why}"
        case Survives.PARTLY:
            return f"would survive the loss of a host only in part: {why}. The rest {_cost(found)}"
        case Survives.YES | Survives.MANUAL:
            return f"would survive the loss of a host: it {_cost(found)}"


def _cost(found: Survival) -> str:
    lost = lost_writes(found.loss_seconds, found.pause_loss_seconds)
    if (wait := found.failover_after_seconds) is None:
        return f"waits for the host, or for `swarmctl node recover`, which loses {lost} if the host has died"
    if not found.seconds:
        return "keeps running"
    waited = f" (--failover-after {exact_span(wait)})" if wait else ""
    return f"is back after about {exact_span(found.seconds)}{waited}, and loses {lost}"
