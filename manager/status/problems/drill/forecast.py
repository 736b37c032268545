"""The drill behind ``status``: only for the nodes that protected services depend on, and only after a change."""

from collections.abc import Generator, Iterator, Mapping, Sequence
from itertools import islice, repeat
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from common.errors import UnavailableError
from common.model.node import is_down_or_removed
from common.model.protection import Protection
from common.model.resources import Resources
from common.model.service import Service
from common.model.task import may_run
from common.services.disconnect import is_leased
from common.services.scaling import wanted_replicas
from common.services.service_volumes import mounts_volumes
from common.services.standby_labels import accepted_loss_of
from manager.cluster.quorum import keeps_quorum
from manager.orchestrator.slots import is_wanted
from manager.routes.routers import selected_nodes
from manager.services.stacks.history import services_of
from manager.status.problems.drill import loss
from manager.status.problems.drill.drill import Drill
from manager.status.problems.drill.report import NodeResult
from manager.status.problems.drill.survival import Survival, survival
from manager.store.indexes import TROUBLED, host_ports_of, hosts_of, networks_of
from manager.store.state import State
from manager.volumes.groups import groups_on
from manager.volumes.protected_services import protection_of

SURVEY_STEPS_PER_STEP: Final = 20
"""A step of a drill costs about as much as this many of a survey."""
AGE_TOLERANCE_SECONDS: Final = 2.0
AGE_TOLERANCE_SHARE: Final = 0.1
"""Syncs vary. The age of a standby has changed if it differs by more than both."""


class Outcome(NamedTuple):
    """Of a complete drill."""

    nodes: Sequence[NodeResult]
    unready: frozenset[str]
    """The ids of the copies that were not ``loss.is_ready_for_failover`` when it began."""
    protections: Mapping[str, Protection | None]
    """Those of the stacks at that time."""


class _Forecast:
    """One drill, which concurrent surveys advance together."""

    def __init__(
        self, state: State, managers: loss.Managers, now: float, previous: Outcome | None
    ) -> None:
        self._inputs, self._ages = _inputs(state, managers), _ages(state, now)
        self._node_ids, self._previous = _nodes_that_matter(state, managers), previous
        drill = Drill(state, managers, now)
        groups = (group for key in self._node_ids for group in groups_on(state, key))
        unready = (one for one in groups if not loss.is_ready_for_failover(state, one, now))
        self._own = Outcome(
            drill.results,
            frozenset(copy.id for one in unready for copy in one.copies),
            _protections(state),
        )
        self._steps = self._run(drill)
        self.has_ended = False

    def _run(self, drill: Drill) -> Iterator[None]:
        try:
            yield from drill.steps(self._node_ids)
        finally:
            self.has_ended = True

    @property
    def is_complete(self) -> bool:
        """Not after an error in the steps of another survey."""
        return self.has_ended and len(self._own.nodes) == len(self._node_ids)

    @property
    def outcome(self) -> Outcome | None:
        """Until it is complete, that of an earlier drill."""
        return self._own if self.is_complete else self._previous

    def is_current(self, state: State, managers: loss.Managers, now: float) -> bool:
        """Whether another drill would have the same result."""
        if not self.is_complete or self._inputs != _inputs(state, managers):
            return False
        return all(
            abs(age - self._ages[key]) <= max(AGE_TOLERANCE_SECONDS, AGE_TOLERANCE_SHARE * age)
            for key, age in _ages(state, now).items()
        )

    def steps(self, count_max: int | None) -> Iterator[None]:
        """A survey that is cancelled, or reaches its limit, leaves the rest to the next."""
        for _ in islice(self._steps, count_max):
            yield from repeat(None, SURVEY_STEPS_PER_STEP)


_LATEST: Final[WeakKeyDictionary[State, _Forecast]] = WeakKeyDictionary()
"""Shared by ``status``, the dashboard, the webhook and the metrics of a manager."""


