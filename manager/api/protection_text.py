"""What the protection of a stack means, in plain words."""

from collections.abc import Iterator, Sequence

from common.model.container_spec import MountType
from common.model.node import is_down, node_name
from common.model.service import Service
from common.services.disconnect import stop_after_seconds
from common.services.service_volumes import node_volumes_of_service, volumes_of_service
from common.services.standby_labels import (
    accepted_loss_of,
    interval_of,
    lease_of,
    max_loss_seconds,
    standby_seconds,
)
from common.text.spans import exact_span
from common.text.warning_lists import first_warnings
from common.text.wording import and_more, named
from manager.cluster.quorum import has_spare_manager, managers_in
from manager.data.moves.colocation import disagreements
from manager.data.protection.preview import Preview
from manager.dispatcher.fence_times import time_to_fence
from manager.services.stacks.history import services_of
from manager.volumes.protected_services import interval_for
from manager.volumes.warnings import WARNINGS_MAX, overruled_off_warnings


def notes(preview: Preview) -> list[str]:
    """What was chosen, and what a lost host then costs."""
    covered = preview.covered
    if not covered:
        return [
            f"Stack {preview.stack} has no volume to protect yet. Those that you add are covered."
        ]
    interval = max(interval_of(one) or 0.0 for one in covered)
    limit = min(accepted_loss_of(one) or 0.0 for one in covered)
    found = [
        f"Volumes:   {', '.join(preview.coverage.volumes)}",
        f"Services:  {', '.join(one.spec.name for one in covered)}",
        f"Standby:   another node gets a copy every {exact_span(interval_for(preview.protection))}",
    ]
    if writers := [one for one in covered if lease_of(one)]:
        lease = max(lease_of(one) or 0.0 for one in writers)
        usual, late = (_fence(preview, writers, leader_died=one) for one in (False, True))
        found += [
            f"Lease:     services that write stop after {exact_span(lease)} without a manager",
            f"Downtime:  usually {usual} ({late} if the leader is lost), plus their start; a drill shows the worst",
            f"Data loss: about {exact_span(interval)} of writes; no failover if it could exceed {exact_span(limit)}",
        ]
    return [
        *found,
        *first_warnings(
            [text for service in covered for text in _own_labels(service)], WARNINGS_MAX
        ),
    ]


def warnings(preview: Preview, now: float) -> list[str]:
    """What the protection does not give."""
    found = [*_about_managers(preview), *_uncovered(preview)]
    found += disagreements(preview, preview.covered, now)
    found += (text for one in preview.covered for text in overruled_off_warnings(one))
    return first_warnings(found, WARNINGS_MAX)


def _fence(preview: Preview, writers: Sequence[Service], *, leader_died: bool) -> str:
    estimates = (
        time_to_fence(
            preview.cluster(),
            lease_of(one) or 0.0,
            one.spec.task_template.container_spec,
            leader_died=leader_died,
        )
        for one in writers
    )
    return exact_span(max(one.expected for one in estimates))


def _own_labels(service: Service) -> Iterator[str]:
    labels = service.spec.labels
    own = {
        "standby interval": standby_seconds(labels),
        "accepted loss": max_loss_seconds(labels),
        "lease": stop_after_seconds(labels),
    }
    if kept := [f"{what} of {exact_span(seconds)}" for what, seconds in own.items() if seconds]:
        yield f"Service {service.spec.name} keeps the {and_more(kept)} from its labels."


def _about_managers(preview: Preview) -> Iterator[str]:
    managers = managers_in(preview)
    down = sorted(node_name(one) for one in managers if is_down(one))
    if len(managers) == 1:
        yield (
            f"node {node_name(managers[0])} is the only manager: while it is down, the lease stops the services "
            "that write; run three managers"
        )
    elif down and not has_spare_manager(managers):
        yield f"no other manager can fail over until {named('manager', down)} can be reached again"


def _uncovered(preview: Preview) -> Iterator[str]:
    for service in sorted(services_of(preview, preview.stack), key=lambda one: one.spec.name):
        container = service.spec.task_template.container_spec
        volumes = (*volumes_of_service(service, 1), *node_volumes_of_service(service))
        left = [
            f"volume {one.name}"
            for one in volumes
            if one.writes and not one.options_digest and one.name not in preview.coverage.volumes
        ]
        left += (
            f"the {'bind mount' if one.source else 'anonymous volume'} at {one.target}"
            for one in (container.mounts if container else ())
            if not one.read_only
            and (one.type is MountType.BIND or (one.type is MountType.VOLUME and not one.source))
        )
        if left:
            yield f"service {service.spec.name} gets no standby of {and_more(left)}"
