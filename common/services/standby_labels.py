"""The standby, failover and lease of a service: by its labels, or else by the protection of a stack. Pure."""

from collections.abc import Mapping
from typing import Final

from common.labels.table import (
    DISCONNECT_STOP_AFTER,
    VOLUME_FAILOVER_MAX_LOSS,
    VOLUME_STANDBY,
    Label,
)
from common.model.cluster import Cluster
from common.model.service import Service, ServiceSpec
from common.services.disconnect import fence_seconds, stop_after_seconds

MARGIN_PERIODS: Final = 4
"""Heartbeat periods for an election, and for a sync in progress. More would refuse values that releases accept."""


def interval_of(service: Service) -> float | None:
    """The interval between the syncs of its volumes; None without a standby."""
    protection = service.protection
    return standby_seconds(service.spec.labels) or (
        protection.standby_seconds if protection else None
    )


def never_fails_over(service: Service) -> bool:
    """Whether its stack has ``--failover-after never``, so that only ``node recover`` switches to the standby."""
    return service.protection is not None and service.protection.failover_after_seconds is None


def accepted_loss_of(service: Service) -> float | None:
    """How many seconds of its writes a failover may give up; None without a failover."""
    if never_fails_over(service):
        return None
    protection = service.protection
    return max_loss_seconds(service.spec.labels) or (
        protection.max_loss_seconds if protection else None
    )


def lease_of(service: Service) -> float | None:
    """How long its tasks may run without a manager; None is unlimited."""
    derived = service.protection.lease_seconds if service.protection else 0.0
    return stop_after_seconds(service.spec.labels) or derived or None


def standby_seconds(labels: Mapping[str, str]) -> float | None:
    """The interval between syncs; None without a standby."""
    return _seconds(labels, VOLUME_STANDBY)


def max_loss_seconds(labels: Mapping[str, str]) -> float | None:
    """How many seconds of writes a failover may give up; None without a failover."""
    return _seconds(labels, VOLUME_FAILOVER_MAX_LOSS)


def fencing_lease(labels: Mapping[str, str]) -> float | None:
    """The lease that every task must have, since a failover relies on it. Other leases apply only to new tasks."""
    return None if max_loss_seconds(labels) is None else _seconds(labels, DISCONNECT_STOP_AFTER)


def failover_seconds(cluster: Cluster, spec: ServiceSpec) -> float:
    """What the accepted loss must allow beyond the interval. It covers ``time_to_fence``, also with a new leader."""
    margin = MARGIN_PERIODS * cluster.spec.dispatcher.heartbeat_period_seconds
    return margin + fence_seconds(
        fencing_lease(spec.labels) or 0.0, spec.task_template.container_spec
    )


def _seconds(labels: Mapping[str, str], label: Label) -> float | None:
    seconds: float | None = label.value_in(labels)
    return seconds
