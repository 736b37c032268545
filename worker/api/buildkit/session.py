"""A client that offers its files, secrets, ssh agents and logins to a build (``POST /session``).

BuildKit's protocol for files (fsutil): the client lists them, is asked for the missing ones, and sends these in
pieces, several at a time.

```
 ◀── DiffCopy (names and patterns as metadata)
 ──▶ STAT a, STAT b/, STAT b/c, STAT without a file
 ◀── REQUEST 2      ──▶ DATA 2 …, DATA 2 empty
 ◀── END            ──▶ END
```
"""

import asyncio
import os
import stat
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from itertools import islice
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import quote

from aiohttp import web
from google.protobuf.message import Message
from grpclib.client import Channel, StreamStreamMethod, UnaryUnaryMethod
from grpclib.client import Stream as Call
from grpclib.const import Status
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from grpclib.server import Stream
from h2.exceptions import StreamClosedError

from common.errors import InvalidInputError, NotFoundError, TooLargeError, UnavailableError
from common.images.dockerignore import IgnoreRules
from common.images.reference import DEFAULT_DOMAIN
from common.images.registry_auth import Credentials
from common.system.process_limits import postponed_full_collections
from worker.api.buildkit import messages_pb2 as pb
from worker.api.buildkit.connection import ClientChannel, Tunnel, Upgraded
from worker.api.buildkit.listing import Listing, bounded_excludes, resolve, without_ignored
from worker.api.ssh_agents import MESSAGE_BYTES_MAX, SshAgents
from worker.build.context.synced import FILES_MAX, FileEntry, SyncedFiles
from worker.images.spool import in_thread

SESSIONS_MAX: Final = 128
ARRIVAL_SECONDS: Final = 20.0
"""How long a build waits for the session that it names: both begin at the same time."""
CALL_SECONDS: Final = 60.0
SECRET_BYTES_MAX: Final = 500 * 1024
"""Docker's."""
TEXT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of a Dockerfile, and of a ``.dockerignore``."""
ASKED_MAX: Final = 256
"""Files that are asked for at a time."""
BUFFERED_BYTES_MAX: Final = 8 * 1024 * 1024
"""Contents in memory before they are written."""
BUFFERED_FILES_MAX: Final = 2048
LONG_LISTING_FILES: Final = 20_000
"""A longer listing postpones full garbage collections, and is freed in parts of this size."""
TOUCH_SECONDS: Final = 120.0
"""An agent may ask its owner for a touch of the key."""
_HUB: Final = "registry-1.docker.io"
_DEFAULT_AGENT: Final = "default"
_LENGTH: Final = 4
_MESSAGE_HEADER_BYTES: Final = 5
"""Of gRPC: a zero for "not compressed", and the length."""
_FORWARD_AGENT: Final = "/moby.sshforward.v1.SSH/ForwardAgent"
_ID_HEADER: Final = "X-Docker-Expose-Session-Uuid"
_METHOD_HEADER: Final = "X-Docker-Expose-Session-Grpc-Method"
_PULL: Final = "/moby.upload.v1.Upload/Pull"
_DIFF_COPY: Final = "/moby.filesync.v1.FileSync/DiffCopy"
_SEND: Final = "/moby.filesync.v1.FileSend/DiffCopy"
_TYPES: Final = (
    (1 << 31, stat.S_IFDIR),
    (1 << 27, stat.S_IFLNK),
    (1 << 26, stat.S_IFBLK),
    (1 << 25, stat.S_IFIFO),
    (1 << 24, stat.S_IFSOCK),
    (1 << 21, stat.S_IFCHR),
)
"""Bits of Go's ``os.FileMode`` for types of files, and ours."""
_SPECIAL: Final = ((1 << 23, stat.S_ISUID), (1 << 22, stat.S_ISGID), (1 << 20, stat.S_ISVTX))


def file_mode(mode: int) -> int:
    """A mode of Go as stat(2) has it."""
    kind = next((ours for bit, ours in _TYPES if mode & bit), stat.S_IFREG)
    return kind | (mode & 0o777) | sum(ours for bit, ours in _SPECIAL if mode & bit)


Answer = TypeVar("Answer", bound=Message)


