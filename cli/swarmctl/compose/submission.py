"""Submits all services of a release to the leader, and reports them as it writes them."""

import json
from http import HTTPStatus

from cli.swarmctl.client import ApiError
from cli.swarmctl.compose.cluster import Applied
from cli.swarmctl.compose.ordering import in_planned_order
from cli.swarmctl.compose.plan import Action, Step
from cli.swarmctl.compose.release import Release
from cli.swarmctl.compose.stack import Json
from cli.swarmctl.compose.steps import ReleaseEndedError, Steps
from cli.swarmctl.errors import failure
from cli.swarmctl.output.job_text import job_kind
from common.error_codes import ErrorCode
from common.operation import OperationState, Status
from common.releases.progress import SUBMISSION_BYTES_MAX


class Submission:
    """A release that no longer depends on its client."""

    def __init__(self, steps: Steps, release: Release) -> None:
        self._steps, self._release = steps, release
        self._effects: dict[str, Json] = {}
        self._revised: set[str] = set()

    def send(self, *, waits: bool) -> bool:
        """Returns False if the release is too large for the leader."""
        steps, release = self._steps, self._release
        ordered = in_planned_order(steps.stack, steps.plan, is_leader=True)
        written = [step for step in ordered if step.action is not Action.REMOVE]
        services = steps.retried(lambda: steps.cluster.submitted(steps.stack, written))
        body = {
            "Services": [
                {**service, "Check": service["Spec"]["Name"] in steps.checks}
                for service in services
            ],
            "Remove": [step.name for step in ordered if step.action is Action.REMOVE],
            "Detach": not waits,
        }
        if len(json.dumps(body)) > SUBMISSION_BYTES_MAX:
            return False
        try:
            release.apply(body)
        except ApiError as error:
            if error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                return False
            if error.code is ErrorCode.RELEASE_ENDED:
                raise ReleaseEndedError(str(error)) from None
            raise failure(str(error)) from None
        state, steps.todo = release.state, {step.name: step for step in ordered}
        steps.screen.warn(state.get("Warnings", ()))
        # The response to a repeated request has no effects.
        self._effects = {item["Name"]: item for item in (*state["Services"], *state["Effects"])}
        is_left_to_leader = not waits and state["Submitted"]
        for step in ordered:
            if is_left_to_leader or step.name not in state["Pending"]:
                self._report(step)
        return True

    def advance(self, status: Status) -> None:
        """Reports the services that the leader has written since the last status."""
        if status.rows or status.state is OperationState.SUCCEEDED:  # else its stack may be gone
            for name in [name for name in self._steps.todo if name not in status.pending]:
                self._report(self._steps.todo[name])

    def _report(self, step: Step) -> None:
        steps, effect = self._steps, self._effects.get(step.name, {})
        unchanged = (step.found.get("SwarmdRollout") or {}).get("Revision", 0)
        warnings = steps.cluster.new_warnings(step, effect.get("Warnings", ()))
        revision = effect.get("Revision", unchanged)
        # The effects are of each write alone, without the restarts that dependencies cause.
        needed = () if job_kind(step.found) else steps.stack.dependencies.get(step.name, ())
        is_restarted = any(item.restart and item.service in self._revised for item in needed)
        if unchanged and revision != unchanged:
            self._revised.add(step.name)
        steps.announce(step)
        steps.note(
            step, Applied(warnings, max(revision, unchanged + is_restarted), effect.get("Run"))
        )
        steps.screen.warn(warnings)
        del steps.todo[step.name]
