"""``/swarmd/stacks`` and ``/swarmd/releases``: deploys, rollbacks and the history of stacks."""

import random  # noqa: TID251 - only named as a type
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from common.access.permissions import caller_of
from common.engine_api.http import flag, integer, json_response, read_json
from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.features import RELEASES, is_enabled
from common.ids import id_source
from common.model.engine_json import parse
from common.model.meta import is_client_id
from common.model.service import Outcome
from common.model.stack import Release, check_stack_name
from common.routes.labels import PROTECTED_NAMES_MAX, parse_name
from common.services.revisions import current_revision
from common.specs.raw import body_object
from common.system.clock import Clock
from common.system.lazy_import import LazyPackage
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.rollouts import require_feature
from manager.api.version_check import out_of_sequence, update_in_sequence
from manager.cluster.clock.display import shown_date
from manager.orchestrator.convergence import Convergence
from manager.services.stacks import history, promotion, releases
from manager.services.stacks.outcome import judge_member
from manager.services.stacks.point_wait import has_migrated, point_warnings, points_seconds
from manager.services.stacks.rewound import members_of
from manager.store.changes import Change, Update
from manager.store.state import State

if TYPE_CHECKING:
    import manager.api.render.clones
    import manager.data.clones.requests
else:
    manager = LazyPackage("manager")

RELEASE_HEADER: Final = "X-Swarmd-Release"
ATTEMPTS_MAX: Final = 200
"""Each write of a deploy that is being superseded can cost one attempt."""
Json = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Announced:
    protected_routes: tuple[str, ...] = ()


def release_id_of(request: web.Request) -> str:
    """The release that a write belongs to; "" if there is none."""
    return request.headers.get(RELEASE_HEADER, "")


async def _protected_routes(request: web.Request) -> tuple[str, ...]:
    """From the body, which earlier clients do not send."""
    body = body_object(await read_json(request)) if request.can_read_body else {}
    names = parse(_Announced, body, "the request").protected_routes
    if len(names) > PROTECTED_NAMES_MAX:
        raise InvalidInputError(f"ProtectedRoutes can have at most {PROTECTED_NAMES_MAX} items")
    try:
        return tuple(sorted({"".join(parse_name(name)) for name in names}))
    except ValueError as error:
        raise InvalidInputError(f"ProtectedRoutes: {error}") from None


def check_id(key: str, noun: str) -> None:
    """Refuses an id that a client has chosen with ``InvalidInputError``, unless it is valid."""
    if not is_client_id(key):
        raise InvalidInputError(f"a {noun} ID must be 16 to 64 letters and digits")


def is_started(state: State, draft: Release) -> bool:
    """Whether the request for a release is a repeated one. Raises ``InvalidInputError`` if its id is taken."""
    known = state.releases.get(draft.id)
    if known is not None and known.stack != draft.stack:
        raise InvalidInputError(f"release {draft.id} belongs to stack {known.stack}")
    return known is not None


async def write(store: ClientStore, decide: Callable[[State], Sequence[Change]], what: str) -> None:
    """Proposes a decision about all stacks, and repeats it after conflicting writes."""
    for _ in range(ATTEMPTS_MAX):
        changes = store.unfiltered(decide, what)
        # Not found, or a conflict: another request has removed or created the record meanwhile.
        with suppress(ConflictError, NotFoundError):
            await store.propose(changes)
            return
    raise out_of_sequence()


def recorded(state: State, release_id: str, changes: Sequence[Change], now: float) -> list[Change]:
    """As ``releases.recorded``; a release that follows a rehearsal keeps to its images."""
    check_rehearsed(state, release_id, changes)
    return releases.recorded(state, release_id, changes, now)


def check_rehearsed(state: State, release_id: str, changes: Sequence[Change]) -> None:
    """Refuses an image that the rehearsal of the release has not run, with ``ConflictError``."""
    if state.clones:
        manager.data.clones.requests.check_images(state, release_id, changes)


