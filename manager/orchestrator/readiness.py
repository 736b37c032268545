"""Readiness without a healthcheck: in an update, a new task must listen on the ports that the old one served.

1. When a service gets a new revision, the dispatcher sends a port query with each old task (``Task.port_query``).
2. Its agent reports the published ports behind which the task listens (``TaskStatus.listening``).
3. The budget replaces the task once that report is stored, and the successor gets the ports (``Task.awaited_ports``).
4. The successor's agent keeps it STARTING until it listens. If it ends first, the slot's next task inherits the ports.

Ports are queried on demand because a program may begin to listen at any time, and watching for that would cost at rest.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from common.features import RELEASES, supports
from common.model.node import is_down
from common.model.service import Outcome, Service
from common.model.task import Task, TaskState
from common.network.host_ports import tcp_mappings
from common.services.revisions import current_revision
from manager.orchestrator.slots import ServiceView, is_running

REPORT_SECONDS_MAX: Final = 20.0
"""How long an update waits for a report. With the default heartbeat, a silent node is down by then."""


def port_query(task: Task, service: Service) -> int:
    """The version of the rollout attempt, or the number of the release, that needs the task's listening ports, or 0."""
    version = current_revision(service).version
    if task.desired_state > TaskState.RUNNING:
        return 0
    if task.spec_version == version or service.rollout.port_query:
        return service.rollout.port_query
    container = service.spec.task_template.container_spec
    test = container.healthcheck.test if container and container.healthcheck else ()
    if service.job_status is not None or (test and test[0] not in ("", "NONE")):
        return 0
    return version if any(tcp_mappings(task)) else 0


def report_due_at(old: Task, view: ServiceView) -> float:
    """Until when an update waits for the old task's listening ports; 0.0 if no report is expected."""
    query, report, node = port_query(old, view.service), old.status.listening, view.node_of(old)
    if not (query and view.queries_ports and is_running(old)) or (report and report.query == query):
        return 0.0
    if node is None or is_down(node) or not supports(node, RELEASES):
        return 0.0
    asked_at = max(view.service.rollout.started_at, view.leads_since, old.running_at)
    return asked_at + REPORT_SECONDS_MAX


def with_awaited_ports(task: Task, old: Task, past: Sequence[Task], view: ServiceView) -> Task:
    """The new task with the ports that it must listen on, if it follows ``old`` during an update."""
    revision = current_revision(view.service)
    if revision.outcome is Outcome.SUCCEEDED and not view.is_dirty(old):
        return task
    if revision.restores:  # a rollback must not wait for a port that only the later release serves
        restored = (earlier for earlier in reversed(past) if earlier.revision == revision.restores)
        old = next((earlier for earlier in restored if earlier.status.listening), old)
    ports = old.status.listening.ports if old.status.listening else old.awaited_ports
    if ports and view.is_dirty(task):
        # An earlier revision gets the current ports, but does not listen on a changed target port.
        current = set(tcp_mappings(replace(task, ports=view.service.endpoint.ports)))
        ports = tuple(port for port in ports if port in current)
    both = tuple(dict.fromkeys((*ports, *(() if view.is_dirty(task) else task.awaited_ports))))
    return task if both == task.awaited_ports else replace(task, awaited_ports=both)
