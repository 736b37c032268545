"""Plays both sides of an ``Exchange``, and records what each of them gets."""

import asyncio
import contextlib
from dataclasses import dataclass, field

from integration.support.random_exchanges import Course, Exchange
from integration.support.raw_http import ENDED, Http1, Http2, Message

STALL_SECONDS = 20
_CONTINUE = Message(status=100, reason=b"Continue")


@dataclass(kw_only=True)
class Outcome:
    requests: list[Message] = field(default_factory=list)
    """What the task got."""
    interim: list[Message] = field(default_factory=list)
    response: Message | None = None
    is_stalled: bool = False
    """A side waited in vain for data, or for the other to close."""


class Play:
    """One run of an exchange."""

    def __init__(self, exchange: Exchange) -> None:
        self.exchange, self.course, self.outcome = exchange, exchange.course, Outcome()
        self._changed, self._serving = asyncio.Event(), 0

    async def _until(self, is_met) -> None:
        while not is_met():
            self._changed.clear()
            await self._changed.wait()

    async def _read(self, peer, message: Message) -> None:
        self._changed.set()
        async for piece in peer.pieces(message, is_tunnel=self.course is Course.UPGRADED):
            message.body += piece
            self._changed.set()
        message.is_complete = True
        self._changed.set()

    async def _write(self, peer, pieces: list[bytes], arrived, sent: int = 0) -> None:
        for piece in pieces:
            await peer.send_piece(piece)
            sent += len(piece)
            if self.course not in (Course.WHOLE, Course.EARLY):
                await self._until(lambda sent=sent: arrived() and len(arrived().body) >= sent)

    def _request(self) -> Message | None:
        return self.outcome.requests[-1] if self.outcome.requests else None

    def _response(self) -> Message | None:
        return self.outcome.response

    async def serve(self, peer: Http1, request: Message) -> bool:
        """The task's side. Returns whether the connection can take another request."""
        self.outcome.requests.append(request)
        self._serving += 1
        try:
            return await self._serve(peer, request)
        finally:
            self._serving -= 1
            self._changed.set()

    async def _serve(self, peer: Http1, request: Message) -> bool:
        exchange, course, response = self.exchange, self.course, self.exchange.response
        if course is Course.EARLY:
            await peer.send_head(response)
            await peer.send_piece(exchange.download[0])
            await peer.send_end(response.trailers)
            # A close with unread data would reset the connection, and could lose the response without a router too.
            peer.writer.write_eof()
            await peer.reader.read()
            return False
        if request.get(b"expect"):
            await peer.send_head(_CONTINUE)
        if course not in (Course.DUPLEX, Course.UPGRADED):
            await self._read(peer, request)
        if course is Course.WAIT_LEFT:
            await peer.reader.read()
            return False
        for interim in exchange.interim:
            await peer.send_head(interim)
        # HAProxy before 3.2 can cut off a response that arrives together with an interim one: see limits.md.
        count = len(exchange.interim) + bool(exchange.request.get(b"expect"))
        await self._until(lambda: len(self.outcome.interim) >= count)
        await peer.send_head(response, is_last=not response.has_body(request.method))
        await self._write(peer, exchange.download[:1], self._response)
        if course is Course.DUPLEX:
            await self._read(peer, request)
        if course is Course.DOWNLOAD_LEFT:
            await peer.reader.read()
        if course in (Course.DOWNLOAD_LEFT, Course.TRUNCATED):
            return False
        sent = sum(map(len, exchange.download[:1]))
        await self._write(peer, exchange.download[1:], self._response, sent)
        await peer.send_end(response.trailers)
        if course is Course.UPGRADED:
            with contextlib.suppress(ConnectionResetError):  # an HTTP/2 client leaves with a reset
                await self._read(peer, request)
            request.is_complete = True
            return False
        is_delimited = response.is_chunked or response.get(b"content-length") is not None
        if exchange.interim and not is_delimited:
            # HAProxy 3.0 resets the HTTP/2 stream if the close then arrives together with the headers: see limits.md.
            await self._until(self._response)
        is_closed = b"close" in (request.get(b"connection"), response.get(b"connection"))
        return (is_delimited or not response.has_body(request.method)) and not is_closed

    async def ask(self, client: Http1 | Http2) -> Outcome:
        """The client's side. Returns when the task has finished too."""
        request, outcome = self.exchange.request, self.outcome
        has_body = request.is_chunked or bool(self.exchange.upload)
        try:
            async with asyncio.timeout(STALL_SECONDS):
                with contextlib.suppress(*ENDED):
                    await client.send_head(request, is_last=not has_body)
                uploading = asyncio.ensure_future(self._upload(client))
                downloading = asyncio.ensure_future(self._download(client))
                try:
                    await self._finish(client, uploading, downloading)
                finally:
                    for one in (uploading, downloading):
                        one.cancel()
                        with contextlib.suppress(asyncio.CancelledError):
                            await one
                await self._until(lambda: not self._serving)
        except TimeoutError:
            outcome.is_stalled = True
        return outcome

    async def _finish(self, client, uploading, downloading) -> None:
        course, exchange = self.course, self.exchange
        if course in (Course.UPLOAD_LEFT, Course.WAIT_LEFT, Course.DOWNLOAD_LEFT, Course.UPGRADED):
            await uploading
            if course is Course.WAIT_LEFT:
                await self._until(lambda: self._request() and self._request().is_complete)
            elif course is not Course.UPLOAD_LEFT:
                pieces = exchange.download if course is Course.UPGRADED else exchange.download[:1]
                size = sum(map(len, pieces))
                await self._until(lambda: self._response() and len(self._response().body) >= size)
            downloading.cancel()
            client.leave()
        else:
            await downloading
            if course is Course.EARLY:
                client.leave()

    async def _upload(self, client) -> None:
        exchange, outcome = self.exchange, self.outcome
        if exchange.request.get(b"expect"):
            await self._until(lambda: outcome.interim)
        pieces = exchange.upload
        with contextlib.suppress(*ENDED):
            if self.course is Course.UPGRADED:
                await self._until(self._response)
                await self._write(client, pieces, self._request)
            elif self.course is Course.UPLOAD_LEFT:
                await self._write(client, pieces[:1], self._request)
            elif self.course in (Course.EARLY, Course.DUPLEX):
                await client.send_piece(pieces[0])
                await self._until(lambda: self.course is Course.DUPLEX and self._response())
                await client.send_piece(b"".join(pieces[1:]))
                await client.send_end(exchange.request.trailers)
            else:
                await self._write(client, pieces, self._request)
                await client.send_end(exchange.request.trailers)

    async def _download(self, client) -> None:
        outcome = self.outcome
        with contextlib.suppress(*ENDED):
            while (head := await client.head()).status in (100, 103):
                outcome.interim.append(head)
                self._changed.set()
            outcome.response = head
            if head.status == 101 or head.has_body(self.exchange.request.method):
                await self._read(client, head)
            else:
                head.is_complete = True
