"""Validates the backup settings, and finds what will keep backups from being complete. Pure."""

from collections.abc import Iterator
from dataclasses import astuple, dataclass, replace

from common.errors import ConflictError, InvalidInputError
from common.model.backup import CONFIG_ID, BackupConfig, BackupSpec, Retention
from common.model.node import Role, node_name
from common.restic.node_support import restic_advice, why_no_restic
from common.restic.storage import GOOGLE_KEY, parse_location
from common.services.schedule import time_zone
from common.text.wording import and_more
from manager.data.backups.coverage import covered_volumes
from manager.data.backups.environment import environment_of
from manager.data.backups.parts import why_cannot_save
from manager.data.backups.retention import KEEP_MAX
from manager.data.backups.schedule import next_run
from manager.store.state import State


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsRequest:
    """The body of ``POST /swarmd/backups/config``. A field that is absent keeps its value."""

    repository: str | None = None
    password_secret: str | None = None
    env_secret: str | None = None
    schedule: str | None = None
    timezone: str | None = None
    keep_last: int | None = None
    keep_daily: int | None = None
    keep_weekly: int | None = None
    keep_monthly: int | None = None


def requested_spec(state: State, request: SettingsRequest, now: float) -> BackupSpec:
    """The present settings with the changes of a request.

    Raises:
        InvalidInputError: they are incomplete or invalid.
        NotFoundError: a secret does not exist.
        ConflictError: a node that takes part in backups cannot use the new storage.
    """
    config = state.backup.config()
    old = config.spec if config else BackupSpec()
    keep = {
        name: value
        for name in ("last", "daily", "weekly", "monthly")
        if (value := getattr(request, f"keep_{name}")) is not None
    }
    spec = BackupSpec(
        repository=old.repository
        if request.repository is None
        else parse_location(request.repository),
        password_secret_id=_secret_id(state, request.password_secret, old.password_secret_id),
        env_secret_id=_secret_id(state, request.env_secret, old.env_secret_id),
        schedule=old.schedule if request.schedule is None else request.schedule.strip(),
        timezone=old.timezone if request.timezone is None else request.timezone,
        retention=replace(old.retention, **keep),
    )
    _validate(spec, now)
    if spec.env_secret_id == old.env_secret_id:
        spec = replace(spec, env_has_comments=old.env_has_comments)
    if (spec.repository, spec.env_secret_id) != (old.repository, old.env_secret_id):
        _check_nodes(state, spec, is_new_repository=spec.repository != old.repository)
    return spec


def configured(
    old: BackupConfig | None, spec: BackupSpec, now: float, offset: float = 0.0
) -> BackupConfig:
    """The stored settings. Repeating them does not reset the schedule, or hide that a backup is overdue."""
    config = old or BackupConfig(id=CONFIG_ID, spec=BackupSpec())
    before = config.spec
    if before.repository != spec.repository:
        config = replace(config, checked_at=0.0, check_error="")
    is_same = (before.repository, before.schedule, before.timezone) == (
        spec.repository,
        spec.schedule,
        spec.timezone,
    )
    if config.is_paused or not is_same:
        due = next_run(spec, now, offset)
        config = replace(config, configured_at=now, next_run_at=due, calendar_offset_seconds=offset)
    return replace(config, spec=spec, is_paused=False)


def warnings(state: State, spec: BackupSpec) -> Iterator[str]:
    """What the user should know about valid settings."""
    yield from _node_warnings(state, spec)
    if spec.repository.startswith("/") and len(state.nodes) > 1:
        yield f"{spec.repository} must be on a filesystem that all nodes share"
    for secret_id in spec.secret_ids:
        if users := sorted(one.spec.name for one in state.services_using_secret(secret_id)):
            yield f"secret {state.secrets[secret_id].spec.name} is readable on the nodes that run {and_more(users)}"
    if not spec.schedule:
        yield "there is no --schedule: only `swarmctl backup now` starts a backup"
    if spec.retention == Retention():
        yield "there is no --keep option: no backup is ever removed"


def _node_warnings(state: State, spec: BackupSpec) -> Iterator[str]:
    with_volumes = {volume.node_id for volume in covered_volumes(state)}
    for node in sorted(state.nodes.values(), key=node_name):
        restic = why_no_restic(node, spec.repository)
        if reason := why_cannot_save(node) or restic:
            if node.id in with_volumes:
                yield f"{reason}; its volumes will be missing from backups"
            elif node.spec.role is Role.MANAGER:
                yield f"{reason}; it cannot run backups as the leader"
            else:
                yield reason
            if reason == restic:
                yield f"on node {node_name(node)}, {restic_advice(node, spec.repository)}"


def _secret_id(state: State, reference: str | None, old: str) -> str:
    if reference is None:
        return old
    return state.find_secret(reference).id if reference else ""


def _check_nodes(state: State, spec: BackupSpec, *, is_new_repository: bool) -> None:
    """A node without a usable restic gets only a warning: no other settings would help it."""
    with_volumes = {volume.node_id for volume in covered_volumes(state)}
    has_key = GOOGLE_KEY in environment_of(state, spec)
    for node in sorted(state.nodes.values(), key=node_name):
        is_needed = node.spec.role is Role.MANAGER or node.id in with_volumes
        if not is_needed or why_cannot_save(node):
            continue
        if is_new_repository and (reason := why_no_restic(node, spec.repository)):
            advice = restic_advice(node, spec.repository)
            raise ConflictError(reason, hint=f"on that node, {advice}")
        if has_key and node.description.restic is None:
            raise ConflictError(
                f"node {node_name(node)} runs a release that cannot take a Google key from a secret",
                hint="upgrade swarmd there",
            )


def _validate(spec: BackupSpec, now: float) -> None:
    if not spec.repository or not spec.password_secret_id:
        raise InvalidInputError("backups need --repository and --password-secret")
    if spec.password_secret_id == spec.env_secret_id:
        raise InvalidInputError(
            "the password and the storage environment must be separate secrets: workers get the environment"
        )
    if not all(0 <= count <= KEEP_MAX for count in astuple(spec.retention)):
        raise InvalidInputError(f"the --keep options take a number from 0 to {KEEP_MAX}")
    try:
        time_zone(spec.timezone, "--timezone")
        next_run(spec, now)
    except ValueError as error:
        raise InvalidInputError(str(error)) from None
