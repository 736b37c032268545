"""Holds back the success of a rollout or a release until the nodes have confirmed it."""

from collections.abc import Callable, Hashable
from dataclasses import replace
from typing import Final

from common.model.service import Outcome, Service, UpdateState
from common.model.stack import Release
from common.services.revisions import current_revision, is_under_way
from manager.store.changes import Change, Update
from manager.store.confirmation import LeaderConfirmations, Unconfirmed
from manager.store.decision import Decision, NewId, soonest
from manager.store.state import State

RECHECK_SECONDS: Final = 5.0
"""How often a success that is held back is checked for overdue nodes. A confirmation wakes the loop at once."""
_COMPLETED: Final = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


class SuccessGate:
    """Reviews decisions before they are proposed, so that the decisions themselves need only the store."""

    def __init__(self, confirmations: LeaderConfirmations, new_id: NewId) -> None:
        self._confirmations, self._new_id = confirmations, new_id

    def review(
        self,
        state: State,
        decision: Decision,
        now: float,
        waiter: Hashable,
        wake: Callable[[], None],
    ) -> Decision:
        """The decision without a success that is not confirmed. ``wake`` is called when it may be decided again."""
        again_at = soonest(decision.look_again_at, now + RECHECK_SECONDS)
        for change in decision.changes:
            match change:
                case Update(object=Service() as service) if _completes(state, service):
                    since = current_revision(service).version
                    nodes = self._confirmations.check((service.id,), since, waiter, wake)
                    if not nodes:
                        continue
                    others = tuple(one for one in decision.changes if one is not change)
                    if nodes.is_overdue:  # its tasks are fine: a pause or a rollback would not help
                        return replace(decision, changes=(*others, _noted(service, nodes.text)))
                    return Decision(changes=others, look_again_at=again_at)
                case Update(object=Release(id=release_id, outcome=Outcome.SUCCEEDED)):
                    release = state.releases.get(release_id)
                    if release is None or release.outcome is not Outcome.PENDING:
                        continue
                    service_ids = [member.service_id for member in release.members]
                    nodes = self._confirmations.check(service_ids, release.version, waiter, wake)
                    if release.is_rollback:  # its credentials are as old as its images
                        nodes = replace(nodes, image=None)
                    if nodes.is_overdue or (nodes.image and nodes.image.error):
                        return _failed(state, release, nodes, self._new_id)
                    if nodes or nodes.image:
                        return Decision(look_again_at=again_at)
                case _:
                    pass
        return decision


def _failed(state: State, release: Release, nodes: Unconfirmed, new_id: NewId) -> Decision:
    from manager.orchestrator.convergence import Convergence  # noqa: PLC0415 - only with stacks
    from manager.services.stacks import releases  # noqa: PLC0415 - likewise

    if nodes.image and nodes.image.error:
        failure = Convergence(Outcome.FAILED, nodes.image.reason, nodes.image.service)
    else:
        failure = Convergence(Outcome.FAILED, f"{nodes.text}: {nodes.hint}")
    return Decision(changes=tuple(releases.ended(state, release, failure, new_id)))


def _completes(state: State, after: Service) -> bool:
    before, status = state.services.get(after.id), after.update_status
    is_completed = status is not None and status.state in _COMPLETED
    return is_completed and before is not None and is_under_way(before)


def _noted(service: Service, note: str) -> Change:
    status = service.update_status
    noted = status and replace(status, message=f"{status.message}, but {note}")
    return Update(object=replace(service, update_status=noted))
