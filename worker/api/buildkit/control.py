"""BuildKit's API: what buildx asks for when it builds, in front of the node's builder.

```
 Control/Solve (ref, exporters, session) ──────────────── waits ───────────────▶ the image's digest
 LLBBridge/Solve (dockerfile.v0, options) ▶ a name for what will be built   ▲
 LLBBridge/Return (that name) ──────────────────────────────────────────────┘ the build begins
 LLBBridge/Evaluate (that name) ── also begins it, for bake's dependent targets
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

from common.access.audit import audited
from common.errors import (
    ConflictError,
    InvalidInputError,
    NotFoundError,
    NotImplementedHereError,
    SwarmdError,
    UnavailableError,
)
from common.system.clock import Clock
from common.version import VERSION
from worker.api.buildkit import messages_pb2 as pb
from worker.api.buildkit.connection import serve
from worker.api.buildkit.engine_build import EngineBuilds
from worker.api.buildkit.errors import FailureDetails, failure
from worker.api.buildkit.options import FrontendOptions, frontend_options
from worker.api.buildkit.session import ARRIVAL_SECONDS, Sessions
from worker.api.buildkit.session_build import SessionBuilder
from worker.api.buildkit.status import BuildStatus, time_of
from worker.api.buildkit.targets import SharedResult, definition_of, ref_of
from worker.api.parse.build_outputs import Exporter
from worker.build.context.contexts import Contexts
from worker.build.interfaces import Builder, CacheRecord, PruneOptions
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
    "reference.output",
)
LLB_CAPABILITIES: Final = (
    "exporter.multiple",
    "constraints",
    "file.base",
    "platform",
    "meta.description",
    "source.git",
    "source.git.fullurl",
    "source.git.httpauth",
    "source.git.keepgitdir",
    "source.git.knownsshhosts",
    "source.git.mountsshsock",
    "source.git.subdir",
    "source.http",
)
"""All but the first let buildx ask for the policy file of a remote context; without them it gives up the build."""
HOST_GATEWAY_LABEL: Final = "org.mobyproject.buildkit.worker.moby.host-gateway-ip"
"""buildx replaces ``host-gateway`` in ``--add-host`` by its value."""
_BUILD_HEADER: Final = "buildkit-controlapi-buildid"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Frontend:
    """Something that a client may want built."""

    options: FrontendOptions
    inputs: Mapping[str, SharedResult]
    """By the names of the contexts that they are."""


@dataclass(slots=True)
class _Solve:
    """A build, from the client's ``Solve`` on until it is answered."""

    connection: web.Request
    request: pb.SolveRequest
    status: BuildStatus
    stack: AsyncExitStack
    """Closed when it is answered."""
    frontends: dict[str, _Frontend] = field(default_factory=dict)
    """By the names that the client knows their results by."""
    chosen: str | None = None
    """The name of the result that the client wants; "": none."""
    is_chosen: asyncio.Event = field(default_factory=asyncio.Event)
    has_returned: asyncio.Event = field(default_factory=asyncio.Event)
    error: GRPCError | None = None
    """The first one, of the build or of the client."""
    result: SharedResult = field(default_factory=SharedResult)

    def choose(self, name: str) -> None:
        """Lets the build begin."""
        if (name and name not in self.frontends) or self.chosen not in (None, name):
            raise NotImplementedHereError("only one result per build is supported")
        self.chosen = name
        self.is_chosen.set()


