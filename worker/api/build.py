"""Handlers of ``/build``: build an image, cancel a build, prune the cache."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial

from aiohttp import web

from common.engine_api.filters import Filters
from common.engine_api.http import body_chunks, filters, flag, integer, json_response, moment_of
from common.errors import ConflictError, InvalidInputError, SwarmdError
from common.events import EventLog
from common.model.engine_json import rfc3339
from common.system.clock import Clock
from worker.api.build_progress import SHORT, ClassicText, StepEvents, build_failure
from worker.api.build_session import BuildSessions, ClientSession
from worker.api.buildkit.endpoints import BuildKitEndpoints
from worker.api.parse.build import BUILDKIT, REGISTRY_CONFIG_HEADER, BuildRequest, build_request
from worker.api.progress import ProgressLines, respond_with_lines
from worker.build.context.contexts import Contexts
from worker.build.interfaces import (
    Builder,
    BuildOptions,
    BuiltImage,
    CacheRecord,
    Context,
    NoSecrets,
    PruneOptions,
)
from worker.images.progress import ProgressCallback

PRUNE_FILTERS = (
    "description",
    "id",
    "inuse",
    "parent",
    "private",
    "shared",
    "type",
    "until",
    "unused-for",
)
_LINES: dict[bool, Callable[[ProgressLines], ClassicText | StepEvents]] = {
    False: ClassicText,
    True: StepEvents,
}


class Builds:
    """Handlers of ``/build``."""

    def __init__(
        self,
        builder: Builder,
        contexts: Contexts,
        buildkit: BuildKitEndpoints,
        clock: Clock,
        events: EventLog,
    ) -> None:
        self._builder, self._contexts = builder, contexts
        self._buildkit, self._clock, self._events = buildkit, clock, events
        self._running: dict[str, asyncio.Timeout] = {}
        self.sessions = BuildSessions()

    async def client_session(self, request: web.Request) -> web.StreamResponse:
        """``POST /build/session``."""
        return await self.sessions.serve(request)

    async def grpc(self, request: web.Request) -> web.StreamResponse:
        """``POST /grpc``."""
        return await self._buildkit.grpc(request)

    async def buildkit_session(self, request: web.Request) -> web.StreamResponse:
        """``POST /session``."""
        return await self._buildkit.session(request)

    async def build(self, request: web.Request) -> web.StreamResponse:
        """``POST /build``. The build ends with its client."""
        header = request.headers.get(REGISTRY_CONFIG_HEADER, "")
        parse = partial(build_request, request.query, header, cpus=os.cpu_count() or 1)
        if request.query.get("version") == BUILDKIT:
            builds = await self._buildkit.engine_builds()
            return await builds.build(request, parse, self._cancellable)
        wanted = parse()
        async with AsyncExitStack() as stack:
            session: ClientSession | None = None
            if wanted.session:
                session = await stack.enter_async_context(self.sessions.of(wanted.session))
            context, options = await stack.enter_async_context(self._files(request, wanted))
            options = replace(options, layer_pins=stack if wanted.files else None)
            lines = ProgressLines(self._clock)

            async def work(tell: ProgressCallback) -> None:
                built = await self._build(wanted, options, context, session, lines)
                for message in _result(built, options, is_quiet=wanted.is_quiet):
                    tell(message)

            return await respond_with_lines(request, lines, work, build_failure)

    @asynccontextmanager
    async def _files(
        self, request: web.Request, wanted: BuildRequest
    ) -> AsyncIterator[tuple[Context, BuildOptions]]:
        """The files of the build, and its options with the Dockerfile's name or text."""
        name = wanted.options.dockerfile
        preparing = (
            self._contexts.remote(wanted.remote, name)
            if wanted.remote
            else self._contexts.sent(body_chunks(request), name)
        )
        async with preparing as found:
            options = replace(
                wanted.options,
                dockerfile=found.dockerfile,
                dockerfile_text=found.text,
                is_classic=not wanted.wants_steps,
                contexts={**wanted.options.contexts, **found.named},
            )
            yield found.files, options

    async def _build(
        self,
        wanted: BuildRequest,
        options: BuildOptions,
        context: Context,
        session: ClientSession | None,
        lines: ProgressLines,
    ) -> BuiltImage:
        shown = ProgressLines(self._clock) if wanted.is_quiet else lines
        progress = _LINES[wanted.wants_steps](shown)
        try:
            async with self._cancellable(wanted.build_id):
                built = await self._builder.build(
                    options, context, session or NoSecrets(), progress
                )
                if session is not None:
                    for output in wanted.files:
                        async with self._builder.files(built).archive() as pieces:
                            await session.send_output(output.number, pieces)
        except SwarmdError:
            if wanted.is_quiet:
                lines.tell_all(shown)
            raise
        for warning in wanted.warnings:
            progress.warned(warning)
        return built

    @asynccontextmanager
    async def _cancellable(self, build_id: str) -> AsyncIterator[None]:
        if build_id in self._running:
            raise ConflictError(f"build {build_id} is already in progress")
        until = asyncio.timeout(None)  # without an end, until ``cancel`` gives it one
        if build_id:
            self._running[build_id] = until
        try:
            async with until:
                yield
        except TimeoutError:
            if until.expired():
                raise ConflictError("the build was cancelled") from None
            raise
        finally:
            self._running.pop(build_id, None)

    async def cancel(self, request: web.Request) -> web.Response:
        """``POST /build/cancel``: ends the build that was begun with this ``buildid``; one that is over is no error."""
        build_id = request.query.get("id", "")
        if not build_id:
            raise InvalidInputError("build ID not provided")
        until = self._running.get(build_id)
        if until is not None and not until.expired():
            until.reschedule(asyncio.get_running_loop().time())
        return web.Response()

    # ------------------------------------------------------------------------------- the cache

    async def prune(self, request: web.Request) -> web.Response:
        """``POST /build/prune``."""
        wanted = filters(request, *PRUNE_FILTERS)
        records = await self._builder.cache()
        is_all = flag(request, "all")
        limits = [
            moment_of(text, now=self._clock.now())
            for text in wanted.get("until") | wanted.get("unused-for")
        ]
        unused = max((self._clock.now() - limit for limit in limits), default=0.0)
        ids = frozenset(record.id for record in records if matches(record, wanted))
        removed: Sequence[str] = ()
        freed = 0
        if ids:
            options = PruneOptions(
                all=is_all,
                keep_bytes=keep_bytes(
                    sum(record.size_bytes for record in records),
                    reserved=integer(request, "reserved-space", default=0)
                    or integer(request, "keep-storage", default=0),
                    most=integer(request, "max-used-space", default=0),
                    missing=integer(request, "min-free-space", default=0)
                    - self._contexts.free_bytes(),
                ),
                unused_for_seconds=max(0.0, unused),
                ids=ids if wanted.values.keys() - {"until", "unused-for"} else frozenset(),
            )
            removed, freed = await self._builder.prune(options)
        self._events.tell("builder", "prune", "", {"reclaimed": str(freed)})
        return json_response({"CachesDeleted": list(removed) or None, "SpaceReclaimed": freed})


