"""``/swarmd/clones``: copies of stacks, and the rehearsals of releases on them."""

import asyncio
import random  # noqa: TID251 - only named as a type
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from aiohttp import web

from common.engine_api.http import json_response, read_json
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    TooLargeError,
)
from common.features import PROTECTION, REWINDS, is_enabled
from common.ids import id_source
from common.model.backup import Backup
from common.model.clone import Clone, Rehearsal
from common.model.engine_json import parse
from common.model.stack import check_stack_name
from common.restic.errors import ResticError
from common.specs.raw import body_object
from common.system.clock import Clock
from manager.api.backup_files import load_image, read_state
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.manager_access import manager_of
from manager.api.render.clones import render_clone
from manager.api.restores import backup_keys
from manager.api.rewinds import calendar_time
from manager.api.rollouts import require_feature
from manager.api.stacks import check_id, write
from manager.data.backups.catalog import later_backups
from manager.data.backups.interfaces import Repository
from manager.data.backups.records import find_backup
from manager.data.backups.schedule import require_config
from manager.data.clones import earlier, requests, transitions
from manager.data.clones.objects import SourceRelease
from manager.data.clones.sources import FromBackup, FromPoint, Origin
from manager.data.rewinds.points import Selector, chosen
from manager.services.stacks.history import services_of
from manager.services.stacks.releases import TEXT_LENGTH_MAX
from manager.store.changes import Change, Create
from manager.store.state import State

_UNUSABLE: Final = (ConflictError, ForbiddenError, InvalidInputError, NotFoundError, TooLargeError)
"""Errors of an earlier release that the present one may not have."""
_Decide = Callable[[Clone, Origin | None, State], Sequence[Change]]


@dataclass(frozen=True, slots=True, kw_only=True)
class _RehearsalRequest:
    message: str = ""
    keep: bool = False
    deploys: bool = False
    needs_confirmation: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class _CloneRequest:
    name: str = ""
    backup: str = ""
    at: str = ""
    replace: bool = False
    allow_outbound: bool = False
    rehearsal: _RehearsalRequest | None = None


