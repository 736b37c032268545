"""Whether a protected task needs its lease, and which standby renews it. Pure."""

import math
from collections.abc import Collection

from common.features import PAIRS, is_enabled, supports
from common.model.node import Availability, Node, Role, is_shutting_down
from common.model.pair import Grantor
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import Task
from common.services.disconnect import STOP_AFTER_LABEL
from common.services.service_volumes import volumes_of_task
from common.services.standby_labels import accepted_loss_of
from manager.cluster.quorum import can_be_lost
from manager.store.state import State
from manager.volumes.claims import is_node_lost


def follows_pairs(state: State, task: Task, node: Node) -> bool:
    """Whether the rules of this module apply. A lease from a label keeps its meaning."""
    is_upgraded = is_enabled(state.cluster(), PAIRS) and supports(node, PAIRS)
    return is_upgraded and STOP_AFTER_LABEL not in task.service_labels


def standbys_of_stack(state: State, service: Service) -> Collection[Standby]:
    """Not only those of the service: a volume that no standby has yet fails over with the others."""
    stack = service.protection.stack if service.protection else ""
    members = state.services_by_protection.of(stack) if stack else ()
    names = {copy.name for member in members for copy in state.volumes.of_service(member.spec.name)}
    names.update(copy.name for copy in (state.copies_by_stack.of(stack) if stack else ()))
    return {
        item.id: item
        for name in sorted(names)
        for item in state.standbys_by_volume.of(name)
        if not item.is_local
    }.values()


def needed_until(
    state: State, service: Service, node: Node, standbys: Collection[Standby]
) -> float:
    """Until when a failover from the node could happen. Without one, a lease would only cause outages."""
    if not can_be_lost(state, node) or will_be_locked(state, node):
        return 0.0
    loss = accepted_loss_of(service) or 0.0
    return max(
        (
            item.data_at + loss if is_node_lost(state, item.target_id) else math.inf
            for item in standbys
            if item.source_id == node.id
            and not _takes_quorum_away(state, state.nodes.get(item.target_id))
        ),
        default=0.0,
    )


def _takes_quorum_away(state: State, target: Node | None) -> bool:
    """Whether it takes no tasks now, and its reboot would leave the source without a leader as well."""
    if target is None or can_be_lost(state, target):
        return False
    return target.spec.availability is not Availability.ACTIVE or is_shutting_down(target)


def will_be_locked(state: State, node: Node) -> bool:
    """It can neither renew a lease nor hand over until someone unlocks it, so a failover would lose its writes."""
    cluster = state.cluster()
    has_autolock = cluster is not None and cluster.spec.encryption_config.auto_lock_managers
    is_restarting = node.description.is_exiting and not is_shutting_down(node)
    return has_autolock and node.spec.role is Role.MANAGER and is_restarting


def grantor_for(state: State, task: Task, standbys: Collection[Standby]) -> Grantor | None:
    """The standby that a failover would most likely take. Any choice is safe: the fence waits for the chosen one."""
    written = {volume.name for volume in volumes_of_task(task) if volume.writes}

    def rank(standby: Standby) -> tuple[bool, bool, bool, float, str]:
        has_volume = any(volume.name in written for volume in (*standby.volumes, *standby.joining))
        is_up = not is_node_lost(state, standby.target_id)
        return is_up, has_volume, standby.is_complete, standby.created_at, standby.id

    own = (item for item in standbys if item.source_id == task.node_id and not item.activation)
    best = max(own, key=rank, default=None)
    return Grantor(standby_id=best.id, pair_id=best.pair.terms.id) if best and best.pair else None
