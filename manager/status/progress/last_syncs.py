"""An operation that has stopped services waits, within a bound, until their standbys have their last writes."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from common.model.service import Service
from common.model.standby import LAST_SYNC_SECONDS_MAX, Standby, StopStage
from common.operation import OperationState, Status
from common.services.disconnect import stop_grace_seconds
from common.text.spans import exact_span
from manager.store.decision import soonest
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.volumes.claims import is_node_lost
from manager.volumes.standbys import is_available

EXPLAINED_MAX: Final = 100
"""The most services that a status names."""


def after_last_syncs_of(
    state: State, status: Status, services: Iterable[Service], since: float, now: float
) -> Status:
    """For a scale, an update or a deploy of these services."""
    whole, names = unfiltered(state), {service.spec.name for service in services}
    copies = (copy for name in names for copy in whole.volumes.of_service(name))
    standbys = {one.id: one for copy in copies for one in whole.standbys_by_volume.of(copy.name)}
    return after_last_syncs(state, status, standbys.values(), since, now, names.__contains__)


def after_last_syncs(
    state: State,
    status: Status,
    standbys: Iterable[Standby],
    since: float,
    now: float,
    is_about: Callable[[str], bool] = lambda _: True,
) -> Status:
    """Holds a success back. The stop itself has succeeded, so a missing sync ends in a warning.

    It names nothing but the services that ``is_about`` accepts: a ``deploy`` credential may not see their standbys.
    """
    if status.state is not OperationState.SUCCEEDED:
        return status
    state = unfiltered(state)
    deadlines: dict[str, float] = {}
    warnings: dict[str, str] = {}
    for name, own in _unsynced(state, standbys, now):
        if not is_about(name):
            continue
        deadline = max(_deadline(state, one, name, since) for one in own)
        if why := _why_not_awaited(state, own, is_overdue=now >= deadline):
            warnings[name] = (
                f"the standby of service {name} lacks its last writes: {why}. "
                "Until a sync succeeds, it cannot fail over, and a recovery would lose them"
            )
        else:
            deadlines[name] = deadline
    status = status._replace(warnings=(*status.warnings, *[*warnings.values()][:EXPLAINED_MAX]))
    if not deadlines:
        return status
    waits = (f"the last sync of service {name} to its standby" for name in sorted(deadlines))
    return status._replace(
        state=OperationState.RUNNING,
        reason="",
        waits_for=tuple(waits)[:EXPLAINED_MAX],
        look_again_at=soonest(*deadlines.values()),
    )


def _unsynced(
    state: State, standbys: Iterable[Standby], now: float
) -> Iterator[tuple[str, list[Standby]]]:
    """Each stopped service with the standbys of one of its groups, if none of those has its last writes."""
    groups: dict[tuple[str, tuple[str, ...]], list[Standby]] = {}
    for standby in sorted(standbys, key=lambda one: one.id):
        groups.setdefault((standby.source_id, standby.names), []).append(standby)
    if not groups:
        return
    from manager.data.standbys import stops  # noqa: PLC0415 - only with standbys

    for group in groups.values():
        own = [stops.noted(state, one, now) for one in group]
        names = set.intersection(*({*stops.unsynced_services(one)} for one in own))
        yield from ((name, own) for name in sorted(names))


def _deadline(state: State, standby: Standby, name: str, since: float) -> float:
    """A stop from long before the operation is not waited for again."""
    stop, service = standby.stops[name], state.service_named(name)
    if stop.stage is not StopStage.STOPPING:
        return stop.at + LAST_SYNC_SECONDS_MAX
    grace = stop_grace_seconds(service.spec.task_template.container_spec if service else None)
    return since + grace + LAST_SYNC_SECONDS_MAX


def _why_not_awaited(state: State, standbys: Sequence[Standby], *, is_overdue: bool) -> str:
    if is_node_lost(state, standbys[0].source_id):
        return "the service's node is down"
    if not any(is_available(state, one) for one in standbys):
        is_down = any(one.is_complete for one in standbys)
        return "the standby's node is down" if is_down else "the first copy is not complete"
    return f"no sync has succeeded within {exact_span(LAST_SYNC_SECONDS_MAX)}" if is_overdue else ""
