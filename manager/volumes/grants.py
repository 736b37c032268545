"""Which standbys may still renew the lease of a task. Pure; see ``docs/contributors/pairs.md``."""

from common.features import PAIRS, supports
from common.model.task import Task
from common.services.disconnect import granting_standbys
from manager.store.state import State
from manager.volumes.claims import is_node_lost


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
        own = (item for item in state.recoveries.values() if item.node_id == task.node_id)
        return not any(
            group.is_open and group.is_source_off for item in own for group in item.groups
        )
    return bool(keys)


def is_handed_over(state: State, task: Task) -> bool:
    """Whether its node has told a standby that the task has ended."""
    standbys = filter(None, map(state.standbys.get, granting_standbys(task)))
    return any(item.pair and task.id in item.pair.handed_over for item in standbys)
