"""``GET /swarmd/images``: which node has which image, as the leader knows it."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from aiohttp import web

from common.access.caller import Caller
from common.access.permissions import caller_of
from common.engine_api.http import filters, flag, json_response
from common.engine_api.image_patterns import name_selector
from common.errors import InvalidInputError, NoLeaderError
from common.images.reference import Reference
from manager.api.interfaces import RunningManager, SwarmNode
from manager.api.manager_access import manager_of
from manager.api.node_proxy import proxied
from manager.images.listing import (
    TURN_ITEMS,
    Listed,
    SwarmImages,
    images_of,
    nodes_of,
    unheard,
)
from manager.store.state import State

NODES_SHOWN: Final = 4
"""Nodes that are named with each image, unless all are wanted."""
IMAGES_MAX: Final = 20_000
"""In one answer."""
NAMES_MAX: Final = 1_000_000
"""Of nodes in one answer."""
Json = dict[str, Any]


class Images:
    """The handler of ``/swarmd/images``."""

    def __init__(self, node: SwarmNode) -> None:
        self._node = node

    async def list(self, request: web.Request) -> web.StreamResponse:
        """Each image once, with its nodes. Another manager than the leader passes the request on to that."""
        manager = manager_of(self._node)
        known = manager.images()
        if known is None:
            return await proxied(request, await manager.tunnels.open(_leader(manager)))
        return json_response(await _listed(request, manager, known))


def _leader(manager: RunningManager) -> str:
    for node_id, status in manager.managers().items():
        if status.leader:
            return node_id
    raise NoLeaderError


async def _listed(request: web.Request, manager: RunningManager, known: SwarmImages) -> Json:
    patterns = filters(request, "reference").get("reference")
    select = name_selector(patterns)
    names_max = None if flag(request, "verbose") else NODES_SHOWN
    nodes, caller = manager.store.state.nodes, caller_of(request)
    may_use = _image_filter(manager.store.state, caller)
    shown: list[Json] = []
    named = 0
    tags = [*manager.store.state.image_tags.values()]
    for place, image in enumerate(await images_of(known.catalog, tags), 1):
        names = select(image.names) if patterns else image.names
        if may_use is not None:
            names = [*filter(may_use, names)]
        if names or not (patterns or may_use):
            count, holders = nodes_of(image, known.catalog, nodes, names_max)
            shown.append(_item(image, names) | {"NodeCount": count, "Nodes": holders})
            named += len(holders)
        if len(shown) > IMAGES_MAX or named > NAMES_MAX:
            raise InvalidInputError(
                "too many images to list",
                hint="narrow the list with a filter, such as --filter 'reference=web:*'",
            )
        if names_max is None or len(patterns) > 1 or place % TURN_ITEMS == 0:
            await asyncio.sleep(0)
    shown.sort(key=lambda item: (not item["RepoTags"], item["RepoTags"], item["Id"]))
    silent = unheard(known, nodes)
    return {"Images": shown, "UnheardCount": len(silent), "Unheard": silent[:NODES_SHOWN]}


def _image_filter(state: State, caller: Caller) -> Callable[[Reference], bool] | None:
    """Which names the caller may see; None: all images, also those without a name."""
    if not caller.is_confined:
        return None
    from manager.security.policy.ownership import Ownership  # noqa: PLC0415 - only with credentials

    return Ownership(state, caller).may_use_image


def _item(image: Listed, names: Sequence[Reference]) -> Json:
    """As an item of ``GET /images/json``."""
    return {
        "Id": image.id,
        "RepoTags": [name.familiar for name in names if name.tag],
        "RepoDigests": [name.familiar for name in names if name.digest],
        "Created": int(image.held[0].created),
        "Size": image.held[0].size,
    }
