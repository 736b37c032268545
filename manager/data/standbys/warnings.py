"""Tells the user who deploys a service that it will not get the standby that it asks for."""

from itertools import islice

from common.model.service import Service
from manager.data.standbys import targets
from manager.store.state import State
from manager.volumes.claims import has_options, is_node_lost
from manager.volumes.groups import group_of
from manager.volumes.standbys import standbys_of, wanted_interval
from manager.volumes.warnings import WARNINGS_MAX


def unplaced_warnings(state: State, service: Service) -> list[str]:
    """At most one, from the first of its volumes. ``status`` checks them all."""
    for copy in islice(state.volumes.of_service(service.spec.name), WARNINGS_MAX):
        if has_options(copy) or is_node_lost(state, copy.node_id) or standbys_of(state, copy):
            continue
        group = group_of(state, copy)
        why = targets.outdated_source(state, copy.node_id) or targets.why_no_target(state, group)
        if why and wanted_interval(group):
            return [f"service {service.spec.name} has no standby: {why}"]
    return []
