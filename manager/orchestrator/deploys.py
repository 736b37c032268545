"""Holds a service's new revision while a deploy of its stack is still sending services.

Until the deploy has sent both the service and its migrations, they may be of different versions. A release is submitted
when it is complete. ``docker stack deploy`` has no release and sends services in any order: it ends when writes pause.
"""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple, Protocol

from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL
from common.releases.latest import Releases, latest_release, pending_release
from common.services.depends_on import Condition, known_dependencies
from common.services.jobs import stack_of
from common.services.revisions import current_revision

QUIET_SECONDS: Final = 10.0
"""Longer than a client needs to resolve the next service's image, even if the registry does not answer."""


class Stacks(Releases, Protocol):
    """What deploys are judged by: the store's state."""

    def service_named(self, name: str) -> Service | None:
        """The service of that name."""
        ...

    def services_labelled(self, label: str) -> Collection[Service]:
        """The services with this "key=value"."""
        ...


class DeployGate(NamedTuple):
    """A deploy that a service waits for."""

    stack: str
    until: float | None
    """None: until the release writes the service, is submitted or ends."""

    @property
    def reason(self) -> str:
        """As a sentence for users."""
        return f"waiting for the rest of the deploy of stack {self.stack}"


def gate_of(service: Service, state: Stacks, now: float | None) -> DeployGate | None:
    """The deploy that the current revision waits for. Without ``now``, only a release counts."""
    migrations = list(migrations_before(service, state))
    if not migrations:
        return None
    stack, revision = service.spec.labels[STACK_LABEL], current_revision(service)
    if _is_still_to_be_written(service, state):
        return DeployGate(stack, None)
    own = revision.created_at if service.sent_at >= revision.created_at else 0.0
    since = max(own, *(one.sent_at for one in migrations))
    if now is None or not since or since > now + QUIET_SECONDS:  # another manager's clock is ahead
        return None
    until = _quiet_at(since, state.services_labelled(f"{STACK_LABEL}={stack}"), now)
    return DeployGate(stack, until) if until > now else None


def migrations_before(service: Service, state: Stacks) -> Iterator[Service]:
    """The migrations of its stack that a service's new revision waits for, directly or through other services."""
    stack, revision = service.spec.labels.get(STACK_LABEL), current_revision(service)
    is_new = revision.awaits_dependencies or (
        revision.outcome is Outcome.PENDING and not revision.restores
    )
    todo, seen = [service] if stack is not None and is_new else [], {service.id}
    while todo:
        for dependency in known_dependencies(todo.pop().spec.labels):
            other = state.service_named(dependency.service) if dependency.required else None
            if other is None or other.spec.labels.get(STACK_LABEL) != stack:
                continue
            if dependency.condition is Condition.COMPLETED:
                yield other
            if other.id not in seen:
                seen.add(other.id)
                todo.append(other)


def _is_still_to_be_written(service: Service, state: Stacks) -> bool:
    """Whether an open release may yet replace the revision that an earlier deploy has left waiting."""
    release = pending_release(state, stack_of(service))
    if release is None or release.is_submitted:
        return False
    return all(one.service_id != service.id for one in release.members)


def awaits_predecessor(service: Service, state: Stacks) -> bool:
    """Whether the service replaces one whose tasks must stop first. That outlasts a release that is cancelled."""
    release = latest_release(state, stack_of(service))
    return release is not None and service.spec.name in release.held


def _quiet_at(since: float, services: Collection[Service], now: float) -> float:
    """The end of the first pause in the writes after ``since``. Later writes belong to another deploy."""
    until = since + QUIET_SECONDS
    for sent_at in sorted(one.sent_at for one in services if since < one.sent_at):
        if sent_at <= min(until, now + QUIET_SECONDS):
            until = sent_at + QUIET_SECONDS
    return until
