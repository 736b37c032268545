"""BuildKit's API: what buildx asks for when it builds, in front of the node's builder.

```
 Control/Solve (ref, exporters, session) ──────────────── waits ───────────────▶ the image's digest
 LLBBridge/Solve (dockerfile.v0, options) ▶ a name for what will be built   ▲
 LLBBridge/Return (that name) ──────────────────────────────────────────────┘ the build begins
 Control/Status (ref) ◀── vertexes, output
```

BuildKit's clients may give any graph of operations (LLB); here they get the Dockerfile frontend alone.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, NoReturn

from aiohttp import web
from google.protobuf.message import Message
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError
from grpclib.server import Stream

from common.clock import Clock
from common.errors import InvalidInputError, NotImplementedHereError, SwarmdError, UnavailableError
from common.version import VERSION
from worker.api.buildkit import messages_pb2 as pb
from worker.api.buildkit.client_context import ClientContext
from worker.api.buildkit.connection import serve
from worker.api.buildkit.errors import FailureDetails, failure
from worker.api.buildkit.options import FrontendOptions, frontend_options
from worker.api.buildkit.session import ARRIVAL_SECONDS, Session, Sessions
from worker.api.buildkit.status import BuildStatus, time_of
from worker.build.context.contexts import Contexts
from worker.build.interfaces import Builder, BuildOptions, CacheRecord, Context, PruneOptions
from worker.images.manifest import own_platform

SOLVES_MAX: Final = 128
FRONTENDS_MAX: Final = 64
"""Of one build: a client may ask for several before it returns one."""
WORKER: Final = "swarmd"
VERSION_OF_BUILDKIT: Final = "v0.22.0"
"""Whose API this is: clients ask for features by it."""
CAPABILITIES: Final = (
    "solve.base",
    "solve.inlinereturn",
    "return",
    "return.map",
    "protoref",
    "frontend.caps",
    "gateway.solve.metadata",
    "gateway.evaluate",
)
_BUILD_HEADER: Final = "buildkit-controlapi-buildid"
_UPLOADED: Final = "http://buildkit-session/"


@dataclass(slots=True)
class _Solve:
    """A build, from the client's ``Solve`` on until it is answered."""

    request: pb.SolveRequest
    status: BuildStatus
    frontends: dict[str, pb.FrontendRequest] = field(default_factory=dict)
    """By the names that the client knows their results by."""
    returned: asyncio.Future[str] = field(
        default_factory=lambda: asyncio.get_running_loop().create_future()
    )
    """The name of the result that the client wants; "": none."""


