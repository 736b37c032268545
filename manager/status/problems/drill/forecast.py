"""The drill behind ``status``: only for the nodes that protected volumes depend on, and only after a change."""

from collections.abc import Generator, Iterator, Mapping, Sequence
from itertools import repeat
from typing import Final
from weakref import WeakKeyDictionary

from common.errors import UnavailableError
from common.model.node import is_down_or_removed
from common.model.resources import Resources
from common.model.service import Service
from common.model.task import may_run
from common.services.disconnect import is_leased
from common.services.scaling import wanted_replicas
from common.services.service_volumes import mounts_volumes
from common.services.standby_labels import accepted_loss_of
from manager.status.problems.drill import loss
from manager.status.problems.drill.drill import Drill
from manager.status.problems.drill.report import NodeResult
from manager.store.indexes import host_ports_of
from manager.store.state import State

SURVEY_STEPS_PER_STEP: Final = 20
"""A step of a drill costs about as much as this many of a survey."""
AGE_TOLERANCE_SECONDS: Final = 2.0
AGE_TOLERANCE_SHARE: Final = 0.1
"""Syncs vary. The age of a standby has changed if it differs by more than both."""


class _Forecast:
    """One drill, which concurrent surveys advance together."""

    def __init__(self, state: State, managers: loss.Managers, now: float) -> None:
        self._inputs, self._ages = _inputs(state, managers), _ages(state, now)
        drill = Drill(state, managers, now)
        self.results: Sequence[NodeResult] = drill.results
        self._node_ids = _nodes_that_matter(state, managers)
        self._steps = drill.steps(self._node_ids)

    @property
    def is_complete(self) -> bool:
        """Not after an error in the steps of another survey."""
        return len(self.results) == len(self._node_ids)

    def is_current(self, state: State, managers: loss.Managers, now: float) -> bool:
        """Whether another drill would have the same result."""
        if not self.is_complete or self._inputs != _inputs(state, managers):
            return False
        return all(
            abs(age - self._ages[key]) <= max(AGE_TOLERANCE_SECONDS, AGE_TOLERANCE_SHARE * age)
            for key, age in _ages(state, now).items()
        )

    def steps(self) -> Iterator[None]:
        """Completes ``results``. A survey that is cancelled leaves the rest to the next."""
        for _ in self._steps:
            yield from repeat(None, SURVEY_STEPS_PER_STEP)


_LATEST: Final[WeakKeyDictionary[State, _Forecast]] = WeakKeyDictionary()
"""Shared by ``status``, the dashboard, the webhook and the metrics of a manager."""


def forecast(
    state: State, managers: loss.Managers, now: float
) -> Generator[None, None, Sequence[NodeResult]]:
    """Yields after each small step, and returns the results. Only one drill runs at a time."""
    if (latest := _LATEST.get(state)) is not None:
        yield from latest.steps()
    if _LATEST.get(state) is latest and not (latest and latest.is_current(state, managers, now)):
        _LATEST[state] = _Forecast(state, managers, now)
    latest = _LATEST[state]
    yield from latest.steps()
    if not latest.is_complete:
        raise UnavailableError("the drill has failed", hint="see swarmd's log")
    return latest.results


def _nodes_that_matter(state: State, managers: loss.Managers) -> list[str]:
    """Those with protected data, and those that the quorum needs."""
    services = filter(accepted_loss_of, state.services.values())
    copies = (copy for one in services for copy in state.volumes.of_service(one.spec.name))
    needed = (key for key in managers if not loss.keeps_quorum(managers, key))
    found = dict.fromkeys((*(copy.node_id for copy in copies), *needed))
    return [key for key in found if not is_down_or_removed(state.nodes.get(key))]


def _ages(state: State, now: float) -> Mapping[str, float]:
    return {key: loss.worst_age(state, one, now) for key, one in state.standbys.items()}


def _matters(state: State, service: Service) -> bool:
    """Whether its tasks can be in the way of a failover, or be needed for one."""
    template = service.spec.task_template
    return bool(
        mounts_volumes(template)
        or (template.resources and template.resources.reservations != Resources())
        or host_ports_of(service)
        or state.services_depending_on(service.spec.name)
    )


def _inputs(state: State, managers: loss.Managers) -> object:
    """What can change the result. Syncs are left out."""
    services = [one for one in state.services.values() if _matters(state, one)]
    tables = state.clusters, state.nodes, state.copies, state.recoveries
    return (
        {key: (one.leader, one.reachability) for key, one in managers.items()},
        [{key: one.version for key, one in table.items()} for table in tables],
        {key: one.phase for key, one in state.moves.items()},
        {one.id: (one.spec_version, one.protection, wanted_replicas(one)) for one in services},
        {
            task.id: (task.node_id, task.desired_state, task.status.state, is_leased(task))
            for one in services
            for task in filter(may_run, state.tasks_of_service(one.id))
        },
        {
            key: (
                (one.source_id, one.target_id, one.names, one.stops),
                (one.is_complete, one.has_last_writes, bool(one.failures), one.activation),
            )
            for key, one in state.standbys.items()
        },
    )