class Session:
    """A connected client."""

    def __init__(self, channel: Channel, methods: frozenset[str]) -> None:
        self._channel, self._methods = channel, methods
        self._agents = SshAgents(self._ask_agent)

    @classmethod
    def absent(cls) -> "Session":
        """Stands in for a client without a session: it offers nothing, so its channel never connects."""
        return cls(Channel(path="/nonexistent"), frozenset())

    # ------------------------------------------------------------------------------------ files

    async def synchronize(
        self, directory: str, tree: SyncedFiles, *, paths: Sequence[str], rules: IgnoreRules
    ) -> int:
        """Makes a tree like a directory of the client, as far as ``paths`` lead; gives the bytes that were sent.

        Raises:
            InvalidInputError: the client sends nonsense, or too much.
            UnavailableError: the client is gone.
        """
        async with (
            self._diff_copy(directory, paths, rules.patterns) as call,
            _listing(call) as listed,
        ):
            exceptions = await in_thread(rules.exceptions_to_open, (path for path, _ in listed))
            if not exceptions:
                return await _receive(call, listed, tree, rules)
            await _end(call)
        async with (
            self._diff_copy(directory, paths, rules.patterns + exceptions) as call,
            _listing(call) as listed,
        ):
            return await _receive(call, listed, tree, rules)

    async def read(self, directory: str, names: Sequence[str]) -> dict[str, bytes | None]:
        """Those of some small files that a directory of the client has; None for a name that leads to no file.

        Raises:
            TooLargeError: one has more than ``TEXT_BYTES_MAX``.
            UnavailableError: the client is gone.
        """
        async with self._diff_copy(directory, names, ()) as call, _listing(call) as listed:
            entries = dict(listed)
            paths = {name: resolve(name, entries) for name in names}
            contents = {path: bytearray() for path in paths.values() if path}
            wanted = {number: path for number, path in enumerate(entries) if path in contents}
            async for pieces in _Transfer(call, wanted).pieces():
                for path, parts in pieces:
                    contents[path] += b"".join(parts)
                    if len(contents[path]) > TEXT_BYTES_MAX:
                        raise TooLargeError(f"{path!r} is larger than {TEXT_BYTES_MAX} bytes")
            await _end(call)
        return {
            name: bytes(contents[path]) if path else None
            for name, path in paths.items()
            if path or name in entries
        }

    @asynccontextmanager
    async def output(self, number: int, kind: type[Answer]) -> AsyncIterator[Call[Answer, Answer]]:
        """A stream to the destination of an exporter. At its end the client has confirmed it.

        Raises:
            UnavailableError: the client is gone, or cannot write.
        """
        if _SEND not in self._methods:
            raise InvalidInputError("the client has no destination for the output")
        method = StreamStreamMethod(self._channel, _SEND, kind, kind)
        metadata = [("buildkit-attachable-exporter-id", str(number))]
        with _failures():
            async with method.open(metadata=metadata) as call:
                await call.send_request()
                try:
                    yield call
                    await call.end()
                except StreamClosedError as error:
                    # grpclib replaces this type by the error that the client has sent
                    raise StreamTerminatedError from error
                while await call.recv_message() is not None:
                    pass

    @asynccontextmanager
    async def _diff_copy(
        self, directory: str, paths: Sequence[str], excludes: Sequence[str]
    ) -> AsyncIterator[Call[pb.Packet, pb.Packet]]:
        if _DIFF_COPY not in self._methods:
            raise InvalidInputError("the client did not provide any files")
        lists = {
            "followpaths": paths,
            "exclude-patterns": bounded_excludes(excludes),
            "dir-name": (directory,),
        }
        metadata = [pair for name, values in lists.items() for pair in _header(name, values)]
        method = StreamStreamMethod(self._channel, _DIFF_COPY, pb.Packet, pb.Packet)
        with _failures():
            async with method.open(metadata=metadata) as call:
                await call.send_request()
                yield call

    async def upload(self, path: str) -> AsyncIterator[bytes]:
        """An archive that the client has read from its standard input."""
        if _PULL not in self._methods:
            raise InvalidInputError("the client did not provide an archive")
        method = StreamStreamMethod(self._channel, _PULL, pb.Bytes, pb.Bytes)
        with _failures():
            async with method.open(metadata=[("urlpath", f"/{path}")]) as call:
                await call.send_request(end=True)
                while (piece := await call.recv_message()) is not None:
                    yield piece.data

    # ------------------------------------------------------------- secrets, logins, ssh agents

    async def secret(self, secret_id: str) -> bytes | None:
        """A secret; None if the client has none by this id."""
        found = await self._ask(
            "moby.buildkit.secrets.v1.Secrets/GetSecret", pb.Named(id=secret_id), pb.Bytes
        )
        if found is None:
            return None
        if len(found.data) > SECRET_BYTES_MAX:
            raise InvalidInputError(f"secret {secret_id} is larger than {SECRET_BYTES_MAX} bytes")
        return found.data

    async def credentials(self, registry: str) -> Credentials | None:
        """The client's login for a registry; None if it has none."""
        registry = _HUB if registry == DEFAULT_DOMAIN else registry
        found = await self._ask(
            "moby.filesync.v1.Auth/Credentials", pb.Named(id=registry), pb.Login
        )
        if found is None or not found.secret:
            return None
        if not found.username:
            return Credentials(identity_token=found.secret)
        return Credentials(username=found.username, password=found.secret)

    async def ssh_agent(self, agent_id: str) -> Path | None:
        """A socket that leads to an agent of the client; None if it forwards none."""
        agent = pb.Named(id=agent_id or _DEFAULT_AGENT)
        if await self._ask("moby.sshforward.v1.SSH/CheckAgent", agent, pb.Nothing) is None:
            return None
        return await self._agents.socket(agent.id)

    async def _ask_agent(self, agent_id: str, message: bytes) -> bytes | None:
        method = StreamStreamMethod(self._channel, _FORWARD_AGENT, pb.Bytes, pb.Bytes)
        answer = bytearray()
        with _failures():
            async with method.open(
                metadata=[("buildkit.ssh.id", agent_id)], timeout=TOUCH_SECONDS
            ) as call:
                await call.send_message(pb.Bytes(data=len(message).to_bytes(4, "big") + message))
                while len(answer) < _LENGTH or len(answer) < _LENGTH + int.from_bytes(
                    answer[:_LENGTH], "big"
                ):
                    piece = await call.recv_message()
                    if piece is None or len(answer) > MESSAGE_BYTES_MAX:
                        return None
                    answer += piece.data
                await call.end()
        return bytes(answer[_LENGTH:])

    async def _ask(self, method: str, question: Message, kind: type[Answer]) -> Answer | None:
        """A single call; None where the client has no such thing."""
        if f"/{method}" not in self._methods:
            return None
        call = UnaryUnaryMethod(self._channel, f"/{method}", type(question), kind)
        try:
            with _failures():
                return await call(question, timeout=CALL_SECONDS)
        except NotFoundError:
            return None

    def close(self) -> None:
        """Ends it."""
        self._agents.close()
        self._channel.close()


