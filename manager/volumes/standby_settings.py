"""The standby settings of a volume: recorded on its copy from those of its services, which they outlive."""

from collections.abc import Iterator
from dataclasses import replace

from common.features import PROTECTION, is_enabled
from common.labels.table import DISCONNECT_STOP_AFTER, VOLUME_FAILOVER_MAX_LOSS, VOLUME_STANDBY
from common.model.service import Service
from common.model.volume import VolumeCopy
from common.services.service_volumes import follows_volumes, volumes_of_service
from common.services.standby_labels import accepted_loss_of, interval_of, standby_seconds
from common.text.spans import exact_span
from common.text.wording import named
from manager.store.state import State
from manager.volumes.claims import (
    claimed_slots,
    has_options,
    live_users,
    mounted_volume,
)
from manager.volumes.needs import NeedKind, needs_of_copy
from manager.volumes.standbys import labelled_interval, standbys_of


def records_settings(state: State) -> bool:
    """Whether they are stored. Before that, only the labels of existing services count."""
    return is_enabled(state.cluster(), PROTECTION)


def recorded(state: State, copy: VolumeCopy) -> VolumeCopy:
    """The record after the present labels and protection.

    A label that disappears with its service changes nothing. To tell that from a label that the user has removed, the
    record has the ids of the services.
    """
    if copy.stale or not copy.users or has_options(copy):
        return copy
    users = list(live_users(state, copy))
    asked = labelled_interval(users)
    has_had_standby = copy.has_had_standby or bool(asked or standbys_of(state, copy))
    if not has_had_standby:
        return copy
    services = [user.service for user in users] or _successors(state, copy)
    known = filter(None, map(state.services.get, copy.standby_labels))
    labels = {
        one.id: interval_of(one) or 0.0
        for one in (*known, *services)
        if one.protection or VOLUME_STANDBY.name in one.spec.labels
    }
    stack = _protecting_stack(services) if asked else copy.standby_stack
    is_off = _is_turned_off(state, copy, labels) or (stack and not state.protected_stacks.of(stack))
    seconds = asked or (0.0 if is_off else copy.standby_seconds)
    return replace(
        copy,
        has_had_standby=True,
        standby_seconds=seconds,
        standby_labels=labels,
        failover_service_id=_failover_service_id(state, copy, services) if seconds else "",
        standby_stack=stack if seconds else "",
    )


def _protecting_stack(services: list[Service]) -> str:
    """The stack that asks for the standby, unless a label does too."""
    if any(standby_seconds(one.spec.labels) for one in services):
        return ""
    return min((one.protection.stack for one in services if one.protection), default="")


def _successors(state: State, copy: VolumeCopy) -> list[Service]:
    """The services that will claim the copy with their first task."""
    needs = needs_of_copy(state, copy)
    return [need.service for need in needs if need.kind is NeedKind.SERVICE and need.follows]


def _is_turned_off(state: State, copy: VolumeCopy, labels: dict[str, float]) -> bool:
    """An "off" that another service's interval has overruled does not count once that service is gone.

    Nor does a label that has ended with the mount, as after a deploy of files that lack the volume.
    """
    before = copy.standby_labels
    asked = filter(None, (state.services.get(key) for key, seconds in before.items() if seconds))
    has_stopped_asking = any(
        mounted_volume(one, copy.name) and not labels.get(one.id) for one in asked
    )
    return has_stopped_asking or any(not labels[key] for key in labels.keys() - before.keys())


def _failover_service_id(state: State, copy: VolumeCopy, services: list[Service]) -> str:
    labelled = [
        one
        for one in services
        if one.protection or VOLUME_FAILOVER_MAX_LOSS.name in one.spec.labels
    ]
    if labelled or copy.failover_service_id in state.services:
        return next((one.id for one in labelled if accepted_loss_of(one)), "")
    return copy.failover_service_id


def inherited_standby_warnings(state: State, service: Service) -> Iterator[str]:
    """For a service that takes over volumes, and lacks the labels that an earlier one had."""
    copies, labels, name = list(_inherited(state, service)), service.spec.labels, service.spec.name
    standby, loss = VOLUME_STANDBY.flag, VOLUME_FAILOVER_MAX_LOSS.flag
    seconds = min((copy.standby_seconds for copy in copies), default=0.0)
    unasked = sorted({copy.name for copy in copies if not _is_asked_for(state, copy)})
    if unasked and VOLUME_STANDBY.name not in labels:
        yield (
            f"the standby of {named('volume', unasked)} continues, although service {name} has no label "
            f"{VOLUME_STANDBY.name}: set --{standby} {exact_span(seconds)} to confirm it, or "
            f"--{standby} off to end it"
        )
    unprotected = sorted({copy.name for copy in copies if _has_lost_failover(state, copy)})
    is_turned_off = VOLUME_STANDBY.name in labels and not standby_seconds(labels)
    if unprotected and VOLUME_FAILOVER_MAX_LOSS.name not in labels and not is_turned_off:
        yield (
            f"service {name} has no failover, unlike the earlier service of "
            f"{named('volume', unprotected)}: set --{standby}, --{loss} and "
            f"--{DISCONNECT_STOP_AFTER.flag}, or --{loss} off"
        )


def _inherited(state: State, service: Service) -> Iterator[VolumeCopy]:
    """By the spec, since a new service has no claim yet."""
    inherits = follows_volumes(service) and service.protection is None
    for volume in volumes_of_service(service, 1) if inherits else ():
        is_new = not any(claimed_slots(state, service, volume.name))
        for copy in state.volumes.named(volume.name) if volume.writes and volume.is_pinned else ():
            is_own = is_new or any(user.service == service.spec.name for user in copy.users)
            if copy.standby_seconds and is_own and not copy.stale:
                yield copy


def _is_asked_for(state: State, copy: VolumeCopy) -> bool:
    """Also true until the leader has recorded that a service has removed its label."""
    return any(seconds and key in state.services for key, seconds in copy.standby_labels.items())


def _has_lost_failover(state: State, copy: VolumeCopy) -> bool:
    return bool(copy.failover_service_id) and copy.failover_service_id not in state.services
