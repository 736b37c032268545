"""``node forget``: the user gives up everything that the loss of a node has left behind.

It ends histories as ``volume forget`` does, and marks their copies. ``volumes.deletion.judge`` permits each deletion.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from common.errors import ConflictError, InvalidInputError
from common.model.standby import Standby
from common.model.volume import StaleReason, VolumeCopy
from common.text.spans import exact_span
from common.text.warning_lists import first_warnings
from common.text.wording import and_more, named
from manager.data.recovery.giving_up import backup_marks, check_not_awaited
from manager.data.recovery.plan import find_lost_node
from manager.data.recovery.retirement import detach
from manager.store.changes import Change, Update
from manager.store.state import State
from manager.volumes.claims import host_of, is_decided_against, name_of_node
from manager.volumes.histories import derived_id, history_id, stale_data_at
from manager.volumes.inventory import HistoryData, Inventory
from manager.volumes.locks import refuse_during_recovery
from manager.volumes.losses import unrecovered
from manager.volumes.old_copies import (
    current_copies,
    is_given_up,
    is_unavailable,
    left_behind,
    stale_by_name,
)
from manager.volumes.readers import unpinned_services
from manager.volumes.set_aside import original_name
from manager.volumes.standbys import source_copies
from manager.volumes.warnings import WARNINGS_MAX

COPIES_MAX: Final = 100
"""In one plan. One entry marks them, and ends at most as many standbys."""


@dataclass(frozen=True, slots=True)
class GivenUp:
    """A copy whose history ends."""

    copy: VolumeCopy
    why_kept: str
    """Why it is not deleted; "" if it is."""

    @property
    def key(self) -> str:
        """Differs if the copy has other data, or another fate."""
        copy = self.copy
        return f"{copy.id} {history_id(copy)} {self.data_at} {bool(self.why_kept)}"

    @property
    def data_at(self) -> float:
        """The time of its data; 0.0 if it is unknown."""
        return stale_data_at(self.copy)

    @property
    def content(self) -> str:
        """What is lost with it, for users."""
        stale = self.copy.stale
        if stale is not None and stale.differs:
            return "data that differs from what was handed over"
        if stale is not None and (failover := stale.failover) is not None:
            seconds = failover.loss_seconds
            if not seconds and stale.activated_digest and not stale.comparison:
                return "no lost writes, but not compared yet"
            return f"up to {exact_span(seconds)} of lost writes" if seconds else "no lost writes"
        reason = stale.reason if stale else None
        if reason is StaleReason.MOVED:
            return "the source of an earlier move"
        if reason is StaleReason.RECOVERED:
            return "data with the writes that a recovery lost"
        return "a kept standby" if reason is StaleReason.STANDBY else "data that was replaced"


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What ``node forget`` would do."""

    node_id: str
    node_name: str
    copies: tuple[GivenUp, ...]
    histories: tuple[HistoryData, ...]
    """Those that end. Their backups can then expire."""
    warnings: tuple[str, ...]

    @property
    def digest(self) -> str:
        """Differs if other data would be given up."""
        return derived_id(self.node_id, *(one.key for one in self.copies))


def find_node(state: State, reference: str) -> str:
    """The id of a node that may have been removed. Of several with that name, the one that has stale copies.

    Raises:
        NotFoundError: there is none.
        InvalidInputError: the reference is ambiguous.
    """
    if reference in state.nodes or state.volumes.on_node(reference):
        return reference
    stale = (one for one in state.copies.values() if one.stale and not is_given_up(state, one))
    ids = sorted({one.node_id for one in stale if host_of(state, one) == reference})
    if len(ids) > 1:
        raise InvalidInputError(
            f"{len(ids)} nodes have the name {reference}", hint=f"use an ID: {and_more(ids)}"
        )
    return ids[0] if ids else find_lost_node(state, reference)