class BuildKit:
    """Handlers of ``POST /grpc`` and ``POST /session``."""

    def __init__(self, builder: Builder, contexts: Contexts, clock: Clock) -> None:
        self._builder, self._contexts, self._clock = builder, contexts, clock
        self.sessions = Sessions()
        self._solves: dict[str, _Solve] = {}
        self._changed = asyncio.Condition()

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """``POST /grpc``: the connection is the client's until it leaves; its builds end with it."""
        return await serve(request, [self], FailureDetails())

    def __mapping__(self) -> Mapping[str, Handler]:
        """The methods."""
        control, bridge = "/moby.buildkit.v1.Control", "/moby.buildkit.v1.frontend.LLBBridge"
        answers: tuple[
            tuple[str, Callable[..., Awaitable[Message]], type[Message], type[Message]], ...
        ] = (
            (f"{control}/Info", self._info, pb.Nothing, pb.Info),
            (f"{control}/ListWorkers", self._workers, pb.Nothing, pb.Workers),
            (f"{control}/Solve", self._solve, pb.SolveRequest, pb.SolveResponse),
            (f"{control}/DiskUsage", self._usage, pb.UsageRequest, pb.Usage),
            (f"{bridge}/Ping", self._ping, pb.Nothing, pb.Pong),
            (f"{bridge}/Solve", self._frontend, pb.FrontendRequest, pb.FrontendResponse),
            (f"{bridge}/Return", self._return, pb.ReturnRequest, pb.Nothing),
            ("/grpc.health.v1.Health/Check", self._health, pb.Nothing, pb.Health),
        )
        streams: tuple[
            tuple[str, Callable[..., AsyncIterator[Message]], type[Message], type[Message]], ...
        ] = (
            (f"{control}/Status", self._status, pb.StatusRequest, pb.Status),
            (f"{control}/Prune", self._prune, pb.PruneRequest, pb.UsageRecord),
        )
        return {
            path: Handler(partial(_answer, method), Cardinality.UNARY_UNARY, asked, answer)
            for path, method, asked, answer in answers
        } | {
            path: Handler(partial(_stream, method), Cardinality.UNARY_STREAM, asked, answer)
            for path, method, asked, answer in streams
        }

    # -------------------------------------------------------------------------------- the worker

    async def _info(self, _: pb.Nothing, _build: str) -> pb.Info:
        return pb.Info(version=_version())

    async def _health(self, _: pb.Nothing, _build: str) -> pb.Health:
        return pb.Health(status=1)  # serving

    async def _workers(self, _: pb.Nothing, _build: str) -> pb.Workers:
        return pb.Workers(workers=[_worker()])

    async def _ping(self, _: pb.Nothing, _build: str) -> pb.Pong:
        known = [pb.Capability(id=name, enabled=True) for name in CAPABILITIES]
        return pb.Pong(frontend=known, workers=[_worker()])

    # -------------------------------------------------------------------------------- the cache

    async def _usage(self, asked: pb.UsageRequest, _build: str) -> pb.Usage:
        _refuse_filters(asked.filter)
        return pb.Usage(records=map(_record, await self._builder.cache()))

    async def _prune(self, asked: pb.PruneRequest) -> AsyncIterator[pb.UsageRecord]:
        _refuse_filters(asked.filter)
        records = {record.id: record for record in await self._builder.cache()}
        options = PruneOptions(
            all=asked.all,
            keep_bytes=asked.reserved_bytes or asked.used_bytes_max,
            unused_for_seconds=asked.keep_nanoseconds / 1e9,
        )
        removed, _ = await self._builder.prune(options)
        for record_id in removed:
            if record_id in records:
                yield _record(records[record_id])

    # -------------------------------------------------------------------------------- builds

    async def _solve(self, asked: pb.SolveRequest, _build: str) -> pb.SolveResponse:
        if not asked.ref or asked.ref in self._solves or len(self._solves) >= SOLVES_MAX:
            raise UnavailableError("a build has this ref already, or too many are under way")
        status = BuildStatus(self._clock, asked.options.get("filename", ""))
        solve = self._solves[asked.ref] = _Solve(request=asked, status=status)
        async with self._changed:
            self._changed.notify_all()
        try:
            if asked.frontend:
                wanted = pb.FrontendRequest(frontend=asked.frontend, options=asked.options)
            elif asked.definition.operations:
                _refuse_operations()
            else:
                name = await solve.returned
                if not name:
                    return pb.SolveResponse()
                wanted = solve.frontends[name]
            return await self._build(solve, wanted)
        finally:
            status.close()
            del self._solves[asked.ref]

    async def _status(self, asked: pb.StatusRequest) -> AsyncIterator[pb.Status]:
        async for message in (await self._found(asked.ref)).status.messages():
            yield message

    async def _frontend(self, asked: pb.FrontendRequest, build: str) -> pb.FrontendResponse:
        solve = await self._found(build)
        if not asked.frontend:
            _refuse_operations()
        if len(solve.frontends) >= FRONTENDS_MAX:
            raise InvalidInputError(f"a build has more than {FRONTENDS_MAX} results")
        _options(solve, asked)
        name = f"{len(solve.frontends) + 1}"
        solve.frontends[name] = asked
        return pb.FrontendResponse(result=pb.Result(ref=pb.Ref(id=name)))

    async def _return(self, asked: pb.ReturnRequest, build: str) -> pb.Nothing:
        solve = await self._found(build)
        names = {
            asked.result.old_ref,
            asked.result.ref.id,
            *asked.result.old_refs.refs.values(),
            *(ref.id for ref in asked.result.refs.refs.values()),
        } - {""}
        if solve.returned.done():
            raise InvalidInputError("this build has its result already")
        if asked.error.code:
            status = (
                Status(asked.error.code) if asked.error.code in _STATUS_CODES else Status.UNKNOWN
            )
            solve.returned.set_exception(GRPCError(status, asked.error.message))
        elif len(names) > 1 or not names <= solve.frontends.keys():
            raise NotImplementedHereError("a build has one result here")
        else:
            solve.returned.set_result("".join(names))
        return pb.Nothing()

    async def _found(self, ref: str) -> _Solve:
        """A build, which may come a little after what belongs to it."""
        try:
            async with asyncio.timeout(ARRIVAL_SECONDS), self._changed:
                await self._changed.wait_for(lambda: ref in self._solves)
                return self._solves[ref]
        except TimeoutError:
            raise UnavailableError("there is no build with this ref") from None

    async def _build(self, solve: _Solve, asked: pb.FrontendRequest) -> pb.SolveResponse:
        options = _options(solve, asked)
        session = await self.sessions.get(solve.request.session)
        async with AsyncExitStack() as stack:
            context, build = await self._files(stack, session, options, solve.status)
            try:
                built = await self._builder.build(build, context, session, solve.status)
            except SwarmdError as error:
                text = await context.read(build.dockerfile) or b""
                raise failure(error, filename=build.dockerfile, text=text) from error
        names = ",".join(str(name) for name in build.names)
        result = {
            "containerimage.digest": built.manifest_digest,
            "containerimage.config.digest": built.id,
        }
        return pb.SolveResponse(result=result | ({"image.name": names} if names else {}))

    async def _files(
        self, stack: AsyncExitStack, session: Session, options: FrontendOptions, status: BuildStatus
    ) -> tuple[Context, BuildOptions]:
        """The build's files, and its options with the Dockerfile's name or text and the named contexts."""
        named: dict[str, Context | str] = dict(options.build.contexts)
        for name, directory in options.directories.items():
            tree = await stack.enter_async_context(self._contexts.synced())
            named[name] = ClientContext(session, directory, "", tree, status)
        build = replace(options.build, contexts=named)
        if options.remote:
            address = options.remote + (f":{options.subdirectory}" if options.subdirectory else "")
            found = await stack.enter_async_context(
                self._contexts.sent(
                    session.upload(options.remote.removeprefix(_UPLOADED)), build.dockerfile
                )
                if options.remote.startswith(_UPLOADED)
                else self._contexts.remote(address, build.dockerfile)
            )
            return found.files, replace(
                build, dockerfile=found.dockerfile, dockerfile_text=found.text
            )
        tree = await stack.enter_async_context(self._contexts.synced())
        return ClientContext(session, options.directory, options.dockerfiles, tree, status), build


