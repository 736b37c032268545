"""The end of a standby: its node deletes the data only if newer data is confirmed, and otherwise keeps it."""

from collections.abc import Collection, Iterable
from dataclasses import replace

from common.features import PAIRS, supports
from common.model.node import NodeState
from common.model.pair import RENEW_SECONDS
from common.model.standby import Standby
from manager.store.changes import Change, Delete, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.deletion import Outcome, cancel_checks, judge, request_checks
from manager.volumes.grants import is_awaited_grantor


def retire_unwanted(
    state: State, standbys: Iterable[Standby], wanted: Collection[str], new_id: NewId
) -> tuple[Change, ...]:
    """Ends the standbys whose ids are not wanted. Until the confirmation, a recovery or a failover can take them."""
    changes: list[Change] = []
    for standby in standbys:
        if standby.id in wanted:
            changes += cancel_checks(state, standby)
        elif (confirmation := judge(state, standby)).may_delete:
            changes.append(start_deletion(standby))
        elif confirmation.outcome is Outcome.LAST_COPY:
            changes.append(detach(standby))
        else:
            changes += request_checks(state, standby, new_id)
    return tuple(changes)


def retire(state: State, standby: Standby) -> Change:
    """Ends a standby that no recovery can take any more."""
    return detach(standby) if _must_keep(state, standby) else start_deletion(standby)


def _must_keep(state: State, standby: Standby) -> bool:
    """The age of a revoked pair's data is unknown until its fence, which is therefore waited for."""
    pair = standby.pair
    is_ending = pair is not None and pair.terms.is_revoked and not pair.is_fenced
    if is_ending and supports(state.nodes[standby.target_id], PAIRS):
        return False
    return judge(state, standby).must_keep


def start_deletion(standby: Standby, *, is_deleted_by_user: bool = False) -> Change:
    """Takes it out of service. Its node gets the order to delete the data only while ``judge`` permits that."""
    order = replace(standby, deleting=standby.volumes or standby.deleting, volumes=(), source_id="")
    order = replace(order, pair=order.pair and order.pair.revoked())
    return Update(
        object=replace(order, sync_id="", activation=None, is_deleted_by_user=is_deleted_by_user)
    )


def await_deletion(state: State, standby: Standby, now: float) -> Decision:
    """Deletes the record of a standby in deletion once its node has deleted the data, or is not to."""
    target = state.nodes.get(standby.target_id)
    if (
        target is None
        or standby.target.ended_id == standby.id
        or (target.status.state is NodeState.READY and _must_keep(state, standby))
    ):
        if standby.pair and target and is_awaited_grantor(state, standby):
            return Decision(look_again_at=now + RENEW_SECONDS)
        return Decision(changes=(detach(standby),))
    return Decision()


def detach(standby: Standby) -> Change:
    """Deletes only the record, as a rollback of the swarm may. Its node keeps the data as ordinary volumes."""
    return Delete(table="standby", id=standby.id, basis=standby.version)