def plan(state: State, node_id: str) -> Plan:
    """The copies that the loss has left behind, and the other stale copies of their histories."""
    inventory, warnings = Inventory(state), list[str]()
    copies: dict[str, GivenUp] = {}
    histories: list[HistoryData] = []
    for copy in left_behind(state, node_id, stale_by_name(state)):
        ended = _ended_histories(inventory, copy)
        if why := _why_still_needed(state, copy, ended):
            warnings.append(f"volume {copy.name} on {host_of(state, copy)} is not given up: {why}")
            continue
        others = (one.copy for data in ended for one in data.copies if one.copy.id != copy.id)
        together = [copy, *(one for one in others if one.stale)]
        if copies and len(copies) + len(together) > COPIES_MAX:
            warnings.insert(0, "there are more copies than one run gives up: run the command again")
            break
        for one in together[:COPIES_MAX]:
            why_kept = _why_kept(state, one)
            if why_kept and is_decided_against(one):
                warnings.append(f"volume {one.name} stays on {host_of(state, one)}: {why_kept}")
            elif not is_given_up(state, one):
                copies[one.id] = GivenUp(one, why_kept)
        histories += (one for one in ended if not any(one is known for known in histories))
    warnings += _consequences(state, histories)
    if waiting := sorted(one.copy.name for one in unrecovered(state, inventory, node_id)):
        warnings.insert(0, f"this leaves {named('volume', waiting)} for `swarmctl node recover`")
    on_node = state.volumes.on_node(node_id)
    return Plan(
        node_id=node_id,
        node_name=next((host_of(state, one) for one in on_node), name_of_node(state, node_id)),
        copies=tuple(one for _, one in sorted(copies.items())),
        histories=tuple(histories),
        warnings=tuple(first_warnings([*dict.fromkeys(warnings)], WARNINGS_MAX)),
    )


def entry_count(confirmed: Plan) -> int:
    """The record of one backup may fill an entry. The last entry marks the copies."""
    return sum(len(backup_marks(one)) for one in confirmed.histories) + 1


def next_entry(state: State, confirmed: Plan, now: float) -> Sequence[Change]:
    """The next changes of a plan. The copies come last: only they lead a repeated request to the backups.

    Raises:
        ConflictError: the plan has changed since it was confirmed.
    """
    current = plan(state, confirmed.node_id)
    if current.digest != confirmed.digest:
        raise ConflictError(
            "the copies have changed meanwhile, and none was deleted", hint="run the command again"
        )
    if marks := next(filter(None, map(backup_marks, current.histories)), None):
        return marks[:1]
    return [
        *(Update(object=_marked(one, now)) for one in current.copies),
        *map(detach, _standbys(current.histories)[:COPIES_MAX]),
    ]


def _ended_histories(inventory: Inventory, copy: VolumeCopy) -> list[HistoryData]:
    """The backups of a copy that was set aside are under its earlier name."""
    names = dict.fromkeys((copy.name, original_name(copy.name)))
    found = (inventory.of(name).histories.get(history_id(copy)) for name in names)
    return [data for data in found if data is not None and not data.is_current]


def _why_still_needed(state: State, copy: VolumeCopy, ended: Sequence[HistoryData]) -> str:
    for current in current_copies(state, copy):
        if is_unavailable(state, current):
            return f"the current copy on {host_of(state, current)} is unavailable"
    sources = (one for standby in _standbys(ended) for one in source_copies(state, standby))
    try:
        refuse_during_recovery(state, original_name(copy.name))
        check_not_awaited(state, (*(one.copy for data in ended for one in data.copies), *sources))
    except ConflictError as error:
        return error.message
    return ""


def _why_kept(state: State, copy: VolumeCopy) -> str:
    if services := unpinned_services(state, copy, writes=True):
        return f"it is mounted there for writing by {named('service', services)}"
    if not current_copies(state, copy):
        return "the volume has no current copy, so only `swarmctl volume rm` deletes this one"
    return ""


def _standbys(histories: Sequence[HistoryData]) -> list[Standby]:
    return [*{one.standby.id: one.standby for data in histories for one in data.standbys}.values()]


def _consequences(state: State, histories: Sequence[HistoryData]) -> Iterator[str]:
    last = {one.last_backup.backup.id[:12] for one in histories if one.last_backup}
    if last:
        yield f"{named('backup', sorted(last))}, the last with this data, can then expire"
    for standby in _standbys(histories):
        host = name_of_node(state, standby.target_id)
        yield (
            f"the unused standby of {named('volume', standby.names)} stays on {host} as "
            f"NAME-standby-DATE-TIME, until you also run this command for {host}"
        )


def _marked(given_up: GivenUp, now: float) -> VolumeCopy:
    copy, at = given_up.copy, 0.0 if given_up.why_kept else now
    stale = copy.stale and replace(
        copy.stale, reason=StaleReason.REPLACED, is_expired=False, given_up_at=at
    )
    return replace(copy, stale=stale, former_users=())
