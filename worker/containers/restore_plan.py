"""Decides what to do with a container's record when swarmd starts. Pure."""

from dataclasses import dataclass, replace

from worker.containers.record import Container, ContainerState
from worker.containers.restart_policy import starts_with_the_daemon
from worker.network.attachment import Attachment
from worker.runtime.bundle import Exit

UNKNOWN_EXIT_CODE = 255
"""Exit code of a container whose exit was not observed, as in Docker."""
ENDED_WITH_HOST = "the host was shut down while the container was running"


@dataclass(frozen=True, slots=True, kw_only=True)
class Adopt:
    """The container runs: watch it."""

    container: Container


@dataclass(frozen=True, slots=True, kw_only=True)
class AskForExit:
    """The container may have exited meanwhile: ask the runtime for its exit code, then see ``after_downtime``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rewrite:
    """The container does not run, and its record must be corrected."""

    container: Container


@dataclass(frozen=True, slots=True, kw_only=True)
class Keep:
    """The record is correct."""


def recovery_of(
    container: Container, *, is_running: bool, now: float
) -> Adopt | AskForExit | Rewrite | Keep:
    """Compares a record with whether the container's first process runs.

    A start is recorded before it is tried: ``created`` with a start time is one whose outcome was not recorded.
    """
    if is_running:
        is_frozen = container.state is ContainerState.PAUSED
        state = ContainerState.PAUSED if is_frozen else ContainerState.RUNNING
        return Adopt(container=replace(container, state=state))
    was_started = container.state is ContainerState.CREATED and container.started_at > 0
    if was_started or container.has_process:
        return AskForExit()
    is_left_alone = container.state is ContainerState.RESTARTING and container.is_stopped_by_user
    if container.state is not ContainerState.EXITED and not is_left_alone:
        return Keep()
    if starts_with_the_daemon(container):
        return Rewrite(container=started_by_daemon(container, now=now))
    ended = replace(container, state=ContainerState.EXITED, restart_at=0.0)
    return Rewrite(container=ended) if is_left_alone else Keep()


def started_by_daemon(container: Container, *, now: float) -> Container:
    """The record of a container that starts together with swarmd."""
    return replace(
        container,
        state=ContainerState.RESTARTING,
        restart_at=now,
        restart_count=0,
        restart_delay_seconds=0.0,
        is_stopped_by_user=False,
    )


def after_exit(container: Container, ended: Exit) -> Container:
    """The record after an exit."""
    return replace(
        container,
        state=ContainerState.EXITED,
        pid=0,
        exit_code=ended.code,
        oom_killed=ended.oom_killed,
        finished_at=ended.at,
        attachment=Attachment(network=container.config.network),
        attachments=(),
        ports=(),
    )


def after_downtime(container: Container, ended: Exit | None, *, now: float) -> Container:
    """The record of a container that does not run any more; ``ended`` is None if the runtime has no exit record."""
    if ended is not None:
        return after_exit(container, ended)
    if container.state is ContainerState.CREATED:
        never = replace(
            container,
            started_at=0.0,
            attachment=Attachment(network=container.config.network),
            attachments=(),
            ports=(),
        )
        if container.restart_count == 0:
            return never
        return replace(never, state=ContainerState.RESTARTING, restart_at=now)  # it goes on trying
    lost = Exit(id=container.id, code=UNKNOWN_EXIT_CODE, oom_killed=False, at=now)
    return replace(after_exit(container, lost), error=ENDED_WITH_HOST, ended_with_host=True)