class _Transfer:
    """Asks for files, a window at a time, and gathers what comes."""

    def __init__(self, call: Call[pb.Packet, pb.Packet], wanted: Mapping[int, str]) -> None:
        self._call, self._waiting = call, iter(wanted.items())
        self._unasked = len(wanted)
        self._coming: dict[int, str] = {}
        self.received = 0

    async def pieces(self) -> AsyncIterator[list[tuple[str, list[bytes]]]]:
        """Contents by path, a few megabytes at a time. Each file comes at least once, an empty one with nothing."""
        buffered: dict[int, tuple[str, list[bytes]]] = {}
        buffered_bytes = 0
        while self._unasked or self._coming:
            if self._unasked and len(self._coming) <= ASKED_MAX // 2:
                await self._ask()
            packet = await _packet(self._call)
            if packet.type != pb.Packet.DATA or packet.id not in self._coming:
                raise InvalidInputError("the client sent files that were not requested")
            buffered.setdefault(packet.id, (self._coming[packet.id], []))[1].append(packet.data)
            buffered_bytes += len(packet.data)
            self.received += len(packet.data)
            if not packet.data:
                del self._coming[packet.id]
            if buffered_bytes > BUFFERED_BYTES_MAX or len(buffered) > BUFFERED_FILES_MAX:
                yield list(buffered.values())
                buffered, buffered_bytes = {}, 0
        if buffered:
            yield list(buffered.values())

    async def _ask(self) -> None:
        """Fills the window with one write: a frame for each request costs more than a small file does."""
        messages = []
        for number, path in islice(self._waiting, ASKED_MAX - len(self._coming)):
            self._unasked -= 1
            self._coming[number] = path
            data = pb.Packet(type=pb.Packet.REQUEST, id=number).SerializeToString()
            messages.append(len(data).to_bytes(_MESSAGE_HEADER_BYTES, "big") + data)
        with self._call._wrapper:  # noqa: SLF001 - grpclib only offers one message at a time
            await self._call._stream.send_data(b"".join(messages))  # noqa: SLF001 - the same


async def _packet(call: Call[pb.Packet, pb.Packet]) -> pb.Packet:
    packet = await call.recv_message()
    if packet is None:
        raise UnavailableError("the client stopped sending files")
    if packet.type == pb.Packet.ERROR:
        raise InvalidInputError(
            f"the client cannot send its files: {packet.data.decode(errors='replace')}"
        )
    return packet


