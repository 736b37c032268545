"""When a standby gets its next sync, and what the end of one changes."""

import math
from dataclasses import replace
from typing import Final

from common.aio.backoff import backoff_seconds
from common.features import PAIRS, PROTECTION, is_enabled, supports
from common.model.node import NodeState
from common.model.pair import PROTECTED_FROZEN_SHARE_MAX, Pair, PairTerms
from common.model.standby import FREEZES_KEPT, Standby, StopStage
from common.services.standby_labels import standby_seconds
from manager.data.standbys import point_terms, stops
from manager.data.standbys.targets import FAILURES_MAX
from manager.store.changes import Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import is_missing, is_node_lost, name_of_node
from manager.volumes.groups import VolumeGroup
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.locks import lock_of_move
from manager.volumes.standbys import (
    is_used_by_move,
    is_used_by_recovery,
    standbys_of,
    wanted_interval,
    with_joined,
)

FROZEN_SHARE_MAX: Final = 0.01
"""The share of the time for which syncs may freeze a service."""
SYNC_SECONDS_MAX: Final = 12 * 3600.0
"""Agents end a sync that stalls much earlier."""
URGENT_SECONDS_MIN: Final = 1.0
"""The shortest time between two requests, however often a node announces its exit."""
RETRY_SECONDS: Final = 2.0
RETRY_SECONDS_MAX: Final = 60.0


def advance(state: State, standby: Standby, now: float, new_id: NewId) -> Decision:
    """Notes stops, ends the sync in progress, or requests the next one."""
    if (noted := point_terms.derived(state, stops.noted(state, standby, now))) != standby:
        return _write(noted)
    if (pair := _wanted_pair(state, standby, new_id)) != standby.pair:
        return _write(replace(standby, pair=pair))
    return Decision() if standby.rewind else _advance_sync(state, standby, now, new_id)


def _wanted_pair(state: State, standby: Standby, new_id: NewId) -> Pair | None:
    """Only ``failover`` changes it while a node is lost: the two may still reach each other."""
    pair, ends = standby.pair, (standby.source_id, standby.target_id)
    if pair and standby.activation:
        return pair.revoked()
    if not is_enabled(state.cluster(), PAIRS) or any(is_node_lost(state, key) for key in ends):
        return pair
    group = _copyable_group(state, standby)
    services = group.services if group else ()
    is_protected = any(service.protection for service in services) if services else bool(pair)
    if not (is_protected and all(supports(state.nodes[key], PAIRS) for key in ends)):
        return None
    if pair is None:
        pair = Pair(terms=PairTerms(id=new_id()))
    elif pair.terms.is_revoked and group:
        pair = Pair(terms=PairTerms(id=new_id()), status=pair.status)
    interval = wanted_interval(group) if group and not _is_done(group, standby) else None
    is_fixed = any(standby_seconds(service.spec.labels) for service in services)
    terms = replace(pair.terms, interval_seconds=interval or 0.0, is_fixed=is_fixed)
    return replace(pair, terms=terms)


def _is_done(group: VolumeGroup, standby: Standby) -> bool:
    has_work = group.users or standby.joining or standby.needs_repair or standby.point_request
    return not has_work and standby.has_last_writes


def _advance_sync(state: State, standby: Standby, now: float, new_id: NewId) -> Decision:
    group = _copyable_group(state, standby)
    interval = None if group is None else wanted_interval(group)
    if standby.sync_id:
        if (ended := _ended(state, standby, now)) is not None:
            return _write(ended)
        if interval is None:
            return _write(replace(standby, sync_id="", ended_at=now))
        return Decision(look_again_at=standby.started_at + SYNC_SECONDS_MAX)
    is_done = group is not None and _is_done(group, standby)
    if group is None or interval is None or is_done or not _are_connected(state, standby):
        return Decision()
    # Without a writer there is nothing to freeze.
    allowed_at = standby.started_at + (0.0 if standby.idle else shortest_interval(state, group))
    # An exit cannot wait. Two in a row do, so that a node at most doubles the share of its freezes.
    may_be_early = _is_asked(state, standby) and not standby.is_early
    may_be_early = may_be_early and is_enabled(state.cluster(), PROTECTION)
    due = max(
        _due_at(state, standby, interval), 0.0 if may_be_early or standby.owes_point else allowed_at
    )
    # A start in the future means that the clock was set back.
    if standby.started_at <= now < due:
        return Decision(look_again_at=None if due == math.inf else due)
    requested = replace(stops.after_request(standby), is_early=may_be_early and now < allowed_at)
    requested = replace(requested, sync_id=new_id(), started_at=now)
    if standby.point_request and standby.owes_point:
        request = replace(standby.point_request, sync_id=requested.sync_id)
        requested = point_terms.derived(state, replace(requested, point_request=request))
    return _write(requested)


