"""How many tasks a service wants now: by its spec, its autoscaler and its sleep. Pure.

A spec with 0 replicas stops a service, whatever its labels say.
"""

from dataclasses import replace
from typing import Final, NamedTuple

from common.labels import table
from common.model.service import Replicated, Service, ServiceSpec, SleepingSlot
from common.services.jobs import slot_count

DEFAULT_CPU_TARGET: Final = 0.7


class Autoscale(NamedTuple):
    """The bounds of an autoscaler, and its targets for one task."""

    replicas_min: int
    replicas_max: int
    cpu: float | None = None
    """1.0 is the task's reservation, or else its limit, or else one core."""
    requests: int | None = None

    def bounded(self, replicas: int) -> int:
        """The nearest number within the bounds."""
        return max(self.replicas_min, min(replicas, self.replicas_max))


def autoscale_of(spec: ServiceSpec) -> Autoscale | None:
    """None if the spec decides the number of replicas."""
    bounds = table.AUTOSCALE.value_in(spec.labels)
    if bounds is None or not _has_replicas(spec):
        return None
    requests = table.AUTOSCALE_REQUESTS.value_in(spec.labels)
    cpu = table.AUTOSCALE_CPU.value_in(spec.labels) or (None if requests else DEFAULT_CPU_TARGET)
    return Autoscale(bounds[0], bounds[1], cpu, requests)


def sleep_after_seconds(spec: ServiceSpec) -> float | None:
    """None if the service never sleeps."""
    seconds: float | None = table.SLEEP_AFTER.value_in(spec.labels)
    return seconds if seconds and _has_replicas(spec) else None


def _has_replicas(spec: ServiceSpec) -> bool:
    return isinstance(spec.mode, Replicated) and spec.mode.replicas > 0


def is_asleep(service: Service) -> bool:
    """Whether it has no tasks until its next request."""
    return service.scaling is not None and service.scaling.is_asleep


def sleeping_slots(service: Service) -> tuple[SleepingSlot, ...]:
    """The slots that use their volumes and their image without a container: it sleeps, or is just waking."""
    return service.scaling.sleeping_slots if service.scaling else ()


def sleeping_nodes(service: Service) -> set[str]:
    """The ids of the nodes of those slots."""
    return {slot.node_id for slot in sleeping_slots(service)}


def wanted_replicas(service: Service) -> int:
    """The number of slots that it should have now. Not for a service whose slots are nodes."""
    return 0 if is_asleep(service) else awake_replicas(service)


def awake_replicas(service: Service) -> int:
    """As ``wanted_replicas``, once it is awake."""
    replicas, autoscale = slot_count(service.spec.mode) or 0, autoscale_of(service.spec)
    if autoscale is None:
        return replicas
    return autoscale.bounded((service.scaling.replicas if service.scaling else 0) or replicas)


def wants_no_tasks(service: Service) -> bool:
    """Whether it is scaled to 0, or asleep."""
    return isinstance(service.spec.mode, Replicated) and not wanted_replicas(service)


def most_replicas(spec: ServiceSpec) -> int | None:
    """The number of slots that it can reach without an update; None if its slots are nodes."""
    autoscale = autoscale_of(spec)
    return slot_count(spec.mode) if autoscale is None else autoscale.replicas_max


def shown_spec(service: Service) -> ServiceSpec:
    """The spec with the autoscaler's count: Docker's clients wait until exactly ``Replicas`` tasks run."""
    if autoscale_of(service.spec) is None:
        return service.spec
    return replace(service.spec, mode=Replicated(replicas=awake_replicas(service)))


def without_shown_count(spec: ServiceSpec, service: Service) -> ServiceSpec:
    """A client that sends the count of ``shown_spec`` back has not changed it."""
    is_echo = autoscale_of(spec) is not None and spec.mode == shown_spec(service).mode
    return replace(spec, mode=service.spec.mode) if is_echo else spec