def keep_bytes(total: int, *, reserved: int, most: int, missing: int) -> int:
    """How much of the cache stays, by Docker's rules; 0 keeps nothing that may go.

    Args:
        total: What the cache takes.
        reserved: So much stays in any case.
        most: No more than that stays; 0 is no bound.
        missing: Bytes that the disk lacks, if any.
    """
    kept = most
    if missing > 0:
        left = max(0, total - missing)
        kept = min(kept, left) if kept else left
    return max(kept, reserved)


def matches(record: CacheRecord, wanted: Filters) -> bool:
    """Whether a record of the cache fits the filters."""
    states = {"inuse": record.in_use, "shared": record.is_shared, "private": not record.is_shared}
    return (
        wanted.accepts_prefix("id", (record.id,))
        and wanted.accepts("parent", lambda value: value in record.parents)
        and wanted.accepts("type", lambda value: value == record.type)
        and wanted.accepts("description", lambda value: value in record.description)
        and all(
            (value not in ("0", "false")) == is_so
            for name, is_so in states.items()
            for value in wanted.get(name)
        )
    )


def render_cache_record(record: CacheRecord) -> dict[str, object]:
    """The Engine API's ``BuildCache``."""
    return {
        "ID": record.id,
        "Parents": list(record.parents) or None,
        "Type": record.type,
        "Description": record.description,
        "InUse": record.in_use,
        "Shared": record.is_shared,
        "Size": record.size_bytes,
        "CreatedAt": rfc3339(record.created_at),
        "LastUsedAt": rfc3339(record.last_used_at) if record.last_used_at else None,
        "UsageCount": record.use_count,
    }


def _result(
    built: BuiltImage, options: BuildOptions, *, is_quiet: bool
) -> Iterator[dict[str, object]]:
    if not options.stores_image:
        yield {"aux": {"Exported": True}}
        return
    yield {"aux": {"ID": built.id}}
    if is_quiet:
        yield {"stream": f"{built.id}\n"}
        return
    yield {"stream": f"Successfully built {built.id.removeprefix('sha256:')[:SHORT]}\n"}
    for name in options.names:
        yield {"stream": f"Successfully tagged {name.familiar}\n"}
