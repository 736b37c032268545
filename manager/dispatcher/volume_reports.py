"""Turns the volume inventories of agents, and the evidence for deletions, into updates of the store. Pure."""

import math
from collections.abc import Collection, Mapping
from functools import partial
from typing import Final

from common.features import PROTECTION, is_enabled
from common.model.copy import changed
from common.model.read_check import ReadResult
from common.model.task import may_run
from common.model.volume import Comparison, MovePhase, VolumeFacts, copy_id
from common.protocol.volume_messages import VolumeInventory
from common.services.service_volumes import is_volume_name
from manager.dispatcher.status_reports import TEXT_CHARS_MAX, effective_updates
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.changes import Change, Create, Delete, Update
from manager.store.state import State
from manager.volumes.assignments import assigned_comparison
from manager.volumes.claims import live_users, tasks_mounting, tracks_volumes
from manager.volumes.reported import INHERITED, reported_copy
from manager.volumes.set_aside import set_aside_at

_TOKEN_CHARS_MAX: Final = 64


def inventory_updates(state: State, node_id: str, inventory: VolumeInventory) -> list[StatusUpdate]:
    """Records new and changed volumes of a node, and deletes the records of those that are gone."""
    if not tracks_volumes(state):
        return []
    listed = {facts.name: facts for facts in inventory.volumes if _is_valid(facts)}
    changes = {
        copy_id(name, node_id): partial(_record, node_id, facts) for name, facts in listed.items()
    }
    for copy in state.volumes.on_node(node_id):
        # Only records that managers have made important outlast a truncated inventory: that bounds their number.
        is_kept = inventory.is_truncated and (
            bool(copy.users)
            or (copy.stale not in (None, INHERITED) and not set_aside_at(copy.name))
        )
        if copy.name not in listed and not is_kept:
            changes[copy_id(copy.name, node_id)] = partial(_forget, copy.id)
    return effective_updates(state, changes)


def read_check_updates(
    state: State, node_id: str, results: Mapping[str, ReadResult]
) -> list[StatusUpdate]:
    """Records the first result of each check that is assigned to the node."""

    def change(key: str, current: State) -> Change | None:
        check, result = current.read_checks.get(key), results[key]
        if check is None or check.node_id != node_id or check.result is not None:
            return None
        empty = tuple(sorted(check.volumes.keys() & result.empty))
        bounded = ReadResult(error=result.error[:TEXT_CHARS_MAX], empty=empty)
        return Update(object=changed(check, result=bounded))

    return effective_updates(state, {key: partial(change, key) for key in results})


def comparison_updates(
    state: State, node_id: str, results: Mapping[str, Comparison]
) -> list[StatusUpdate]:
    """Records the result of each comparison that is assigned to the node."""

    def change(key: str, current: State) -> Change | None:
        copy = current.copies.get(key)
        if copy and copy.stale and copy.node_id == node_id and assigned_comparison(current, copy):
            return Update(object=changed(copy, stale=changed(copy.stale, comparison=results[key])))
        return None

    return effective_updates(state, {key: partial(change, key) for key in results})


def leftover_updates(state: State, node_id: str, move_ids: Collection[str]) -> list[StatusUpdate]:
    """Records of which failed moves their target still has volumes."""

    def change(key: str, current: State) -> Change | None:
        move, has_leftovers = current.moves.get(key), key in move_ids
        if move is None or move.has_leftovers == has_leftovers:
            return None
        return Update(object=changed(move, has_leftovers=has_leftovers))

    moves = state.volumes.moves_of_node(node_id) if is_enabled(state.cluster(), PROTECTION) else ()
    failed = (one for one in moves if one.phase is MovePhase.FAILED and one.target_id == node_id)
    return effective_updates(state, {one.id: partial(change, one.id) for one in failed})


def _is_valid(facts: VolumeFacts) -> bool:
    are_short = max(len(facts.options_digest), len(facts.move_id)) <= _TOKEN_CHARS_MAX
    return are_short and math.isfinite(facts.created_at) and is_volume_name(facts.name)


def _record(node_id: str, facts: VolumeFacts, state: State) -> Change | None:
    node, move = state.nodes.get(node_id), state.moves.get(facts.move_id)
    if node is None or (move is not None and move.phase is not MovePhase.DONE):
        return None  # only the switch makes an installed volume a copy
    copy = state.volumes.copy(facts.name, node_id)
    after = reported_copy(state, node, copy, changed(facts, stack=facts.stack[:_TOKEN_CHARS_MAX]))
    if copy is None:
        return Create(object=after)
    return None if after == copy else Update(object=after)


def _forget(key: str, state: State) -> Change | None:
    copy = state.copies.get(key)
    if copy is None or (copy.facts is None and any(live_users(state, copy))):
        return None  # it is claimed, and no task has created it yet
    if not copy.stale and any(map(may_run, tasks_mounting(state, copy.node_id, (copy.name,)))):
        # A task is about to create it; what was reported of an earlier volume no longer applies.
        emptied = changed(copy, facts=None, is_created=False, history=None)
        return None if copy.facts is None else Update(object=emptied)
    return Delete(table="volume", id=copy.id, basis=copy.version)
