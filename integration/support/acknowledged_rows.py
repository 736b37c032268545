"""Judges what the clients of one database have seen, across restarts and failovers. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise


@dataclass(frozen=True, kw_only=True)
class Row:
    """An insert, which was committed between these two times."""

    id: int
    sent_at: float
    acknowledged_at: float


@dataclass(frozen=True, kw_only=True)
class Session:
    """One connection: the rows that it found, and those that it then inserted."""

    node: str
    opened_at: float
    found: frozenset[int]
    inserted: list[Row] = field(default_factory=list)


@dataclass(frozen=True, kw_only=True)
class Failover:
    """What the managers have reported."""

    target: str
    data_at: float
    loss_seconds: float


def check_sessions(sessions: Sequence[Session], failovers: Sequence[Failover]) -> list[int]:
    """Returns how many rows each failover has lost. Both arguments are in the order of time."""
    reports, losses = list(failovers), []
    kept: list[Row] = []
    given_up: set[int] = set()
    for previous, session in pairwise(sessions):
        kept += previous.inserted
        node, found = session.node, session.found
        assert not kept or kept[-1].sent_at < session.opened_at, (
            f"{previous.node} accepted {kept[-1]} after {node} had started at {session.opened_at}"
        )
        assert not found & given_up, f"{node} has rows of a history that has ended"
        count = sum(row.id in found for row in kept)
        kept, lost = kept[:count], kept[count:]
        gaps = [row.id for row in kept if row.id not in found]
        assert not gaps, f"{node} lacks the rows {gaps}, but has later ones"
        if lost or node != previous.node:
            _check_loss(lost, _take_reports(reports, node, lost))
            given_up.update(row.id for row in lost)
            losses.append(len(lost))
    return losses


def _take_reports(reports: list[Failover], node: str, lost: Sequence[Row]) -> Failover:
    """Removes the failovers that led to the node; returns the first. No client may have connected in between."""
    targets = [report.target for report in reports]
    assert node in targets, f"no failover to {node} was reported; it lacks {len(lost)} rows"
    first = reports[0]
    del reports[: targets.index(node) + 1]
    return first


def _check_loss(lost: Sequence[Row], report: Failover) -> None:
    if lost:
        assert lost[0].acknowledged_at >= report.data_at, f"{lost[0]} is older than {report}"
        end = report.data_at + report.loss_seconds
        assert lost[-1].sent_at <= end, f"{lost[-1]} is newer than the loss of {report}"