class BuildKit:
    """Handlers of ``POST /grpc``, ``POST /session`` and ``POST /build?version=2``."""

    def __init__(
        self,
        builder: Builder,
        contexts: Contexts,
        clock: Clock,
        host_address: Callable[[], str],
    ) -> None:
        self._builder, self._clock = builder, clock
        self._host_address = host_address
        self._session_builder = SessionBuilder(builder, contexts)
        self.sessions = Sessions()
        self.engine_builds = EngineBuilds(self._session_builder, self.sessions, clock)
        self._solves: dict[str, _Solve] = {}
        self._changed = asyncio.Condition()

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """``POST /grpc``: the connection is the client's until it leaves; its builds end with it."""
        return await serve(request, [_Connection(self, request)], FailureDetails())

    def methods(self, request: web.Request) -> Mapping[str, Handler]:
        """The methods on the connection of a request."""
        control, bridge = "/moby.buildkit.v1.Control", "/moby.buildkit.v1.frontend.LLBBridge"
        answers: tuple[
            tuple[str, Callable[..., Awaitable[Message]], type[Message], type[Message]], ...
        ] = (
            (f"{control}/Info", self._info, pb.Nothing, pb.Info),
            (f"{control}/ListWorkers", self._workers, pb.Nothing, pb.Workers),
            (
                f"{control}/Solve",
                partial(self._solve, request),
                pb.SolveRequest,
                pb.SolveResponse,
            ),
            (f"{control}/DiskUsage", self._usage, pb.UsageRequest, pb.Usage),
            (f"{bridge}/Ping", self._ping, pb.Nothing, pb.Pong),
            (f"{bridge}/Solve", self._frontend, pb.FrontendRequest, pb.FrontendResponse),
            (f"{bridge}/Evaluate", self._evaluate, pb.Named, pb.Nothing),
            (f"{bridge}/Return", self._return, pb.ReturnRequest, pb.Nothing),
            ("/grpc.health.v1.Health/Check", self._health, pb.Nothing, pb.Health),
        )
        streams: tuple[
            tuple[str, Callable[..., AsyncIterator[Message]], type[Message], type[Message]], ...
        ] = (
            (f"{control}/Status", self._status, pb.StatusRequest, pb.Status),
            (f"{control}/Prune", partial(self._prune, request), pb.PruneRequest, pb.UsageRecord),
        )
        return (
            {
                path: Handler(partial(_answer, method), Cardinality.UNARY_UNARY, asked, answer)
                for path, method, asked, answer in answers
            }
            | {
                path: Handler(partial(_stream, method), Cardinality.UNARY_STREAM, asked, answer)
                for path, method, asked, answer in streams
            }
            | {
                f"{control}/Session": Handler(
                    self._session, Cardinality.STREAM_STREAM, pb.Bytes, pb.Bytes
                )
            }
        )

    async def _session(self, stream: Stream[pb.Bytes, pb.Bytes]) -> None:
        with _errors():
            await self.sessions.serve_stream(stream)

    # -------------------------------------------------------------------------------- the worker

    async def _info(self, _: pb.Nothing, _build: str) -> pb.Info:
        return pb.Info(version=_version())

    async def _health(self, _: pb.Nothing, _build: str) -> pb.Health:
        return pb.Health(status=1)  # serving

    async def _workers(self, _: pb.Nothing, _build: str) -> pb.Workers:
        return pb.Workers(workers=[_worker(self._host_address())])

    async def _ping(self, _: pb.Nothing, _build: str) -> pb.Pong:
        return pb.Pong(
            frontend=[pb.Capability(id=name, enabled=True) for name in CAPABILITIES],
            operations=[pb.Capability(id=name, enabled=True) for name in LLB_CAPABILITIES],
            workers=[_worker(self._host_address())],
        )

    # -------------------------------------------------------------------------------- the cache

    async def _usage(self, asked: pb.UsageRequest, _build: str) -> pb.Usage:
        _refuse_filters(asked.filter)
        return pb.Usage(records=map(_record, await self._builder.cache()))

    async def _prune(
        self, request: web.Request, asked: pb.PruneRequest
    ) -> AsyncIterator[pb.UsageRecord]:
        _refuse_filters(asked.filter)
        records = {record.id: record for record in await self._builder.cache()}
        options = PruneOptions(
            all=asked.all,
            keep_bytes=asked.reserved_bytes or asked.used_bytes_max,
            unused_for_seconds=asked.keep_nanoseconds / 1e9,
        )
        async with audited(request, "builder prune"):
            removed, _ = await self._builder.prune(options)
        for record_id in removed:
            if record_id in records:
                yield _record(records[record_id])

    # -------------------------------------------------------------------------------- builds

    async def _solve(
        self, connection: web.Request, asked: pb.SolveRequest, _build: str
    ) -> pb.SolveResponse:
        if not asked.ref or asked.ref in self._solves or len(self._solves) >= SOLVES_MAX:
            raise UnavailableError("build ref already in use, or too many builds running")
        status = BuildStatus(self._clock, asked.options.get("filename", ""))
        solve = self._solves[asked.ref] = _Solve(connection, asked, status, AsyncExitStack())
        async with solve.stack:
            try:
                await solve.stack.enter_async_context(solve.result.used())
                async with self._changed:
                    self._changed.notify_all()
                return await self._run(solve)
            finally:
                solve.result.finish(None)
                status.close()
                del self._solves[asked.ref]

    async def _run(self, solve: _Solve) -> pb.SolveResponse:
        asked = solve.request
        if asked.frontend:
            wanted = pb.FrontendRequest(
                frontend=asked.frontend, options=asked.options, inputs=asked.inputs
            )
            return await self._build(solve, await self._frontend_of(solve, wanted))
        if asked.definition.operations:
            _refuse_operations()
        await solve.is_chosen.wait()
        response = pb.SolveResponse()
        if solve.chosen:
            try:
                with _errors():
                    response = await self._build(solve, solve.frontends[solve.chosen])
            except GRPCError as error:
                solve.error = error
                solve.result.finish(None)
        await solve.has_returned.wait()
        if solve.error is not None:
            raise solve.error
        return response

    async def _status(self, asked: pb.StatusRequest) -> AsyncIterator[pb.Status]:
        async for message in (await self._found(asked.ref)).status.messages():
            yield message

    async def _frontend(self, asked: pb.FrontendRequest, build: str) -> pb.FrontendResponse:
        solve = await self._found(build)
        if (
            not asked.frontend
        ):  # "not found" makes buildx continue without a policy; the build warns if there is one
            raise NotFoundError(
                "source not found: only Dockerfile builds are supported, LLB is not available"
            )
        if len(solve.frontends) >= FRONTENDS_MAX:
            raise InvalidInputError(f"a build has more than {FRONTENDS_MAX} results")
        wanted = await self._frontend_of(solve, asked)
        name = f"{len(solve.frontends) + 1}"
        solve.frontends[name] = wanted
        ref = pb.Ref(id=name, definition=definition_of(build))
        return pb.FrontendResponse(result=pb.Result(ref=ref))

    async def _frontend_of(self, solve: _Solve, asked: pb.FrontendRequest) -> _Frontend:
        options = _options(solve.request, asked)
        refs = {key: ref_of(definition) for key, definition in asked.inputs.items()}
        if refs.keys() != set(options.inputs.values()):
            raise InvalidInputError("the inputs of the build do not match its named contexts")
        inputs = {}
        for name, key in options.inputs.items():
            other = self._solves.get(refs[key])
            if other is None or other is solve:
                raise ConflictError(f"the build of the context {name} is not running")
            inputs[name] = other.result
            await solve.stack.enter_async_context(other.result.used())
        return _Frontend(options=options, inputs=inputs)

    async def _evaluate(self, asked: pb.Named, build: str) -> pb.Nothing:
        solve = await self._found(build)
        solve.choose(asked.id)
        if await solve.result.wait() is None:
            raise solve.error or ConflictError("the build was cancelled")
        return pb.Nothing()

    async def _return(self, asked: pb.ReturnRequest, build: str) -> pb.Nothing:
        solve = await self._found(build)
        names = {
            asked.result.old_ref,
            asked.result.ref.id,
            *asked.result.old_refs.refs.values(),
            *(ref.id for ref in asked.result.refs.refs.values()),
        } - {""}
        if solve.has_returned.is_set():
            raise InvalidInputError("this build has already returned its result")
        if asked.error.code:
            status = (
                Status(asked.error.code) if asked.error.code in _STATUS_CODES else Status.UNKNOWN
            )
            solve.error = solve.error or GRPCError(status, asked.error.message)
            solve.is_chosen.set()
        else:
            solve.choose(",".join(names))
        solve.has_returned.set()
        return pb.Nothing()

    async def _found(self, ref: str) -> _Solve:
        """A build, which may come a little after what belongs to it."""
        try:
            async with asyncio.timeout(ARRIVAL_SECONDS), self._changed:
                await self._changed.wait_for(lambda: ref in self._solves)
                return self._solves[ref]
        except TimeoutError:
            raise UnavailableError("no such build ref") from None

    async def _build(self, solve: _Solve, wanted: _Frontend) -> pb.SolveResponse:
        build = wanted.options.build
        inputs = {name: await result.image(name) for name, result in wanted.inputs.items()}
        build = replace(
            build,
            contexts={**build.contexts, **{name: one.id for name, one in inputs.items()}},
            inputs={one.id: one for one in inputs.values()},
            layer_pins=solve.result.layer_pins,
        )
        session = await self.sessions.get(solve.request.session)
        options = replace(wanted.options, build=build)
        tags = ",".join(name.familiar for name in build.names)
        async with audited(solve.connection, "image build", tags):
            built = await self._session_builder.build(options, session, solve.status)
        solve.result.finish(built)
        if not build.stores_image:
            return pb.SolveResponse()
        names = ",".join(str(name) for name in build.names)
        result = {
            "containerimage.digest": built.manifest_digest,
            "containerimage.config.digest": built.id,
        }
        return pb.SolveResponse(result=result | ({"image.name": names} if names else {}))


