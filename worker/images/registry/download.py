"""Downloads blobs: resumes after a broken connection, and at other mirrors."""

import zlib
from collections.abc import AsyncGenerator, Iterator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

import aiohttp

from common.errors import SwarmdError
from common.images.oci import Descriptor
from common.images.reference import Reference
from common.system.clock import Clock
from worker.images.registry.authorization import Access
from worker.images.registry.errors import InvalidAnswerError, RegistryUnavailableError
from worker.images.registry.hosts import PULL, Host
from worker.images.registry.requests import Requests, blob_url, note_next
from worker.images.registry.responses import pull_error, range_start
from worker.images.registry.transport import Request

PROGRESS_BYTES: Final = 1024 * 1024
"""After which earlier failures of a download are forgotten."""
URLS_MAX: Final = 8
"""Addresses of its own that a blob is looked for at, after the registry."""
PACE_SECONDS: Final = 30.0
"""Of waiting, in which at least this many bytes must come:"""
PACE_BYTES_MIN: Final = 32 * 1024


PIECE_BYTES_MAX: Final = 1024 * 1024
"""That one piece unpacks to at a time, whatever the answer holds."""
_WINDOWS: Final = {"gzip": 31, "x-gzip": 31, "deflate": 15}
"""zlib's parameter for each encoding."""


class Decoder:
    """Decodes one ``Content-Encoding``, in bounded pieces."""

    def __init__(self, encoding: str) -> None:
        """Creates the decoder.

        Raises:
            InvalidAnswerError: it is another one than gzip or deflate.
        """
        if encoding not in _WINDOWS:
            raise InvalidAnswerError(f"unsupported Content-Encoding {encoding[:40]!r}")
        self._zlib = zlib.decompressobj(_WINDOWS[encoding])

    def decode(self, data: bytes) -> Iterator[bytes]:
        """Yields the decoded content, in bounded pieces.

        Raises:
            InvalidAnswerError: it is not encoded as said.
        """
        try:
            while data and not self._zlib.eof:
                if piece := self._zlib.decompress(data, PIECE_BYTES_MAX):
                    yield piece
                data = self._zlib.unconsumed_tail
        except zlib.error:
            raise InvalidAnswerError(
                "the registry sent content that does not match its Content-Encoding"
            ) from None


@dataclass(slots=True)
class _Part:
    """A response with the rest of a blob; ``skip`` leading bytes may be known already."""

    response: aiohttp.ClientResponse
    skip: int = 0
    decoder: Decoder | None = None


