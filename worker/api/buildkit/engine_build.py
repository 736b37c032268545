"""``POST /build?version=2``: BuildKit as the docker CLI before 23.0 uses it with ``DOCKER_BUILDKIT=1``.

The options are query parameters, files and secrets come through a session, and BuildKit's status messages are sent as
JSON lines. An archive from standard input arrives in a second request.
"""

import asyncio
import base64
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from typing import Final

from aiohttp import web
from grpclib.exceptions import GRPCError

from common.aio.gather import gather_all
from common.engine_api.streaming import while_connected
from common.errors import ConflictError, SwarmdError, UnavailableError
from common.system.clock import Clock
from worker.api.buildkit import messages_pb2 as pb
from worker.api.buildkit.options import FrontendOptions
from worker.api.buildkit.session import ARRIVAL_SECONDS, SESSIONS_MAX, Session, Sessions
from worker.api.buildkit.session_build import SessionBuilder
from worker.api.buildkit.status import BuildStatus
from worker.api.parse.build import BuildRequest
from worker.api.progress import ProgressLines, respond_with_lines
from worker.build.interfaces import BuiltImage
from worker.images.progress import Message, ProgressCallback

UPLOAD: Final = "upload-request"
"""As ``remote``: the context is the body of the request whose ``buildid`` is this, a colon and the build's id."""
CLIENT_SESSION: Final = "client-session"
"""As ``remote``: the context is a directory of the client."""

Cancellable = Callable[[str], AbstractAsyncContextManager[None]]


@dataclass(slots=True)
class _Upload:
    request: web.Request
    is_taken: asyncio.Event = field(default_factory=asyncio.Event)
    is_done: asyncio.Event = field(default_factory=asyncio.Event)


class EngineBuilds:
    """Handles these requests."""

    def __init__(self, builder: SessionBuilder, sessions: Sessions, clock: Clock) -> None:
        self._builder, self._sessions, self._clock = builder, sessions, clock
        self._uploads: dict[str, _Upload] = {}
        self._changed = asyncio.Condition()

    async def build(
        self, request: web.Request, parse: Callable[[], BuildRequest], cancellable: Cancellable
    ) -> web.StreamResponse:
        """``parse`` gives the parameters; ``cancellable`` lets ``POST /build/cancel`` end a build by its id."""
        kind, _, build_id = request.query.get("buildid", "").partition(":")
        if kind == UPLOAD:
            return await self._offer(request, build_id)
        # The client hangs if it gets an error before its session is up, and until that session is closed.
        session_id = request.query.get("session", "")
        session = await self._sessions.get(session_id) if session_id else Session.absent()
        with closing(session):
            wanted = parse()
            lines = ProgressLines(self._clock)

            async def work(tell: ProgressCallback) -> None:
                async with cancellable(wanted.build_id):
                    await self._run(request, wanted, session, lines, tell)

            return await respond_with_lines(request, lines, work)

    async def _run(
        self,
        request: web.Request,
        wanted: BuildRequest,
        session: Session,
        lines: ProgressLines,
        tell: ProgressCallback,
    ) -> None:
        status = BuildStatus(self._clock, wanted.options.dockerfile, shows_warnings=False)
        outcome: list[BuiltImage | SwarmdError] = []

        async def build() -> None:
            try:
                outcome.append(await self._build(request, wanted, session, status))
            except GRPCError as error:
                outcome.append(SwarmdError(error.message or "the build failed"))
            except SwarmdError as error:
                outcome.append(error)
            finally:
                status.close()

        async def report() -> None:
            async for message in status.messages():
                if message.logs:
                    lines.tell_output(_encoded(message), _trace)
                else:
                    tell(_trace(_encoded(message)))

        await gather_all([build(), report()])
        [built] = outcome
        if isinstance(built, SwarmdError):
            raise built
        if wanted.options.stores_image:
            tell({"id": "moby.image.id", "aux": {"ID": built.id}})
            if wanted.is_quiet:
                tell({"stream": f"{built.id}\n"})

    async def _build(
        self, request: web.Request, wanted: BuildRequest, session: Session, status: BuildStatus
    ) -> BuiltImage:
        async with AsyncExitStack() as stack:
            upload = None
            if wanted.remote == UPLOAD:
                upload = await stack.enter_async_context(self._take(wanted.build_id))
            elif not wanted.remote:
                upload = aiter(request.content.iter_any())
            is_local = wanted.remote == CLIENT_SESSION
            options = FrontendOptions(
                build=replace(wanted.options, layer_pins=stack),
                remote="" if is_local else wanted.remote or UPLOAD,
                directory="context",
                dockerfiles="dockerfile" if is_local else "",
                files=wanted.files,
                warnings=wanted.warnings,
            )
            return await self._builder.build(options, session, status, upload)

    async def _offer(self, request: web.Request, build_id: str) -> web.Response:
        """Keeps the request with the archive open until its build has ended."""
        if build_id in self._uploads or len(self._uploads) >= SESSIONS_MAX:
            raise ConflictError("duplicate archive for this build, or too many are pending")
        upload = self._uploads[build_id] = _Upload(request)
        try:
            async with self._changed:
                self._changed.notify_all()
            async with asyncio.timeout(ARRIVAL_SECONDS):
                await upload.is_taken.wait()
            await while_connected(request, _until(upload.is_done))
        except TimeoutError:
            raise UnavailableError("no build requested this archive") from None
        finally:
            del self._uploads[build_id]
        return web.Response()

    @asynccontextmanager
    async def _take(self, build_id: str) -> AsyncIterator[AsyncIterator[bytes]]:
        try:
            async with asyncio.timeout(ARRIVAL_SECONDS), self._changed:
                await self._changed.wait_for(lambda: build_id in self._uploads)
                upload = self._uploads[build_id]
        except TimeoutError:
            raise UnavailableError("the client did not send the build context archive") from None
        upload.is_taken.set()
        try:
            yield aiter(upload.request.content.iter_any())
        finally:
            upload.is_done.set()


async def _until(event: asyncio.Event) -> None:
    await event.wait()


def _encoded(message: pb.Status) -> str:
    return base64.b64encode(message.SerializeToString()).decode()


def _trace(text: str) -> Message:
    """The client skips a message that is not base64, such as the notice about clipped output."""
    return {"id": "moby.buildkit.trace", "aux": text}