@dataclass(frozen=True, slots=True)
class _Connection:
    """The gRPC service of one connection."""

    buildkit: BuildKit
    request: web.Request

    def __mapping__(self) -> Mapping[str, Handler]:
        return self.buildkit.methods(self.request)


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


def _options(solve: pb.SolveRequest, asked: pb.FrontendRequest) -> FrontendOptions:
    if solve.policy.rules:
        raise NotImplementedHereError("source policies are not available")
    exporters = _pairs(solve.exporters)
    if not exporters and solve.old_exporter:  # buildx before 0.13
        exporters = [(solve.old_exporter, solve.old_exporter_attributes)]
    options = frontend_options(
        asked.frontend,
        asked.options,
        exporters=exporters,
        cache_imports=_pairs([*solve.cache.imports, *asked.cache_imports]),
        cache_exports=_pairs(solve.cache.exports),
    )
    return replace(options, asks_for_policy=bool(solve.policy_session))


def _pairs(exporters: Sequence[pb.Exporter]) -> list[Exporter]:
    return [(one.type, one.attributes) for one in exporters]


def _refuse_operations() -> NoReturn:
    raise NotImplementedHereError("only Dockerfile builds are supported: LLB is not available")


def _refuse_filters(given: Sequence[str]) -> None:
    if any(given):
        raise NotImplementedHereError(
            f"filters are not supported by this endpoint: {list(given)}",
            hint="use swarmctl builder prune to filter",
        )


def _version() -> pb.Version:
    return pb.Version(
        package="github.com/moby/buildkit",
        version=VERSION_OF_BUILDKIT,
        revision=f"swarmd {VERSION}",
    )


def _worker(host_address: str) -> pb.Worker:
    own = own_platform()
    platform = pb.Platform(architecture=own.architecture, os=own.os, variant=own.variant)
    return pb.Worker(
        id=WORKER,
        labels={HOST_GATEWAY_LABEL: host_address},
        platforms=[platform],
        version=_version(),
    )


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