def usual_freeze_seconds(state: State, group: VolumeGroup) -> float:
    """How long the group's services are frozen in one interval, as a median."""
    return sum(sorted(one)[(len(one) - 1) // 2] for one in _freezes(state, group))


def shortest_interval(state: State, group: VolumeGroup) -> float:
    """The interval that keeps freezes within ``frozen_share_max``.

    Each freeze lengthens the next ``FREEZES_KEPT`` intervals equally. If it lengthened only one, a single slow freeze
    would leave the standby without a sync for a hundred times as long.
    """
    return sum(map(sum, _freezes(state, group))) / FREEZES_KEPT / frozen_share_max(group)


def frozen_share_max(group: VolumeGroup) -> float:
    """The share of the time for which syncs may freeze the group's services."""
    is_protected = any(service.protection for service in group.services)
    return PROTECTED_FROZEN_SHARE_MAX if is_protected else FROZEN_SHARE_MAX


def _freezes(state: State, group: VolumeGroup) -> list[tuple[float, ...]]:
    """The recent ones of each standby. While a standby is replaced, there are two."""
    standbys = standbys_of(state, group.copies[0])
    return [one.freezes for one in standbys if one.freezes and _are_connected(state, one)]


def _write(standby: Standby) -> Decision:
    return Decision(changes=(Update(object=standby),))


def _copyable_group(state: State, standby: Standby) -> VolumeGroup | None:
    if any(is_node_lost(state, key) for key in (standby.source_id, standby.target_id)):
        return None
    group = stops.synced_group(state, standby)
    if group is None or is_used_by_move(state, standby) or is_used_by_recovery(state, standby):
        return None
    is_blocked = any(is_missing(copy) or lock_of_move(state, copy) for copy in group.copies)
    return None if is_blocked else group


def _are_connected(state: State, standby: Standby) -> bool:
    nodes = (state.nodes.get(key) for key in (standby.source_id, standby.target_id))
    return all(node is not None and node.status.state is NodeState.READY for node in nodes)


def _is_asked(state: State, standby: Standby) -> bool:
    """Whether swarmd is about to exit on the source, and no sync has been requested since."""
    source = state.nodes[standby.source_id]
    return source.description.wants_sync and standby.started_at < source.updated_at


def _due_at(state: State, standby: Standby, interval: float) -> float:
    if (
        _is_asked(state, standby)
        or standby.owes_point
        or stops.has_stop(standby, StopStage.STOPPED)
    ):
        return standby.started_at + URGENT_SECONDS_MIN
    # A last sync that was cancelled counts no failure.
    is_lacking = not standby.is_complete or bool(standby.joining or standby.needs_repair)
    if pair := standby.pair:  # the leader counts failures, and repeats them
        is_lacking = (
            is_lacking or pair.status.is_failing or standby.data_at <= rolled_back_at(state)
        )
    if standby.failures or is_lacking or stops.has_stop(standby, StopStage.REQUESTED):
        retries = max(standby.failures - 1, 0)
        # Its data ages meanwhile, so a retry comes no later than a regular sync would.
        longest = min(interval, RETRY_SECONDS_MAX) if standby.is_complete else RETRY_SECONDS_MAX
        return standby.ended_at + backoff_seconds(RETRY_SECONDS, longest, retries)
    return math.inf if pair else standby.data_at + interval


def _ended(state: State, standby: Standby, now: float) -> Standby | None:
    """The standby after its sync; None while that is in progress."""
    source, target = standby.source, standby.target
    after = replace(standby, sync_id="", ended_at=now)
    if target.ended_id == standby.sync_id and target.has_data and not target.error:
        after = with_joined(after)
        data_at = max(standby.started_at, standby.data_at if standby.pair else 0.0)
        return replace(stops.after_success(after), data_at=data_at, failures=0, error="")
    if source.ended_id == standby.sync_id and source.error:
        error = f"{name_of_node(state, standby.source_id)}: {source.error}"
    elif target.ended_id == standby.sync_id:
        error = f"{name_of_node(state, standby.target_id)}: {target.error or 'it has no data'}"
    elif now >= standby.started_at + SYNC_SECONDS_MAX:
        error = "it timed out"
    else:
        return None
    failed_ids = (*standby.failed_ids, standby.sync_id)[-FAILURES_MAX:]
    return replace(after, failures=standby.failures + 1, error=error, failed_ids=failed_ids)
