"""``/swarmd/services/{id}/…``: the history of a service, and the commands that control its rollout."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from aiohttp import web

from common.engine_api.http import flag, json_response
from common.errors import ConflictError, InvalidInputError
from common.features import JOBS, PROTECTION, ROLLOUTS, is_enabled
from common.labels.needs import Stage
from common.labels.table import UPDATE_ACTION
from common.labels.validation import settings_in
from common.labels.values import Action, parse_action
from common.model.node import node_name
from common.model.service import Service, ServiceSpec
from common.services.jobs import Kind, is_job_mode, kind_of, pending_run
from common.services.revisions import (
    current_revision,
    last_good_revision,
    revision_numbered,
    spec_of,
)
from common.services.template import has_secret_variables
from common.specs.label_needs import check_needs
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.render.redaction import for_client
from manager.api.render.revisions import render_revisions
from manager.api.service_checks import PORT_OR_DEPENDENCY, check_service
from manager.api.version_check import update_in_sequence
from manager.orchestrator import transitions
from manager.orchestrator.label_rollback import restored
from manager.orchestrator.label_settings import undo_warnings
from manager.orchestrator.schedules import suspension_warnings
from manager.orchestrator.spec_changes import Difference, difference
from manager.services.rebalance.planner import Move, plan
from manager.services.setting_warnings import ineffective_warnings, password_warnings
from manager.services.stacks.service_writes import to_restart
from manager.services.stacks.shared_routes import remembered
from manager.store.changes import Change, Update
from manager.store.state import State


class Rollouts:
    """The handlers of revisions and rollouts."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock

    async def revisions(self, request: web.Request) -> web.Response:
        """``GET /swarmd/services/{id}/revisions``."""
        state = state_of(self._node, request)
        service = state.find_service(request.match_info["id"])
        tasks = state.tasks_of_service(service.id)
        shown = render_revisions(service, tasks, with_specs=flag(request, "spec"))
        return json_response([*map(for_client(request, lambda one: one), shown)])

    async def act(self, request: web.Request) -> web.Response:
        """``POST /swarmd/services/{id}/{action}``."""
        store = ClientStore(self._node, request)
        name, target = request.match_info["action"], request.query.get("to")
        action = _action(name if target is None else f"{name}:{target}")
        require_feature(store.state, f"service {name}")
        answer: dict[str, Any] = {}

        def decide() -> list[Change]:
            before = store.state.find_service(request.match_info["id"])
            return store.unfiltered(partial(changes_in, before), PORT_OR_DEPENDENCY)

        def changes_in(before: Service, state: State) -> list[Change]:
            now = self._clock.now()
            after, warnings = acted(state, before, action, now)
            answer.update(revision_field(store.state, after), Warnings=warnings)
            changes = changes_of(state, before, after, now)
            return [*changes, *remembered(state, changes)]

        await update_in_sequence(store, decide)
        return json_response(answer)

    async def rebalance(self, request: web.Request) -> web.Response:
        """``POST /swarmd/services/{id}/rebalance``."""
        store = ClientStore(self._node, request)
        require_feature(store.state, "service rebalance")
        is_dry_run = flag(request, "dry-run")
        answer: dict[str, Any] = {}

        def decide() -> Sequence[Change]:
            service = store.state.find_service(request.match_info["id"])
            found = store.unfiltered(lambda state: plan(state, service), "the rebalance")
            moves = [_move(store.state, move) for move in found.moves]
            answer.update(Moves=moves, Reason=found.reason)
            return () if is_dry_run else found.changes

        await update_in_sequence(store, decide)
        return json_response(answer)


def _move(state: State, move: Move) -> dict[str, Any]:
    source, target = (
        node_name(state.nodes[node_id]) if node_id in state.nodes else node_id
        for node_id in (move.task.node_id, move.node_id)
    )
    return {"TaskID": move.task.id, "Slot": move.task.slot, "From": source, "To": target}


def _action(text: str) -> Action:
    try:
        return parse_action(text)
    except ValueError as error:
        raise InvalidInputError(str(error)) from None


