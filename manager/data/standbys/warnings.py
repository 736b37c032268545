"""Tells the user that a service will not get the standby that it asks for, or what its syncs cost."""

from itertools import islice
from typing import Final

from common.features import PAIRS, supports
from common.model.service import Service
from common.model.standby import Standby
from common.text.spans import exact_span
from manager.data.standbys import syncs, targets
from manager.data.standbys.local import may_be_local
from manager.store.state import State
from manager.volumes.claims import has_options, is_node_lost, name_of_node
from manager.volumes.groups import VolumeGroup, group_of
from manager.volumes.standbys import standbys_of, wanted_interval
from manager.volumes.warnings import WARNINGS_MAX

LONG_PAUSE_SECONDS: Final = 0.5


def unplaced_warnings(state: State, service: Service) -> list[str]:
    """At most one, from the first of its volumes. ``status`` checks them all."""
    for copy in islice(state.volumes.of_service(service.spec.name), WARNINGS_MAX):
        if has_options(copy) or is_node_lost(state, copy.node_id) or standbys_of(state, copy):
            continue
        group = group_of(state, copy)
        why = targets.outdated_source(state, copy.node_id) or targets.why_no_target(state, group)
        if why and wanted_interval(group) and not may_be_local(state, group):
            return [f"service {service.spec.name} has no standby: {why}"]
    return []


def long_pause(state: State, group: VolumeGroup) -> str:
    """The measured pause, if the application's clients would notice it."""
    usual = syncs.usual_freeze_seconds(state, group)
    return f"a sync pauses the writers for about {usual:.1f}s" if usual > LONG_PAUSE_SECONDS else ""


def why_untracked(state: State, group: VolumeGroup) -> str:
    """Why pauses may grow with the size of the files; "" if the syncs use change tracking."""
    reasons = (standby.tracking.why_not for standby in standbys_of(state, group.copies[0]))
    is_old = not supports(state.nodes[group.node_id], PAIRS)
    why = "the node runs an older release" if is_old else next(filter(None, reasons), "")
    return why and f"syncs read each changed file completely, as change tracking is off: {why}"


def dropped_points(state: State, standby: Standby, now: float) -> str:
    """Says that restore points have given way, for as long as they would have been kept; otherwise ""."""
    at, terms = standby.target.points_dropped_at, standby.point_terms
    if not (at and terms and now < at + terms.keep_seconds):
        return ""
    return (
        f"node {name_of_node(state, standby.target_id)} deleted the oldest restore points {exact_span(now - at)} ago: "
        "it lacked the disk space, or they were damaged"
    )
