"""Handlers that change containers: create, start, stop, kill, pause, update, wait, remove."""

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from aiohttp import web

from common.access.audit import audit_object
from common.engine_api.filters import Filters
from common.engine_api.http import (
    filters,
    flag,
    integer,
    json_response,
    moment_of,
    parse_body,
    read_json,
)
from common.engine_api.streaming import while_connected
from common.errors import ConflictError, InvalidInputError, NotFoundError, NotImplementedHereError
from common.images.oci import Platform, fits, parse_platform
from common.model.engine_json import parse
from common.system.clock import Clock
from worker.api.parse.create import ImageFacts, creation_of, read_create
from worker.api.parse.node import Node
from worker.api.parse.resources import update_of
from worker.api.parse.warnings import update_warnings
from worker.api.parse.wire import WireUpdate
from worker.containers.engine import LocalEngine
from worker.containers.record import Container, ContainerState
from worker.containers.wait import WaitCondition
from worker.images.config import ImageConfig
from worker.images.manifest import own_platform
from worker.images.store import ImageStore

PRUNE_FILTERS: Final = ("label", "label!", "until")
TERMINAL_MAX: Final = 0xFFFF
"""Rows or columns."""


class Lifecycle:
    """Handlers of ``POST /containers/…`` and ``DELETE /containers/…``."""

    def __init__(
        self,
        engine: LocalEngine,
        images: ImageStore,
        describe: Callable[[], Node],
        clock: Clock,
        why_stale: Callable[[str], str],
    ) -> None:
        """``describe`` returns facts about the node, at each request; ``why_stale`` why a volume is stale, or ""."""
        self._engine, self._images, self._describe = engine, images, describe
        self._clock, self._why_stale = clock, why_stale

    def _id(self, request: web.Request) -> str:
        return self._engine.find(request.match_info["id"]).id

    async def create(self, request: web.Request) -> web.Response:
        """``POST /containers/create``."""
        wire = await parse_body(request, read_create)
        image = self._images.catalog.listed(wire.image)
        foreign = _check_platform(request.query.get("platform", ""), wire.image, image.config)
        facts = ImageFacts(
            cmd=image.config.cmd,
            exposed_ports=tuple(image.config.settings.get("ExposedPorts") or ()),
            volumes=image.config.volumes,
        )
        name = request.query.get("name", "")
        try:
            creation = creation_of(wire, name=name, node=self._describe(), image=facts)
        except NotFoundError as error:  # another container; after a 404, clients pull the image
            raise InvalidInputError(error.message) from error
        container = await self._engine.create(creation.config)
        audit_object(request, container.config.name, container.id)
        stale = [
            f"volume {point.name} on this node is stale: {why}"
            for point in container.mounts
            if point.name and (why := self._why_stale(point.name))
        ]
        return json_response(
            {"Id": container.id, "Warnings": [*foreign, *creation.warnings, *stale]}, status=201
        )

    async def start(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/start``: 304 when it runs already."""
        if request.query.get("checkpoint") or request.query.get("checkpoint-dir"):
            raise NotImplementedHereError("checkpoints are not available")
        container = self._engine.find(request.match_info["id"])
        if container.state in (ContainerState.RUNNING, ContainerState.RESTARTING):
            return web.Response(status=304)
        _refuse_stopped_task(container)
        await self._engine.start(container.id)
        return web.Response(status=204)

    async def stop(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/stop``: 304 when it does not run."""
        container = self._engine.find(request.match_info["id"])
        grace, signal = _grace(request)
        if not container.is_active:
            return web.Response(status=304)
        await self._engine.stop(container.id, grace_seconds=grace, signal=signal)
        return web.Response(status=204)

    async def restart(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/restart``.

        A task's container is only stopped. That ends the task, and its replacement may start on the same data at once.
        """
        grace, signal = _grace(request)
        container = self._engine.find(request.match_info["id"])
        _refuse_stopped_task(container)
        action = self._engine.stop if container.config.task_id else self._engine.restart
        await action(container.id, grace_seconds=grace, signal=signal)
        return web.Response(status=204)

    async def kill(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/kill``."""
        signal = request.query.get("signal", "") or "SIGKILL"
        await self._engine.kill(self._id(request), signal)
        return web.Response(status=204)

    async def pause(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/pause``."""
        await self._engine.pause(self._id(request))
        return web.Response(status=204)

    async def unpause(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/unpause``."""
        await self._engine.unpause(self._id(request))
        return web.Response(status=204)

    async def rename(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/rename``."""
        await self._engine.rename(self._id(request), request.query.get("name", ""))
        return web.Response(status=204)

    async def resize(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/resize``."""
        rows, columns = terminal_size(request)
        await self._engine.resize(self._id(request), rows, columns)
        return web.Response(status=200)

    async def update(self, request: web.Request) -> web.Response:
        """``POST /containers/{id}/update``."""
        container_id = self._id(request)
        raw = await read_json(request)
        if not isinstance(raw, dict | None):
            raise InvalidInputError("invalid JSON: expected an object")
        node = self._describe()
        wanted = update_of(parse(WireUpdate, raw or {}, "config"), cpus=node.cpus)
        updated = await self._engine.update(container_id, wanted)
        return json_response({"Warnings": list(update_warnings(wanted, updated.config, node))})

    async def wait(self, request: web.Request) -> web.StreamResponse:
        """``POST /containers/{id}/wait``: sends the headers at once, the body after the exit.

        The headers are sent at once: a client starts the container only after it has them, and so misses no exit.
        """
        text = request.query.get("condition", "") or WaitCondition.NOT_RUNNING.value
        try:
            condition = WaitCondition(text)
        except ValueError:
            raise InvalidInputError(f'invalid condition: "{text}"') from None
        container_id = self._id(request)
        ending = self._engine.wait(container_id, condition)
        response = web.StreamResponse(headers={"Content-Type": "application/json"})
        response.enable_chunked_encoding()
        await response.prepare(request)

        async def tell() -> None:
            ended = await ending
            answer: dict[str, Any] = {"StatusCode": ended.exit_code}
            left = self._engine.get(container_id)
            if left is not None and left.state is ContainerState.DEAD:  # it was not removed in full
                answer["Error"] = {"Message": left.error}
            await response.write((json.dumps(answer) + "\n").encode())

        await while_connected(request, tell())
        await response.write_eof()
        return response

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /containers/{id}``; with ``link`` it removes only a legacy link (``/web/db``)."""
        if flag(request, "link"):
            await self._unlink(request.match_info["id"])
            return web.Response(status=204)
        container_id = self._id(request)
        await self._engine.remove(
            container_id, force=flag(request, "force"), volumes=flag(request, "v")
        )
        return web.Response(status=204)

    async def _unlink(self, name: str) -> None:
        parent, _, alias = name.strip("/").rpartition("/")
        if not parent:
            self._engine.find(name)
            raise ConflictError(
                "Conflict, cannot remove the default link name of the container",
                hint="specify the link as CONTAINER/ALIAS",
            )
        await self._engine.unlink(self._engine.find(parent).id, alias)

    async def prune(self, request: web.Request) -> web.Response:
        """``POST /containers/prune``."""
        wanted = filters(request, *PRUNE_FILTERS)
        until = [moment_of(text, now=self._clock.now()) for text in wanted.get("until")]
        pruned = await self._engine.prune(lambda container: _is_wanted(container, wanted, until))
        return json_response(
            {"ContainersDeleted": list(pruned.ids) or None, "SpaceReclaimed": pruned.bytes_freed}
        )


def _refuse_stopped_task(container: Container) -> None:
    """Only the agent starts a task, and only once: it knows whether another task uses the data."""
    if container.config.task_id and not container.is_active:
        raise ConflictError(
            f"cannot start container {container.config.name}: it belongs to a swarm task, "
            "and another task may be using its data",
            hint="`swarmctl service restart SERVICE` starts new tasks",
        )


def _grace(request: web.Request) -> tuple[float | None, str]:
    """Parses ``t`` and ``signal``: None is the container's own timeout, below zero no limit."""
    given = request.query.get("t", "")
    return float(integer(request, "t")) if given else None, request.query.get("signal", "")


def terminal_size(request: web.Request) -> tuple[int, int]:
    """Parses ``h`` and ``w`` into rows and columns.

    Raises:
        InvalidInputError: they are not.
    """
    rows, columns = integer(request, "h"), integer(request, "w")
    for number in (rows, columns):
        if not 0 <= number <= TERMINAL_MAX:
            raise InvalidInputError(f"invalid terminal size {rows}x{columns}")
    return rows, columns


def _check_platform(text: str, reference: str, image: ImageConfig) -> list[str]:
    """Refuses an image of another platform than the requested one; without a request, warns of a foreign one."""
    own, raw = own_platform(), image.raw
    wanted = parse_platform(text, own) if text else own
    offered = Platform(
        os=str(raw.get("os") or "linux"),
        architecture=str(raw.get("architecture") or wanted.architecture),
        variant=str(raw.get("variant") or ""),
    )
    if not (text and wanted.variant and offered.variant):  # a missing variant matches any
        wanted = replace(wanted, variant=offered.variant)
    if fits(wanted, offered) is not None:
        return []
    if text:
        raise NotFoundError(
            f"image with reference {reference} was found but does not provide the specified "
            f"platform ({text})"
        )
    warning = (
        f"The requested image's platform ({offered}) does not match the detected host platform "
        f"({own}) and no specific platform was requested"
    )
    return [warning]


def _is_wanted(container: Container, wanted: Filters, until: list[float]) -> bool:
    return wanted.accepts_labels(container.config.labels) and all(
        container.created_at < limit for limit in until
    )
