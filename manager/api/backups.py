"""``/swarmd/backups``: the settings, the backups, and checks of the repository. Any manager runs restic for these."""

import asyncio
import json
import random  # noqa: TID251 - only named as a type
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from aiohttp import web

from common.access.audit import audit_detail
from common.engine_api.http import flag, json_list_response, json_response, read_json
from common.engine_api.streaming import while_connected
from common.errors import ConflictError, InvalidInputError, NotFoundError, SwarmdError
from common.features import BACKUPS
from common.ids import id_source
from common.model.backup import CONFIG_ID, BackupConfig, BackupSpec
from common.model.engine_json import parse
from common.restic.errors import Failure, ResticError
from common.restic.storage import public_location
from common.specs.raw import body_object
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.api.render import backups as render
from manager.api.rollouts import require_feature
from manager.api.version_check import update_in_sequence
from manager.data.backups import schedule, settings, transitions
from manager.data.backups.catalog import for_each, reconciled, unknown_backups
from manager.data.backups.check import Checked, check_storage
from manager.data.backups.environment import ambiguity_hint, as_accepted
from manager.data.backups.interfaces import Storage
from manager.data.backups.records import find_backup, newest_first, saved_by_nodes
from manager.data.restores.queries import is_restoring
from manager.store.changes import Change, Create, Delete, Update
from manager.store.state import State
from manager.volumes.anonymous import backup_warnings

