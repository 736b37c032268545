"""The controller of autoscaling and sleep. It polls only the services that use them and are awake."""

from collections import deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace

from common.labels.table import DEPENDS_ON
from common.model.service import Service
from common.model.task import Task, is_serving
from common.protocol.load_messages import REPORT_SECONDS
from common.services.backup_labels import dump_command
from common.services.measures import Measure, measures_of
from common.services.revisions import is_under_way
from common.services.scaling import (
    Autoscale,
    autoscale_of,
    is_asleep,
    sleep_after_seconds,
    sleeping_slots,
    wanted_replicas,
)
from manager.autoscaling import autoscaler, transitions
from manager.autoscaling.down_routers import recently_used
from manager.autoscaling.sleep import falls_asleep, has_containers
from manager.autoscaling.view import Load, Loads
from manager.orchestrator.tasks import is_dirty
from manager.store.changes import Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed


@dataclass(slots=True)
class _History:
    """The recent demands under one policy. A new leader has none, so it cannot scale down yet."""

    policy: Autoscale
    demands: deque[autoscaler.Demand] = field(
        default_factory=lambda: deque(maxlen=autoscaler.DOWN_SAMPLES)
    )


class ScalingLoop:
    """Scales services, puts them to sleep, and wakes dependencies; its key is a service id."""

    name = "autoscaler"
    kinds = (Service,)
    settle_seconds = 0.0

    def __init__(self, measurements: Loads) -> None:
        self._measurements = measurements
        self._histories: dict[str, _History] = {}

    def keys(self, state: State) -> Iterable[str]:
        """All services that are measured, or may be waking."""
        measured = (one.id for measure in Measure for one in state.services_by_measure.of(measure))
        index = state.services_by_sleeping_node
        sleeping = (one.id for node_id in index.keys() for one in index.of(node_id))  # noqa: SIM118 - not a dict
        return dict.fromkeys((*measured, *sleeping))

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A service whose settings have changed, and sleeping ones that it may need now.

        Other changes must not add samples to its history.
        """
        old, new = changed.old, changed.new
        item = new or old
        keys = [item.id] if item and _settings(old) != _settings(new) else []
        if isinstance(new, Service) and DEPENDS_ON.name in new.spec.labels:
            from manager.orchestrator.sleeping_dependencies import newly_needed  # noqa: PLC0415 - only with dependencies

            keys += newly_needed(state, old if isinstance(old, Service) else None, new)
        return keys

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Takes one sample, and decides."""
        service = state.services.get(key)
        if service and is_asleep(service) and (dependent := _active_dependent(state, service)):
            needed = transitions.woken(service, f"woken for service {dependent.spec.name}", now)
            return Decision(changes=(Update(object=needed),))
        if service is None or is_asleep(service) or not sleeping_slots(service):
            return self._sample(state, key, now)
        again = now + REPORT_SECONDS
        if has_containers(service, state.tasks_of_service(key)):
            awake = Update(object=transitions.fully_awake(service))
            return Decision(changes=(awake,), look_again_at=again)
        return replace(self._sample(state, key, now), look_again_at=again)

    def _sample(self, state: State, key: str, now: float) -> Decision:
        service = state.services.get(key)
        if service is None or is_asleep(service) or not measures_of(service):
            self._measurements.forget(key)
            self._histories.pop(key, None)
            return Decision()
        if autoscale_of(service.spec) is None:
            self._histories.pop(key, None)
            if sleep_after_seconds(service.spec) is None:
                return Decision()
        load = self._measurements.load_of(state, service)
        if recently_used(load, state.nodes, now, now):
            load = replace(load, covered_seconds=None, idle_seconds=0.0)
        serving = [task for task in state.tasks_of_service(key) if is_serving(task, state.nodes)]
        if falls_asleep(service, serving, load, now) and not _must_stay_awake(
            state, service, serving
        ):
            after = transitions.put_to_sleep(service, serving, now)
        else:
            after = self._autoscaled(service, serving, load, now)
        changes = () if after is service else (Update(object=after),)
        return Decision(changes=changes, look_again_at=now + REPORT_SECONDS)

    def _autoscaled(
        self, service: Service, serving: Collection[Task], load: Load, now: float
    ) -> Service:
        policy, replicas = autoscale_of(service.spec), wanted_replicas(service)
        if policy is None:
            return service
        history = self._histories.get(service.id)
        if history is None or history.policy != policy or is_under_way(service):
            history = self._histories[service.id] = _History(policy)
        history.demands.append(autoscaler.demand_of(policy, replicas, serving, load, now))
        decision = autoscaler.decide(policy, replicas, history.demands)
        return service if decision is None else transitions.scaled(service, *decision, now)


def _settings(item: object) -> object:
    if not isinstance(item, Service):
        return None
    if not (measures := measures_of(item)):
        return is_asleep(item) or None  # the update that wakes it may also remove its labels
    return measures, autoscale_of(item.spec), sleep_after_seconds(item.spec)


def _active_dependent(state: State, service: Service) -> Service | None:
    from manager.orchestrator.sleeping_dependencies import active_dependent  # noqa: PLC0415 - only with sleep

    return active_dependent(state, service)


def _must_stay_awake(state: State, service: Service, serving: Iterable[Task]) -> bool:
    """Sleep must not delete data, nor take a dependency away, nor fail a backup that has planned a dump.

    Nor must it end the old tasks that a failed update has left: the service would wake with the failed revision.
    """
    if _active_dependent(state, service):
        return True
    if any(is_dirty(task, service, state.nodes.get(task.node_id)) for task in serving):
        return True
    is_dumped = bool(dump_command(service.spec.labels)) and state.backup.active() is not None
    from manager.volumes.anonymous import lost_by_sleep  # noqa: PLC0415 - only on a leader

    return is_dumped or bool(lost_by_sleep(state, service))
