"""``/swarmd/clones``: copies of stacks, and the rehearsals of releases on them."""

import random  # noqa: TID251 - only named as a type
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from aiohttp import web

from common.engine_api.http import json_response, read_json
from common.errors import InvalidInputError
from common.features import PROTECTION
from common.ids import id_source
from common.model.clone import Clone, Rehearsal
from common.model.engine_json import parse
from common.model.stack import check_stack_name
from common.specs.raw import body_object
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.api.render.clones import render_clone
from manager.api.restores import backup_keys
from manager.api.rollouts import require_feature
from manager.api.stacks import check_id, write
from manager.data.backups.catalog import later_backups
from manager.data.backups.records import find_backup
from manager.data.clones import requests
from manager.data.clones.volumes import FromBackup
from manager.services.stacks.releases import TEXT_LENGTH_MAX
from manager.store.changes import Change, Create
from manager.store.state import State


@dataclass(frozen=True, slots=True, kw_only=True)
class _RehearsalRequest:
    message: str = ""
    keep: bool = False
    deploys: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class _CloneRequest:
    name: str = ""
    backup: str = ""
    replace: bool = False
    allow_outbound: bool = False
    rehearsal: _RehearsalRequest | None = None


class Clones:
    """The handlers of clones."""

    def __init__(self, node: SwarmNode, clock: Clock, rng: random.Random) -> None:
        self._node, self._clock, self._new_id = node, clock, id_source(rng)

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
        draft = _draft(request, body, request.query.get("id") or self._new_id(), store.author())
        if store.caller.is_confined:
            from manager.security.policy import clones, ownership  # noqa: PLC0415 - only with credentials

            whole = manager_of(self._node).store.state
            clones.check_stacks(ownership.Ownership(whole, store.caller), draft.source, draft.name)
        is_new = draft.id not in store.state.clones
        backup = await self._backup(store, body.backup) if body.backup and is_new else None

        def decide(state: State) -> Sequence[Change]:
            return requests.started(
                state, draft, backup, self._clock.now(), self._new_id, replaces=body.replace
            )

        await write(store, decide, "the clone")
        clone = requests.find(store.state, draft.id)
        return json_response(self._shown(clone) | {"Warnings": list(clone.warnings)}, status=201)

    async def act(self, request: web.Request) -> web.Response:
        """``POST /swarmd/clones/{id}/{renew,end}``. A rehearsal that has ended keeps its outcome."""
        store, key = ClientStore(self._node, request), request.match_info["id"]
        requests.find(store.state, key)

        def decide(state: State) -> Sequence[Change]:
            clone = requests.find(state, key)
            if request.match_info["action"] == "renew":
                return requests.renewed(clone)
            return requests.ended(state, clone, request.query.get("reason", ""), self._clock.now())

        await write(store, decide, "the clone")
        return await self.inspect(request)

    async def _backup(self, store: ClientStore, reference: str) -> FromBackup:
        """Admission decides which of its volumes a credential may read."""
        running = manager_of(self._node)
        state, open_storage = running.store.state, running.open_storage
        key_of, environment = await backup_keys(state, open_storage)
        if store.caller.is_admin:
            async for found in later_backups(state, reference, open_storage):
                await store.propose([Create(object=found)])
        backup = find_backup(state, reference)
        return FromBackup(backup=backup, key_of=key_of, environment=environment)

    def _shown(self, clone: Clone) -> dict[str, Any]:
        return render_clone(manager_of(self._node).store.state, clone)


def _draft(request: web.Request, body: _CloneRequest, key: str, by: tuple[str, str]) -> Clone:
    source, asked = request.match_info["name"], body.rehearsal
    check_stack_name(source)
    check_id(key, "clone")
    if asked is not None and (body.name or body.replace):
        raise InvalidInputError("a rehearsal takes neither Name nor Replace")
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
            message=asked.message[:TEXT_LENGTH_MAX], keeps_failed=asked.keep, deploys=asked.deploys
        ),
    )