class Clones:
    """The handlers of clones."""

    def __init__(
        self, node: SwarmNode, engine: LocalEngine, clock: Clock, rng: random.Random
    ) -> None:
        self._node, self._clock, self._new_id = node, clock, id_source(rng)
        self._engine = engine
        self._reading = asyncio.Lock()
        """Only one state of a backup is in memory at a time."""

    async def list(self, request: web.Request) -> web.Response:
        """``GET /swarmd/clones``: the oldest first, without those that are removed."""
        state = state_of(self._node, request)
        found = sorted(state.clones.values(), key=lambda one: one.created_at)
        return json_response([self._shown(one) for one in found if one.stack_names])

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /swarmd/clones/{id}``."""
        clone = requests.find(state_of(self._node, request), request.match_info["id"])
        return json_response(self._shown(clone))

    async def create(self, request: web.Request) -> web.Response:
        """``POST /swarmd/stacks/{name}/clone``; with the parameter ``id`` it can be repeated."""
        store = ClientStore(self._node, request)
        require_feature(store.state, "a clone of a stack", PROTECTION)
        body = parse(_CloneRequest, body_object(await read_json(request)), "the request")
        if body.rehearsal and not is_enabled(store.state.cluster(), REWINDS):
            body = replace(body, rehearsal=replace(body.rehearsal, needs_confirmation=False))
        draft = _draft(request, body, request.query.get("id") or self._new_id(), store.author())
        if store.caller.is_confined:
            from manager.security.policy import clones, ownership  # noqa: PLC0415 - only with credentials

            whole = manager_of(self._node).store.state
            clones.check_stacks(ownership.Ownership(whole, store.caller), draft.source, draft.name)

        def decide(draft: Clone, origin: Origin | None, state: State) -> Sequence[Change]:
            return requests.started(
                state, draft, origin, self._clock.now(), self._new_id, replaces=body.replace
            )

        is_new = draft.id not in store.state.clones
        if is_new and body.backup:
            async with self._reading:
                await self._from_past(store, draft, await self._backup(store, body.backup), decide)
        elif is_new and body.at:
            await self._from_past(store, draft, self._point(store, draft.source, body.at), decide)
        else:
            await write(store, partial(decide, draft, None), "the clone")
        clone = requests.find(store.state, draft.id)
        return json_response(self._shown(clone) | {"Warnings": list(clone.warnings)}, status=201)

    async def act(self, request: web.Request) -> web.Response:
        """``POST /swarmd/clones/{id}/{renew,confirm,end}``. A rehearsal that has ended keeps its outcome."""
        store, key = ClientStore(self._node, request), request.match_info["id"]
        requests.find(store.state, key)

        def decide(state: State) -> Sequence[Change]:
            clone = requests.find(state, key)
            if request.match_info["action"] == "renew":
                return requests.renewed(clone)
            if request.match_info["action"] == "confirm":
                return transitions.confirmed(clone)
            return requests.ended(state, clone, request.query.get("reason", ""), self._clock.now())

        await write(store, decide, "the clone")
        return await self.inspect(request)

    async def _from_past(
        self, store: ClientStore, draft: Clone, origin: Origin, decide: _Decide
    ) -> None:
        """Starts a clone with the release of its data, or else with the present one."""
        try:
            if isinstance(origin, FromPoint):
                state = manager_of(self._node).store.state
                origin = replace(origin, release=earlier.of_period(state, origin.period))
            elif not draft.rehearsal:  # it starts from the release that the deploy would replace
                origin = replace(
                    origin, release=await self._release_in(store, origin.backup, draft)
                )
            await store.admitted(store.unfiltered(partial(decide, draft, origin), "the clone"))
        except _UNUSABLE as error:
            if not services_of(store.state, draft.source):
                raise
            warning = f"the copy gets the current release, not that of its data: {error}"
            draft, origin = replace(draft, warnings=(warning,)), replace(origin, release=None)
        if isinstance(origin, FromBackup) and origin.release:
            draft = replace(draft, warnings=await self._load_images(origin.backup, origin.release))
        await write(store, partial(decide, draft, origin), "the clone")

    async def _release_in(self, store: ClientStore, backup: Backup, draft: Clone) -> SourceRelease:
        if not is_enabled(store.state.cluster(), REWINDS):
            raise ConflictError(
                "the release in a backup can be used once all managers are upgraded"
            )
        try:
            saved = await read_state(await self._repository(), backup.state_snapshot_id)
        except ResticError as error:
            # Another node may still restore the volumes. Only an administrator may learn the location.
            why = error if store.caller.is_admin else error.failure.value
            raise ConflictError(f"cannot read the state in backup {backup.id}: {why}") from error
        return earlier.of_backup(store.state, saved, backup, draft.source)

    async def _load_images(self, backup: Backup, release: SourceRelease) -> tuple[str, ...]:
        """Returns warnings. Tags stay as they are, or production's next deploy would get the old images."""
        known, warnings = manager_of(self._node).images(), []
        for image in earlier.saved_images(backup, release):
            if known is not None and image.digest in known.catalog:
                continue
            repository = await self._repository()
            if image.error or await load_image(repository, image, self._engine, sets_tags=False):
                warnings.append(f"image {image.shown_name} is missing or damaged in the backup")
        return tuple(warnings)

    async def _repository(self) -> Repository:
        running = manager_of(self._node)
        state = running.store.state
        return (await running.open_storage(state, require_config(state).spec)).repository()

    def _point(self, store: ClientStore, stack: str, at: str) -> FromPoint:
        require_feature(store.state, "a clone from a restore point", REWINDS)
        selector = Selector(
            at=calendar_time(store.state, at, self._clock.now()),
            # A removed stack has no current release for a point whose services are unknown.
            is_for_data=bool(services_of(store.state, stack)),
        )
        instant = store.unfiltered(lambda state: chosen(state, stack, selector), "the clone")
        return FromPoint(points=instant.points, period=instant.period)

    async def _backup(self, store: ClientStore, reference: str) -> FromBackup:
        """Admission decides which of its volumes a credential may read."""
        running = manager_of(self._node)
        state, open_storage = running.store.state, running.open_storage
        key_of, environment = await backup_keys(state, open_storage)
        if store.caller.is_admin:
            async for found in later_backups(state, reference, open_storage):
                await store.propose([Create(object=found)])
        backup = find_backup(state, reference)
        if not backup.is_restorable:
            raise ConflictError(
                f"backup {backup.id} is {backup.outcome.value}, and cannot be restored"
            )
        return FromBackup(backup=backup, key_of=key_of, environment=environment)

    def _shown(self, clone: Clone) -> dict[str, Any]:
        return render_clone(manager_of(self._node).store.state, clone)


def _draft(request: web.Request, body: _CloneRequest, key: str, by: tuple[str, str]) -> Clone:
    source, asked = request.match_info["name"], body.rehearsal
    check_stack_name(source)
    check_id(key, "clone")
    if asked is not None and (body.name or body.replace):
        raise InvalidInputError("a rehearsal takes neither Name nor Replace")
    if body.at and (body.backup or asked):
        raise InvalidInputError("At excludes Backup and Rehearsal")
    if asked is None:
        check_stack_name(body.name)
    if body.name == source:
        raise InvalidInputError(f"a clone of stack {source} needs another name")
    return Clone(
        id=key,
        name=body.name,
        source=source,
        allows_outbound=body.allow_outbound,
        author=by[0],
        commit=by[1],
        rehearsal=None
        if asked is None
        else Rehearsal(
            message=asked.message[:TEXT_LENGTH_MAX],
            keeps_failed=asked.keep,
            deploys=asked.deploys,
            needs_confirmation=asked.needs_confirmation,
        ),
    )
