"""``/swarmd/volumes/{name}/histories`` and ``forget``. Loaded on first use."""

from dataclasses import dataclass

from aiohttp import web

from common.access.audit import audit_detail
from common.engine_api.http import json_response, read_json
from common.errors import InvalidInputError, NotFoundError
from common.features import RECOVERY
from common.model.engine_json import parse
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.parse.raw import body_object
from manager.api.render.recoveries import render_histories
from manager.api.rollouts import require_feature
from manager.api.version_check import update_in_sequence
from manager.data.recovery.giving_up import give_up
from manager.volumes.histories import ID_LENGTH
from manager.volumes.inventory import Inventory


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    history: str = ""


class Histories:
    """The handlers of the histories of volumes."""

    def __init__(self, node: SwarmNode) -> None:
        self._node = node

    async def list(self, request: web.Request) -> web.Response:
        """``GET /swarmd/volumes/{name}/histories``."""
        state, name = state_of(self._node, request), request.match_info["name"]
        volume = Inventory(state).of(name)
        if not (volume.histories or volume.needs or state.volumes.named(name)):
            raise NotFoundError(f"no node and no backup has a volume {name[:255]}")
        return json_response(render_histories(state, volume))

    async def forget(self, request: web.Request) -> web.Response:
        """``POST /swarmd/volumes/{name}/forget``."""
        store, name = ClientStore(self._node, request), request.match_info["name"]
        reference = parse(_Request, body_object(await read_json(request)), "the request").history
        if not reference:
            raise InvalidInputError("History is required")
        require_feature(store.state, "volume forget", RECOVERY)
        audit_detail(request, reference[:ID_LENGTH])
        changes, warnings = give_up(store.state, name, reference)
        for _ in changes:  # the record of one backup may fill an entry
            await update_in_sequence(store, lambda: give_up(store.state, name, reference)[0][:1])
        return json_response({"Warnings": warnings})
