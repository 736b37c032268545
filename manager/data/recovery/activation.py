"""Has the node of a standby install it as the volumes of a recovery."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.features import PROTECTION, is_enabled, supports
from common.model.recovery import RecoveredGroup, SourceKind
from common.model.standby import Activation, Standby
from manager.data.recovery.replaced import replaced_data
from manager.data.recovery.retirement import detach, start_deletion
from manager.store.changes import Change, Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.claims import name_of_node
from manager.volumes.deletion import written_until
from manager.volumes.histories import activated, history_id

ACTIVATION_SECONDS_MAX: Final = 600.0
"""It renames directories, but may have to apply the last sync first."""


def activate(state: State, group: RecoveredGroup, now: float) -> Decision | str:
    """The next step for a group without writers; or, once the activation has ended, its error or ""."""
    standby = state.standbys[group.standby_id]
    activation, report = standby.activation, standby.target
    names = [one.name for one in group.volumes if one.source is SourceKind.STANDBY]
    if activation is None or activation.id != group.activation_id:
        replaced = {
            name: replaced_data(state, name, standby.target_id, standby, now) for name in names
        }
        activation = Activation(id=group.activation_id, started_at=now, replaced=replaced)
        return Decision(
            changes=(Update(object=replace(standby, activation=activation, sync_id="")),)
        )
    host = name_of_node(state, standby.target_id)
    if report.ended_id == activation.id:
        if report.error:
            return f"{host}: {report.error}"
        if all(is_installed(state, standby, name) for name in names):
            return ""
    if now < activation.started_at + ACTIVATION_SECONDS_MAX:
        return Decision(look_again_at=activation.started_at + ACTIVATION_SECONDS_MAX)
    return f"node {host} has not installed the standby"


def with_final_data(state: State, group: RecoveredGroup) -> RecoveredGroup:
    """A pair syncs until it is revoked, so the activated data may be newer than the plan says."""
    volumes = (
        replace(volume, data_at=state.standbys[group.standby_id].data_at)
        if volume.source is SourceKind.STANDBY
        else volume
        for volume in group.volumes
    )
    return replace(group, volumes=tuple(volumes))


def superseded_standbys(state: State, node_id: str, group: RecoveredGroup) -> Iterator[Change]:
    """Deletes those with older data. Of the one that the group has used, the volumes that it has left out are kept."""
    recovered = {(one.name, one.history_id): one.data_at for one in group.volumes}
    for standby in state.standbys_by_source.of(node_id):
        moments = (recovered.get((one.name, one.history.id)) for one in standby.volumes)
        is_older = all(at is not None and written_until(state, standby) <= at for at in moments)
        if standby.id == group.standby_id:
            yield _after_use(state, standby, group)
        elif is_older:
            yield start_deletion(standby)


def _after_use(state: State, standby: Standby, group: RecoveredGroup) -> Change:
    """It stays the standby of its volumes that are idle, or belong to another group by now."""
    taken = {one.name: one.source is SourceKind.STANDBY for one in group.volumes}
    rest = tuple(one for one in standby.volumes if one.name not in taken)
    is_given_up = not all(taken.get(name, True) for name in standby.names)
    target = state.nodes[standby.target_id]
    can_shrink = is_enabled(state.cluster(), PROTECTION) and supports(target, PROTECTION)
    if is_given_up or not (rest and can_shrink):
        return detach(standby)
    return Update(object=replace(standby, volumes=rest, joining=(), activation=None))


def is_installed(state: State, standby: Standby, name: str) -> bool:
    """Whether the target has reported the volume, after this activation or an earlier one."""
    copy = state.volumes.copy(name, standby.target_id)
    return history_id(copy) == activated(state, standby, name).id
