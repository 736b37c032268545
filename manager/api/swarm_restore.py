"""``POST /swarmd/restores/swarm``: creates a swarm from a backup, on a node outside any swarm.

It reads the manifest and the state, loads the images, and only then creates the swarm. Until that last step the request
can simply be repeated; afterwards the leader restores the volumes (``manager.data.restores``).
"""

import asyncio
import json
import random  # noqa: TID251 - only named as a type
import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from aiohttp import web

from common.access.audit import audit_object, audit_outcome
from common.aio.gather import run_alongside
from common.engine_api.http import read_json
from common.engine_api.streaming import while_connected
from common.errors import (
    InvalidInputError,
    NotFoundError,
    SwarmdError,
)
from common.ids import id_source
from common.model.cluster import Cluster
from common.model.engine_json import parse
from common.pki.tokens import new_token
from common.restic.client import Restic, Snapshot
from common.restic.layout import parse_password, state_repository
from common.restic.manifest import (
    MANIFEST_FILE,
    MANIFEST_TAG,
    Manifest,
    backup_tag,
    manifest_rank,
    parse_manifest,
)
from common.restic.storage import parse_location
from common.specs.raw import body_object
from common.system.clock import Clock
from manager.api.backup_files import load_image, read_state
from manager.api.interfaces import InitRequest, LocalEngine, LocalState, SavedState, SwarmNode
from manager.api.manager_access import swarm_exists
from manager.api.parse.cluster_spec import parse_init_request
from manager.api.restores import parse_decisions
from manager.api.snapshots import saved_state
from manager.cluster.clock.clocks import SwarmClock
from manager.cluster.node_ca.removed_nodes import with_removed_node
from manager.data.backups.records import LATEST, record_of
from manager.data.restores.requests import Decisions
from manager.data.restores.swarm_state import SwarmSource, restored_objects, swarm_warnings
from manager.store.snapshot import Copies, pack_snapshot
from manager.store.state import State

