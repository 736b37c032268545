"""What may have made a route fail: a service that it needs, a failover or drain, or a deploy. Pure."""

import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from common.metrics.series import INTERVAL_SECONDS
from common.model.history import Origin
from common.model.node import Availability, is_down_or_disconnected
from common.model.routes import RouteFailure
from common.model.service import Outcome, Service
from common.model.stack import Release
from common.model.task import ReplaceReason, TaskState, is_serving, keeps_running, may_run
from common.model.volume import MoveCause
from common.services.depends_on import known_dependencies
from common.services.revisions import current_revision, last_good_revision, revisions_of
from common.services.scaling import wants_no_tasks
from common.text.spans import span
from common.text.wording import and_more
from manager.cluster.reasons import swarmctl
from manager.routes.claims import stack_of
from manager.services.stacks.history import history_of, is_restorable, numbered
from manager.status.problems.outages import (
    NOTICE_SECONDS,
    RESUME_SECONDS,
    Outage,
    stack_copies,
    stack_services,
)
from manager.store.state import State

SUSPECT_SECONDS: Final = 24 * 3600.0
"""A rollback is suggested for the last deploy if it came at most this long before the failure."""
EARLIER_SUSPECT_SECONDS: Final = 300.0
"""The same for a deploy that another has followed."""
ONSET_SECONDS: Final = 2.0
"""By how much ``RouteFailure.since`` may be early under steady traffic. On a quiet site, it is a whole sample."""
CRASHES_MIN, CRASH_SECONDS = 2, 120.0
"""A service in a restart loop has a running task now and then."""


class _Suspect(NamedTuple):
    """The last deploy before a failure, and the way back to what ran before it."""

    name: str
    at: float
    is_last: bool
    target: str
    command: str


def missing_services(state: State, service: Service, now: float) -> str:
    """Names the services of its stack and its dependencies that are out; "" if none is."""
    needed = (state.service_named(one.service) for one in known_dependencies(service.spec.labels))
    others = {one.id: one for one in (*stack_services(state, service), *needed) if one}
    found = sorted(
        f"service {one.spec.name} {text}"
        for one in others.values()
        if one.id != service.id and (text := _outage(state, one, now))
    )
    return f"possible cause: {and_more(found)}" if found else ""


def _outage(state: State, service: Service, now: float) -> str:
    if service.job_status is not None or wants_no_tasks(service):
        return ""
    tasks, nodes = state.tasks_of_service(service.id), state.nodes
    is_up = any(is_serving(one, nodes) for one in tasks)
    for task in filter(keeps_running if is_up else may_run, tasks):
        if (node := nodes.get(task.node_id)) and is_down_or_disconnected(node):
            return "has a task on a node that is down"
    history = state.failure_histories.get(service.id)
    failures = history.failures if history else ()
    if sum(now - one.at <= CRASH_SECONDS for one in failures) >= CRASHES_MIN:
        return "keeps failing"
    newest = max(tasks, key=lambda one: one.created_at, default=None)
    has_completed = newest is not None and newest.status.state is TaskState.COMPLETE
    return "" if is_up or has_completed else "has no running task"


def relocation(state: State, service: Service, failure: RouteFailure) -> str:
    """Names the failover, move or drain in its stack during which all the requests have failed; "" without one."""
    for start, end, text in _relocations(state, service):
        outage = Outage(start - NOTICE_SECONDS, end + RESUME_SECONDS)
        if outage.covers(failure.since) and outage.covers(failure.last_failed_at):
            return f"possible cause: {text}"
    return ""


def _relocations(state: State, service: Service) -> Iterator[tuple[float, float, str]]:
    for copy in stack_copies(state, service):
        if (history := copy.history) and history.origin is Origin.COPY:
            text = f"the failover or recovery of volume {copy.name}"
            yield history.branched_at, history.began_at, text
        for move in state.volumes.moves_of(copy.name):
            # A move for a constraint is the effect of a deploy.
            if move.stopped_at and move.cause is not MoveCause.CONSTRAINT:
                yield move.stopped_at, move.ended_at or math.inf, f"the move of volume {copy.name}"
    for member in stack_services(state, service):
        text = f"a drain has moved service {member.spec.name}"
        for task in state.tasks_of_service(member.id) if member.job_status is None else ():
            node = state.nodes.get(task.node_id)
            if task.replacement and task.replacement.reason is ReplaceReason.DRAIN:
                yield task.created_at, max(task.created_at, task.running_at), text
            elif (
                node
                and node.spec.availability is Availability.DRAIN
                and task.status.state is TaskState.SHUTDOWN
            ):
                yield task.status.applied_at, task.status.applied_at, text


def last_deploy(
    state: State, service: Service, since: float, now: float, *, may_be_cause: bool
) -> str:
    """That of its stack, which may have changed a database; unless the service was updated by itself since."""
    revision, history = current_revision(service), history_of(state, stack_of(service.spec))
    if history and _includes(history[-1], service):
        release = history[-1]
        name, at = f"release {release.number} of stack {release.stack}", release.created_at
        suspect = _suspect_release(state, history, since + ONSET_SECONDS)
    else:
        name, at = f"revision {revision.number}", revision.created_at
        suspect = _suspect_revision(service, since + ONSET_SECONDS)
    text = f"last deployed: {name}, {span(now - at).lower()} ago"
    if at > since + INTERVAL_SECONDS:
        text += ", when it was already failing"
    elif at > since + ONSET_SECONDS:
        text += ", when it may already have been failing"
    if suspect is None or not may_be_cause:
        return text
    if since - suspect.at > (SUSPECT_SECONDS if suspect.is_last else EARLIER_SUSPECT_SECONDS):
        return text
    cause = "that" if suspect.is_last else suspect.name
    return f"{text}; if {cause} is the cause, try {suspect.target}: `{suspect.command}`"


def _includes(release: Release, service: Service) -> bool:
    revision = current_revision(service)
    return (
        revision.created_at <= release.created_at
        or release.outcome is Outcome.PENDING
        or any(
            one.service_id == service.id and one.revision == revision.number
            for one in release.members
        )
    )


def _suspect_release(state: State, history: list[Release], onset: float) -> _Suspect | None:
    changes = [one for one in history if not one.is_unchanged]
    suspect = next((one for one in reversed(changes) if one.created_at <= onset), None)
    if suspect is None or suspect.is_rollback or not suspect.previous:
        return None
    last, to = history[-1], suspect.previous
    if changes[-1].is_rollback and changes[-1].previous == to:
        return None
    command = swarmctl("stack rollback", last.stack)
    if last.previous != to:
        target = numbered(history, to)
        if target is None or not is_restorable(state, target):
            return None
        command += f" --to {to}"
    name = f"release {suspect.number}"
    return _Suspect(name, suspect.created_at, suspect is last, f"release {to}", command)


def _suspect_revision(service: Service, onset: float) -> _Suspect | None:
    revisions = revisions_of(service)
    before = tuple(one for one in revisions if one.created_at <= onset)
    target = last_good_revision(replace(service, revisions=before)) if before else None
    if target is None or before[-1].restores or revisions[-1].restores == target.number:
        return None
    command = swarmctl("service rollback", service.spec.name)
    if last_good_revision(service) != target:
        command += f" --to {target.number}"
    return _Suspect(
        f"revision {before[-1].number}",
        before[-1].created_at,
        len(before) == len(revisions),
        f"revision {target.number}",
        command,
    )
