"""Gives tasks the lease that a failover needs, and changes that of protected tasks while they run. Pure.

A swarmd that is about to exit announces that, and the leases that would expire during its restart are extended until it
is back. ``common.services.disconnect`` explains when the managers rely on a change.
"""

import math
from collections.abc import Iterator
from dataclasses import replace

from common.features import PROTECTION, supports
from common.model.copy import changed
from common.model.node import Node, is_down, is_down_or_disconnected, is_shutting_down
from common.model.pair import Grantor
from common.model.service import Service
from common.model.task import Task, TaskLease, TaskState, may_run
from common.services.disconnect import (
    EXTENSION_SECONDS,
    STOP_AFTER_LABEL,
    certain_lease,
    granting_standbys,
    grantor_of,
    is_acknowledged,
    is_leased,
    stop_after_seconds,
)
from common.services.service_volumes import volumes_of_service
from common.services.standby_labels import accepted_loss_of, lease_of
from manager.cluster.quorum import has_quorum_without, managers_in
from manager.orchestrator import grantors
from manager.store.changes import Change, Create, Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.claims import is_node_ready


def first_lease(service: Service, task: Task) -> TaskLease | None:
    """The lease of a task that no node has received yet."""
    seconds = _wanted_seconds(service, task)
    return TaskLease(seconds=seconds, certain_seconds=seconds) if seconds else None


def with_job_leases(state: State, job: Service, decision: Decision) -> Decision:
    """New tasks without a lease inherit the longest one of the services that fail over with a volume they write to.

    Otherwise a run would prevent the failover, even one that was never reported: a node that is only cut off may have
    started it. They inherit the label. With a ``Task.lease``, agents would shorten their grace period and wait for an
    extension before a restart, and a leader of release 0.4.0 would revoke it.
    """
    names = (volume.name for volume in volumes_of_service(job, 1) if volume.writes)
    others = (other for name in names for other in state.volumes.services_mounting(name))
    seconds = max(filter(None, map(lease_of, filter(accepted_loss_of, others))), default=0.0)

    def leased(change: Change) -> Change:
        task = change.object if isinstance(change, Create) else None
        if not isinstance(task, Task) or is_leased(task):
            return change
        labels = {**task.service_labels, STOP_AFTER_LABEL: f"{seconds:g}s"}
        return Create(object=replace(task, service_labels=labels))

    return replace(decision, changes=tuple(map(leased, decision.changes))) if seconds else decision


def _wanted_seconds(service: Service, task: Task) -> float:
    if service.protection is None or not service.protection.lease_seconds:
        return 0.0
    own = stop_after_seconds(task.service_labels)
    if own and own > service.protection.max_loss_seconds / 2:
        # If the service no longer has that label, nothing has checked that it leaves time for a failover.
        return min(own, lease_of(service) or own)
    return own or service.protection.lease_seconds


def decide(state: State, service: Service, now: float) -> Decision:
    """Brings the leases of the service's tasks in line with its protection, and with restarts of swarmd."""
    tasks = state.tasks_of_service(service.id)
    if service.protection is None and not any(task.lease for task in tasks):
        return Decision()
    is_leaderless = _will_lose_quorum(state)
    standbys = grantors.standbys_of_stack(state, service)
    updates, due = [], math.inf
    for task in tasks:
        if task.status.state < TaskState.ASSIGNED:
            lease = first_lease(service, task)
        elif may_run(task) and (node := state.nodes.get(task.node_id)) and not is_down(node):
            extend = _needs_extension(node, is_leaderless=is_leaderless)
            seconds, grantor = _wanted_seconds(service, task), None
            if seconds and grantors.follows_pairs(state, task, node):
                if not is_node_ready(state, node.id):
                    continue  # It may be dead, and a new leader may not know of the latest syncs.
                until = grantors.needed_until(state, service, node, standbys)
                grantor = grantors.grantor_for(state, task, standbys)
                if now >= until or (extend and is_leaderless and _cannot_renew(state, grantor)):
                    seconds, grantor = 0.0, None
                else:
                    due = min(due, until)
            lease = _next_lease(task, seconds, grantor, extend=extend)
        else:  # A change would not reach the node, and would take away what the managers rely on.
            continue
        if lease != task.lease:
            updates.append(Update(object=changed(task, lease=lease)))
    return Decision(changes=tuple(updates), look_again_at=None if due == math.inf else due)


def _cannot_renew(state: State, grantor: Grantor | None) -> bool:
    """While the quorum restarts. The source could not tell that from a cut, so it would have to pause."""
    if grantor is None:
        return False
    standby = state.standbys[grantor.standby_id]
    if not is_node_ready(state, standby.target_id):
        return True
    target = state.nodes[standby.target_id]
    is_linked = standby.pair is not None and standby.pair.status.is_linked
    return not is_shutting_down(target) and (target.description.is_exiting or not is_linked)


def _next_lease(
    task: Task, seconds: float, grantor: Grantor | None, *, extend: bool
) -> TaskLease | None:
    old, extend = task.lease, extend and bool(seconds)
    seconds += EXTENSION_SECONDS if extend else 0.0
    if seconds == (old.seconds if old else 0.0) and grantor == grantor_of(task):
        return old
    before, after = certain_lease(task), seconds or stop_after_seconds(task.service_labels)
    return TaskLease(
        seconds=seconds,
        number=(old.number if old else 1) + 1,
        certain_seconds=max(before, after) if before and after else 0.0,
        is_extended=extend,
        grantor=grantor,
        former_standbys=tuple(granting_standbys(task)),
    )


def _needs_extension(node: Node, *, is_leaderless: bool, exiting_id: str = "") -> bool:
    """A host that shuts down stops its writers itself."""
    is_exiting = node.description.is_exiting or node.id == exiting_id
    is_able = supports(node, PROTECTION) and not is_shutting_down(node)
    return is_able and (is_exiting or is_leaderless)


def _will_lose_quorum(state: State, exiting_id: str = "") -> bool:
    """Whether there is no leader once the managers that are exiting have done so."""
    managers = managers_in(state)
    exiting = {
        node.id
        for node in managers
        if (node.description.is_exiting or node.id == exiting_id) and not is_down(node)
    }
    return bool(exiting) and not has_quorum_without(
        managers, lambda node: node.id in exiting or is_down_or_disconnected(node)
    )


def awaited_extensions(state: State, exiting_id: str) -> Iterator[Task]:
    """The tasks that a restart of swarmd on this node would endanger, until their nodes have a longer lease."""
    is_leaderless = _will_lose_quorum(state, exiting_id)
    for service in state.services.values():
        for task in state.tasks_of_service(service.id) if service.protection else ():
            node = state.nodes.get(task.node_id)
            if node is None or is_down_or_disconnected(node) or not may_run(task):
                continue
            if task.lease is None:
                continue
            is_done = (task.lease.is_extended or not task.lease.seconds) and is_acknowledged(task)
            is_needed = _needs_extension(node, is_leaderless=is_leaderless, exiting_id=exiting_id)
            if is_needed and not is_done:
                yield task
