"""Readers block nothing: they stop while the copy on their node is replaced, and its files are set aside."""

from common.features import PROTECTION, is_enabled, supports
from common.model.task import Task
from common.model.volume import VolumeCopy
from common.services.service_volumes import volumes_of_task
from manager.store.state import State
from manager.volumes.claims import has_options, is_missing, live_users
from manager.volumes.needs import NeedKind, needs_of


def stops_readers(state: State, node_id: str) -> bool:
    """Whether the node can take part in a move while readers use its copy. It also lets them read a stale one."""
    node = state.nodes.get(node_id)
    return is_enabled(state.cluster(), PROTECTION) and bool(node and supports(node, PROTECTION))


def only_reads(task: Task, name: str) -> bool:
    """Whether the task has no writable mount of the volume."""
    return not any(one.writes and one.name == name for one in volumes_of_task(task))


def unpinned_services(state: State, copy: VolumeCopy, *, writes: bool) -> list[str]:
    """The writers, or the readers, that use whichever copy their node has, as global services do."""
    return [
        need.service.spec.name
        for need in needs_of(state, copy.name, copy.node_id)
        if need.kind is NeedKind.SERVICE and not need.follows and need.mount.writes == writes
    ]


def belongs_to_readers(state: State, copy: VolumeCopy) -> bool:
    """Whether readers use this current copy, and nothing else does or would after a rollback."""
    if copy.stale or copy.move_id or has_options(copy) or is_missing(copy):
        return False
    needs = needs_of(state, copy.name, copy.node_id)
    if any(need.mount.writes and not need.follows for need in needs):
        return False
    if copy.users:
        return sum(not one.volume.writes for one in live_users(state, copy)) == len(copy.users)
    return bool(unpinned_services(state, copy, writes=False))
