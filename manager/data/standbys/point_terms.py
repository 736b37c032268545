"""What a standby derives from its stack: the restore points to keep, and whether a rewind locks it. Pure."""

from dataclasses import replace
from operator import attrgetter
from typing import Final

from common.features import REWINDS, supports
from common.model.rewind import PointTerms
from common.model.standby import Standby
from common.releases.latest import pending_release
from manager.services.stacks.history import history_of
from manager.services.stacks.point_wait import awaits_point, points_seconds
from manager.store.state import State
from manager.volumes.claims import live_users
from manager.volumes.standbys import current_copies, source_copies

PINNED_PERIODS: Final = 10
"""Their points of releases stay without a history too."""


def derived(state: State, standby: Standby) -> Standby:
    """Whatever ends a release also withdraws its requests here, except for a committed order."""
    stack = _stack(state, standby)
    release = pending_release(state, stack)
    holder = release.id if release and release.locks_stack else ""
    request, order = standby.point_request, standby.rewind
    if not (
        request
        and release
        and request.release_id == release.id
        and (holder or awaits_point(state, release))
    ):
        request = None
    if order and (not holder or holder != standby.locked_by):
        order = order if order.is_committed and _must_apply(state, standby) else None
    after = replace(standby, stack=stack, locked_by=holder, point_request=request, rewind=order)
    return replace(after, point_terms=_terms(state, after) if stack else None)


def _must_apply(state: State, standby: Standby) -> bool:
    """Whether a node still has data that lacks the order. The next sync repairs a standby without data."""
    has_volumes = bool(current_copies(state, standby))
    if has_volumes and not standby.is_done(standby.source):
        return True
    may_be_used = standby.target_id in state.nodes and (has_volumes or not standby.is_local)
    return may_be_used and standby.target.has_data and not standby.is_done(standby.target)


def _stack(state: State, standby: Standby) -> str:
    """The stack that wants its restore points; "" if none does."""
    if standby.has_committed_rewind:
        return standby.stack
    copies = source_copies(state, standby)
    users = (user.service.protection for copy in copies for user in live_users(state, copy))
    names = sorted({protection.stack for protection in users if protection}) or [standby.stack]
    nodes = filter(None, map(state.nodes.get, (standby.source_id, standby.target_id)))
    is_supported = all(supports(node, REWINDS) for node in nodes)
    return next((name for name in names if is_supported and points_seconds(state, name)), "")


def _terms(state: State, standby: Standby) -> PointTerms | None:
    if not (seconds := points_seconds(state, standby.stack)):
        return standby.point_terms
    periods = sorted(state.periods_by_stack.of(standby.stack), key=attrgetter("began_at"))
    pinned = [key for period in periods[-PINNED_PERIODS:] for key in period.point_ids]
    for release in history_of(state, standby.stack):
        if release.rewind and (release.locks_stack or release.has_rewound):
            pinned += (group.point_id for group in release.rewind.groups)
        pinned += release.point.ids if release.point else ()
    pinned += [standby.point_request.sync_id] if standby.point_request else ()
    since = periods[-1].began_at if periods else 0.0
    return PointTerms(
        keep_seconds=seconds, since=since, pinned=tuple(dict.fromkeys(filter(None, pinned)))
    )