def forecast(
    state: State, managers: loss.Managers, now: float, steps_max: int | None = None
) -> Generator[None, None, Outcome | None]:
    """Yields after each small step. Only one drill runs at a time.

    If a drill needs more than ``steps_max``, it returns the outcome of the last complete one, if there is any.
    """
    if (latest := _LATEST.get(state)) is not None:
        yield from latest.steps(steps_max)
        if not latest.has_ended:
            return latest.outcome
    if _LATEST.get(state) is latest and not (latest and latest.is_current(state, managers, now)):
        _LATEST[state] = _Forecast(state, managers, now, latest.outcome if latest else None)
    latest = _LATEST[state]
    yield from latest.steps(steps_max)
    if latest.has_ended and not latest.is_complete:
        raise UnavailableError("the drill has failed", hint="see swarmd's log")
    return latest.outcome


def survival_by(outcome: Outcome | None, state: State, stack: str, now: float) -> Survival:
    """A drill says nothing about a protection that was set after it."""
    is_known = outcome and outcome.protections.get(stack) == protection_of(state, stack)
    return survival(state, stack, outcome.nodes if outcome and is_known else None, now)


def remaining_steps(state: State) -> Iterator[None]:
    """Those that ``forecast`` has left."""
    return _LATEST[state].steps(None)


def _nodes_that_matter(state: State, managers: loss.Managers) -> list[str]:
    """Those with protected data or all tasks of a protected service, and those that the quorum needs."""
    services = filter(accepted_loss_of, state.services.values())
    copies = (copy for one in services for copy in state.volumes.of_service(one.spec.name))
    needed = (key for key in managers if not keeps_quorum(managers, key))
    sole = (key for key, _ in _sole_nodes(state).values())
    found = dict.fromkeys((*(copy.node_id for copy in copies), *needed, *sole))
    return [key for key in found if not is_down_or_removed(state.nodes.get(key))]


def _protections(state: State) -> Mapping[str, Protection | None]:
    return {name: protection_of(state, name) for name in sorted(state.protected_stacks.keys())}


def _sole_nodes(state: State) -> Mapping[str, tuple[str, object]]:
    """By service of a protected stack or by route, its only node, and the version of what ties it there."""
    found: dict[str, tuple[str, object]] = {}
    routers = selected_nodes(state) if state.services_by_host.keys() else []
    for service in (item for name in _protections(state) for item in services_of(state, name)):
        tasks = () if service.job_status else state.tasks_of_service(service.id)
        if len(ids := {task.node_id for task in tasks if is_wanted(task)}) == 1:
            found[service.id] = ids.pop(), service.spec_version
        if len(routers) == 1:
            found |= dict.fromkeys(hosts_of(service), (routers[0].id, service.spec_version))
    return found


def _ages(state: State, now: float) -> Mapping[str, float]:
    return {key: loss.worst_age(state, one, now) for key, one in state.standbys.items()}


def _matters(state: State, service: Service) -> bool:
    """Whether its tasks can be in the way of a failover, or be needed for one."""
    template = service.spec.task_template
    return bool(
        mounts_volumes(template)
        or (template.resources and template.resources.reservations != Resources())
        or host_ports_of(service)
        or (state.nodes_by_report.of(TROUBLED) and networks_of(service))
        or state.services_depending_on(service.spec.name)
    )


def _inputs(state: State, managers: loss.Managers) -> object:
    """What can change the result. Syncs are left out."""
    services = [one for one in state.services.values() if _matters(state, one)]
    tables = state.clusters, state.nodes, state.copies, state.recoveries
    return (
        {key: (one.leader, one.reachability) for key, one in managers.items()},
        [{key: one.version for key, one in table.items()} for table in tables],
        (_protections(state), _sole_nodes(state)),
        {key: one.phase for key, one in state.moves.items()},
        {one.id: (one.spec_version, one.protection, wanted_replicas(one)) for one in services},
        {
            task.id: (
                task.node_id,
                task.desired_state,
                task.status.state,
                is_leased(task),
                task.lease,
            )
            for one in services
            for task in filter(may_run, state.tasks_of_service(one.id))
        },
        {
            key: (
                (one.source_id, one.target_id, one.names, one.stops, one.pair, one.tracking),
                (one.is_complete, one.has_last_writes, bool(one.failures), one.activation),
            )
            for key, one in state.standbys.items()
        },
    )
