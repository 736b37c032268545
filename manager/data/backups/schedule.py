"""Starts backups: on request, and by the schedule. Pure."""

from dataclasses import replace
from typing import Final

from common.error_codes import ErrorCode
from common.errors import ConflictError
from common.model.backup import Backup, BackupConfig, BackupSpec
from common.services.schedule import next_cron_instant
from manager.data.restores.queries import awaits_swarm_restore
from manager.orchestrator.runs import CLOCK_CORRECTION_SECONDS
from manager.store.changes import Change, Create, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State

_NAMES: Final = ("--schedule", "--timezone")


def next_run(spec: BackupSpec, after: float, offset: float = 0.0) -> float:
    """The next instant of the schedule, with the calendar ahead by ``offset``; 0.0 without one.

    Raises:
        ValueError: the expression or the time zone is invalid.
    """
    if not spec.schedule:
        return 0.0
    return next_cron_instant(spec.schedule, spec.timezone, after + offset, _NAMES) - offset


def require_config(state: State) -> BackupConfig:
    """The settings.

    Raises:
        ConflictError: there are none.
    """
    config = state.backup.config()
    if config is None:
        raise ConflictError("backups are not configured", hint="run `swarmctl backup configure`")
    return config


def still_running(active: Backup, hint: str | None = None) -> ConflictError:
    """The refusal of a request that has to wait for a backup."""
    message = f"backup {active.id} is still running"
    return ConflictError(message, hint=hint, code=ErrorCode.BACKUP_RUNNING)


def start_conflict(state: State) -> ConflictError | None:
    """Why no backup can start now; None if one can."""
    if (active := state.backup.active()) is not None:
        return still_running(active)
    if awaits_swarm_restore(state):
        return ConflictError("the restore of this swarm is not complete")
    return None


def start(
    config: BackupConfig, backup_id: str, now: float, *, is_scheduled: bool = False
) -> tuple[Change, ...]:
    """Starts a backup. It updates the settings, so that of two concurrent ones only one starts."""
    backup = Backup(
        id=backup_id,
        repository=config.spec.repository,
        started_at=now,
        phase_at=now,
        is_scheduled=is_scheduled,
    )
    return Create(object=backup), Update(object=config)


def start_when_due(state: State, now: float, new_id: NewId) -> Decision:
    """Instants that passed without a leader, or during another backup, result in one backup."""
    config = state.backup.config()
    if config is None or config.is_paused or not config.next_run_at:
        return Decision()
    offset = state.time.offset_seconds
    if step := offset - config.calendar_offset_seconds:
        due = next_run(config.spec, now, offset)
        if (
            step <= CLOCK_CORRECTION_SECONDS
        ):  # after a leap, an extra backup could displace an old one
            due = min(due, config.next_run_at - step)
        config = replace(config, next_run_at=max(due, now), calendar_offset_seconds=offset)
        return Decision(changes=(Update(object=config),))
    if now < config.next_run_at:
        return Decision(look_again_at=config.next_run_at)
    if start_conflict(state):
        return Decision(look_again_at=now + 60)
    config = replace(config, next_run_at=next_run(config.spec, now, offset))
    return Decision(changes=start(config, new_id(), now, is_scheduled=True))
