"""The instants to which a stack can return: a restore point of each standby, and the services of that time. Pure."""

import math
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final, NamedTuple

from common.errors import ConflictError, NotFoundError
from common.model.rewind import RestorePoint
from common.model.stack import Release, StackPeriod
from common.model.standby import Standby
from manager.cluster.clock.display import shown_date_seconds
from manager.data.standbys.archives import missing_points
from manager.data.standbys.local import is_single_host
from manager.services.stacks.history import history_of, numbered
from manager.services.stacks.point_wait import points_seconds
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node
from manager.volumes.histories import derived_id
from manager.volumes.standbys import created_empty_at, current_copies, source_copies

MARGIN_SECONDS: Final = 1.0
"""A node's swarm time is late by the delay of the leader's answers."""


class Selector(NamedTuple):
    """What the user has asked for."""

    at: float = 0.0
    """In calendar time."""
    before_release: int = 0
    is_undo: bool = False
    key: str = ""
    """``Instant.key`` of a preview that the user has confirmed."""
    is_for_data: bool = False
    """With ``at``: a closer point wins even if its services are unknown."""


class Instant(NamedTuple):
    """An earlier state of a stack."""

    at: float
    """The stack was in it no later than this."""
    points: Mapping[str, RestorePoint]
    """By standby. One is left out if its volumes were created later."""
    period: StackPeriod | None
    """None if its services are no longer known."""
    before: Release | None = None
    """The release that it was taken for."""

    @property
    def shown_time(self) -> str:
        """It is rounded up, so that ``--at`` selects this instant with it."""
        return shown_date_seconds(self.at + 1)

    @property
    def key(self) -> str:
        """Identifies it while its points last."""
        ids = (point.id for point in self.points.values())
        return _key(self.period.id if self.period else "", ids)


def _key(period_id: str, point_ids: Iterable[str]) -> str:
    return derived_id(period_id, *sorted(point_ids))


def periods_of(state: State, stack: str) -> list[StackPeriod]:
    """Oldest first."""
    return sorted(state.periods_by_stack.of(stack), key=attrgetter("began_at", "created_at"))


def standbys_with_points(state: State, stack: str) -> list[Standby]:
    """One for each group of volumes: while a standby is replaced, that with the oldest point."""
    found: dict[str, Standby] = {}
    for standby in sorted(state.standbys_by_stack.of(stack), key=_first_point):
        keys = [copy.id for copy in current_copies(state, standby)]
        if found.keys().isdisjoint(keys):
            found |= dict.fromkeys(keys, standby)
    return list({standby.id: standby for _, standby in sorted(found.items())}.values())


def _first_point(standby: Standby) -> tuple[float, str]:
    return min((point.began_at for point in standby.target.points), default=math.inf), standby.id


def written_until(standby: Standby, point: RestorePoint) -> float:
    """The point has every write from before this time."""
    until = standby.data_at if point.unchanged_until is None else point.unchanged_until
    return max(point.began_at, until)


def fits(standby: Standby, point: RestorePoint, period: StackPeriod) -> bool:
    """Whether the volumes had the point's data at some time of the period."""
    if point.id in period.point_ids:
        return True
    is_in_time = point.read_at + MARGIN_SECONDS <= (period.ended_at or math.inf)
    return is_in_time and period.began_at <= written_until(standby, point)


def instants(state: State, stack: str) -> list[Instant]:
    """Those whose services are known, oldest first. A point from the middle of a release belongs to none."""
    standbys, found = standbys_with_points(state, stack), dict[str, Instant]()
    for period in periods_of(state, stack):
        found |= {instant.key: instant for instant in _in_period(state, standbys, period)}
    for release in history_of(state, stack):
        if instant := _before(state, standbys, release):
            found[instant.key] = instant
    return sorted(found.values(), key=attrgetter("at"))


def _in_period(
    state: State, standbys: list[Standby], period: StackPeriod | None
) -> Iterator[Instant]:
    read_at, since = attrgetter("read_at"), period.began_at if period else 0.0
    created = {standby.id: _created_at(state, standby) for standby in standbys}
    fitting = {
        standby.id: sorted(
            (
                point
                for point in standby.target.points
                if not period or fits(standby, point, period)
            ),
            key=read_at,
        )
        for standby in standbys
    }
    for at in sorted(
        {max(point.read_at, since) for points in fitting.values() for point in points}
    ):
        counts = {key: bisect_right(points, at, key=read_at) for key, points in fitting.items()}
        if all(count or at < created[key] for key, count in counts.items()):
            points = {key: fitting[key][count - 1] for key, count in counts.items() if count}
            yield Instant(at, points, period)


