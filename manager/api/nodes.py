"""``/nodes``: list, inspect, update, remove."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from aiohttp import web

from common.access.audit import audit_detail
from common.engine_api.http import (
    filters,
    flag,
    integer,
    json_list_response,
    json_response,
    parse_body,
)
from common.errors import InvalidInputError, StaleVersionError
from common.features import reported_features
from common.labels.validation import check_node_labels
from common.model.cluster import Cluster
from common.model.engine_json import parse
from common.model.node import (
    Availability,
    ManagerStatus,
    Node,
    NodeSpec,
    NodeState,
    Role,
    node_name,
)
from common.model.task import Task, may_run
from common.services.disconnect import STOP_AFTER_LABEL, is_leased
from common.specs.raw import body_object, member
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.filters import NODE_FILTERS, check_node_filters, shows_node
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import can_lose, manager_of
from manager.api.render.objects import render_node
from manager.api.version_check import check_in_sequence, out_of_sequence, update_in_sequence
from manager.cluster.features import manager_refusal
from manager.cluster.node_ca import removed_nodes as ca_removal
from manager.data.moves.drains import drain_warnings, with_ended_drain, with_spec
from manager.orchestrator.node_loss import orphaned
from manager.store.changes import Change, Update
from manager.store.state import State
from manager.store.store import MAX_CHANGES_PER_ENTRY
from manager.volumes.empty_starts import empty_starts
from manager.volumes.warnings import abandonment_warnings

REMOVE_ATTEMPTS_MAX: Final = 10
"""Retries of a removal after conflicting writes."""
TASKS_WITH_NODE_MAX: Final = MAX_CHANGES_PER_ENTRY - 8
"""Tasks that are orphaned in the entry that removes their node; further ones in entries before it."""
NODE_REMOVED: Final = "the node was removed"


class Nodes:
    """The handlers of ``/nodes``."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock

    async def list(self, request: web.Request) -> web.StreamResponse:
        """``GET /nodes``."""
        state, wanted = state_of(self._node, request), filters(request, *NODE_FILTERS)
        check_node_filters(wanted)
        shown = [node for node in state.nodes.values() if shows_node(wanted, node)]
        managers = manager_of(self._node).managers()
        return await json_list_response(
            request, shown, lambda node: render_node(node, managers.get(node.id))
        )

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /nodes/{id}``."""
        manager = manager_of(self._node)
        node = manager.store.state.find_node(request.match_info["id"])
        return json_response(render_node(node, manager.managers().get(node.id)))

    async def empty_starts(self, request: web.Request) -> web.Response:
        """``GET /swarmd/nodes/{id}/empty-starts``. Not a flag of the removal, which older managers would ignore."""
        state = manager_of(self._node).store.state
        found = empty_starts(state, state.find_node(request.match_info["id"]).id)
        volumes = [{"Name": name, "Services": services} for name, services in found.items()]
        return json_response({"Volumes": volumes})

    async def update(self, request: web.Request) -> web.Response:
        """``POST /nodes/{id}/update``."""
        manager = manager_of(self._node)
        store = ClientStore(self._node, request)
        version = integer(request, "version")
        spec = await parse_body(request, parse_node_spec)
        abandons = flag(request, "abandon-volumes")
        warnings: Sequence[str] = ()
        of_promotion: Sequence[str] = ()
        before = store.state.find_node(request.match_info["id"])
        if spec.role is Role.MANAGER and before.spec.role is Role.WORKER:
            from manager.cluster.traffic.inbound import check_promotion  # noqa: PLC0415 - rarely needed

            of_promotion = await check_promotion(store.state, before.id, self._clock)

        def decide() -> list[Change]:
            nonlocal warnings
            node = store.state.find_node(request.match_info["id"])
            if spec.role is not node.spec.role:
                _check_role(store.state, node, spec.role, manager.managers())
            check_in_sequence(node, version)
            audit_detail(request, _audit_detail(node.spec, spec))
            changed = with_spec(node, spec, self._clock.now(), abandons=abandons)
            changed = with_ended_drain(store.state, node, changed)
            warnings = drain_warnings(store.state, node, changed, self._clock.now())
            return _changes(store.state, node, changed)

        await update_in_sequence(store, decide)
        return _response([*of_promotion, *warnings])

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /nodes/{id}``."""
        manager = manager_of(self._node)
        name = request.match_info["id"]

        def find(state: State) -> Node:
            node = state.find_node(name)
            if node.spec.role is Role.MANAGER and node.id in manager.managers():
                raise InvalidInputError(
                    f"node {node.id} is a cluster manager and is a member of the raft cluster. "
                    "It must be demoted to worker before removal"
                )
            return node

        force = flag(request, "force")
        state, now = manager.store.state, self._clock.now()
        warnings = abandonment_warnings(state, find(state), now, removes=True)
        await remove_node(
            ClientStore(self._node, request), find, state.time.to_calendar(now), force=force
        )
        return _response(warnings)


