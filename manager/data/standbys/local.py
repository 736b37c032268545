"""Which volumes get a local standby. It is on their own node, and only keeps restore points."""

from common.features import REWINDS, supports
from common.model.protection import Protection
from manager.data.standbys.targets import why_no_target
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.volumes.groups import VolumeGroup
from manager.volumes.protected_services import protection_of
from manager.volumes.standbys import complete_standby, standbys_of


def allows_local(protection: Protection | None) -> bool:
    """Whether the protection asks for restore points, and promises no failover."""
    return bool(
        protection and protection.points_seconds and protection.failover_after_seconds is None
    )


def is_single_host(state: State) -> bool:
    """Whether the swarm has one node. Nodes that are down count."""
    return len(unfiltered(state).nodes) <= 1


def may_be_local(state: State, group: VolumeGroup) -> bool:
    """Whether a local standby is enough while no other node can keep one.

    It begins on a single host, and continues until another node has the data. So a node that joins and is unsuitable
    takes no restore points away.
    """
    stacks = {service.protection.stack for service in group.services if service.protection}
    if not any(allows_local(protection_of(state, stack)) for stack in stacks):
        return False
    if is_single_host(state):
        return all(supports(node, REWINDS) for node in state.nodes.values())
    return any(
        standby.is_local and not complete_standby(state, copy)
        for copy in group.copies
        for standby in standbys_of(state, copy)
    )


def stays_local(state: State, group: VolumeGroup) -> bool:
    """Whether a local standby is enough, and no other node is about to replace it."""
    return may_be_local(state, group) and bool(why_no_target(state, group))