@asynccontextmanager
async def _listing(call: Call[pb.Packet, pb.Packet]) -> AsyncIterator[Listing]:
    """The files that the client lists, until the context ends."""
    found: list[tuple[str, FileEntry]] = []
    with ExitStack() as stack:
        try:
            while (packet := await _packet(call)).HasField("stat"):
                if packet.type != pb.Packet.STAT or len(found) >= FILES_MAX:
                    raise InvalidInputError(f"the build context has more than {FILES_MAX} files")
                found.append((os.fsdecode(packet.stat.path), _entry(packet.stat)))
                if len(found) == LONG_LISTING_FILES:
                    stack.enter_context(postponed_full_collections())
                if len(found) % ASKED_MAX == 0:
                    await asyncio.sleep(0)  # buffered packets are read without a wait
            yield found
        finally:
            while len(found) > LONG_LISTING_FILES:
                del found[-LONG_LISTING_FILES:]
                await asyncio.sleep(0)


async def _receive(
    call: Call[pb.Packet, pb.Packet], listed: Listing, tree: SyncedFiles, rules: IgnoreRules
) -> int:
    def missing() -> dict[int, str]:
        numbers = {path: number for number, (path, _) in enumerate(listed)}
        return {numbers[path]: path for path in tree.apply(without_ignored(listed, rules))}

    transfer = _Transfer(call, await in_thread(missing))
    async for pieces in transfer.pieces():
        await in_thread(tree.write, pieces)
    await in_thread(tree.finish)
    await _end(call)
    return transfer.received


async def _end(call: Call[pb.Packet, pb.Packet]) -> None:
    await call.send_message(pb.Packet(type=pb.Packet.END), end=True)
    await _packet(call)


def _entry(one: pb.Stat) -> FileEntry:
    mode = file_mode(one.mode)
    size = one.size if stat.S_ISREG(mode) else 0
    return FileEntry(
        mode=mode, size=size, modified_ns=one.modified_ns, target=os.fsdecode(one.target)
    )


def _header(name: str, values: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Metadata of a call; texts that are not ASCII are marked as encoded."""
    if not all(value.isascii() and value.isprintable() for value in values):
        yield f"{name}-encoded", "1"
        values = [quote(value, errors="surrogateescape") for value in values]
    yield from ((name, value) for value in values)


@contextmanager
def _failures() -> Iterator[None]:
    """Errors of a call as ours."""
    try:
        yield
    except GRPCError as error:
        if error.status in (Status.NOT_FOUND, Status.UNIMPLEMENTED):
            raise NotFoundError(error.message or "not found on the client") from error
        raise UnavailableError(
            f"the client refused the request: {error.message or error.status.name}"
        ) from error
    except (
        StreamTerminatedError,
        StreamClosedError,
        ProtocolError,
        OSError,
        TimeoutError,
    ) as error:
        raise UnavailableError("cannot get files or secrets: client disconnected") from error


class Sessions:
    """The connected clients, by the ids that their builds name."""

    def __init__(self) -> None:
        self._open: dict[str, Session] = {}
        self._changed = asyncio.Condition()

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """``POST /session``: keeps the connection for the build that names its id."""
        upgraded = Upgraded(request)
        async with self._opened(upgraded, lambda name: request.headers.getall(name, [])):
            return await upgraded.until_gone()

    async def serve_stream(self, stream: Stream[pb.Bytes, pb.Bytes]) -> None:
        """``Control/Session``: the same inside a gRPC stream."""
        tunnel, metadata = Tunnel(stream), stream.metadata

        def header(name: str) -> Iterable[str]:
            return map(str, metadata.getall(name.lower(), []) if metadata else ())

        async with self._opened(tunnel, header):
            await tunnel.until_gone()

    @asynccontextmanager
    async def _opened(
        self, connection: Upgraded | Tunnel, header: Callable[[str], Iterable[str]]
    ) -> AsyncIterator[None]:
        session_id = "".join(header(_ID_HEADER))
        if not session_id or session_id in self._open:
            raise InvalidInputError(f"{_ID_HEADER} is missing or already used by another session")
        if len(self._open) >= SESSIONS_MAX:
            raise UnavailableError(f"too many concurrent builds (maximum {SESSIONS_MAX})")
        channel = ClientChannel(connection)
        await channel.__connect__()
        session = Session(channel, frozenset(header(_METHOD_HEADER)))
        self._open[session_id] = session
        try:
            async with self._changed:
                self._changed.notify_all()
            yield
        finally:
            del self._open[session_id]
            session.close()

    async def get(self, session_id: str) -> Session:
        """The session of a build, which may come a little after it.

        Raises:
            UnavailableError: it does not come.
        """
        try:
            async with asyncio.timeout(ARRIVAL_SECONDS), self._changed:
                await self._changed.wait_for(lambda: session_id in self._open)
                return self._open[session_id]
        except TimeoutError:
            raise UnavailableError("the client did not open a session for the build") from None
