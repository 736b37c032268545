"""Finds the services of a plan that must be submitted later than ``depends_on`` says. Pure."""

from typing import Final, NamedTuple

from cli.swarmctl.compose.plan import Action, Plan
from cli.swarmctl.compose.project import Project
from cli.swarmctl.compose.stack import Json
from cli.swarmctl.output.display import echo
from common.network.host_ports import known_ports_at
from common.routes.labels import PROTECTED_NAMES_MAX, plain_routes, protected_names

_FINISHED: Final = ("completed", "rollback_completed")


class _Port(NamedTuple):
    protocol: str
    number: int
    is_ingress: bool


def previous_port_owners(plan: Plan) -> dict[str, list[str]]:
    """For each service that takes over published ports, the services that give them up.

    A port stays reserved until the update of its previous owner has replaced all tasks.
    """
    steps = (*plan.of(Action.CREATE, Action.UPDATE, noun="service"), *plan.kept)
    released: dict[_Port, list[str]] = {}
    for step in steps:
        for port in _reserved(step.found) - _ports(step.spec):
            released.setdefault(port, []).append(step.name)
    found: dict[str, list[str]] = {}
    for step in steps if released else ():
        owners: set[str] = set()
        for port in _ports(step.spec) - _ports(step.found.get("Spec", {})):
            owners.update(released.get(port._replace(is_ingress=True), ()))
            if port.is_ingress:  # services can share a host port
                owners.update(released.get(port._replace(is_ingress=False), ()))
        if owners := owners - {step.name}:
            found[step.name] = sorted(owners)
    return found


def previous_route_owners(plan: Plan) -> dict[str, list[str]]:
    """For each service that takes over routes, the services that give them up.

    A route is free as soon as the update of its previous owner is stored. After a rollback, both may have it.
    """
    steps = (*plan.of(Action.CREATE, Action.UPDATE, noun="service"), *plan.kept)
    released: dict[str, list[str]] = {}
    for step in steps:
        for route in _routes(step.found.get("Spec", {})) - _routes(step.spec):
            released.setdefault(route, []).append(step.name)
    found = {
        step.name: sorted({one for route in _routes(step.spec) for one in released.get(route, ())})
        for step in (steps if released else ())
    }
    return {name: owners for name, owners in found.items() if owners}


def protected_routes(project: Project) -> tuple[str, ...]:
    """The paths that no shorter route may serve, in whichever order the services are submitted."""
    names = protected_names(
        one.get("deploy", {}).get("labels", {}) for one in project.services.values()
    )
    if len(names) == PROTECTED_NAMES_MAX:
        echo(
            f"WARNING: a deploy announces at most {PROTECTED_NAMES_MAX} protected paths: a shorter route may serve "
            f"those after {names[-1]} until their service is submitted",
            err=True,
        )
    return names


def _routes(spec: Json) -> set[str]:
    return {route.name for route in plain_routes(spec.get("Labels") or {})}


def _reserved(service: Json) -> set[_Port]:
    is_updating = (service.get("UpdateStatus") or {}).get("State") not in (None, *_FINISHED)
    previous = service.get("PreviousSpec") if is_updating else None
    return _ports(service.get("Spec", {})) | _ports(previous or {})


def _ports(spec: Json) -> set[_Port]:
    labels = spec.get("TaskTemplate", {}).get("ContainerSpec", {}).get("Labels") or {}
    found = {
        _Port(one.protocol.value, one.published_port, is_ingress=False)
        for one in known_ports_at(labels)
    }
    for one in (spec.get("EndpointSpec") or {}).get("Ports") or ():
        is_ingress = one.get("PublishMode") != "host"
        found.add(_Port(one.get("Protocol") or "tcp", one.get("PublishedPort", 0), is_ingress))
    return {port for port in found if port.number}
