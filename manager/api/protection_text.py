"""What the protection of a stack means, in plain words."""

from collections.abc import Iterator, Sequence

from common.features import PAIRS, is_enabled, supports
from common.model.node import is_down, node_name
from common.model.pair import PAUSE_SECONDS
from common.model.service import Service
from common.services.disconnect import stop_after_seconds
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
from manager.data.protection.checks import placed_groups
from manager.data.protection.preview import Preview
from manager.data.standbys.local import is_single_host, stays_local
from manager.dispatcher.fence_times import time_to_fence
from manager.status.problems.drill.survival import data_without_standby
from manager.volumes.protected_services import interval_for
from manager.volumes.warnings import WARNINGS_MAX, overruled_off_warnings


def notes(preview: Preview, *, has_backups: bool) -> list[str]:
    """What was chosen, and what a lost host then costs."""
    covered = preview.covered
    if not covered:
        return [
            f"Stack {preview.stack} has no volume to protect yet. Those that you add are covered.",
            *_about_points(preview),
        ]
    interval = max(interval_of(one) or 0.0 for one in covered)
    limit = min(accepted_loss_of(one) or 0.0 for one in covered)
    is_local = is_single_host(preview) or any(
        stays_local(preview, group) for group in placed_groups(preview)
    )
    keeper = "the same host" if is_local else "another node"
    found = [
        f"Volumes:   {', '.join(preview.coverage.volumes)}",
        f"Services:  {', '.join(one.spec.name for one in covered)}",
        f"Standby:   {keeper} gets a copy every {exact_span(interval_for(preview.protection))}",
    ]
    if is_local:
        found += [
            "Disk:      the volumes take twice their space, plus the restore points",
            "Failover:  none; the copy does not survive the host. It moves to a second node once one can keep it",
        ]
    elif (wait := preview.protection.failover_after_seconds) is None:
        found += [
            "Failover:  never; the services wait for their host, or for `swarmctl node recover`",
            f"Data loss: none if the host returns; about {exact_span(interval)} of writes if it has died",
        ]
    elif writers := [one for one in covered if lease_of(one)]:
        usual, late = (_fence(preview, writers, leader_died=one) for one in (False, True))
        downtime = (
            f"usually {exact_span(max(usual, wait))} ({exact_span(late)} if the leader is lost)"
        )
        if wait >= late:
            downtime = f"until the host returns, or {exact_span(wait)} by --failover-after"
        lost = f"about {exact_span(interval)} of writes if the host dies, more if it is cut off"
        found += [
            *_about_leases(preview, writers),
            f"Downtime:  {downtime}, plus their start; a drill shows the worst",
            f"Data loss: {lost}; no failover if it could exceed {exact_span(limit)}",
        ]
    found += _about_points(preview)
    if not has_backups:
        found += [
            "Backups:   none, and a standby does not replace them; see `swarmctl backup configure`"
        ]
    return [
        *found,
        *first_warnings(
            [text for service in covered for text in _own_labels(service)], WARNINGS_MAX
        ),
    ]


def warnings(preview: Preview, now: float) -> list[str]:
    """What the protection does not give."""
    found = [*_about_managers(preview)]
    gaps = data_without_standby(preview)
    found += ("; ".join(filter(None, (why.text(preview), why.advice))) for why in gaps)
    found += disagreements(preview, preview.covered, now)
    found += (text for one in preview.covered for text in overruled_off_warnings(one))
    return first_warnings(found, WARNINGS_MAX)


def _about_points(preview: Preview) -> Iterator[str]:
    if seconds := preview.protection.points_seconds:
        yield (
            f"Rewind:    restore points are kept for {exact_span(seconds)}, and retain deleted data; "
            f"`swarmctl stack rewind {preview.stack}` lists them"
        )
    elif seconds is not None:
        yield "Rewind:    restore points are off"


def _is_paired(preview: Preview, service: Service) -> bool:
    """The nodes are not chosen yet, so all must support it."""
    return (
        is_enabled(preview.cluster(), PAIRS)
        and all(supports(node, PAIRS) for node in preview.nodes.values())
        and not stop_after_seconds(service.spec.labels)
    )


def _about_leases(preview: Preview, writers: Sequence[Service]) -> Iterator[str]:
    others = [service for service in writers if not _is_paired(preview, service)]
    if has_pairs := len(others) < len(writers):
        pause = exact_span(PAUSE_SECONDS)
        yield f"Lease:     a leader or the standby renews it; services that write pause after {pause} without both"
    if others:
        lease = exact_span(max(lease_of(service) or 0.0 for service in others))
        subject = "those with --disconnect-stop-after" if has_pairs else "services that write"
        yield f"Lease:     {subject} stop after {lease} without a manager"
    if (cluster := preview.cluster()) and cluster.spec.encryption_config.auto_lock_managers:
        yield "Autolock:  a locked manager can neither renew a lease nor hand its volumes over"


def _fence(preview: Preview, writers: Sequence[Service], *, leader_died: bool) -> float:
    estimates = (
        time_to_fence(
            preview.cluster(),
            lease_of(one) or 0.0,
            one.spec.task_template.container_spec,
            leader_died=leader_died,
        )
        for one in writers
    )
    return max(one.expected for one in estimates)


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
    if preview.protection.failover_after_seconds is None:
        return
    if len(managers) == 1:
        is_paired = all(_is_paired(preview, service) for service in preview.covered)
        effect = "nothing fails over" if is_paired else "the lease stops the services that write"
        yield f"node {node_name(managers[0])} is the only manager: while it is down, {effect}; run three managers"
    elif down and not has_spare_manager(managers):
        yield f"no other manager can fail over until {named('manager', down)} can be reached again"
