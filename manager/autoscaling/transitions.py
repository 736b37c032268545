"""The transitions of ``Service.scaling``. They leave the spec alone, so no update conflicts with them. Pure."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from common.labels.table import SLEEP_AFTER
from common.model.service import Scaling, ScalingDecision, Service, ServiceSpec, SleepingSlot
from common.model.task import Task
from common.services.scaling import (
    autoscale_of,
    awake_replicas,
    sleep_after_seconds,
    sleeping_slots,
    wanted_replicas,
)
from common.services.task_image import task_image
from manager.autoscaling.sleep import SLEEPING_SLOTS_MAX

DECISIONS_MAX: Final = 10
_UNSCALED: Final = Scaling()


def scaled(service: Service, replicas: int, reason: str, now: float) -> Service:
    """The autoscaler has chosen another count."""
    return _decided(service, replace(service.scaling or _UNSCALED, replicas=replicas), reason, now)


def put_to_sleep(service: Service, serving: Iterable[Task], now: float) -> Service:
    """An autoscaled service will wake with its minimum."""
    slots = {slot.number: slot for slot in sleeping_slots(service)} | {
        task.slot: SleepingSlot(number=task.slot, node_id=task.node_id, image=task_image(task))
        for task in serving
    }
    kept = tuple(slots[number] for number in sorted(slots)[:SLEEPING_SLOTS_MAX])
    reason = f"no requests for {service.spec.labels[SLEEP_AFTER.name]}"
    return _decided(service, Scaling(replicas=1, is_asleep=True, sleeping_slots=kept), reason, now)


def woken(service: Service, reason: str, now: float) -> Service:
    """The same service if it is awake."""
    if service.scaling is None or not service.scaling.is_asleep:
        return service
    return _decided(service, replace(service.scaling, is_asleep=False), reason, now)


def fully_awake(service: Service) -> Service:
    """Its containers hold its volumes and its image again."""
    return replace(service, scaling=replace(service.scaling or _UNSCALED, sleeping_slots=()))


def scaling_after_update(service: Service, spec: ServiceSpec, now: float) -> Scaling | None:
    """A deploy or a rollback keeps the count within the new bounds, and wakes the service to verify it."""
    autoscale = autoscale_of(spec)
    if autoscale is None and sleep_after_seconds(spec) is None and not sleeping_slots(service):
        return None
    scaling = woken(service, "woken by an update", now).scaling or _UNSCALED
    return replace(scaling, replicas=awake_replicas(service) if autoscale else 0)


def _decided(service: Service, scaling: Scaling, reason: str, now: float) -> Service:
    after = wanted_replicas(replace(service, scaling=scaling))
    decision = ScalingDecision(at=now, before=wanted_replicas(service), after=after, reason=reason)
    decisions = (*(service.scaling or _UNSCALED).decisions, decision)[-DECISIONS_MAX:]
    return replace(service, scaling=replace(scaling, decisions=decisions))
