"""Gives this node's blobs to other nodes, which the managers allow to have them."""

import asyncio
import re
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing
from http import HTTPStatus
from typing import Final

from aiohttp import web

from common.errors import (
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    UnavailableError,
)
from common.images.reference import is_digest
from common.protocol.byte_stream import ByteStream
from common.protocol.stream import prefer_bbr
from common.system.clock import Clock
from worker.images.readable import ReadableBlob, ReadableBlobs
from worker.images.sharing.client import AVAILABLE, DIGEST
from worker.images.sharing.interfaces import PIECE_BYTES, ImageManagers
from worker.images.sharing.rate import ShareRate

WRITE_BYTES: Final = 256 * 1024
"""Read and sent at a time: what each request has in memory, once as it is and once encrypted."""
WAIT_SECONDS_MAX: Final = 0.5
"""How long a request waits for bytes that are still to come. No connection is held for longer: nodes that wait for each
other's downloads of several images would else have none left for the one that the others need."""
WRITE_SECONDS_MAX: Final = 60.0
"""For the other node to take ``WRITE_BYTES``."""
RELAYED_WAIT_SECONDS_MAX: Final = 25.0
"""As ``WAIT_SECONDS_MAX``, for a blob that is sent through a manager: a stream that is silent for longer is closed."""
REQUESTS_MAX: Final = 128
"""Requests that are answered at a time: 64 MiB are in memory for them."""
DECISION_SECONDS: Final = 5.0
"""How long a manager's permission holds: a node that was removed gets nothing after it."""
DECISIONS_MAX: Final = 4096
BULK_PRIORITY: Final = 2
"""TC_PRIO_BULK: where packets wait for the network card, those of containers go first."""
_RANGE: Final = re.compile(r"bytes=([0-9]{1,15})-([0-9]{1,15})")


class BlobServer:
    """Answers requests for blobs."""

    def __init__(
        self, blobs: ReadableBlobs, managers: ImageManagers, rate: ShareRate, clock: Clock
    ) -> None:
        self._blobs, self._managers, self._rate, self._clock = blobs, managers, rate, clock
        self._allowed: dict[tuple[str, str], float] = {}
        """Until when a node may have a blob, without asking again."""
        self._count = 0

    async def answer(self, request: web.Request, node_id: str) -> web.StreamResponse:
        """``GET`` and ``HEAD /blobs?digest=sha256:…`` of another node, which gets at most ``PIECE_BYTES`` at a time.

        Raises:
            ForbiddenError: the managers do not allow it.
            NotFoundError: the blob is not here.
            UnavailableError: too many requests, or its download was broken off before it began.
        """
        digest = request.query.get(DIGEST, "")
        if not is_digest(digest):
            raise InvalidInputError("missing blob digest")
        if self._count >= REQUESTS_MAX:
            raise UnavailableError("this node is serving too many image requests")
        self._count += 1
        try:
            await self._check(node_id, digest)
            found = await self._blobs.open(digest)
            if found is None:
                raise NotFoundError(f"{digest} is not on this node")
            with found:
                if request.method == "HEAD":
                    return web.Response(status=HTTPStatus.NO_CONTENT)
                return await self._send(request, found)
        finally:
            self._count -= 1

    async def _check(self, node_id: str, digest: str) -> None:
        now = self._clock.monotonic()
        if self._allowed.get((node_id, digest), 0.0) > now:
            return
        if not await self._managers.may_serve(node_id, digest):
            raise ForbiddenError(f"node {node_id} does not need an image that contains {digest}")
        if len(self._allowed) >= DECISIONS_MAX:
            self._allowed = {key: end for key, end in self._allowed.items() if end > now}
        if len(self._allowed) < DECISIONS_MAX:
            self._allowed[node_id, digest] = now + DECISION_SECONDS

    async def _send(self, request: web.Request, blob: ReadableBlob) -> web.StreamResponse:
        """As much of the range as is here; 204: nothing yet."""
        start, stop = _range_of(request, blob.size)
        available = await blob.available(start, WAIT_SECONDS_MAX)
        stop = min(stop, start + PIECE_BYTES, available)
        if start >= stop:
            headers = {AVAILABLE: str(available)}
            return web.Response(status=HTTPStatus.NO_CONTENT, headers=headers)
        response = web.StreamResponse(
            status=HTTPStatus.PARTIAL_CONTENT,
            headers={"Content-Range": f"bytes {start}-{stop - 1}/{blob.size}"},
        )
        response.content_length = stop - start
        _go_last(request)
        prefer_bbr(request.get_extra_info("socket"))
        try:
            await response.prepare(request)
            await self._copy(blob, start, stop, response.write)
            await response.write_eof()
        except (SwarmdError, ConnectionError) as error:
            if request.transport is not None:
                request.transport.abort()  # the other node sees that this is not the end
            raise UnavailableError(f"cannot finish sending a blob: {error}") from error
        return response

    async def _copy(
        self, blob: ReadableBlob, start: int, stop: int, write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        while start < stop:
            count = min(WRITE_BYTES, stop - start)
            await self._rate.take(count)
            piece = await blob.read_at(start, count)
            if not piece:
                raise UnavailableError("the blob was truncated")
            try:
                async with asyncio.timeout(WRITE_SECONDS_MAX):
                    await write(piece)
            except TimeoutError:
                raise UnavailableError("the other node stopped reading") from None
            start += len(piece)

    async def send(self, stream: ByteStream, digest: str, offset: int) -> None:
        """Sends a blob from ``offset`` on through a manager, which has allowed it."""
        with closing(stream):
            found = await self._blobs.open(digest)
            if found is not None:
                with found:
                    while offset < found.size:
                        stop = await found.available(offset, RELAYED_WAIT_SECONDS_MAX)
                        if stop <= offset:
                            raise UnavailableError("the download of this blob has stalled")
                        await self._copy(found, offset, stop, stream.write)
                        offset = stop
                await stream.end()


def _go_last(request: web.Request) -> None:
    """Gives the connection's packets a low priority on this host."""
    found = request.get_extra_info("socket")
    if found is not None:
        found.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, BULK_PRIORITY)


def _range_of(request: web.Request, size: int) -> tuple[int, int]:
    found = _RANGE.fullmatch(request.headers.get("Range", ""))
    start, last = (int(found[1]), int(found[2])) if found else (0, -1)
    if not start <= last < size:
        raise InvalidInputError(f"a range within the blob's {size} bytes is required")
    return start, last + 1
