"""Takes the restore point from just before a release: one more sync of each standby. Pure."""

from dataclasses import replace

from common.model.rewind import PointRequest
from common.model.stack import Release, ReleasePoint
from common.model.standby import Standby
from manager.data.rewinds.checks import why_no_point
from manager.data.rewinds.periods import open_period
from manager.data.rewinds.points import standbys_with_points
from manager.store.changes import Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.claims import name_of_node


def take(state: State, release: Release, seconds: float, now: float) -> Decision:
    """The next step towards ``Release.point``, which is settled after that many seconds at the latest."""
    standbys, period = standbys_with_points(state, release.stack), open_period(state, release.stack)
    taken = release.point or ReleasePoint(requested_at=now)

    def written(point: ReleasePoint, *others: Update) -> Decision:
        return Decision(changes=(Update(object=replace(release, point=point)), *others))

    if (why := why_no_point(state, release.stack)) or not standbys:
        return written(replace(taken, at=now, error=why))
    if release.point is None:
        request = PointRequest(release_id=release.id)
        return written(
            taken, *(Update(object=replace(item, point_request=request)) for item in standbys)
        )
    late = [standby for standby in standbys if not _point_id(standby)]
    if not late:
        ids = tuple(map(_point_id, standbys))
        noted = [Update(object=replace(period, point_ids=ids))] if period else []
        return written(
            replace(taken, at=now, ids=ids, period_id=period.id if period else ""), *noted
        )
    if dropped := [standby for standby in late if not standby.owes_point and not standby.sync_id]:
        why = f"node {name_of_node(state, dropped[0].target_id)} has not kept it: its disk may be too full"
    elif now >= taken.requested_at + seconds:
        why = (
            late[0].error
            or f"the sync of volume {late[0].names[0]} took more than {seconds:g} seconds"
        )
    else:
        return Decision(look_again_at=taken.requested_at + seconds)
    return written(replace(taken, at=now, error=why))


def _point_id(standby: Standby) -> str:
    wanted = standby.point_request.sync_id if standby.point_request and not standby.sync_id else ""
    return wanted if any(point.id == wanted for point in standby.target.points) else ""
