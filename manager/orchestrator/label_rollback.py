"""Applies the column ``rollback`` of the label table: which present labels an earlier spec gets. Pure."""

from dataclasses import replace
from enum import Enum, auto
from typing import Final

from common.labels.rollback import Rollback, WarnsOfRemoval
from common.labels.table import LABELS, Label
from common.labels.validation import service_rows
from common.model.service import ServiceSpec
from manager.orchestrator.label_needs import can_have


class Occasion(Enum):
    """Why an earlier spec is needed."""

    REVISION = auto()
    """A service returns to a revision, automatically or not."""
    UNDO = auto()
    """``service rollback`` undoes a change that created no revision."""
    STACK = auto()
    """A stack returns to a release. This spec is written last, after any return to a revision."""
    AMENDMENT = auto()
    """A change that creates no revision is applied to the earlier revisions."""


_TOGETHER: Final = tuple(row for row in LABELS if row.rollback is Rollback.LIKE_REPLICAS)


def with_kept_labels(earlier: ServiceSpec, present: ServiceSpec, occasion: Occasion) -> ServiceSpec:
    """The earlier spec with those labels of the present one that a rollback keeps, where they can work."""
    for row in LABELS:
        if _is_kept(row, earlier, present, occasion):
            rows = _TOGETHER if row in _TOGETHER else (row,)
            dropped, kept = _labels_of(earlier, rows), _labels_of(present, rows)
            others = {name: text for name, text in earlier.labels.items() if name not in dropped}
            after = replace(earlier, labels=others | kept)
            earlier = after if can_have(after, rows) else earlier
    return earlier


def _is_kept(row: Label, earlier: ServiceSpec, present: ServiceSpec, occasion: Occasion) -> bool:
    match row.rollback:
        case Rollback.RESTORED | WarnsOfRemoval():
            return False
        case Rollback.LIKE_REPLICAS:
            return occasion is Occasion.AMENDMENT
        case Rollback.KEPT_IF_MISSING:
            old, new = row.value_in(earlier.labels), row.value_in(present.labels)
            return occasion is Occasion.REVISION and old is None and new is not None
        case Rollback.KEPT_IF_TRUE:
            return occasion is not Occasion.AMENDMENT and bool(row.value_in(present.labels))


def _labels_of(spec: ServiceSpec, rows: tuple[Label, ...]) -> dict[str, str]:
    """Including those for a single port or route."""
    return {
        name: spec.labels[name] for name, row in service_rows(spec.labels).items() if row in rows
    }
