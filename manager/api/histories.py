"""The histories of a volume, and ``forget`` for a volume or a node. Loaded on first use."""

from dataclasses import dataclass
from typing import Any

from aiohttp import web

from common.access.audit import audit_detail
from common.engine_api.http import json_response, read_json
from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.features import PROTECTION, RECOVERY
from common.model.engine_json import parse
from common.specs.raw import body_object
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.render.recoveries import render_histories
from manager.api.rollouts import require_feature
from manager.api.version_check import update_in_sequence
from manager.cluster.clock.display import shown_date
from manager.data.recovery import forgetting
from manager.data.recovery.giving_up import give_up
from manager.store.state import State
from manager.volumes.claims import host_of, is_node_ready
from manager.volumes.histories import ID_LENGTH, history_id
from manager.volumes.inventory import Inventory


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    history: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class _NodeRequest:
    dry_run: bool = False
    confirm: str = ""


class Histories:
    """The handlers of the histories of volumes."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock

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

    async def forget_node(self, request: web.Request) -> web.Response:
        """``POST /swarmd/nodes/{id}/forget``."""
        store = ClientStore(self._node, request)
        body = parse(_NodeRequest, body_object(await read_json(request)), "the request")
        state, now = store.state, self._clock.now()
        require_feature(state, "node forget", PROTECTION)
        plan = forgetting.plan(state, forgetting.find_node(state, request.match_info["id"]))
        audit_detail(request, "dry-run" if body.dry_run else f"copies={len(plan.copies)}")
        shown = _render_plan(state, plan)
        if body.dry_run:
            return json_response(shown)
        if not body.confirm:
            raise InvalidInputError("Confirm is required", hint="a request with DryRun returns it")
        if body.confirm != plan.digest:
            raise ConflictError(
                "the copies have changed since they were listed",
                hint="run the command again to see the new list",
            )
        for _ in range(forgetting.entry_count(plan)):
            await update_in_sequence(store, lambda: forgetting.next_entry(state, plan, now))
        return json_response(shown)


def _render_plan(state: State, plan: forgetting.Plan) -> dict[str, Any]:
    copies = [
        {
            "Name": one.copy.name,
            "NodeID": one.copy.node_id,
            "Node": host_of(state, one.copy),
            "History": history_id(one.copy),
            "DataAt": shown_date(one.data_at) if one.data_at else "",
            "Content": one.content,
            "Kept": one.why_kept,
            "Deferred": not is_node_ready(state, one.copy.node_id),
        }
        for one in plan.copies
    ]
    return {
        "Node": plan.node_name,
        "Copies": copies,
        "Warnings": plan.warnings,
        "Confirm": plan.digest,
    }
