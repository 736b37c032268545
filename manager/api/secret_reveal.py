"""``GET /swarmd/secrets/{id}/value``: the value of a generated secret, for administrators."""

from aiohttp import web

from common.access.audit import audit_detail, audit_object
from common.engine_api.http import json_response
from common.errors import ConflictError, InvalidInputError
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.store.state import State


class SecretReveal:
    """The handler."""

    def __init__(self, node: SwarmNode) -> None:
        self._node = node

    async def get(self, request: web.Request) -> web.Response:
        """With ``?backup=``, it returns the value that the secret had in that backup."""
        state = manager_of(self._node).store.state
        if "backup" in request.query:
            state = await self._state_in_backup(request, state)
        secret = state.find_secret(request.match_info["id"])
        audit_object(request, secret.spec.name, secret.id)
        if secret.spec.generated is None:
            raise InvalidInputError(
                f"secret {secret.spec.name} was not generated",
                hint="only generated secrets can be revealed",
            )
        response = json_response({"Value": secret.spec.data.decode()})
        response.headers["Cache-Control"] = "no-store"
        return response

    async def _state_in_backup(self, request: web.Request, state: State) -> State:
        from manager.api.backup_files import read_state  # noqa: PLC0415 - only with backups
        from manager.data.backups.records import find_backup  # noqa: PLC0415 - likewise
        from manager.data.backups.schedule import require_config  # noqa: PLC0415 - likewise

        config, backup = require_config(state), find_backup(state, request.query["backup"])
        audit_detail(request, f"backup={backup.id}")
        if not backup.is_restorable:
            raise ConflictError(f"backup {backup.id} is {backup.outcome.value}, and cannot be read")
        storage = await manager_of(self._node).open_storage(state, config.spec)
        return await read_state(storage.repository(), backup.state_snapshot_id)
