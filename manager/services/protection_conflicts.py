"""What in a service's spec excludes the protection of a stack. Pure, and loaded once a stack is protected."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from common.access.caller import Caller, needs_admin
from common.errors import InvalidInputError
from common.labels.needs import Condition
from common.labels.table import DISCONNECT_STOP_AFTER, VOLUME_FAILOVER_MAX_LOSS, VOLUME_STANDBY
from common.model.service import Service, ServiceSpec
from common.services.standby_labels import (
    accepted_loss_of,
    interval_of,
    lease_of,
    max_loss_seconds,
    never_fails_over,
)
from common.specs.label_needs import unmet_needs
from common.text.spans import exact_span
from manager.services.setting_warnings import missed_loss_seconds
from manager.store.state import State
from manager.volumes.protected_services import Services

SHARED_VOLUME: Final = "the protection of a volume that another stack mounts"


def conflict_of(state: State, service: Service) -> InvalidInputError | None:
    """Checks a protected service as if it had the labels that its protection stands for."""
    if (protection := service.protection) is None:
        return None
    spec, known = _as_labels(service), {one.need for one in unmet_needs(service.spec)}
    subject = f"service {spec.name} cannot be protected with stack {protection.stack}"
    if never_fails_over(service) and max_loss_seconds(service.spec.labels):
        return InvalidInputError(
            f"{subject}, which has --failover-after never: its label {VOLUME_FAILOVER_MAX_LOSS.name} "
            "asks for a failover",
            hint='remove the label, or set it to "off"',
        )
    for unmet in unmet_needs(spec):
        # A service that only writes to the volumes of others needs none that it follows, and a reader needs no lease.
        is_waived = unmet.need.condition in (Condition.FOLLOWED_VOLUME, Condition.LABEL)
        if unmet.need not in known and not is_waived:
            return InvalidInputError(
                f"{subject}, which gives it a lease and a standby: {unmet.error.message}",
                hint="change the service, or leave the stack unprotected",
            )
    if least := missed_loss_seconds(state.cluster(), spec):
        is_own = VOLUME_FAILOVER_MAX_LOSS.value_in(service.spec.labels) is not None
        return InvalidInputError(
            f"{subject}: {VOLUME_FAILOVER_MAX_LOSS.name if is_own else '--max-loss'} must be at least "
            f"{exact_span(least)}",
            hint="the managers must assume that a silent node accepts writes until its lease has expired",
        )
    return None


def check_writes(state: State, written: Mapping[str, Service | None]) -> None:
    """Raises the result of ``conflict_of_writes``."""
    if error := conflict_of_writes(state, written):
        raise error


def check_reach(
    state: State, visible: State, caller: Caller, written: Mapping[str, Service | None]
) -> None:
    """Refuses writes that bring a service which the caller may not see under a protection: a lease can stop it."""
    if not caller.is_confined:
        return
    before, after = Services(state), Services(state, written)
    derived = after.protections([*filter(None, written.values())]).values()
    for stack in {one.stack for one in derived if one}:
        added = after.covered_by(stack).keys() - before.covered_by(stack).keys()
        stored = filter(None, map(state.services.get, added))
        if any(one.protection is None and one.id not in visible.services for one in stored):
            raise needs_admin(caller, SHARED_VOLUME)


def conflict_of_writes(
    state: State, written: Mapping[str, Service | None]
) -> InvalidInputError | None:
    """A conflict that the writes add, also for another service that they bring under a protection."""
    services = Services(state, written)
    derived = services.protections([*filter(None, written.values())]).values()
    for stack in sorted({one.stack for one in derived if one}):
        for key, service in services.covered_by(stack).items():
            stored = state.services.get(key)
            if stored and stored.protection and stored.spec is service.spec:
                continue
            if (error := conflict_of(state, service)) and not (
                stored and conflict_of(state, stored)
            ):
                return error
    return None


def _as_labels(service: Service) -> ServiceSpec:
    values = {
        VOLUME_STANDBY.name: interval_of(service),
        VOLUME_FAILOVER_MAX_LOSS.name: accepted_loss_of(service),
        DISCONNECT_STOP_AFTER.name: lease_of(service),
    }
    labels = {name: f"{seconds:.3f}s" for name, seconds in values.items() if seconds}
    return replace(service.spec, labels={**service.spec.labels, **labels})
