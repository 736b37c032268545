"""Handler of ``POST /commit``: makes an image of a container's changes."""

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, aclosing

from aiohttp import web

from common.engine_api.http import flag, json_response, read_json
from common.errors import InvalidInputError
from common.images.reference import Reference, parse_reference
from worker.api.render.container import shown_command, shown_healthcheck, shown_volumes
from worker.build.changes import committed_settings
from worker.build.threads import in_dockerfile_thread
from worker.containers.engine import LocalEngine
from worker.containers.record import Container
from worker.images.commit import check_settings, merged_settings
from worker.images.config import ImageConfig, Settings
from worker.images.store import Commit, ImageStore

TEXT_CHARACTERS_MAX = 4096
"""Of an author, and of a comment."""


class Commits:
    """Handler of ``POST /commit``."""

    def __init__(self, engine: LocalEngine, images: ImageStore) -> None:
        self._engine, self._images = engine, images

    async def commit(self, request: web.Request) -> web.Response:
        """``POST /commit``."""
        body = check_settings(await read_json(request))
        container = self._engine.find(request.query.get("container", ""))
        name = _name(request.query.get("repo", ""), request.query.get("tag", ""))
        image = self._images.catalog.inspect(container.image_id)
        base = settings_of_container(container, image.config)
        changes = request.query.getall("changes", [])
        settings = await in_dockerfile_thread(lambda: committed_settings(base, body, changes))
        commit = Commit(
            parent_id=container.image_id,
            settings=settings,
            name=name,
            author=_text(request, "author"),
            comment=_text(request, "comment"),
            created_by=" ".join(container.argv),
        )
        pieces = self._layer(container.id, pauses=flag(request, "pause", default=True))
        async with aclosing(pieces):
            image_id = await self._images.commit(pieces, commit)
        self._engine.log_event(
            container.id,
            "commit",
            comment=commit.comment,
            imageID=image_id,
            imageRef=name.tagged().familiar if name else "",
        )
        return json_response({"Id": image_id}, status=201)

    async def _layer(self, container_id: str, *, pauses: bool) -> AsyncGenerator[bytes, None]:
        """Reads the container's changes; with ``pauses`` it is paused meanwhile, for a consistent image."""
        files = self._engine.files
        async with AsyncExitStack() as stack:
            if pauses:
                await stack.enter_async_context(files.standing_still(container_id))
            reading = await stack.enter_async_context(files.layer(container_id))
            async for piece in reading.pieces:
                yield piece


def settings_of_container(container: Container, image: ImageConfig) -> Settings:
    """The image config of a container: its image's, with the container's own settings."""
    spec, host = container.config.spec, container.config.host
    entrypoint, cmd = shown_command(container, image.entrypoint)
    given: Settings = {
        "Env": list(spec.env),
        "Labels": dict(container.config.labels),
        "WorkingDir": spec.dir,
        "User": spec.user,
        "StopSignal": spec.stop_signal,
        "ExposedPorts": {port: {} for port in host.exposed_ports},
        "Entrypoint": entrypoint,
        "Cmd": cmd,
        "Volumes": shown_volumes(container, ()),
    }
    if healthcheck := shown_healthcheck(container, image.healthcheck):
        given["Healthcheck"] = healthcheck
    inherited = dict(image.settings)
    if entrypoint is None:  # the container may have removed the image's
        inherited.pop("Entrypoint", None)
    return merged_settings(given, inherited)


def _name(repository: str, tag: str) -> Reference | None:
    if not repository:
        return None
    return parse_reference(f"{repository}:{tag}" if tag else repository)


def _text(request: web.Request, key: str) -> str:
    text = request.query.get(key, "")
    if len(text) > TEXT_CHARACTERS_MAX:
        raise InvalidInputError(f"{key} is longer than {TEXT_CHARACTERS_MAX} characters")
    return text