class Stacks:
    """The handlers of stacks and their releases."""

    def __init__(self, node: SwarmNode, clock: Clock, rng: random.Random) -> None:
        self._node, self._clock, self._new_id = node, clock, id_source(rng)

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /swarmd/stacks/{name}``; a stack without a record has no releases."""
        state, name = state_of(self._node, request), request.match_info["name"]
        require_feature(state, "the history of a stack")
        found = history.history_of(state, name)
        earlier = history.needed_ids(state, history.previous_good(found))
        earlier |= history.needed_by_services(history.services_of(state, name))
        earlier |= history.archive_ids(state, found)
        for period in state.periods_by_stack.of(name):
            earlier |= history.needed_ids(state, replace(period, members=members_of(state, period)))
        clones: Json = {"Clone": None, "Rehearsals": []}
        if state.clones:
            clones = manager.api.render.clones.clones_of_stack(state, name)
        return json_response(
            {
                "Name": name,
                "Releases": [_rendered(state, one) | _as_target(state, one) for one in found],
                "InUse": sorted(history.needed_ids(state, history.last_good(found))),
                "KeptForRollback": sorted(earlier),
                "CanApply": is_enabled(state.cluster(), RELEASES),
                **clones,
            }
        )

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /swarmd/stacks/{name}``: the record only, and not its protection. It also ends a rehearsal."""
        name = request.match_info["name"]

        def decide(state: State) -> list[Change]:
            releases.refuse_during_rewind(state, name)
            changes = releases.removed(state, name)
            if clone := state.clone_named(name):
                changes += manager.data.clones.requests.on_stack_removal(
                    state, clone, self._clock.now()
                )
            return changes

        await self._write(request, decide)
        if not state_of(self._node, request).protected_stacks.of(name):
            return web.Response(status=204)
        warning = (
            f"stack {name} stays protected: volumes that remain keep their standbys, and its next deploy is covered; "
            f"`swarmctl stack protect --off {name}` ends that"
        )
        return json_response({"Warnings": [warning]})

    async def deploy(self, request: web.Request) -> web.Response:
        """``POST /swarmd/stacks/{name}/deploy``."""
        return await self._start(request, is_rollback=False)

    async def rollback(self, request: web.Request) -> web.Response:
        """``POST /swarmd/stacks/{name}/rollback``."""
        return await self._start(request, is_rollback=True)

    async def promote(self, request: web.Request) -> web.Response:
        """``POST /swarmd/stacks/{name}/promote``; the response names the release that waits for it, if one does."""
        store, name = ClientStore(self._node, request), request.match_info["name"]
        require_feature(store.state, "stack promote")
        answer: Json = {}

        def decide() -> list[Change]:
            state = store.state
            found = promotion.promoted(state, name, self._clock.now())
            revisions = {one.id: current_revision(one).number for one in found}
            answer["Services"] = [
                {"Name": one.spec.name, "ID": one.id, "Revision": revisions[one.id]}
                for one in found
            ]
            answer["ReleaseID"] = history.pending_release_id(state, name, revisions)
            return [Update(object=one) for one in found if one is not state.services[one.id]]

        await update_in_sequence(store, decide)
        return json_response(answer)

    async def _start(self, request: web.Request, *, is_rollback: bool) -> web.Response:
        """With the parameter ``id`` the request can be repeated."""
        require_feature(state_of(self._node, request), "a release of a stack")
        draft = Release(
            id=request.query.get("id") or self._new_id(),
            stack=request.match_info["name"],
            number=0,
            message=request.query.get("message", ""),
            is_atomic=flag(request, "atomic") and not is_rollback,
            is_rollback=is_rollback,
            protected_routes=await _protected_routes(request),
        )
        to = integer(request, "to", default=0)
        check_stack_name(draft.stack)
        check_id(draft.id, "release")
        rehearsal_id = "" if is_rollback else request.query.get("rehearsal", "")

        def decide(state: State) -> list[Change]:
            return [] if is_started(state, draft) else self._started(state, draft, to, rehearsal_id)

        await self._write(request, decide)
        return self._release_response(request, draft.id, status=201)

    def _started(self, state: State, draft: Release, to: int, rehearsal_id: str) -> list[Change]:
        marks: list[Change] = []
        if clone := state.clone_named(draft.stack):
            draft, marks = manager.data.clones.requests.on_release(state, clone, draft)
        changes = releases.started(state, draft, self._clock.now(), self._new_id, to=to)
        if rehearsal_id:
            marks.append(
                manager.data.clones.requests.deployed(state, rehearsal_id, draft.id, changes)
            )
        return [*changes, *marks]

    async def inspect_release(self, request: web.Request) -> web.Response:
        """``GET /swarmd/releases/{id}``."""
        return self._release_response(request, request.match_info["id"])

    async def act(self, request: web.Request) -> web.Response:
        """``POST /swarmd/releases/{id}/{renew,submit,fail}``. A release that has ended keeps its outcome."""
        release_id, query = request.match_info["id"], request.query
        if caller_of(request).is_confined:
            _find(state_of(self._node, request), release_id)

        def decide(state: State) -> Sequence[Change]:
            match request.match_info["action"]:
                case "renew":
                    return [Update(object=releases.open_release(state, release_id))]
                case "submit":
                    return releases.submitted(state, release_id)
                case _:
                    return self._failed(state, _find(state, release_id), query.get("reason", ""))

        await self._write(request, decide)
        return self._release_response(request, release_id)

    def _failed(self, state: State, release: Release, reason: str) -> list[Change]:
        if release.has_rewound:
            raise ConflictError(
                "the rewind can no longer be cancelled", hint="undo it once it has ended"
            )
        if release.is_rollback and not release.rewind:
            raise InvalidInputError("a rollback cannot be cancelled", hint="deploy the stack again")
        if release.outcome is not Outcome.PENDING:
            return []
        convergence = Convergence(Outcome.FAILED, reason or "cancelled by the client")
        return releases.ended(state, release, convergence, self._new_id)

    async def _write(
        self, request: web.Request, decide: Callable[[State], Sequence[Change]]
    ) -> None:
        await write(ClientStore(self._node, request), decide, "the release")

    def _release_response(
        self, request: web.Request, release_id: str, status: int = 200
    ) -> web.Response:
        shown = release_json(state_of(self._node, request), release_id, self._clock.now())
        return json_response(shown, status=status)


