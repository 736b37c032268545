"""The drill behind ``status``: only for the nodes that protected volumes depend on, and only after a change."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import repeat
from typing import Final
from weakref import WeakKeyDictionary

from common.model.node import is_down_or_removed
from common.model.task import TaskState, may_run
from common.services.scaling import wanted_replicas
from common.services.service_volumes import mounts_volumes
from common.services.standby_labels import accepted_loss_of
from manager.status.drill import loss
from manager.status.drill.drill import Drill
from manager.status.drill.report import NodeResult
from manager.store.state import State

SURVEY_STEPS_PER_STEP: Final = 20
"""A step of a drill costs about as much as this many of a survey."""
AGE_TOLERANCE_SECONDS: Final = 2.0
AGE_TOLERANCE_SHARE: Final = 0.1
"""Syncs vary. The age of a standby has changed if it differs by more than both."""


class Forecast:
    """One drill, which concurrent surveys advance together."""

    def __init__(self, state: State, managers: loss.Managers, now: float) -> None:
        self._inputs, self._ages = _inputs(state, managers), _ages(state, now)
        drill = Drill(state, managers, now)
        self.results: Sequence[NodeResult] = drill.results
        self._steps = drill.steps(_nodes_that_matter(state, managers))
        self.has_failed = False

    def is_current(self, state: State, managers: loss.Managers, now: float) -> bool:
        """Whether another drill would have the same result."""
        if self.has_failed or self._inputs != _inputs(state, managers):
            return False
        return all(
            abs(age - self._ages[key]) <= max(AGE_TOLERANCE_SECONDS, AGE_TOLERANCE_SHARE * age)
            for key, age in _ages(state, now).items()
        )

    def steps(self) -> Iterator[None]:
        """Completes ``results``. A survey that is cancelled leaves the rest to the next."""
        try:
            for _ in self._steps:
                yield from repeat(None, SURVEY_STEPS_PER_STEP)
        except Exception:
            self.has_failed = True
            raise


_LATEST: Final[WeakKeyDictionary[State, Forecast]] = WeakKeyDictionary()
"""Shared by ``status``, the dashboard, the webhook and the metrics of a manager."""


def forecast_of(state: State, managers: loss.Managers, now: float) -> Forecast:
    """The latest forecast if it is current; else a new one, whose steps have yet to run."""
    latest = _LATEST.get(state)
    if latest is None or not latest.is_current(state, managers, now):
        latest = _LATEST[state] = Forecast(state, managers, now)
    return latest


def _nodes_that_matter(state: State, managers: loss.Managers) -> list[str]:
    """Those with protected data, and those that the quorum needs."""
    services = filter(accepted_loss_of, state.services.values())
    copies = (copy for one in services for copy in state.volumes.of_service(one.spec.name))
    needed = (key for key in managers if not loss.keeps_quorum(managers, key))
    found = dict.fromkeys((*(copy.node_id for copy in copies), *needed))
    return [key for key in found if not is_down_or_removed(state.nodes.get(key))]


def _ages(state: State, now: float) -> Mapping[str, float]:
    return {key: loss.worst_age(state, one, now) for key, one in state.standbys.items()}


def _inputs(state: State, managers: loss.Managers) -> object:
    """What can change the result. Syncs, and the runs of jobs without volumes, are left out."""
    tables = state.clusters, state.nodes, state.copies, state.recoveries, state.routings
    return (
        {key: (one.leader, one.reachability) for key, one in managers.items()},
        [{key: one.version for key, one in table.items()} for table in tables],
        {key: one.phase for key, one in state.moves.items()},
        {
            key: (one.spec_version, one.protection, wanted_replicas(one))
            for key, one in state.services.items()
        },
        {
            key: (one.node_id, one.desired_state, one.status.state is TaskState.RUNNING)
            for key, one in state.tasks.items()
            if may_run(one) and (one.job_iteration is None or mounts_volumes(one.spec))
        },
        {
            key: (
                (one.source_id, one.target_id, one.names, one.stops),
                (one.is_complete, one.has_last_writes, bool(one.failures), one.activation),
            )
            for key, one in state.standbys.items()
        },
    )
