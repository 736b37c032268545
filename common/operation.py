"""The status of an operation, such as a rollout or a drain: computed by a manager, displayed by its clients."""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, NamedTuple

BYTES: Final = "bytes"
DRILL: Final = "drill"
"""The parameter that adds a drill to a protection, and the name of the row with its result."""
REFRESH_SHARE: Final = 0.05
REFRESH_SECONDS_MAX: Final = 0.5
Json = dict[str, Any]


class OperationState(StrEnum):
    """The values are part of the API."""

    RUNNING = "running"
    """Also stands for a state of a later release."""
    PAUSED = "paused"
    """It continues only after a user has acted, for example by promoting canaries."""
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    SUPERSEDED = "superseded"
    """Another client has replaced, cancelled or removed it."""


class Row(NamedTuple):
    """The progress of one part of an operation: a service, a slot, a volume."""

    name: str
    text: str
    """Logged whenever it changes, so it contains no byte counts or durations."""
    state: OperationState = OperationState.RUNNING
    done: int = 0
    total: int = 0
    """0 if the row has no progress bar."""
    unit: str = ""
    """``BYTES``, or "" for a count."""
    error: str = ""
    parent: str = ""
    """The name of the row that this one details. Details are shown on a terminal, elsewhere only with an error."""
    log_tasks: tuple[str, ...] = ()
    """Tasks whose logs may explain why it has not succeeded, the most relevant first."""


class Status(NamedTuple):
    """One operation at one moment."""

    kind: str
    id: str
    state: OperationState
    reason: str = ""
    """Why it has failed, is paused or was superseded; after a success, what is left to say."""
    waits_for: tuple[str, ...] = ()
    """Each completes "waiting for …"."""
    rows: tuple[Row, ...] = ()
    warnings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    """Events and explanations, which a client prints once each."""
    look_again_at: float | None = None
    """When the status may change without a change in the store. Not in the JSON."""
    pending: Mapping[str, Sequence[str]] = {}
    """The services that a release has not written or removed, each with some of those that it waits for."""

    @property
    def has_ended(self) -> bool:
        """Whether it has its final state."""
        return self.state not in (OperationState.RUNNING, OperationState.PAUSED)


def refresh_seconds(waited_seconds: float) -> float:
    """The shortest interval between two statuses for a client that has waited so long.

    Each status looks at all tasks of a rollout, which change all the time. A short operation is still reported at once.
    """
    return min(max(0.0, waited_seconds) * REFRESH_SHARE, REFRESH_SECONDS_MAX)


def to_json(status: Status) -> Json:
    """The body of ``GET /swarmd/operations/{kind}/{id}``."""
    return {
        "Kind": status.kind,
        "ID": status.id,
        "State": status.state.value,
        "Reason": status.reason,
        "WaitsFor": list(status.waits_for),
        "Rows": [
            {
                "Name": row.name,
                "Text": row.text,
                "State": row.state.value,
                "Done": row.done,
                "Total": row.total,
                "Unit": row.unit,
                "Error": row.error,
                "Parent": row.parent,
                "LogTasks": list(row.log_tasks),
            }
            for row in status.rows
        ],
        "Warnings": list(status.warnings),
        "Notes": list(status.notes),
        **({"Pending": dict(status.pending)} if status.pending else {}),
    }


def from_json(body: Mapping[str, Any]) -> Status:
    """The inverse of ``to_json``. It ignores the fields of later releases."""
    rows = (
        Row(
            row["Name"],
            row["Text"],
            _state(row["State"]),
            row["Done"],
            row["Total"],
            row["Unit"],
            row["Error"],
            row["Parent"],
            tuple(row["LogTasks"]),
        )
        for row in body["Rows"]
    )
    return Status(
        body["Kind"],
        body["ID"],
        _state(body["State"]),
        body["Reason"],
        tuple(body["WaitsFor"]),
        tuple(rows),
        tuple(body["Warnings"]),
        tuple(body["Notes"]),
        pending=body.get("Pending", {}),
    )


def _state(text: str) -> OperationState:
    return next((one for one in OperationState if one == text), OperationState.RUNNING)
