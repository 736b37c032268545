"""An operation that has stopped services waits, within a bound, until their standbys have their last writes."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from common.features import PROTECTION, is_enabled
from common.model.service import Service
from common.model.standby import LAST_SYNC_SECONDS_MAX, Standby, StopStage
from common.model.task import may_run
from common.operation import OperationState, Status
from common.services.disconnect import stop_grace_seconds
from common.text.spans import exact_span
from common.text.warning_lists import first_warnings
from manager.store.decision import soonest
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.volumes.claims import is_node_lost
from manager.volumes.standbys import is_available, source_copies

EXPLAINED_MAX: Final = 100
"""The most services that a status names."""
_OF_STOPPED: Final = "Until a sync succeeds, it cannot fail over, and a recovery would lose them"
_OF_PROTECTED: Final = (
    "Until a sync succeeds, a recovery or a failover of the rest of its stack would lose them"
)
_OF_REMOVED: Final = (
    "Until a sync succeeds, a recovery would lose them. If the host was already dead, "
    "a new service on its volumes can still fail over, which loses them too"
)


def after_last_syncs_of(
    state: State,
    status: Status,
    services: Iterable[Service],
    since: float,
    now: float,
    *,
    stack: str = "",
) -> Status:
    """For an operation on these services, and on the removed services of ``stack``."""
    whole, names = unfiltered(state), {service.spec.name for service in services}
    if not (whole.standbys and _is_success(status)):
        return status

    def is_removed(name: str) -> bool:
        return name.startswith(f"{stack}_") and whole.service_named(name) is None

    copies = (copy for name in names for copy in whole.volumes.of_service(name))
    standbys = {one.id: one for copy in copies for one in whole.standbys_by_volume.of(copy.name)}
    for name, standby in removed_writers(state, is_removed) if stack else ():
        names.add(name)
        standbys[standby.id] = standby
    return after_last_syncs(state, status, standbys.values(), since, now, names.__contains__)


def removed_writers(state: State, is_about: Callable[[str], bool]) -> Iterator[tuple[str, Standby]]:
    """Removed services, each with a standby that may await its last sync.

    Such a service has no owner any more, so only the standbys of volumes that the client may see count.
    """
    whole = unfiltered(state)
    for standby in whole.standbys.values() if is_enabled(whole.cluster(), PROTECTION) else ():
        claims = (user.service for copy in source_copies(whole, standby) for user in copy.users)
        tasks = (task.service_name for task in whole.tasks_of_node(standby.source_id))
        names = [*filter(is_about, {*standby.stops, *claims, *tasks})]
        if names and source_copies(state, standby):
            yield from ((name, standby) for name in names)


def _is_success(status: Status) -> bool:
    """A release that waits for the promotion of its canaries ends its command with success too."""
    has_canaries = status.state is OperationState.PAUSED and not status.reason
    return has_canaries or status.state is OperationState.SUCCEEDED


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
    if not _is_success(status):
        return status
    state = unfiltered(state)
    deadlines: dict[str, float] = {}
    warnings: dict[str, str] = {}
    for name, own in _unsynced(state, standbys, now):
        if not is_about(name):
            continue
        deadline = max(_deadline(state, one, name, since) for one in own if name in one.stops)
        if why := _why_not_awaited(state, own, is_overdue=now >= deadline):
            effect = _OF_STOPPED if state.service_named(name) else _OF_REMOVED
            if any(copy.standby_stack for one in own for copy in source_copies(state, one)):
                effect = _OF_PROTECTED
            warnings[name] = f"the standby of service {name} lacks its last writes: {why}. {effect}"
        else:
            deadlines[name] = deadline
    status = status._replace(
        warnings=(*status.warnings, *first_warnings([*warnings.values()], EXPLAINED_MAX))
    )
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
        names = {name for one in own for name in stops.unsynced_services(one)}
        # A standby that is newer than a stop may not know of it, and has its writes once it is complete.
        names.intersection_update(*(stops.unsynced_services(one) for one in own if one.is_complete))
        yield from ((name, own) for name in sorted(names))


def _deadline(state: State, standby: Standby, name: str, since: float) -> float:
    """A stop from long before the operation is not waited for again."""
    if (stop := standby.stops[name]).stage is not StopStage.STOPPING:
        return stop.at + LAST_SYNC_SECONDS_MAX
    tasks = (one for one in state.tasks_of_node(standby.source_id) if one.service_name == name)
    graces = (stop_grace_seconds(one.spec.container_spec) for one in tasks if may_run(one))
    return since + max(graces, default=0.0) + LAST_SYNC_SECONDS_MAX


def _why_not_awaited(state: State, standbys: Sequence[Standby], *, is_overdue: bool) -> str:
    if is_node_lost(state, standbys[0].source_id):
        return "the service's node is down"
    if not any(is_available(state, one) for one in standbys):
        is_down = any(one.is_complete for one in standbys)
        return "the standby's node is down" if is_down else "the first copy is not complete"
    if not any(_gets_syncs(state, one) for one in standbys):
        return "the standby has ended, or one of its volumes is gone"
    return f"no sync has succeeded within {exact_span(LAST_SYNC_SECONDS_MAX)}" if is_overdue else ""


def _gets_syncs(state: State, standby: Standby) -> bool:
    from manager.data.standbys import stops  # noqa: PLC0415 - only with standbys

    return stops.synced_group(state, standby) is not None
