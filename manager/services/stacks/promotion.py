"""Promotes the canaries of all services of a stack, or of none. Pure."""

from common.errors import ConflictError, NotFoundError
from common.model.service import Outcome, Service
from common.services.depends_on import known_dependencies
from common.services.revisions import awaits_promotion, current_revision, is_under_way
from manager.orchestrator import transitions
from manager.services.stacks.history import services_of
from manager.store.state import State


def promoted(state: State, stack: str, now: float) -> list[Service]:
    """The services with canaries after their promotion. Repeating it returns the same ones unchanged.

    Raises:
        NotFoundError: the stack has no services.
        ConflictError: it has no canaries, or some are paused or not ready.
    """
    services = sorted(services_of(state, stack), key=lambda one: one.spec.name)
    if not services:
        raise NotFoundError(f"nothing found in stack: {stack[:100]}")
    waiting = [one for one in services if awaits_promotion(one) and not _comes_later(state, one)]
    found = [transitions.promoted(one, now) for one in waiting or filter(_was_promoted, services)]
    if not found:
        raise ConflictError(f"stack {stack} has no canaries to promote")
    return found


def _comes_later(state: State, service: Service) -> bool:
    """Whether its canaries start only after the update of a ``:restart`` dependency, which may need this promotion."""
    needed = (
        one for one in known_dependencies(service.spec.labels) if one.restart and one.required
    )
    others = (state.service_named(one.service) for one in needed)
    is_waiting = is_under_way(service) and not service.rollout.canaries_ready_at
    return is_waiting and any(one is not None and is_under_way(one) for one in others)


def _was_promoted(service: Service) -> bool:
    has_succeeded = current_revision(service).outcome is Outcome.SUCCEEDED
    return bool(service.rollout.promoted_at) and (is_under_way(service) or has_succeeded)
