"""Problems of backups."""

from collections.abc import Iterator, Sequence
from typing import Final

from common.features import BACKUPS, supports
from common.model.backup import Backup, BackupConfig, BackupOutcome
from common.model.engine_json import rfc3339, shown_time
from common.model.node import Node, NodeState, Role
from common.restic.node_support import restic_advice, why_no_restic
from manager.cluster.reasons import swarmctl
from manager.data.backups.records import failures_of, newest_first
from manager.data.backups.schedule import next_run
from manager.status.problems.problem import ObjectType, Problem, Severity, node_problem
from manager.store.state import State

OVERDUE_SECONDS: Final = 3600.0
"""After its scheduled time, a backup may take this long, plus twice as long as the last one took."""
REASONS_MAX: Final = 10


def backup_problems(state: State, config: BackupConfig, now: float) -> Iterator[Problem]:
    """The problems of the backups themselves; each lasts until a later backup or check succeeds."""
    backups = newest_first(state)
    last = next((one for one in backups if one.outcome is not BackupOutcome.RUNNING), None)
    good = next((one for one in backups if one.outcome is BackupOutcome.COMPLETE), None)
    since = (
        f"the last complete backup started {_time(good.started_at)}"
        if good
        else "there is no complete backup"
    )
    if last is not None and last is not good:
        state_text = f"backup {last.id[:12]} " + ("is partial" if last.is_restorable else "failed")
        yield _problem(
            f"backup-{last.outcome}",
            state_text,
            [*failures_of(last)[:REASONS_MAX], since],
            swarmctl("backup inspect", last.id[:12]),
        )
    if last is not None and last.retention_error:
        yield _problem(
            "backup-retention",
            "old backups were not removed",
            [last.retention_error],
            swarmctl("backup status"),
        )
    if config.check_error:
        again = "run `swarmctl backup check` again after the repair"
        yield _problem(
            "backup-damaged",
            "the repository is damaged",
            [config.check_error, again],
            swarmctl("backup check"),
            Severity.CRITICAL,
        )
    if config.is_paused:
        resume = "if the original swarm is gone, resume them with `swarmctl backup configure`"
        yield _problem(
            "backup-paused",
            "backups are paused after a restore",
            [resume],
            swarmctl("backup status"),
        )
    elif (due := _missed_instant(config, good, now)) is not None:
        yield _problem(
            "backup-overdue", f"backup overdue since {_time(due)}", [since], swarmctl("backup now")
        )


def restic_problems(state: State, node: Node) -> Iterator[Problem]:
    """A manager, or a node with volumes, that cannot take part in backups."""
    is_needed = node.spec.role is Role.MANAGER or state.volumes.on_node(node.id)
    is_known = node.status.state is NodeState.READY and supports(node, BACKUPS)
    config = state.backup.config()
    location = config.spec.repository if config else ""
    if is_needed and is_known and (why := why_no_restic(node, location)):
        facts = node.description.restic
        summary = "restic is unsuitable" if facts and facts.version else "restic is missing"
        reason = f"{why}, and backups need it: {restic_advice(node, location)}"
        yield node_problem(node, "no-restic", summary, reason, command=swarmctl("backup status"))


def _missed_instant(config: BackupConfig, good: Backup | None, now: float) -> float | None:
    last = max(config.configured_at, good.started_at if good else 0.0)
    due = next_run(config.spec, last, config.calendar_offset_seconds)
    usual = good.ended_at - good.started_at if good else 0.0
    return due if due and now > due + OVERDUE_SECONDS + 2 * usual else None


def _time(moment: float) -> str:
    return rfc3339(int(shown_time(moment))).replace(".000000000", "")


def _problem(
    kind: str,
    state: str,
    reasons: Sequence[str],
    command: str,
    severity: Severity = Severity.WARNING,
) -> Problem:
    return Problem(
        type=ObjectType.SWARM,
        id="backups",
        name="backups",
        kind=kind,
        state=state,
        severity=severity,
        command=command,
        reasons=tuple(reasons),
    )
