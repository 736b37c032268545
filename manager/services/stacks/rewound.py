"""The services that a rewind writes, where they differ from those of a rollback. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, TypeVar

from common.model.config import Config
from common.model.network import Network
from common.model.secret import Secret
from common.model.service import JobStatus, Outcome, Rollout, Run, Service, ServiceSpec
from common.model.stack import STACK_LABEL, Member, StackPeriod
from common.routes.labels import known_routes
from common.services.revisions import current_revision
from manager.orchestrator import transitions
from manager.routes.basic_auth import reference_of
from manager.services.stacks.history import (
    objects_of,
    protection_conflict,
    saved_spec,
    services_of,
    why_not_writable,
)
from manager.store.state import State

_UNDONE: Final = "undone by a rewind"
_Named = TypeVar("_Named", Secret, Config, Network)


def members_of(state: State, period: StackPeriod) -> tuple[Member, ...]:
    """Its services. A network, secret or config that is gone, as after ``down``, is found again by its name."""
    return tuple(
        replace(member, spec=member.spec and _with_present_ids(state, period, member.spec))
        for member in period.members
    )


def _with_present_ids(state: State, period: StackPeriod, spec: ServiceSpec) -> ServiceSpec:
    def present(model: type[_Named], key: str, name: str) -> str:
        found = None if key in state.table(model) else state.name_holder(model, name)
        return found.id if found and found.spec.labels.get(STACK_LABEL) == period.stack else key

    template = spec.task_template
    if (container := template.container_spec) is None:
        return spec
    secrets = (
        replace(ref, secret_id=present(Secret, ref.secret_id, ref.secret_name))
        for ref in container.secrets
    )
    configs = (
        replace(ref, config_id=present(Config, ref.config_id, ref.config_name))
        for ref in container.configs
    )
    networks = (
        replace(ref, target=present(Network, ref.target, period.networks.get(ref.target, "")))
        for ref in template.networks
    )
    container = replace(container, secrets=tuple(secrets), configs=tuple(configs))
    return replace(
        spec, task_template=replace(template, container_spec=container, networks=tuple(networks))
    )


def why_not_restorable(state: State, period: StackPeriod | None) -> str:
    """Why the services of a period cannot be written; "" if they can."""
    if period is None:
        return "its services of that time are no longer known, or a release was changing them"
    specs = {}
    for member in members_of(state, period):
        if (spec := saved_spec(state, member)) is None:
            return f"service {member.name}: its revision {member.revision} is no longer stored"
        specs[member.service_id] = spec
        for _, key, _ in objects_of(spec):
            if key in period.networks and key not in state.networks:  # a spec has only its id
                return f"service {spec.name}: its network {period.networks[key]} has been removed"
        if why := why_not_writable(state, period.stack, spec):
            return f"service {spec.name}: {why}"
    return protection_conflict(state, specs)


def with_present_passwords(state: State, spec: ServiceSpec) -> ServiceSpec:
    """Each route with ``basic-auth`` gets the secret that it has now, whichever service has the route."""
    for route in (route for route in known_routes(spec.labels) if route.secret):
        found = (
            (other.name == route.name, service.spec.name == spec.name, reference)
            for service in services_of(state, spec.labels.get(STACK_LABEL, ""))
            for other in known_routes(service.spec.labels)
            if other.secret == route.secret and (reference := reference_of(service.spec, other))
        )
        best, container = (
            max(found, key=lambda item: item[:2], default=None),
            spec.task_template.container_spec,
        )
        if (
            best
            and any(best[:2])
            and container
            and (new := best[2]) != (old := reference_of(spec, route))
        ):
            path = new.file and new.file.name
            others = (
                ref
                for ref in container.secrets
                if ref != old and (ref.file and ref.file.name) != path
            )
            container = replace(container, secrets=(new, *others))
            spec = replace(
                spec, task_template=replace(spec.task_template, container_spec=container)
            )
    return spec


def rewound(before: Service | None, after: Service, period: StackPeriod) -> Service:
    """No task runs, so there is no rollout. The revision counts as good: no later one may stand in for it."""
    name = after.spec.name
    if (earlier := period.migrations.get(name)) is not None:
        status = (before and before.job_status) or earlier
        status = replace(
            status,
            runs=tuple(_runs(status, earlier)),
            completions=max(earlier.completions, 1) if name in period.completed else 0,
            earlier_success_at=earlier.earlier_success_at,
            undone_by=earlier.undone_by,
        )
        after = replace(after, job_status=status)
    elif before is None or current_revision(before) == current_revision(after):
        return after
    after = replace(after, update_status=None, rollout=Rollout(started_at=after.rollout.started_at))
    return transitions.succeeded(after)


def _runs(present: JobStatus, earlier: JobStatus) -> Iterator[Run]:
    """Runs keep their numbers. Those that the earlier data lacks are marked as undone."""
    known = {
        (run.number, run.started_at): run
        for run in earlier.runs
        if run.outcome is not Outcome.PENDING
    }
    for run in present.runs:
        undone = replace(run, outcome=Outcome.SUPERSEDED, reason=_UNDONE)
        yield known.get((run.number, run.started_at), undone)
