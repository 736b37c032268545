"""Which standbys may still renew the lease of a task. Pure; see ``docs/contributors/pairs.md``."""

from collections.abc import Callable, Collection

from common.features import PAIRS, supports
from common.model.standby import Standby
from common.model.task import Task, may_run
from common.services.disconnect import granting_standbys
from common.text.wording import named
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node
from manager.volumes.locks import running_writers


def open_grants(state: State, task: Task) -> list[str]:
    """The ids of the standbys on whose grants the task may run. One without a record never says that they ended."""
    found = ((key, state.standbys.get(key)) for key in granting_standbys(task))
    return [key for key, item in found if not (item and item.pair and item.pair.is_fenced)]


def unreachable_grantors(state: State, task: Task) -> list[str]:
    """Those of ``open_grants`` that cannot be revoked now."""

    def is_reachable(key: str) -> bool:
        standby = state.standbys.get(key)
        if standby is None or standby.pair is None or is_node_lost(state, standby.target_id):
            return False
        has_moved = standby.source_id not in ("", task.node_id)
        return not has_moved and supports(state.nodes[standby.target_id], PAIRS)

    return [key for key in open_grants(state, task) if not is_reachable(key)]


def may_be_renewed(state: State, task: Task) -> bool:
    """For a task on a node that is down: whether a standby may keep it running."""
    keys = open_grants(state, task)
    if keys and keys == unreachable_grantors(state, task):
        return not is_confirmed_off(state, task.node_id)
    return bool(keys)


def is_confirmed_off(state: State, node_id: str) -> bool:
    """Whether the user has confirmed that the node is off, for a recovery in progress."""
    own = (item for item in state.recoveries.values() if item.node_id == node_id)
    return any(group.is_open and group.is_source_off for item in own for group in item.groups)


def why_may_still_serve(state: State, node_id: str, names: Collection[str]) -> str:
    """Why only the user can tell that a node that is down no longer writes to these volumes; "" if leases do."""
    risk = write_risk(state, node_id, names, lambda task: unreachable_grantors(state, task))
    cause = "its standby cannot be reached either, and may be renewing its lease"
    return f"{risk}, because {cause}" if risk else ""


def write_risk(
    state: State, node_id: str, names: Collection[str], is_unfenced: Callable[[Task], object]
) -> str:
    """Names the unfenced writers of these volumes on a lost node; "" if there are none."""
    writers = running_writers(state, node_id, names) if is_node_lost(state, node_id) else ()
    if not (services := sorted({task.service_name for task in writers if is_unfenced(task)})):
        return ""
    return f"node {name_of_node(state, node_id)} may still run {named('service', services)} and accept writes"


def is_awaited_grantor(state: State, standby: Standby) -> bool:
    """Whether its record has to stay: without that, the lease of a task on a lost node never expires."""
    tasks = state.tasks_of_node(standby.source_id) if is_node_lost(state, standby.source_id) else ()
    if standby.is_deleting:  # it no longer names its source
        tasks = state.tasks.values()
    return any(may_run(task) and standby.id in granting_standbys(task) for task in tasks)


def is_handed_over(state: State, task: Task) -> bool:
    """Whether its node has told a standby that the task has ended."""
    standbys = filter(None, map(state.standbys.get, granting_standbys(task)))
    return any(item.pair and task.id in item.pair.handed_over for item in standbys)