KEEP_ALIVE_SECONDS: Final = 10.0
"""Between empty messages while a check runs."""
_ID: Final = re.compile(r"[0-9a-z]{25}")
_Send = Callable[[dict[str, object]], Awaitable[None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Start:
    """The body of ``POST /swarmd/backups``."""

    id: str = ""
    """Chosen by the client, so that it can repeat the request."""


class Backups:
    """The handlers of ``/swarmd/backups``."""

    def __init__(self, node: SwarmNode, clock: Clock, rng: random.Random) -> None:
        self._node, self._clock, self._new_id = node, clock, id_source(rng)

    # -------------------------------------------------------------------------------- settings

    async def inspect_config(self, request: web.Request) -> web.Response:
        """``GET /swarmd/backups/config``."""
        state = state_of(self._node, request)
        config = state.backup.config()
        if config is None:
            raise NotFoundError(
                "backups are not configured", hint="run `swarmctl backup configure`"
            )
        return json_response(_config(state, config))

    async def configure(self, request: web.Request) -> web.Response:
        """``POST /swarmd/backups/config``: opens or creates the repository before it stores anything."""
        store = ClientStore(self._node, request)
        state = store.state
        body = parse(settings.SettingsRequest, body_object(await read_json(request)), "the request")
        require_feature(state, "a backup", BACKUPS)
        spec = settings.requested_spec(state, body, self._clock.now())
        audit_detail(request, f"repository={public_location(spec.repository)}")
        _require_idle(state, spec)
        config, was_idle = state.backup.config(), state.backup.active() is None
        storage = await self._storage(state, spec)
        repository = storage.repository()
        try:
            snapshots = await repository.ensure()
        except ResticError as error:
            error.hint = "; ".join(filter(None, (error.hint, ambiguity_hint(state, spec))))
            raise
        spec = as_accepted(state, spec, storage.environment)
        is_moved = config is None or config.spec.repository != spec.repository
        known = [] if is_moved else [*state.backups.values()]
        found = await unknown_backups(state, known, repository, snapshots, spec.repository)
        await store.up_to_date()
        is_current = was_idle and state.backup.config() == config  # the start of a backup writes it
        outdated = [*state.backups.values()] if is_moved else []
        changes = reconciled(state, found, snapshots) if is_current and not is_moved else []

        def decide() -> Sequence[Change]:
            _require_idle(state, spec)
            old = state.backup.config()
            new = settings.configured(old, spec, self._clock.now(), store.state.time.offset_seconds)
            return [Create(object=new) if old is None else Update(object=new)]

        await update_in_sequence(store, decide)
        if is_moved:
            changes = [Delete(table="backup", id=backup.id) for backup in outdated]
            changes += (Create(object=backup) for backup in found)
        for change in changes:
            await store.propose([change])
        return json_response(_config(state, schedule.require_config(state)))

    async def disable(self, request: web.Request) -> web.Response:
        """``DELETE /swarmd/backups/config``: the repository is not touched."""
        store = ClientStore(self._node, request)

        def decide() -> Sequence[Change]:
            config = store.state.backup.config()
            _require_idle(store.state, None)
            return (
                [Delete(table="backup_config", id=CONFIG_ID, basis=config.version)]
                if config
                else []
            )

        await update_in_sequence(store, decide)
        for backup_id in [*store.state.backups]:
            await store.propose([Delete(table="backup", id=backup_id)])
        return web.Response(status=204)

    # --------------------------------------------------------------------------------- backups

    async def start(self, request: web.Request) -> web.Response:
        """``POST /swarmd/backups``."""
        store = ClientStore(self._node, request)
        body = parse(_Start, body_object(await read_json(request) or {}), "the request")
        backup_id, state = body.id or self._new_id(), store.state
        if not _ID.fullmatch(backup_id):
            raise InvalidInputError("the ID of a backup must have 25 digits and lower-case letters")

        def decide() -> Sequence[Change]:
            config = schedule.require_config(state)
            if backup_id in state.backups:
                return ()
            if conflict := schedule.start_conflict(state):
                raise conflict
            return schedule.start(config, backup_id, self._clock.now())

        await update_in_sequence(store, decide)
        return json_response(render.details(state, find_backup(state, backup_id)), status=201)

    async def cancel(self, request: web.Request) -> web.Response:
        """``POST /swarmd/backups/{id}/cancel``."""
        store, reference = ClientStore(self._node, request), request.match_info["id"]
        await update_in_sequence(
            store,
            lambda: transitions.cancel(find_backup(store.state, reference), self._clock.now()),
        )
        return await self.inspect(request)

    async def list(self, request: web.Request) -> web.StreamResponse:
        """``GET /swarmd/backups``."""
        return await json_list_response(
            request, newest_first(state_of(self._node, request)), render.summary
        )

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /swarmd/backups/{id}``."""
        state = state_of(self._node, request)
        return json_response(render.details(state, find_backup(state, request.match_info["id"])))

    async def status(self, request: web.Request) -> web.Response:
        """``GET /swarmd/backups/status``."""
        return json_response(render.status(state_of(self._node, request)))

    # ------------------------------------------------------------------------------ repository

    async def check(self, request: web.Request) -> web.StreamResponse:
        """``POST /swarmd/backups/check``: a message for each repository, and a last one with ``Done`` or ``error``."""
        store, read_data = ClientStore(self._node, request), flag(request, "readData")
        config = schedule.require_config(store.state)
        if (active := store.state.backup.active()) is not None:
            raise schedule.still_running(active)
        response = web.StreamResponse(headers={"Content-Type": "application/json"})
        await response.prepare(request)

        async def send(message: dict[str, object]) -> None:
            await response.write(json.dumps(message).encode() + b"\n")

        async def keep_alive() -> None:
            with suppress(ConnectionResetError):
                while True:
                    await self._clock.sleep(KEEP_ALIVE_SECONDS)
                    await send({})

        async def run() -> None:
            async with asyncio.TaskGroup() as group:
                ticking = group.create_task(keep_alive())
                with suppress(ConnectionResetError):
                    try:
                        await self._check(store, config, send, read_data=read_data)
                    except SwarmdError as error:
                        await send({"error": str(error), "errorDetail": {"message": str(error)}})
                ticking.cancel()

        await while_connected(request, run())
        return response

    async def _check(
        self, store: ClientStore, config: BackupConfig, send: _Send, *, read_data: bool
    ) -> None:
        async def report(result: Checked) -> None:
            await send({"Repository": result.name, "Problem": result.error})

        backups = [backup for backup in newest_first(store.state) if backup.is_restorable]
        storage = await self._storage(store.state, config.spec)
        results = await check_storage(storage, backups, report, read_data=read_data)
        damage = next((f"{one.name}: {one.error}" for one in results if one.error), "")
        await store.up_to_date()
        current = schedule.require_config(store.state)
        if current.version == config.version:  # the start of a backup writes it
            # Only reading the data shows that damaged data is gone.
            is_open = not read_data and not damage and config.is_damage_in_data
            checked = replace(
                current,
                checked_at=self._clock.now(),
                check_error=config.check_error if is_open else damage,
                is_damage_in_data=is_open or (read_data and bool(damage)),
            )
            await store.propose([Update(object=checked)])
        elif damage:
            raise ConflictError(
                "a backup or another check ran at the same time", hint="check again"
            )
        await send({"Done": True, "Backups": len(backups), "Damaged": bool(damage)})

    async def unlock(self, request: web.Request) -> web.Response:
        """``POST /swarmd/backups/unlock``: removes all locks of all repositories."""
        state = state_of(self._node, request)
        storage = await self._storage(state, schedule.require_config(state).spec)
        _require_idle(state, None)

        async def unlock(series: str) -> None:
            try:
                await storage.repository(series).unlock(remove_all=True)
            except ResticError as error:
                if not series or error.failure is not Failure.NO_REPOSITORY:
                    raise

        names = {one.series for backup in state.backups.values() for one in saved_by_nodes(backup)}
        await for_each(["", *sorted(names)], unlock)
        return web.Response(status=204)

    async def _storage(self, state: State, spec: BackupSpec) -> Storage:
        return await manager_of(self._node).open_storage(state, spec)


def _require_idle(state: State, spec: BackupSpec | None) -> None:
    """Only the credentials, the schedule and the retention may change while the repository is in use."""
    config = state.backup.config()
    if config is None or (spec is not None and spec.repository == config.spec.repository):
        return
    if (active := state.backup.active()) is not None:
        raise schedule.still_running(active, "wait for it, or run `swarmctl backup cancel`")
    if is_restoring(state):
        raise ConflictError("a restore is still running", hint="wait for it, or cancel it")


def _config(state: State, config: BackupConfig) -> render.Json:
    warnings = [*settings.warnings(state, config.spec), *backup_warnings(state)]
    return render.config(state, config) | {"Warnings": warnings}
