"""``/swarmd/restores``: restores volumes from a backup, and steers the restore of a swarm."""

import math
import random  # noqa: TID251 - only named as a type
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from aiohttp import web

from common.access.audit import audit_detail, audit_object
from common.engine_api.http import json_response, read_json
from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.ids import id_source
from common.model.engine_json import parse
from common.model.restore import Restore
from common.restic.storage import check_storage
from common.specs.raw import body_object
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.api.render.restores import render_restore
from manager.api.version_check import update_in_sequence
from manager.data.backups.catalog import later_backups
from manager.data.backups.interfaces import OpenStorage
from manager.data.backups.records import LATEST, find_backup
from manager.data.restores import requests
from manager.data.restores.queries import clone_target, user_restores
from manager.store.changes import Change, Create, Update
from manager.store.state import State
from manager.store.store import MAX_CHANGES_PER_ENTRY

NODE_WAIT_SECONDS_MAX: Final = 7 * 24 * 3600.0
NAME_CHARS_MAX: Final = 255


@dataclass(frozen=True, slots=True, kw_only=True)
class _VolumesRequest:
    backup: str = ""
    volumes: tuple[str, ...] = ()
    name: str = ""
    replace: bool = False
    node: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class _DecisionsRequest:
    skip: tuple[str, ...] = ()
    successors: Mapping[str, str] = field(default_factory=dict)
    replace: bool = False
    node_wait: float | None = None
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)


def parse_decisions(body: object) -> requests.Decisions:
    """The fields that the start of a swarm restore shares with ``resume``.

    Raises:
        InvalidInputError: one is invalid.
    """
    found = parse(_DecisionsRequest, body, "the request")
    wait = found.node_wait
    if wait is not None and not (math.isfinite(wait) and 0 <= wait <= NODE_WAIT_SECONDS_MAX):
        raise InvalidInputError(f"NodeWait must be between 0 and {NODE_WAIT_SECONDS_MAX:g} seconds")
    if not all(0 < len(name) <= NAME_CHARS_MAX for name in found.successors.values()):
        raise InvalidInputError(f"the name of a node has 1 to {NAME_CHARS_MAX} characters")
    return requests.Decisions(
        skip=found.skip,
        successors=found.successors,
        replaces=found.replace,
        node_wait_seconds=None if wait is None else float(wait),
        environment=found.environment,
    )


class Restores:
    """The handlers of ``/swarmd/restores``, apart from the one that creates a swarm."""

    def __init__(self, node: SwarmNode, clock: Clock, rng: random.Random) -> None:
        self._node, self._clock, self._new_id = node, clock, id_source(rng)

    async def list(self, request: web.Request) -> web.Response:
        """``GET /swarmd/restores``: the newest first."""
        state = state_of(self._node, request)
        found = sorted(user_restores(state), key=lambda one: one.created_at, reverse=True)
        return json_response([render_restore(state, restore) for restore in found])

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /swarmd/restores/{id}``."""
        state = state_of(self._node, request)
        return json_response(render_restore(state, _find(state, request.match_info["id"])))

    async def create(self, request: web.Request) -> web.Response:
        """``POST /swarmd/restores``."""
        store = ClientStore(self._node, request)
        body = parse(_VolumesRequest, body_object(await read_json(request)), "the request")
        names = ",".join(body.volumes)[:NAME_CHARS_MAX]
        audit_object(request, names)
        audit_detail(request, "replace" if body.replace else "")
        open_storage = manager_of(self._node).open_storage
        key_of, environment = await backup_keys(store.state, open_storage)
        started = requests.Started(restore_id="")
        async for found in later_backups(store.state, body.backup or LATEST, open_storage):
            await store.propose([Create(object=found)])

        def decide() -> Sequence[Change]:
            nonlocal started
            state = store.state
            wanted = requests.Wanted(
                volumes=body.volumes,
                new_name=body.name,
                replaces=body.replace,
                node=state.find_node(body.node) if body.node else None,
            )
            backup = find_backup(state, body.backup or LATEST)
            started = requests.start(state, backup, wanted, environment, key_of, self._new_id)
            return started.changes

        await update_in_sequence(store, decide)
        audit_object(request, names, started.restore_id)
        shown = render_restore(store.state, _find(store.state, started.restore_id))
        return json_response(
            {**shown, "Warnings": started.warnings}, status=201 if started.changes else 200
        )

    async def cancel(self, request: web.Request) -> web.Response:
        """``DELETE /swarmd/restores/{id}``."""
        store, key = ClientStore(self._node, request), request.match_info["id"]
        await update_in_sequence(
            store, lambda: requests.cancel(store.state, _find(store.state, key), self._clock.now())
        )
        return await self.inspect(request)

    async def resume(self, request: web.Request) -> web.Response:
        """``POST /swarmd/restores/{id}/resume``."""
        store, key = ClientStore(self._node, request), request.match_info["id"]
        decisions = parse_decisions(body_object(await read_json(request)))
        audit_detail(request, " ".join(f"skip={one}" for one in decisions.skip)[:NAME_CHARS_MAX])
        left = 0

        def decide() -> Sequence[Change]:
            nonlocal left
            changes = _resumed(store.state, _find(store.state, key), decisions)
            left = max(len(changes) - MAX_CHANGES_PER_ENTRY, 0)
            return changes[:MAX_CHANGES_PER_ENTRY]

        await update_in_sequence(store, decide)
        for _ in range(-(-left // MAX_CHANGES_PER_ENTRY)):
            await update_in_sequence(store, decide)
        return await self.inspect(request)


def _resumed(state: State, restore: Restore, decisions: requests.Decisions) -> Sequence[Change]:
    if not restore.is_swarm and (decisions.skip or decisions.successors or decisions.replaces):
        raise InvalidInputError("only a swarm restore can skip volumes, replace them or map nodes")
    if decisions.environment:
        check_storage(restore.repository, decisions.environment)
    volumes = list(state.restore.volumes_of(restore.id))
    after, after_volumes = requests.decided(restore, volumes, decisions)
    pairs = zip(volumes, after_volumes, strict=True)
    changes = [Update(object=new) for old, new in pairs if new != old]
    return changes if after == restore else [Update(object=after), *changes]


def _find(state: State, restore_id: str) -> Restore:
    restore = state.restores.get(restore_id)
    if restore is None or clone_target(state, restore):
        raise NotFoundError(f"restore {restore_id[:100]} not found")
    return restore


async def backup_keys(
    state: State, open_storage: OpenStorage
) -> tuple[Callable[[str], str], Mapping[str, str]]:
    """The key of each series, and the environment of the storage.

    Raises:
        ConflictError: backups are not configured.
    """
    config = state.backup.config()
    if config is None:
        raise ConflictError(
            "backups are not configured",
            hint="`swarmctl backup configure` finds the backups in an existing repository",
        )
    storage = await open_storage(state, config.spec)
    return storage.key, storage.environment