def _before(state: State, standbys: list[Standby], release: Release) -> Instant | None:
    taken = release.point
    if taken is None or (period := state.periods.get(taken.period_id)) is None:
        return None
    points = {
        standby.id: point
        for standby in standbys
        for point in standby.target.points
        if point.id in taken.ids
    }
    is_whole = all(item.id in points or taken.at < _created_at(state, item) for item in standbys)
    return Instant(taken.at, points, period, release) if points and is_whole else None


def _created_at(state: State, standby: Standby) -> float:
    return min(map(created_empty_at, source_copies(state, standby)))


def why_unavailable(state: State, stack: str) -> str:
    """Why no restore point of the stack can be read now; "" if they can."""
    standbys = standbys_with_points(state, stack)
    if not points_seconds(state, stack):
        flags = "--failover-after never " * is_single_host(state)
        command = f"swarmctl stack protect {flags}--restore-points 24h {stack}"
        return f"stack {stack} keeps no restore points: `{command}` starts that"
    for standby in standbys:
        if is_node_lost(state, standby.target_id):
            host = name_of_node(state, standby.target_id)
            return f"the restore points of stack {stack} are on node {host}, which is down"
    if not any(standby.target.points for standby in standbys):
        for missing in missing_points(state, stack):
            return missing.text
        return f"stack {stack} has no restore points yet: they need a complete standby, upgraded nodes and disk space"
    return ""


def chosen(state: State, stack: str, selector: Selector) -> Instant:
    """The latest instant that is not after the requested one.

    Raises:
        ConflictError: the points cannot be read, or the last rewind is undone already.
        NotFoundError: there is no such instant.
    """
    if why := why_unavailable(state, stack):
        raise ConflictError(why)
    known = instants(state, stack)
    timeline = sorted([*known, *_after_rewinds(state, stack, known)], key=attrgetter("at"))
    if selector.key:
        found = [item for item in known if item.key == selector.key]
        what = "from that time any more"
    elif selector.at:
        timeline[:0] = _in_period(state, standbys_with_points(state, stack), None)
        if selector.is_for_data:
            timeline.sort(key=attrgetter("at"))
        found = [item for item in timeline if state.time.to_calendar(item.at) <= selector.at]
        what = "that old" + "".join(f"; the oldest is {item.shown_time}" for item in known[:1])
    else:
        release = _release(state, stack, selector)
        found = [item for item in known if item.before is release]
        if not (found or release.rewind):
            found = [item for item in timeline if item.at <= release.created_at]
        what = f"from before release {release.number}"
    if not found:
        hints = (missing.text for missing in missing_points(state, stack))
        hint = next(hints, f"`swarmctl stack rewind {stack}` lists its restore points")
        raise NotFoundError(f"stack {stack} has no restore point {what}", hint=hint)
    return next((item for item in known if item.key == found[-1].key), found[-1])


def _after_rewinds(state: State, stack: str, known: list[Instant]) -> Iterator[Instant]:
    """Until its next point, a stack is at the target of its rewind, and not at the later point that it has given up."""
    by_key = {instant.key: instant for instant in known}
    for release in history_of(state, stack):
        if release.has_rewound and release.rewind and release.point:
            ids = (group.point_id for group in release.rewind.groups)
            if target := by_key.get(_key(release.rewind.period_id, ids)):
                yield target._replace(at=release.point.at + 2 * MARGIN_SECONDS)


def _release(state: State, stack: str, selector: Selector) -> Release:
    history, hint = history_of(state, stack), f"see `swarmctl stack history {stack}`"
    if not selector.is_undo:
        if release := numbered(history, selector.before_release):
            return release
        raise NotFoundError(f"stack {stack} has no release {selector.before_release}", hint=hint)
    for release in reversed(history):
        if release.rewind and not (release.has_rewound or release.rewind.is_undo):
            raise ConflictError(
                f"the last rewind of stack {stack} has changed nothing",
                hint=f"`--before-release` undoes an earlier one: {hint}",
            )
        if release.rewind and release.rewind.is_committed:
            if not release.rewind.is_undo:
                return release
            command = f"swarmctl stack rewind --before-release {release.number} {stack}"
            raise ConflictError(
                f"the last rewind of stack {stack} is undone already",
                hint=f"`{command}` repeats it",
            )
    raise NotFoundError(f"stack {stack} has no rewind to undo", hint=hint)
