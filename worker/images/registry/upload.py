"""Uploads blobs: skips existing ones, mounts them from other repositories, resumes after a broken connection."""

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

import aiohttp
from yarl import URL

from common.images.oci import Descriptor
from common.images.reference import Reference
from worker.images.registry.authorization import Access, TokenRefusedError
from worker.images.registry.blob_push import Content
from worker.images.registry.challenge import pull_scope
from worker.images.registry.errors import InvalidAnswerError, RegistryUnavailableError
from worker.images.registry.hosts import Host
from worker.images.registry.requests import Requests, api_url, blob_url
from worker.images.registry.responses import push_error, received_bytes
from worker.images.registry.transport import Request

PIECE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Of a request, once a whole blob was too much for a registry or a proxy before it."""
PIECE_BYTES_MIN: Final = 1024 * 1024
STORE_SECONDS_MAX: Final = 600.0
"""That a registry may take to check and store a blob."""
PROGRESS_BYTES: Final = 1024 * 1024
"""After which earlier failures of an upload are forgotten."""

_MIN_LENGTH: Final = "OCI-Chunk-Min-Length"
_TAKEN: Final = frozenset({200, 201, 202, 204})


class Upload:
    """The upload of one blob."""

    def __init__(
        self, requests: Requests, host: Host, name: Reference, blob: Descriptor, access: Access
    ) -> None:
        self._requests, self._host, self._name, self._blob = requests, host, name, blob
        self._access = access
        self._url: URL | None = None
        """Where the upload goes on; the registry may say another place after each request."""
        self._offset = 0
        self._piece_bytes = 0
        """0: the whole blob in one request."""
        self._piece_bytes_min = PIECE_BYTES_MIN

    async def exists(self) -> bool:
        """Whether the repository has the blob; a registry that does not say so is sent it."""
        request = Request(method="HEAD", url=blob_url(self._host, self._name, self._blob.digest))
        async with await self._ask(request) as response:
            return response.status == HTTPStatus.OK

    async def mount(self, sources: Sequence[str]) -> bool:
        """Whether the registry takes the blob from another repository of its own."""
        for source in sources:
            scopes = (*self._access.scopes, pull_scope(source))
            access = Access(credentials=self._access.credentials, scopes=scopes)
            url = self._uploads.with_query({"mount": self._blob.digest, "from": source})
            request = Request(method="POST", url=url, body=bytes)
            try:
                response = await self._requests.ask(self._host, access, request)
            except TokenRefusedError:  # for that repository; this one may still be written
                continue
            async with response:
                if response.status == HTTPStatus.CREATED:
                    return True
                if response.status == HTTPStatus.ACCEPTED:  # it does not, and began an upload
                    self._go_on_at(response)
                    return False
        return False

    async def send(self, content: Content, progress: Callable[[int], None]) -> None:
        """Sends the blob, as often and in as many pieces as it takes.

        Raises:
            RegistryError: the registry does not take it.
        """
        retry_policy = self._requests.retry_policy()
        failed_at = failures = 0
        while True:
            try:
                if await self._try(content, progress):
                    return
            except RegistryUnavailableError as error:
                if self._offset - failed_at >= PROGRESS_BYTES:
                    retry_policy.renew()
                await retry_policy.wait(error)
                failures += 1
                if (
                    failures > 1 and not self._piece_bytes
                ):  # some proxy may cut what is too long for it
                    self._piece_bytes = PIECE_BYTES_MAX
                await self._look()
                failed_at = self._offset

    async def _try(self, content: Content, progress: Callable[[int], None]) -> bool:
        """Sends all that is missing; gives whether it is done, or to be tried in smaller pieces."""
        if self._url is None:
            await self._begin()
        while (self._offset or self._piece_bytes) and self._offset < self._blob.size:
            if not await self._send_piece(content, progress):
                return False
        return await self._finish(content, progress)

    @property
    def _uploads(self) -> URL:
        return api_url(self._host, self._name, "blobs", "uploads", "")

    async def _ask(self, request: Request) -> aiohttp.ClientResponse:
        try:
            return await self._requests.ask(self._host, self._access, request)
        except TokenRefusedError as error:
            raise push_error(error.refusal, self._name) from None

    async def _begin(self) -> None:
        async with await self._ask(
            Request(method="POST", url=self._uploads, body=bytes)
        ) as response:
            if response.status not in _TAKEN:
                raise push_error(await self._requests.refusal(response, self._access), self._name)
            size_min = response.headers.get(_MIN_LENGTH, "")
            if size_min.isdigit():
                self._piece_bytes_min = max(PIECE_BYTES_MIN, int(size_min))
            self._offset = 0
            self._go_on_at(response)
        if self._url is None:
            raise InvalidAnswerError(
                f"registry {self._name.domain} did not return an upload location"
            )

    def _go_on_at(self, response: aiohttp.ClientResponse) -> None:
        if location := response.headers.get("Location", ""):
            url = self._requests.transport.target(self._host, response.url, location)
            self._url = as_registry(self._host.url, url)

    async def _send_piece(self, content: Content, progress: Callable[[int], None]) -> bool:
        left = self._blob.size - self._offset
        end = self._offset + min(self._piece_bytes or left, left)
        headers = {"Content-Range": f"{self._offset}-{end - 1}"}
        async with await self._put(
            "PATCH", self._url, end, headers, (content, progress)
        ) as response:
            if await self._is_too_much(response):
                return False
            if response.status == HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
                raise RegistryUnavailableError(
                    f"registry {self._name.domain} rejected a chunk's range"
                )
            await self._check_taken(response)
            self._go_on_at(response)
            taken = received_bytes(response.headers.get("Range", ""))
        if taken is not None and (not self._offset < taken <= end or taken == 1 < end):
            raise RegistryUnavailableError(f"registry {self._name.domain} rejected a chunk")
        self._offset = end if taken is None else taken
        return True

    async def _finish(self, content: Content, progress: Callable[[int], None]) -> bool:
        """Ends the upload with what is left of the blob: all or nothing. Gives whether it is done."""
        assert self._url is not None  # noqa: S101 - begun
        digest = quote(self._blob.digest, safe="")
        joint = "&" if self._url.raw_query_string else "?"
        url = URL(f"{self._url}{joint}digest={digest}", encoded=True)
        async with await self._put(
            "PUT", url, self._blob.size, {}, (content, progress)
        ) as response:
            if await self._is_too_much(response):
                return False
            await self._check_taken(response)
        return True

    async def _check_taken(self, response: aiohttp.ClientResponse) -> None:
        if response.status in _TAKEN:
            return
        refusal = await self._requests.refusal(response, self._access)
        if "BLOB_UPLOAD_UNKNOWN" in refusal.codes:  # a restart, or another server: start again
            self._url = None
            raise RegistryUnavailableError(
                f"registry {self._name.domain} lost the upload: {refusal.words}"
            )
        raise push_error(refusal, self._name)

    async def _put(
        self,
        method: str,
        url: URL | None,
        end: int,
        headers: dict[str, str],
        source: tuple[Content, Callable[[int], None]],
    ) -> aiohttp.ClientResponse:
        assert url is not None  # noqa: S101 - begun
        offset, count = self._offset, end - self._offset
        content, progress = source

        def body() -> AsyncGenerator[bytes, None]:
            return _cut(content(offset), offset, count, progress)

        return await self._ask(
            Request(
                method=method,
                url=url,
                headers={
                    "Content-Type": "application/octet-stream",
                    "Content-Length": str(count),
                    **headers,
                },
                body=body if count else bytes,
                work_seconds=STORE_SECONDS_MAX,
            )
        )

    async def _is_too_much(self, response: aiohttp.ClientResponse) -> bool:
        """Whether the answer asks for smaller pieces; then they are smaller from now on."""
        if response.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            return False
        if 0 < self._piece_bytes <= self._piece_bytes_min:
            raise push_error(await self._requests.refusal(response, self._access), self._name)
        smaller = self._piece_bytes // 4 or min(PIECE_BYTES_MAX, self._blob.size // 2)
        self._piece_bytes = max(smaller, self._piece_bytes_min)
        response.release()
        await self._look()
        return True

    async def _look(self) -> None:
        """Queries the upload offset after a failure. If the registry has lost the upload, it restarts.

        It also restarts after ``Range: 0-0``, which registries send both for one byte and for none.
        """
        url, self._url = self._url, None
        if url is None:
            return
        try:
            async with await self._ask(Request(url=url)) as response:
                taken = received_bytes(response.headers.get("Range", ""))
                if response.status in _TAKEN and taken is not None and 1 < taken <= self._blob.size:
                    self._offset, self._url = taken, url
                    self._go_on_at(response)
        except RegistryUnavailableError:
            return


def as_registry(registry: URL, url: URL) -> URL:
    """A registry behind a proxy may call itself by HTTP: the address is asked as the registry is."""
    if registry.raw_host == url.raw_host and (registry.scheme, url.scheme) == ("https", "http"):
        path = URL.build(path=url.raw_path, query_string=url.raw_query_string, encoded=True)
        return registry.origin().join(path)
    return url


async def _cut(
    content: AsyncGenerator[bytes, None],
    offset: int,
    count: int,
    progress: Callable[[int], None],
) -> AsyncGenerator[bytes, None]:
    """The first bytes of some content; tells how many of the blob have gone."""
    end = offset + count
    async with aclosing(content):
        async for part in content:
            piece = part[: end - offset] if offset + len(part) > end else part
            yield piece
            offset += len(piece)
            progress(offset)
            if offset >= end:
                return
