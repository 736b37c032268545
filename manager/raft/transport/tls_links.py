"""Links between members over TLS, dialled by either side and redialled when they break.

Two members may each have dialled the other. Both connections are read; messages are sent over the newest one. A new
connection replaces the older one of the same dialler. If both directions exist, the member with the smaller id closes
the one that it dialled after a delay, so that both keep the same connection and no message waits for the choice.
"""

import asyncio
import itertools
import logging
import random  # noqa: TID251 - only named as a type
import re
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Never

from aiohttp import web

from common.aio.backoff import delays
from common.cluster_listener import Access, Caller, ClusterEndpoint
from common.encoding.codec import CodecError
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    SwarmdError,
    UnavailableError,
)
from common.model.node import Role
from common.pki.identity import PeerIdentity
from common.protocol.stream import FramedStream, StreamBounds
from common.protocol.upgrade import StreamTarget, UpgradeRefusedError, accept, dial, serve
from common.system.clock import Clock
from common.text.connection_errors import reason_of
from manager.raft.membership import MEMBER_ID_DIGITS, Peer, RaftStatus
from manager.raft.transport.links import LINK_BUFFER_BYTES_MAX
from manager.raft.transport.messages import FRAME_BYTES_MAX, Message, Removed, pack, unpack

PATH: Final = "/raft"
PROTOCOL: Final = "swarmd-raft/1"
FROM, TO = "X-Raft-From", "X-Raft-To"
SILENCE_SECONDS: Final = 3.0
"""After which a connection to a host that acknowledges nothing is closed; Raft itself reacts sooner."""
STALL_SECONDS: Final = 30.0
"""The same for a silent member on a host that answers. A link that breaks starts an election."""
DIAL_SECONDS: Final = 2.0
"""The timeout of one attempt to reach the host; after a network partition the next attempt reconnects."""
DIAL_AGAIN_SECONDS: Final = 0.05
DIAL_AGAIN_SECONDS_MAX: Final = 1.0
REFUSED_AGAIN_SECONDS: Final = 5.0
"""The pause after a refusal that will last: wrong member, no certificate, removed."""
SURPLUS_SECONDS: Final = 1.0
"""How long two connections with one member are kept before one is closed."""
LOOK_AGAIN_SECONDS: Final = 1.0
"""How often the access of connected members is checked again."""
UNLISTED_MAX: Final = 8
"""Connected members that are not in the configuration here, which may be outdated."""
WARN_AGAIN_SECONDS: Final = 30.0
"""The interval of repeated warnings about one member."""
HINT_SECONDS: Final = 600.0
"""How long addresses from ``try_addresses`` are dialled."""
BOUNDS: Final = StreamBounds(
    frame_bytes_max=FRAME_BYTES_MAX,
    buffer_bytes_max=LINK_BUFFER_BYTES_MAX,
    silence_seconds=SILENCE_SECONDS,
    stall_seconds=STALL_SECONDS,
)
_GONE: Final = 410
_MEMBER_ID: Final = re.compile(f"[0-9a-f]{{{MEMBER_ID_DIGITS}}}")

log = logging.getLogger("swarmd.raft.links")


@dataclass(slots=True)
class _Link:
    """The connections with one member."""

    streams: dict[bool, FramedStream] = field(default_factory=dict)
    """Connections by whether this member dialled."""
    current: FramedStream | None = None
    """The newest connection, which is used to send."""
    lost: asyncio.Event = field(default_factory=asyncio.Event)
    """Set while there is no connection."""


