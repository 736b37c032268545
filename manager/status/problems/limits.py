"""Limits that refuse no request, but leave something out."""

from collections.abc import Iterator
from functools import partial

from common.model.node import node_name
from common.model.service import Service
from common.protocol.volume_messages import INVENTORY_MAX
from common.services.standby_labels import interval_of
from common.text.wording import and_more
from manager.status.problems.problem import ObjectType, Problem, Severity, swarmctl
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.volumes.claims import why_over_limit

_problem = partial(Problem, kind="limit-reached", state="limit reached", severity=Severity.WARNING)


def service_limit_problems(service: Service) -> Iterator[Problem]:
    """It is only a note unless the service relies on a standby."""
    if why := why_over_limit(service):
        yield _problem(
            type=ObjectType.SERVICE,
            id=service.id,
            name=service.spec.name,
            command=swarmctl("service inspect", service.spec.name),
            reasons=(why,),
            is_note=not interval_of(service),
        )


def swarm_limit_notes(state: State) -> Iterator[Problem]:
    """One note for all lists that are full. It names objects of any stack."""
    if isinstance(state, FilteredState):
        return
    if (cluster := state.cluster()) and (reasons := tuple(_full_lists(state))):
        yield _problem(
            type=ObjectType.SWARM,
            id=cluster.id,
            name="",
            command=swarmctl("info"),
            reasons=reasons,
            is_note=True,
        )


def _full_lists(state: State) -> Iterator[str]:
    nodes = state.nodes.values() if len(state.copies) >= INVENTORY_MAX else ()
    if full := [
        node_name(node) for node in nodes if len(state.volumes.on_node(node.id)) >= INVENTORY_MAX
    ]:
        yield f"managers track only {INVENTORY_MAX} volumes on {and_more(full)}: remove unused ones"
    if hosts := [host for host in state.route_hosts.values() if host.protected_paths]:
        from manager.routes.closed_paths import PATHS_MAX  # noqa: PLC0415 - only with routes

        if full := [host.id for host in hosts if len(host.protected_paths) >= PATHS_MAX]:
            yield f"only {PATHS_MAX} protected paths of {and_more(full)} stay closed if they lose their route"
