"""Has the node of a standby install it as the volumes of a recovery."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.model.recovery import RecoveredGroup, SourceKind
from common.model.standby import Promotion, Standby
from manager.data.recovery.replaced import replaced_data
from manager.data.recovery.retirement import discard, release, written_until
from manager.store.changes import Change, Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.claims import name_of_node
from manager.volumes.histories import history_id, promoted
from manager.volumes.inventory import Inventory

PROMOTION_SECONDS_MAX: Final = 600.0
"""It renames directories, but may have to apply the last pass first."""


def promote(state: State, group: RecoveredGroup, now: float) -> Decision | str:
    """The next step for a group without writers; or, once the promotion has ended, its error or ""."""
    standby = state.standbys[group.standby_id]
    promotion, report = standby.promotion, standby.target
    names = [one.name for one in group.volumes if one.source is SourceKind.STANDBY]
    if promotion is None or promotion.id != group.promotion_id:
        inventory, target_id = Inventory(state), standby.target_id
        replaced = {
            name: replaced_data(state, inventory, name, target_id, now, promoted=standby)
            for name in names
        }
        promotion = Promotion(id=group.promotion_id, started_at=now, replaced=replaced)
        return Decision(changes=(Update(object=replace(standby, promotion=promotion, pass_id="")),))
    host = name_of_node(state, standby.target_id)
    if report.ended_id == promotion.id:
        if report.error:
            return f"{host}: {report.error}"
        if all(is_installed(state, standby, name) for name in names):
            return ""
    if now < promotion.started_at + PROMOTION_SECONDS_MAX:
        return Decision(look_again_at=promotion.started_at + PROMOTION_SECONDS_MAX)
    return f"node {host} has not installed the standby"


def superseded_standbys(state: State, node_id: str, group: RecoveredGroup) -> Iterator[Change]:
    """Deletes those with older data. Of the one that the group has used, the volumes that it has left out are kept."""
    recovered = {(one.name, one.history_id): one.data_at for one in group.volumes}
    for standby in state.standbys_by_source.of(node_id):
        moments = (recovered.get((one.name, one.history.id)) for one in standby.volumes)
        is_older = all(at is not None and written_until(state, standby) <= at for at in moments)
        if standby.id == group.standby_id:
            yield release(standby)
        elif is_older:
            yield discard(standby)


def is_installed(state: State, standby: Standby, name: str) -> bool:
    """Whether the target has reported the volume, after this promotion or an earlier one."""
    copy = state.volumes.copy(name, standby.target_id)
    return history_id(copy) == promoted(state, standby, name).id
