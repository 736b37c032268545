"""Which node keeps the standby of a group of volumes."""

from collections.abc import Collection, Container, Iterator
from itertools import takewhile
from typing import Final

from common.features import STANDBY, supports
from common.model.node import Node, is_down, node_name
from common.model.standby import Standby
from common.model.task import may_run
from common.services.constraints import attribute
from manager.data.moves.checks import why_cannot_schedule, why_cannot_take_tasks, why_not_ready
from manager.data.moves.planner import Refusal, refusals_text
from manager.data.recovery.targets import why_cannot_activate
from manager.scheduler.requirements import requirement_from
from manager.services.reachability import nodes_to_avoid
from manager.store.state import State
from manager.volumes.claims import CLAIMS_PER_TASK_MAX, is_left_by_move
from manager.volumes.failovers import essential
from manager.volumes.groups import VolumeGroup
from manager.volumes.host_needs import why_host_unfit

STANDBYS_PER_NODE_MAX: Final = 100
"""As a source and as a target, each. Together they fit into one report."""
FAILURES_MAX: Final = 3
"""After this many failed syncs in a row, another node is tried."""


def why_no_source(state: State, group: VolumeGroup) -> str:
    """Why the volumes can get no new standby on any node; "" if they can."""
    node = state.nodes[group.node_id]
    host = node_name(node)
    if why := outdated_source(state, node.id):
        return why
    if len(group.copies) > CLAIMS_PER_TASK_MAX:
        return f"more than {CLAIMS_PER_TASK_MAX} volumes are used together"
    if len(state.standbys_by_source.of(node.id)) >= STANDBYS_PER_NODE_MAX:
        return f"the volumes of node {host} already have {STANDBYS_PER_NODE_MAX} standbys"
    if any(copy.facts is None for copy in group.copies):
        return f"node {host} has not reported the volume yet"
    return ""


def outdated_source(state: State, node_id: str) -> str:
    """Why the node's release can serve no sync; "" if it can."""
    if supports(node := state.nodes[node_id], STANDBY):
        return ""
    return f"node {node_name(node)} runs a release without standbys: upgrade it"


def why_cannot_take_over(state: State, group: VolumeGroup, node: Node) -> str:
    """Why the node could not run the services from a standby; "" if it could."""
    if is_down(node):
        return why_not_ready(node)
    if not supports(node, STANDBY):
        return "it runs a release without standbys"
    why = why_cannot_schedule(state, essential(group), node)
    return why or why_cannot_activate(state, group, node)


def drawbacks(state: State, group: VolumeGroup, node: Node, unable: Container[str]) -> list[int]:
    """The worst first. A standby on a node that lacks a bind, a device or a port is still better than none."""
    return [why_host_unfit(state, essential(group), node) is not None, node.id in unable]


def is_failing(standby: Standby) -> bool:
    """Whether its syncs fail for a reason that another target may not have."""
    if standby.is_local:  # any other target replaces it anyway
        return False
    if standby.rewind and standby.rewind.is_committed:  # no sync begins until it is applied
        return standby.target.ended_id == standby.rewind.step_id and bool(standby.target.error)
    if standby.failures and standby.target.is_full:
        return True
    # A source that the target cannot reach reports nothing, so its last error may be of a much earlier sync.
    is_recent = standby.source.ended_id in (*standby.failed_ids, standby.sync_id)
    return standby.failures >= FAILURES_MAX and not (standby.source.error and is_recent)


def shared_zones(state: State, group: VolumeGroup, node: Node) -> int:
    """How many levels of the services' spread preferences the node shares with the source."""
    source = state.nodes[group.node_id]

    def is_shared(key: str) -> bool:
        return attribute(node, key) in ("", None, attribute(source, key))

    sites = (requirement_from(one.spec.task_template, ()).site for one in group.services)
    return sum(len(list(takewhile(is_shared, site.spread_over))) for site in sites)


def best_target(state: State, group: VolumeGroup, excluded: Collection[str]) -> Node | None:
    """The node for a new standby."""
    nodes = (node for node in _others(state, group) if node.id not in excluded)
    unable = nodes_to_avoid(state, group.services)
    ranked = sorted(
        nodes, key=lambda node: (drawbacks(state, group, node, unable), _rank(state, group, node))
    )
    return next((node for node in ranked if not _why_unsuitable(state, group, node)), None)


def why_unplaced(state: State, group: VolumeGroup) -> str:
    """Why a group gets no standby; "" if it is about to get one."""
    return why_no_source(state, group) or why_no_target(state, group)


def why_no_target(state: State, group: VolumeGroup) -> str:
    """Why no other node can keep a standby of the group; "" if one can."""
    refusals = []
    for node in _others(state, group):
        if not (why := _why_unsuitable(state, group, node)):
            return ""
        refusals.append(Refusal.of(group, node, why, is_unsuitable=True))
    return f"no other node can keep one ({refusals_text(refusals)})"


def _others(state: State, group: VolumeGroup) -> Iterator[Node]:
    return (node for node in state.nodes.values() if node.id != group.node_id)


def _why_unsuitable(state: State, group: VolumeGroup, node: Node) -> str:
    if len(state.standbys_by_target.of(node.id)) >= STANDBYS_PER_NODE_MAX:
        return f"it already keeps {STANDBYS_PER_NODE_MAX} standbys"
    return why_not_ready(node) or why_cannot_take_over(state, group, node)


def _rank(state: State, group: VolumeGroup, node: Node) -> tuple[bool, int, bool, int, int, str]:
    """Other data under the same name would be set aside by a recovery, and would block a move."""
    copies = filter(None, (state.volumes.copy(name, node.id) for name in group.names))
    return (
        bool(why_cannot_take_tasks(state, group, node)),  # readers or jobs could not follow
        shared_zones(state, group, node),
        not all(map(is_left_by_move, copies)),
        len(state.standbys_by_target.of(node.id)),
        sum(map(may_run, state.tasks_of_node(node.id))),
        node.id,
    )