def _audit_detail(old: NodeSpec, new: NodeSpec) -> str:
    """Tells a drain, a promotion and a demotion apart from a change of labels."""
    fields = {"role": (old.role, new.role), "availability": (old.availability, new.availability)}
    return " ".join(f"{key}={after}" for key, (before, after) in fields.items() if before != after)


def _response(warnings: Sequence[str]) -> web.Response:
    """Docker's empty response, unless there are warnings."""
    return json_response({"Warnings": warnings}) if warnings else web.Response()


def _changes(state: State, node: Node, changed: Node) -> list[Change]:
    """A demotion also names the version of the cluster, so that of two concurrent ones only one succeeds."""
    cluster = state.cluster()
    if node.spec.role is Role.MANAGER and changed.spec.role is Role.WORKER and cluster is not None:
        return [Update(object=replace(changed, was_manager=True)), Update(object=cluster)]
    return [Update(object=changed)]


def _check_role(
    state: State, node: Node, wanted: Role, managers: Mapping[str, ManagerStatus]
) -> None:
    """Whether a node may get that role. What follows from it is the leader's and the node's own work.

    One that was promoted and has not joined the other managers yet may always be a worker again.
    """
    if wanted is Role.MANAGER:
        name = node.description.hostname or node.id
        if reason := manager_refusal(state.cluster(), name, reported_features(node)):
            raise InvalidInputError(reason)
        return
    if sum(one.spec.role is Role.MANAGER for one in state.nodes.values()) <= 1:
        raise InvalidInputError("attempting to demote the last manager of the swarm")
    if node.id in managers and not can_lose(managers, node.id):
        raise InvalidInputError(
            "can't remove member from the raft: this would result in a loss of quorum"
        )


async def remove_node(
    store: ClientStore, find: Callable[[State], Node], now: float, *, force: bool
) -> None:
    """Removes the node that ``find`` returns, and orphans its tasks in the same entry: they are replaced at once.

    Raises:
        InvalidInputError: it is not down, or may still run what must not run twice; ``force`` does it all the same.
        StaleVersionError: something becomes of it all the time.
    """
    for attempt in range(1, REMOVE_ATTEMPTS_MAX + 1):
        node = find(store.state)
        tasks = store.state.tasks_of_node(node.id)
        if not force:
            check_may_go(node, tasks)
        entries = removal(store.state.cluster(), node, tasks, now)
        try:
            for entry in entries:
                await store.propose(entry)
        except StaleVersionError:
            if attempt == REMOVE_ATTEMPTS_MAX:
                raise out_of_sequence() from None
        else:
            return


def removal(
    cluster: Cluster | None, node: Node, tasks: Iterable[Task], now: float
) -> list[list[Change]]:
    """The entries that remove a node; its certificate is refused from then on. Pure."""
    changes: list[Change] = [orphaned(task, now, NODE_REMOVED) for task in tasks if may_run(task)]
    last = max(0, len(changes) - TASKS_WITH_NODE_MAX)
    before = [
        changes[start : min(start + TASKS_WITH_NODE_MAX, last)]
        for start in range(0, last, TASKS_WITH_NODE_MAX)
    ]
    gone = ca_removal.removal(cluster, node.id, now, basis=node.version, name=node_name(node))
    return [*before, [*changes[last:], *gone]]


def check_may_go(node: Node, tasks: Iterable[Task]) -> None:
    """Refuses to remove a node that is up, or that may still run a task with a lease.

    Raises:
        InvalidInputError: in Docker's words where Docker refuses it.
    """
    if node.status.state is NodeState.READY:
        raise InvalidInputError(f"node {node.id} is not down and can't be removed")
    leased = sorted({task.service_name for task in tasks if is_leased(task) and may_run(task)})
    if leased:
        raise InvalidInputError(
            f"node {node.id} may still run tasks of {', '.join(leased)}, which have {STOP_AFTER_LABEL}",
            hint="wait until they are orphaned, or make sure that the node is off and use --force",
        )


def parse_node_spec(raw: Any) -> NodeSpec:  # noqa: ANN401
    """Parses a node spec. Role and availability are required: an omitted field must not change anything.

    Raises:
        InvalidInputError: in Docker's words.
    """
    body = body_object(raw)
    for key, allowed in (("Role", Role), ("Availability", Availability)):
        given = member(body, key)
        if given not in list(allowed):
            raise InvalidInputError(f'invalid {key}: "{given or ""}"')
    spec = parse(NodeSpec, body, "NodeSpec")
    check_node_labels(spec.labels)
    return spec