class TlsLinks:
    """Implements ``manager.raft.transport.links.Links``; the cluster listener serves ``endpoint``."""

    def __init__(
        self,
        me: Peer,
        cluster_id: str,
        context: Callable[[], ssl.SSLContext],
        status: Callable[[], RaftStatus],
        *,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """``context`` is called for each connection; ``status`` gives the members and the removed ones."""
        self._me, self._cluster_id, self._context = me, cluster_id, context
        self._status, self._clock, self._rng = status, clock, rng
        self._receive: Callable[[str, Message], None] | None = None
        self._changed: Callable[[str], None] | None = None
        self._addresses: dict[str, str] = {}
        self._hints: Sequence[str] = ()
        self._hinted_at = 0.0
        self._links: dict[str, _Link] = {}
        self._warned: dict[str, float] = {}
        self._peers_changed = asyncio.Event()
        self._dialling: asyncio.Task[None] | None = None

    # --------------------------------------------------------------------------------- as Links has it

    def start(
        self, receive: Callable[[str, Message], None], changed: Callable[[str], None]
    ) -> None:
        """Starts to dial, and calls ``receive`` for each message."""
        self._receive, self._changed = receive, changed
        self._dialling = asyncio.get_running_loop().create_task(self._dial_all())
        self._dialling.add_done_callback(_told_if_broken)

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """The members to dial: member id to ``host:port``."""
        if self._addresses != addresses:
            self._addresses = dict(addresses)
            self._peers_changed.set()

    def send(self, member_id: str, message: Message) -> bool:
        """Sends a message; False: it was dropped, as there is no link or its buffer is full.

        Raises:
            ValueError: the message is larger than any may be: our own mistake.
        """
        link = self._links.get(member_id)
        if (
            link is None
            or link.current is None
            or link.current.waiting_bytes >= LINK_BUFFER_BYTES_MAX
        ):
            return False
        frame = pack(message)
        if len(frame) > FRAME_BYTES_MAX:
            raise ValueError(f"cannot send a {type(message).__name__} of {len(frame)} bytes")
        return link.current.send(frame)

    def is_connected(self, member_id: str) -> bool:
        """Whether the link to a member is up."""
        link = self._links.get(member_id)
        return link is not None and link.current is not None

    def try_addresses(self, addresses: Sequence[str]) -> None:
        """Also dials these for members without a link: the configuration is of no use if all members have moved."""
        self._hints, self._hinted_at = addresses, self._clock.monotonic()

    def hints(self) -> Sequence[str]:
        """The addresses from ``try_addresses``, until they expire."""
        return self._hints if self._clock.monotonic() - self._hinted_at < HINT_SECONDS else ()

    def dial_anew(self) -> None:
        """Closes the connections that this member dialled, so that new ones use the present certificates."""
        for link in list(self._links.values()):
            if True in link.streams:
                link.streams[True].close()

    async def stop(self) -> None:
        """Closes all links."""
        self._receive = self._changed = None
        if self._dialling is not None:
            self._dialling.cancel()
            await asyncio.wait((self._dialling,))
            self._dialling = None
        streams = [stream for link in self._links.values() for stream in link.streams.values()]
        for stream in streams:
            stream.close()
        for stream in streams:
            await stream.until_ended()

    # ------------------------------------------------------------------------------------- answering

    def endpoint(self) -> ClusterEndpoint:
        """The endpoint on which other members connect."""
        return ClusterEndpoint(
            method="POST", path=PATH, access=Access.MANAGER, handler=self._answer
        )

    async def _answer(self, request: web.Request, caller: Caller) -> web.StreamResponse:
        sender = _member_id(request, FROM)
        self._check_dialler(sender, _member_id(request, TO), caller.identity)
        stream = accept(request, PROTOCOL, BOUNDS)
        self._adopt(sender, stream, is_dialled=False)
        self._schedule_recheck(sender, caller, stream)
        return await serve(stream)

    def _schedule_recheck(self, sender: str, caller: Caller, stream: FramedStream) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(LOOK_AGAIN_SECONDS, self._recheck_access, sender, caller, stream)

    def _recheck_access(self, sender: str, caller: Caller, stream: FramedStream) -> None:
        """A connected member may have been removed since, or its certificate may have expired."""
        link = self._links.get(sender)
        if link is None or link.streams.get(False) is not stream:
            return
        try:
            self._check_dialler(sender, self._me.member_id, caller.identity)
            if self._clock.now() > caller.expires_at:
                raise ForbiddenError("its certificate has expired")
        except (SwarmdError, web.HTTPException) as error:
            stream.abort(f"access revoked: {error}")
        else:
            self._schedule_recheck(sender, caller, stream)

    def _check_dialler(self, sender: str, addressee: str, peer: PeerIdentity) -> None:
        if self._receive is None:
            raise UnavailableError("this manager is not running")
        if addressee != self._me.member_id or sender == self._me.member_id:
            raise ConflictError(f"this is not member {addressee}")
        status = self._status()
        if sender in status.removed:
            raise web.HTTPGone(text=f"member {sender} was removed from this cluster")
        nodes = {member.member_id: member.node_id for member in status.members}
        if sender not in nodes:
            # a removed member's certificate stays valid for a while, and its id could be invented
            if peer.node_id in status.removed_nodes:
                raise ForbiddenError(f"node {peer.node_id} is no longer a manager of this cluster")
            unlisted = {other for other in self._links if other not in nodes} - {sender}
            if len(unlisted) >= UNLISTED_MAX:
                raise UnavailableError("too many unlisted members are connected")
        elif nodes[sender] != peer.node_id:
            raise ForbiddenError(f"member {sender} is not on node {peer.node_id}")

    # --------------------------------------------------------------------------------------- dialling

    async def _dial_all(self) -> None:
        """Runs one dialling task per member."""
        tasks: dict[tuple[str, str], asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                wanted = set(self._addresses.items())
                for gone in tasks.keys() - wanted:
                    tasks.pop(gone).cancel()
                for member_id, address in wanted - tasks.keys():
                    work = self._keep_dialling(member_id, address)
                    tasks[member_id, address] = group.create_task(work)
                self._peers_changed.clear()
                await self._peers_changed.wait()

    async def _keep_dialling(self, member_id: str, address: str) -> Never:
        waits = delays(DIAL_AGAIN_SECONDS, DIAL_AGAIN_SECONDS_MAX, self._rng)
        attempts = itertools.count()
        while True:
            if self.is_connected(member_id):
                await self._links[member_id].lost.wait()
                waits = delays(DIAL_AGAIN_SECONDS, DIAL_AGAIN_SECONDS_MAX, self._rng)
                continue
            wait = next(waits)
            choices = (address, *self.hints())
            chosen = choices[next(attempts) % len(choices)]
            try:
                stream = await self._dial(member_id, chosen)
            except UpgradeRefusedError as error:
                self._warn(member_id, "a manager refused the connection", error.message)
                if error.status == _GONE and self._receive is not None:
                    self._receive(member_id, Removed(member_id=self._me.member_id))
                if error.status < 500 and chosen == address:  # noqa: PLR2004 - a server's fault may pass
                    wait = REFUSED_AGAIN_SECONDS
            except (SwarmdError, OSError, ValueError) as error:
                self._warn(member_id, "cannot reach a manager", reason_of(error))
            else:
                self._adopt(member_id, stream, is_dialled=True)
                continue
            await self._clock.sleep(wait)

    async def _dial(self, member_id: str, address: str) -> FramedStream:
        door = StreamTarget(
            address=address,
            path=PATH,
            protocol=PROTOCOL,
            headers={FROM: self._me.member_id, TO: member_id},
            seconds_max=DIAL_SECONDS,
            stall_seconds=STALL_SECONDS,
        )
        return await dial(door, self._context(), BOUNDS, partial(self._check_dialled, member_id))

    def _check_dialled(self, member_id: str, peer: PeerIdentity | None) -> None:
        if peer is None or peer.role is not Role.MANAGER or peer.cluster_id != self._cluster_id:
            raise ForbiddenError("the peer is not a manager of this cluster")
        nodes = {member.member_id: member.node_id for member in self._status().members}
        if nodes.get(member_id, peer.node_id) != peer.node_id:
            raise ForbiddenError(f"node {peer.node_id} responded instead of the member's node")

    # ------------------------------------------------------------------------------------ connections

    def _adopt(self, member_id: str, stream: FramedStream, *, is_dialled: bool) -> None:
        link = self._links.setdefault(member_id, _Link())
        before = link.streams.get(is_dialled)
        link.streams[is_dialled] = link.current = stream
        link.lost.clear()
        stream.attach(
            partial(self._take, member_id, stream),
            ended=partial(self._end, member_id, stream, is_dialled),
        )
        if before is not None:
            before.abort("replaced by a newer connection")
        if len(link.streams) > 1 and self._me.member_id < member_id:
            loop = asyncio.get_running_loop()
            loop.call_later(SURPLUS_SECONDS, self._give_up_surplus, member_id)
        self._notify(member_id)

    def _give_up_surplus(self, member_id: str) -> None:
        link = self._links.get(member_id)
        if link is not None and len(link.streams) > 1:
            link.current = link.streams[False]
            link.streams[True].close()

    def _end(self, member_id: str, stream: FramedStream, is_dialled: bool, why: str) -> None:  # noqa: FBT001 - bound by us
        link = self._links.get(member_id)
        if link is None or link.streams.get(is_dialled) is not stream:
            return  # replaced by a newer one
        del link.streams[is_dialled]
        if link.current is not stream:
            return
        link.current = next(iter(link.streams.values()), None)
        if link.current is None:
            log.info("a connection to a manager ended", extra={"member": member_id, "reason": why})
            link.lost.set()
            del self._links[member_id]
        self._notify(member_id)

    def _notify(self, member_id: str) -> None:
        asyncio.get_running_loop().call_soon(self._notify_now, member_id)

    def _notify_now(self, member_id: str) -> None:
        if self._changed is not None:
            self._changed(member_id)

    def _take(self, member_id: str, stream: FramedStream, frame: bytes) -> None:
        if self._receive is None:
            return
        try:
            message = unpack(frame)
        except CodecError as error:
            self._warn(member_id, "a manager sent an invalid message", str(error))
            stream.abort("received an invalid message")
            return
        self._receive(member_id, message)

    def _warn(self, member_id: str, what: str, reason: str) -> None:
        """Logs a problem with a member, at most once per interval."""
        now = self._clock.monotonic()
        self._warned = {
            key: at for key, at in self._warned.items() if now - at < WARN_AGAIN_SECONDS
        }
        key = f"{member_id} {what}"
        if key not in self._warned:
            self._warned[key] = now
            log.warning(what, extra={"member": member_id, "reason": reason})


def _told_if_broken(dialling: asyncio.Task[None]) -> None:
    if not dialling.cancelled() and (error := dialling.exception()) is not None:
        log.critical("failed to connect to other managers", exc_info=error)


def _member_id(request: web.Request, header: str) -> str:
    member_id = request.headers.get(header, "")
    if not _MEMBER_ID.fullmatch(member_id):
        raise InvalidInputError(f"{header} is not a valid member id")
    return member_id