_STATUS_CODES: Final = frozenset(status.value for status in Status)


async def _answer(method: Callable[..., Awaitable[Message]], stream: Stream[Any, Any]) -> None:
    asked = await stream.recv_message()
    with _errors():
        answer = await method(asked, _build_id(stream))
    await stream.send_message(answer)


async def _stream(method: Callable[..., AsyncIterator[Message]], stream: Stream[Any, Any]) -> None:
    asked = await stream.recv_message()
    with _errors():
        async for message in method(asked):
            await stream.send_message(message)


def _build_id(stream: Stream[Any, Any]) -> str:
    return (
        str(stream.metadata[_BUILD_HEADER])
        if stream.metadata and _BUILD_HEADER in stream.metadata
        else ""
    )


@contextmanager
def _errors() -> Iterator[None]:
    try:
        yield
    except SwarmdError as error:
        raise failure(error) from error


def _options(solve: _Solve, asked: pb.FrontendRequest) -> FrontendOptions:
    exporters = [(one.type, one.attributes) for one in solve.request.exporters]
    if asked.inputs:
        raise NotImplementedHereError(
            "a build cannot stand on the result of another", hint="build that one first"
        )
    return frontend_options(asked.frontend, asked.options, exporters=exporters)


def _refuse_operations() -> NoReturn:
    raise NotImplementedHereError("builds are made from Dockerfiles: LLB is not available")


def _refuse_filters(given: Sequence[str]) -> None:
    if any(given):
        raise NotImplementedHereError(
            f"filters are not available here: {list(given)}", hint="swarmctl builder prune has them"
        )


def _version() -> pb.Version:
    return pb.Version(
        package="github.com/moby/buildkit",
        version=VERSION_OF_BUILDKIT,
        revision=f"swarmd {VERSION}",
    )


def _worker() -> pb.Worker:
    own = own_platform()
    platform = pb.Platform(architecture=own.architecture, os=own.os, variant=own.variant)
    return pb.Worker(id=WORKER, platforms=[platform], version=_version())


def _record(record: CacheRecord) -> pb.UsageRecord:
    return pb.UsageRecord(
        id=record.id,
        in_use=record.in_use,
        size=record.size_bytes,
        created_at=time_of(record.created_at),
        last_used_at=time_of(record.last_used_at) if record.last_used_at else None,
        use_count=record.use_count,
        description=record.description,
        type=record.type,
        shared=record.is_shared,
        parents=record.parents,
    )
