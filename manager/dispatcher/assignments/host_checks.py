"""The assignment kind of host checks. Results are stored, because they matter most once their node is lost."""

from collections.abc import Iterable
from dataclasses import replace

from common.features import PAIRS, is_enabled
from common.model.cluster import Cluster
from common.model.host_checks import CheckResult
from common.model.node import Node
from common.model.service import Service
from common.model.stack import Stack
from common.model.task import Task, may_run
from common.protocol.host_messages import (
    CHECKS_MAX,
    PROTOCOL_OF_HOST_CHECKS,
    CheckHost,
    HostResults,
)
from manager.dispatcher.assignments.exchange import AssignmentKind, ReportKind
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.changes import Update
from manager.store.state import State
from manager.store.watch import Changed


def checks_of(state: State, node: Node) -> CheckHost:
    """What the node is to look at."""
    if not (state.protected_stacks.keys() and is_enabled(state.cluster(), PAIRS)):
        return CheckHost()
    from manager.volumes.host_needs import assigned_checks  # noqa: PLC0415 - only with protection

    return assigned_checks(state, node)


class _Assigner:
    _is_used = False

    async def __call__(self, state: State, node_id: str) -> CheckHost | None:
        if (node := state.nodes.get(node_id)) is None:
            return None
        assigned = checks_of(state, node)
        self._is_used |= bool(assigned.checks or node.check_results)
        return assigned if self._is_used else None


def _affected_nodes(state: State, changed: Changed) -> Iterable[str]:
    old, new = changed.old, changed.new
    if isinstance(item := new or old, Stack):
        before, after = (
            isinstance(stack, Stack) and bool(stack.protection) for stack in (old, new)
        )
        return state.nodes if before != after else ()
    if not state.protected_stacks.keys() or _outline(old) == _outline(new):
        return ()
    from manager.volumes import host_needs  # noqa: PLC0415 - only with protection

    match item:
        case Node():
            return (item.id,)
        case Task() if item.node_id and host_needs.has_needs(item):
            return state.nodes if host_needs.has_slot_paths(item.spec) else (item.node_id,)
        case Service():
            services = (service for service in (old, new) if isinstance(service, Service))
            protections = (host_needs.stack_protection(state, service) for service in services)
            return state.nodes if any(protections) else ()
        case _:
            return state.nodes if isinstance(item, Cluster) else ()


def _outline(item: object) -> object:
    """What the checks depend on."""
    match item:
        case Task():
            return may_run(item)
        case Service():
            return item.spec_version, item.protection, item.endpoint.ports
        case Node():
            return item.spec, item.description
        case _:
            return item.features if isinstance(item, Cluster) else None


def result_updates(_state: State, node_id: str, report: HostResults) -> list[StatusUpdate]:
    """Stores the results of the assigned checks, if they have changed."""

    def change(state: State) -> Update | None:
        if (node := state.nodes.get(node_id)) is None:
            return None
        assigned, results = checks_of(state, node), {}
        for key in (check.key for check in assigned.checks):
            before = node.check_results.get(key)
            found = report.results.get(key, before)
            if found in (CheckResult.FILES, CheckResult.USED_FILES):
                is_used = key in assigned.mounted or before is CheckResult.USED_FILES
                found = CheckResult.USED_FILES if is_used else CheckResult.FILES
            if found:
                results[key] = found
        if results == node.check_results:
            return None
        return Update(object=replace(node, check_results=results))

    return [StatusUpdate(key=node_id, change=change)]


HOST_CHECKS = AssignmentKind(
    protocol=PROTOCOL_OF_HOST_CHECKS,
    affected_nodes=_affected_nodes,
    assigner=_Assigner,
    reports=(
        ReportKind(
            message=HostResults,
            entries=lambda report: len(report.results),
            entries_max=CHECKS_MAX,
            updates=result_updates,
        ),
    ),
)