def split_action(spec: ServiceSpec, service: Service) -> Action | None:
    """The action that an update requests by label.

    Raises:
        InvalidInputError: it is invalid, or the update changes something else, too.
    """
    text = spec.labels.get(UPDATE_ACTION.name)
    if text is None:
        return None
    action = _action(text)
    labels = {key: value for key, value in spec.labels.items() if key != UPDATE_ACTION.name}
    if difference(service.spec, replace(spec, labels=labels)) is not Difference.NONE:
        raise InvalidInputError(
            f"{UPDATE_ACTION.name} cannot be combined with other changes",
            hint="send it in a separate update",
        )
    return action


def acted(state: State, service: Service, action: Action, now: float) -> tuple[Service, list[str]]:
    """The service after an action, and the warnings for the client."""
    tasks = state.tasks_of_service(service.id)
    match action.name:
        case "pause":
            return transitions.paused(service), []
        case "resume":
            return transitions.resumed(service, now), []
        case "promote":
            return transitions.promoted(service, now), []
        case "restart":
            return transitions.restarted(service, tasks, now), []
        case _:
            after = transitions.rolled_back(service, tasks, now, to=action.revision)
            check_service(state, after.spec, own_id=service.id, kept=settings_in(after.spec.labels))
            ineffective = ineffective_warnings(state.cluster(), after.spec)
            return after, [*_rollback_warnings(service, after), *ineffective]


def _rollback_warnings(before: Service, after: Service) -> Iterator[str]:
    number, good = current_revision(after).number, last_good_revision(after)
    if number == current_revision(before).number and good is not None:
        yield (
            f"only the last change of replicas, labels or update settings was undone: service {after.spec.name} "
            f"still runs revision {number}. To return to the release before it, run "
            f"`swarmctl service rollback --to {good.number} {after.spec.name}`"
        )
    yield from suspension_warnings(after.spec)
    yield from password_warnings(before.spec, after.spec)
    target = revision_numbered(before, current_revision(after).restores)
    is_new = number != current_revision(before).number
    earlier = spec_of(before, target) if is_new and target else before.undo_spec or before.spec
    merged = restored(earlier, before.spec)
    is_undone = merged.spec.labels != after.spec.labels
    yield from undo_warnings(before.spec, after.spec) if is_undone else merged.warnings


def changes_of(state: State, before: Service, after: Service, now: float) -> list[Change]:
    """Stores a service, and restarts those that asked for it (``restart: true`` in compose files) on a new revision."""
    check_changeable(before)
    restarted = (
        transitions.restarted_after(other, state.tasks_of_service(other.id), now, after.spec.name)
        for other in to_restart(state, before, after)
    )
    return [Update(object=service) for service in (after, *restarted)]


def check_changeable(service: Service) -> None:
    """Refuses the update of a one-off command with ``ConflictError``."""
    if service.job_status is not None and service.job_status.one_off is not None:
        raise ConflictError(
            f"service {service.spec.name} is a one-off command and cannot be changed",
            hint="`swarmctl service rm` stops it",
        )


def revision_field(state: State, service: Service) -> dict[str, int]:
    """The revision and its run for a response. Until the feature is enabled, an older leader may reset the numbers."""
    if not is_enabled(state.cluster(), ROLLOUTS):
        return {}
    fields = {"SwarmdRevision": current_revision(service).number}
    if (run := pending_run(service)) and kind_of(service) is not Kind.SCHEDULED:
        fields["SwarmdRun"] = run.number
    return fields


def check_features(state: State, spec: ServiceSpec) -> None:
    """Refuses a job, and labels of rollouts and jobs, while a manager of an older release may become the leader."""
    if is_job_mode(spec.mode):
        require_feature(state, "a job", JOBS)
    check_secret_variables(state, spec)
    check_needs(spec, Stage.REQUEST, state.cluster())


def check_secret_variables(state: State, spec: ServiceSpec) -> None:
    """Refuses secrets in environment variables until every manager supports them."""
    if has_secret_variables(spec.task_template.container_spec):
        require_feature(state, "a secret in an environment variable", PROTECTION)


def require_feature(state: State, what: str, feature: str = ROLLOUTS) -> None:
    """Refuses a request until every manager supports a feature.

    Raises:
        ConflictError: one does not.
    """
    if not is_enabled(state.cluster(), feature):
        raise ConflictError(
            f"{what} needs the feature {feature}, which this swarm has not enabled yet",
            hint="upgrade swarmd on all managers; `swarmctl status` lists them",
        )