KEEPALIVE_SECONDS: Final = 5.0
"""The client hears from the node at least this often."""
Send = Callable[[dict[str, Any]], Awaitable[None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    repository: str = field(default="", repr=False)
    password: str = field(default="", repr=False)
    backup: str = ""


class SwarmRestore:
    """The handler."""

    def __init__(
        self, node: SwarmNode, engine: LocalEngine, clock: Clock, rng: random.Random
    ) -> None:
        self._node, self._engine, self._clock, self._new_id = node, engine, clock, id_source(rng)

    async def restore(self, request: web.Request) -> web.StreamResponse:
        """Streams JSON lines: ``Status``, ``Warning`` and ``MissingImage``, and last ``NodeID`` or ``error``."""
        raw = body_object(await read_json(request))
        body, decisions = parse(_Request, raw, "the request"), parse_decisions(raw)
        init, location = parse_init_request(raw), parse_location(body.repository)
        password = parse_password(body.password.encode())
        if self._node.local_state() is not LocalState.INACTIVE:
            raise swarm_exists()
        repository = state_repository(location, password, decisions.environment)
        with tempfile.TemporaryDirectory(prefix="swarmd-restore-") as cache:
            restic = Restic(repository, Path(cache))
            response = web.StreamResponse(headers={"Content-Type": "application/json"})
            response.enable_chunked_encoding()
            await response.prepare(request)

            async def send(message: dict[str, Any]) -> None:
                await response.write(json.dumps(message).encode() + b"\n")

            async def work() -> None:
                try:
                    async with run_alongside(self._keep_alive(send)):
                        found = await _find_manifest(restic, body.backup or LATEST)
                        audit_object(request, found[0].id)
                        await self._run(restic, location, found, (init, decisions), send)
                except SwarmdError as error:
                    audit_outcome(request, error)
                    await send({"error": str(error)})

            await while_connected(request, work())
        return response

    async def _keep_alive(self, send: Send) -> None:
        while True:
            await self._clock.sleep(KEEPALIVE_SECONDS)
            await send({})

    async def _run(
        self,
        restic: Restic,
        location: str,
        found: tuple[Manifest, str],
        wanted: tuple[InitRequest, Decisions],
        send: Send,
    ) -> None:
        (manifest, snapshot_id), (init, decisions) = found, wanted
        started = _moment(manifest.started_at + manifest.calendar_offset_seconds)
        await send({"Status": f"Restoring backup {manifest.id} of {started} ({manifest.outcome})"})
        state = await read_state(restic, manifest.state_snapshot_id)
        cluster = state.cluster()
        if cluster is None or cluster.id != manifest.swarm_id:
            raise InvalidInputError("the backup is damaged: its state is that of another swarm")
        source = SwarmSource(
            manifest=manifest,
            record=record_of(manifest, snapshot_id, location),
            cluster=await asyncio.to_thread(_without_lost_nodes, cluster, state, self._clock.now()),
        )
        saved = await asyncio.to_thread(self._first_state, state, source, decisions)
        for warning in await asyncio.to_thread(list, swarm_warnings(state)):
            await send({"Warning": warning})
        missing = []
        for number, image in enumerate(manifest.images, 1):
            name = image.shown_name
            if not image.error:
                await send({"Status": f"Loading image {name} ({number}/{len(manifest.images)})"})
            if why := image.error or await load_image(restic, image, self._engine):
                await send({"MissingImage": name, "Reason": why})
                missing.append(image)
        if missing:
            source = replace(source, missing_images=missing)
            saved = await asyncio.to_thread(self._first_state, state, source, decisions)
        await send({"NodeID": await self._node.restore(init, saved)})

    def _first_state(self, state: State, source: SwarmSource, decisions: Decisions) -> SavedState:
        now = max(SwarmClock(state, "", self._clock).after_all_writes(), source.manifest.ended_at)
        objects = restored_objects(state, source, decisions, now, self._new_id)
        copies = Copies(
            index=state.index, epoch=state.epoch, objects=objects, requests=(), answers=()
        )
        return saved_state(state, lambda: pack_snapshot(copies))


def _without_lost_nodes(cluster: Cluster, state: State, now: float) -> Cluster:
    """Neither their certificates nor the join tokens that they knew are valid: a new node may be given any volume."""
    for node_id in state.nodes:
        cluster = with_removed_node(cluster, node_id, now)
    worker, manager = (str(new_token(cluster.root_ca.certificate)) for _ in range(2))
    root = replace(cluster.root_ca, worker_token=worker, manager_token=manager)
    return replace(cluster, root_ca=root, api_listeners={})


async def _find_manifest(restic: Restic, reference: str) -> tuple[Manifest, str]:
    """The manifest of the newest backup, or of the one whose id begins so; and the id of its snapshot."""
    manifests = [one for one in await restic.snapshots() if MANIFEST_TAG in one.tags]
    if not manifests:
        raise NotFoundError(f"repository {restic.location} has no backups")
    manifests.sort(key=lambda snapshot: manifest_rank(snapshot.time, snapshot.tags))
    found = manifests[-1:]
    if reference != LATEST:
        found = [one for one in manifests if _backup_id(one).startswith(reference)]
    if len({_backup_id(one) for one in found}) != 1:
        newest = (f"{_backup_id(one)} ({_moment(one.time)})" for one in manifests[::-1][:10])
        raise NotFoundError(
            f"backup {reference[:100]} {'is ambiguous' if found else 'not found'}",
            hint=f"the newest backups are {', '.join(newest)}",
        )
    return parse_manifest(await restic.read_file(found[-1].id, MANIFEST_FILE)), found[-1].id


def _moment(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S} UTC"


def _backup_id(snapshot: Snapshot) -> str:
    prefix = backup_tag("")
    return next((tag.removeprefix(prefix) for tag in snapshot.tags if tag.startswith(prefix)), "")