def release_json(state: State, release_id: str, now: float) -> Json:
    """A release with the outcomes of its services so far; raises ``NotFoundError``."""
    release = _find(state, release_id)
    shown = _rendered(state, release)
    if shown["Current"] and not history.is_good(release):
        for member, item in zip(release.members, shown["Services"], strict=True):
            convergence = judge_member(state, release, member, now)
            item.update(Outcome=convergence.outcome.value, Reason=convergence.reason)
    pending = [write.name for write in release.pending]
    shown["SuggestsRewind"] = bool(
        points_seconds(state, release.stack) and release.previous
    ) and has_migrated(state, release)
    return shown | {"Pending": pending, "CanApply": is_enabled(state.cluster(), RELEASES)}


def _find(state: State, release_id: str) -> Release:
    release = state.releases.get(release_id)
    if release is None:
        raise NotFoundError(f"release {release_id[:100]} not found")
    return release


def _as_target(state: State, release: Release) -> Json:
    reason = history.why_not_restorable(state, release) if history.is_good(release) else ""
    # Released clients read the field "Obstacle" for the reason
    return {"Restorable": history.is_restorable(state, release), "Obstacle": reason}


def _rewind_field(release: Release) -> Json:
    if release.rewind is None:
        return {}
    return {"Rewind": {"Phase": release.rewind.phase.value, "Committed": release.has_rewound}}


def _rendered(state: State, release: Release) -> Json:
    others = history.history_of(state, release.stack)
    return {
        "ID": release.id,
        "Stack": release.stack,
        "Release": release.number,
        "Current": release is others[-1],
        "CreatedAt": shown_date(release.created_at),
        "Message": release.message,
        "Author": release.author,
        "Commit": release.commit,
        "Outcome": release.outcome.value,
        "Reason": release.reason,
        "FailedService": release.failed_service,
        "Submitted": release.is_submitted,
        "Atomic": release.is_atomic,
        "Unchanged": release.is_unchanged,
        "Rollback": release.is_rollback,
        "Previous": release.previous,
        "RollbackID": next((one.id for one in others if one.undoes == release.number), ""),
        "Recovered": release.has_recovered,
        "Warnings": [*release.warnings, *point_warnings(release)],
        **_rewind_field(release),
        "Services": [
            {
                "Name": one.name,
                "ID": one.service_id,
                "Revision": one.revision,
                "Image": history.image_name_of(state, one),
            }
            for one in release.members
        ],
    }
