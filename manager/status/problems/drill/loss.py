"""The loss of a node at the worst moment, and what precedes it."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from common.model.node import ManagerStatus, Role, node_name
from common.model.standby import Standby
from common.services.disconnect import stop_after_seconds
from manager.cluster.reasons import Code, Reason
from manager.data.standbys import stops
from manager.data.standbys.failover import wants_failover
from manager.data.standbys.syncs import shortest_interval
from manager.store.changes import Change, Update
from manager.store.state import State
from manager.volumes.claims import is_node_lost
from manager.volumes.groups import VolumeGroup
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.standbys import complete_standby, copied_group, is_available, wanted_interval

Managers = Mapping[str, ManagerStatus]


def is_ready_for_failover(state: State, group: VolumeGroup, now: float) -> bool:
    """A missing standby is a problem of its own, and a move or a last sync in progress is none."""
    standby = complete_standby(state, group.copies[0])
    if standby is None or any(copy.move_id for copy in group.copies):
        return False
    if stops.unsynced_services(stops.noted(state, standby, now)):
        return bool(standby.failures) or not is_available(state, standby)
    return is_available(state, standby) and copied_group(state, standby) is not None


def pair_notes(state: State, standbys: Iterable[Standby]) -> list[Reason]:
    """What keeps these standbys and their sources from renewing leases and handing over."""
    cluster, found = state.cluster(), []
    has_autolock = cluster is not None and cluster.spec.encryption_config.auto_lock_managers
    for standby in standbys:
        ends = standby.source_id, standby.target_id
        group = copied_group(state, standby)
        is_up = not any(is_node_lost(state, key) for key in ends)
        if not (standby.pair and is_up and group and wants_failover(group)):
            continue
        source, target = (state.nodes[key] for key in ends)
        if standby.is_complete and not standby.pair.status.is_linked:
            found += [Reason(Code.NO_DIRECT_LINK, node=node_name(source), target=node_name(target))]
        has_own_lease = any(stop_after_seconds(service.spec.labels) for service in group.services)
        locked = Code.LOCKED_WITH_OWN_LEASE if has_own_lease else Code.LOCKED_SOURCE
        for code, node in ((locked, source), (Code.LOCKED_STANDBY, target)):
            if has_autolock and node.spec.role is Role.MANAGER:
                found.append(Reason(code, node=node_name(node)))
    return list(dict.fromkeys(found))


def worst_age(state: State, standby: Standby, now: float) -> float:
    """How old its data is just before the next sync ends; or now, if it is late. 0.0 if it lacks nothing."""
    if not standby.is_complete or standby.has_last_writes:
        return 0.0
    age, group = now - standby.data_at, copied_group(state, standby)
    if group is None or (interval := wanted_interval(group)) is None:
        return age
    duration = 0.0 if standby.failures else max(standby.ended_at - standby.data_at, 0.0)
    return max(age, max(interval, shortest_interval(state, group), duration) + duration)


def worst_moment(state: State, node_id: str, now: float) -> float:
    """Now, unless standbys of their worst age would then seem older than a rollback of the swarm that they follow."""
    since = rolled_back_at(state)
    later = (one for one in state.standbys_by_source.of(node_id) if one.data_at > since)
    return max((now, *(since + 1 + worst_age(state, one, now) for one in later)))


def worst_case(state: State, node_id: str, now: float, down_at: float) -> Iterator[Change]:
    """The node's standbys have their worst age, and the jobs on its volumes are due before it is marked down."""
    lost_at = worst_moment(state, node_id, now)
    for standby in state.standbys_by_source.of(node_id):
        if age := worst_age(state, standby, now):
            yield Update(object=replace(standby, data_at=lost_at - age))
    copies = state.volumes.on_node(node_id)
    users = {one.id: one for copy in copies for one in state.volumes.services_mounting(copy.name)}
    for service in users.values():
        if (status := service.job_status) is not None and status.next_run_at:
            due = replace(status, next_run_at=min(status.next_run_at, down_at - 1))
            yield Update(object=replace(service, job_status=due))