class Download:
    """The download of one blob; iterate it once."""

    def __init__(
        self, requests: Requests, name: Reference, blob: Descriptor, access: Access, offset: int
    ) -> None:
        self._requests, self._name, self._blob, self._access = requests, name, blob, access
        self._position = offset
        self._has_ranges = True

    async def parts(self, *, mirrors: bool) -> AsyncGenerator[bytes, None]:
        """The bytes from the offset on, from one host after the other; only the last is tried again.

        Raises:
            RegistryError: they cannot be had, or the registry has more or fewer.
        """
        hosts = await self._requests.hosts(self._name, PULL, mirrors=mirrors)
        sources: list[Host | str] = [*hosts, *self._blob.urls[:URLS_MAX]]
        retry_policy = self._requests.retry_policy()
        failed_at = self._position
        while self._position < self._blob.size:
            try:
                part = await self._open(sources[0])
                async with part.response:
                    reader = _Reader(part.response, self._requests.clock)
                    while data := await reader.read():
                        for piece in self._wanted(part, data):
                            self._position += len(piece)
                            yield piece
                if self._position < self._blob.size:
                    raise RegistryUnavailableError(f"{self._what} ended early")
            except SwarmdError as error:
                if len(sources) > 1:
                    sources.pop(0)
                    note_next(self._name, error)
                    continue
                if not isinstance(error, RegistryUnavailableError):
                    raise
                if self._position - failed_at >= PROGRESS_BYTES:
                    retry_policy.renew()
                failed_at = self._position
                await retry_policy.wait(error)

    @property
    def _what(self) -> str:
        return f"blob {self._blob.digest} of {self._name.familiar_name}"

    def _wanted(self, part: _Part, data: bytes) -> Iterator[bytes]:
        """Removes leading bytes that are already known."""
        for piece in part.decoder.decode(data) if part.decoder else (data,):
            if part.skip >= len(piece):
                part.skip -= len(piece)
                continue
            wanted = piece[part.skip :] if part.skip else piece
            part.skip = 0
            if self._position + len(wanted) > self._blob.size:
                raise InvalidAnswerError(f"{self._what} is larger than {self._blob.size} bytes")
            yield wanted

    async def _open(self, place: Host | str) -> _Part:
        """Sends the request to the registry again: the URL of a redirect may have expired."""
        while True:
            response = await self._ask(place)
            try:
                part = await self._part(place, response)
            except BaseException:
                response.release()
                raise
            if part is not None:
                return part
            response.release()
            self._has_ranges = False  # so that the next answer is the whole blob

    async def _ask(self, place: Host | str) -> aiohttp.ClientResponse:
        is_partial = self._position > 0 and self._has_ranges
        headers = {"Range": f"bytes={self._position}-"} if is_partial else {}
        transport = self._requests.transport
        if isinstance(place, str):
            own = await transport.settle((await transport.hosts(self._name.domain))[-1])
            url = transport.target(own, own.url, place)
            elsewhere = Host(url=url, leads_to_node=own.leads_to_node)
            return await transport.send(elsewhere, Request(url=url, headers=headers), is_led=True)

        async def ask(host: Host) -> aiohttp.ClientResponse:
            url = blob_url(host, self._name, self._blob.digest)
            return await self._requests.ask(host, self._access, Request(url=url, headers=headers))

        return await self._requests.at(place, self._name, ask)

    async def _part(self, place: Host | str, response: aiohttp.ClientResponse) -> _Part | None:
        """What an answer is good for; None: ask for the whole blob."""
        size, at = self._blob.size, self._position
        is_partial = response.status == HTTPStatus.PARTIAL_CONTENT
        encoding = response.headers.get("Content-Encoding", "").strip().lower()
        if (
            at
            and self._has_ranges
            and (
                response.status == HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE
                or (
                    is_partial
                    and (encoding or range_start(response.headers.get("Content-Range", "")) != at)
                )
            )
        ):
            return None
        if response.status != HTTPStatus.OK and not (is_partial and at and self._has_ranges):
            raise await self._refused(place, response)
        length = response.content_length
        if (
            encoding in ("", "identity") or length == size
        ):  # a storage may call a packed layer encoded
            expected = size - at if is_partial else size
            if length is not None and length != expected:
                raise InvalidAnswerError(f"{self._what} has {length} bytes, expected {expected}")
            return _Part(response, skip=0 if is_partial else at)
        return _Part(response, skip=at, decoder=Decoder(encoding))

    async def _refused(self, place: Host | str, response: aiohttp.ClientResponse) -> SwarmdError:
        refusal = await self._requests.refusal(response, self._access)
        if isinstance(place, Host) and response.url.raw_host != place.url.raw_host:
            # an address that expired looks like this
            return RegistryUnavailableError(
                f"{self._what}: {response.url.raw_host} returned {refusal.words}",
                after_seconds=refusal.after_seconds,
            )
        return pull_error(refusal, self._name)


class _Reader:
    """Reads a response, and aborts one that is too slow; time between reads does not count."""

    def __init__(self, response: aiohttp.ClientResponse, clock: Clock) -> None:
        self._response, self._clock = response, clock
        self._waited, self._received = 0.0, 0

    async def read(self) -> bytes:
        """The next bytes; b"" at the end."""
        began = self._clock.monotonic()
        where = self._response.url.raw_host
        try:
            data = await self._response.content.readany()
        except TimeoutError:
            raise RegistryUnavailableError(
                f"{where} stopped sending data", was_silent=True
            ) from None
        except (aiohttp.ClientError, OSError):
            raise RegistryUnavailableError(f"{where} closed the connection unexpectedly") from None
        self._waited += self._clock.monotonic() - began
        self._received += len(data)
        if self._waited >= PACE_SECONDS:
            if self._received < PACE_BYTES_MIN:
                raise RegistryUnavailableError(f"{where} is sending too slowly", was_silent=True)
            self._waited, self._received = 0.0, 0
        return data
