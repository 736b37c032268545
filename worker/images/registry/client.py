"""The client of image registries: pulls, pushes, lists and logins, for all callers of a node."""

import asyncio
import random  # noqa: TID251 - only named as a type
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

import aiohttp

from common.aio.key_locks import KeyLocks
from common.cache import BoundedCache
from common.errors import InvalidInputError
from common.images.oci import (
    MANIFEST_BYTES_MAX,
    MANIFEST_TYPES,
    Descriptor,
    digest_of,
    parse_manifest,
)
from common.images.reference import Reference, is_digest
from common.images.registry_auth import ANONYMOUS, Credentials
from common.system.clock import Clock
from worker.images.registry.accounts import Accounts, credentials_for
from worker.images.registry.authorization import Access
from worker.images.registry.blob_push import Content, PushedAs
from worker.images.registry.catalog import Catalog
from worker.images.registry.challenge import pull_scope, push_scope
from worker.images.registry.errors import InvalidAnswerError, RateLimitedError
from worker.images.registry.hosts import PULL, PUSH, RESOLVE, Host
from worker.images.registry.requests import LIMITED_SECONDS_MAX, Requests, manifest_url
from worker.images.registry.response_body import read_answer
from worker.images.registry.responses import pull_error, push_error
from worker.images.registry.settings import RegistrySettings
from worker.images.registry.transport import Request, Timing, Transport

if TYPE_CHECKING:
    from worker.images.registry.address_filter import AddressFilter

__all__ = ["Manifest", "PushedAs", "Registries"]

T = TypeVar("T")
ACCEPT: Final = {"Accept": ", ".join(MANIFEST_TYPES)}
"""All of them: a registry that has another kind than those asked for says that there is none."""
LOOKUP_LIMITED_SECONDS_MAX: Final = 7.0
"""For the leader's lookups, which end after 15 seconds: they must report a rate limit, not a timeout."""
CACHED_MAX: Final = 256
CACHED_BYTES_MAX: Final = 64 * 1024
"""Manifests that are kept in memory, and the size of each."""


async def _nothing_stored(_name: Reference) -> bytes:
    return b""


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """A manifest or index as its registry has it, byte for byte."""

    descriptor: Descriptor
    body: bytes


class Registries:
    """All registries, for all callers: an async context manager."""

    wrong_max = 2
    """A mirror may give a wrong blob; the registry is asked then."""
    is_local = False
    origin = ""

    def __init__(
        self,
        settings: RegistrySettings,
        clock: Clock,
        rng: random.Random,
        timing: Timing = Timing(),  # noqa: B008 - immutable
        *,
        stored: Callable[[Reference], Awaitable[bytes]] = _nothing_stored,
        address_filter: "AddressFilter | None" = None,
    ) -> None:
        """``stored`` gives the manifest of an image of this node by repository and digest, or b""."""
        self._stored, self._fetching = stored, KeyLocks()
        self._cached = BoundedCache[str, bytes](CACHED_MAX)
        """By repository and digest: another registry could claim a digest, to get a private manifest."""
        self._digests = BoundedCache[str, str](CACHED_MAX)
        """What each name was last resolved to."""
        self._limited = BoundedCache[str, bool](CACHED_MAX)
        """Manifests that a rate limit has kept from being downloaded."""
        self._transport = Transport(settings, clock, timing, address_filter)
        self._requests = Requests(self._transport, clock, rng, settings.max_download_attempts)
        self._accounts = Accounts(self._requests)
        self._downloads = asyncio.Semaphore(settings.max_concurrent_downloads)
        self._uploads = asyncio.Semaphore(settings.max_concurrent_uploads)
        self.received_bytes = 0
        """Of images, since swarmd started."""

    async def __aenter__(self) -> Self:
        await self._transport.__aenter__()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._transport.__aexit__(*exc)

    async def resolve(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Descriptor:
        """What a name is now: kind, digest and size. It does not count as a pull, where the registry can tell.

        Raises:
            RegistryError: there is no such image, or the registry does not say; the subclass tells them apart.
        """
        return await self._resolve(_checked(name), _pulling(name, credentials), LIMITED_SECONDS_MAX)

    async def _resolve(self, name: Reference, access: Access, seconds_max: float) -> Descriptor:
        async def ask(host: Host) -> Descriptor:
            if self._limited.get(
                self._digests.get(name.key) or ""
            ):  # a HEAD would be of no use yet
                self._requests.check_limit(host, access, Request(url=manifest_url(host, name)))
            request = Request(method="HEAD", url=manifest_url(host, name), headers=ACCEPT)
            async with await self._requests.ask(host, access, request) as response:
                found = _descriptor(response, name)
            return found or (await self._get(host, name, access)).descriptor

        capability = PULL if name.digest else RESOLVE
        found = await self._requests.at_hosts(
            name, capability, ask, limited_seconds_max=seconds_max
        )
        self._digests.put(name.key, name.with_digest(found.digest).key)
        return found

    async def manifest(
        self,
        name: Reference,
        credentials: Credentials = ANONYMOUS,
        *,
        limited_seconds_max: float = LIMITED_SECONDS_MAX,
    ) -> Manifest:
        """The manifest or index of a name; it has the digest that the name says.

        Docker Hub counts each GET as a pull, so a known manifest is only confirmed by HEAD. The registry is always
        asked: it decides what a tag means now, and whether these credentials may have the image.
        ``limited_seconds_max`` bounds the wait for a rate limit.

        Raises:
            RegistryError: as ``resolve``.
            InvalidInputError: it is of a kind that is refused.
        """
        name, access = _checked(name), _pulling(name, credentials)
        digest = name.digest or (await self._resolve(name, access, limited_seconds_max)).digest
        pinned = name.with_digest(digest)
        async with self._fetching.one(pinned.key):
            body = self._cached.get(pinned.key) or await self._stored(pinned)
            if not body:
                return await self._requests.at_hosts(
                    pinned,
                    PULL,
                    lambda host: self._get(host, pinned, access),
                    limited_seconds_max=limited_seconds_max,
                )
        if name.digest:
            await self._resolve(pinned, access, limited_seconds_max)
        return manifest_from(body)

    async def _get(self, host: Host, name: Reference, access: Access) -> Manifest:
        request = Request(url=manifest_url(host, name), headers=ACCEPT)
        try:
            response = await self._requests.ask(host, access, request)
        except RateLimitedError:
            self._limited.put(name.key, value=True)
            raise
        self._limited.pop(name.key, None)
        async with response:
            if response.status != HTTPStatus.OK:
                raise pull_error(await self._requests.refusal(response, access), name)
            body = await read_answer(response, MANIFEST_BYTES_MAX)
            header_digest, kind = _digest_header(response), response.headers.get("Content-Type", "")
        digest = digest_of(body)
        expected = name.digest or header_digest or digest
        if digest != expected:
            raise InvalidAnswerError(
                f"manifest verification failed for {name.familiar}: got {digest}, expected {expected}"
            )
        found = manifest_from(body, kind)
        if len(body) <= CACHED_BYTES_MAX:
            self._cached.put(name.with_digest(digest).key, body)
        return found

    async def blob(
        self,
        name: Reference,
        blob: Descriptor,
        credentials: Credentials = ANONYMOUS,
        *,
        offset: int = 0,
        mirrors: bool = True,
    ) -> AsyncGenerator[bytes, None]:
        """The bytes of a blob from an offset on, as many as its descriptor says; to be closed (``aclosing``).

        The caller checks the digest, and asks again with ``mirrors=False`` where it is wrong.

        Raises:
            RegistryError: they cannot be had, or the registry gives more or fewer.
        """
        access = _pulling(name, credentials)
        from worker.images.registry.download import Download  # noqa: PLC0415 - only for a pull

        async with self._downloads:
            download = Download(self._requests, name, blob, access, offset)
            async with aclosing(download.parts(mirrors=mirrors)) as parts:
                async for part in parts:
                    self.received_bytes += len(part)
                    yield part

    async def push_blob(
        self,
        name: Reference,
        blob: Descriptor,
        content: Content,
        credentials: Credentials = ANONYMOUS,
        *,
        mount_from: Sequence[str] = (),
        progress: Callable[[int], None] = lambda _: None,
    ) -> PushedAs:
        """Brings a blob into a repository, unless it is there.

        ``content`` gives its bytes from an offset on, ``mount_from`` are repositories of the same registry that may
        have it, ``progress`` is told how many bytes have gone; after a failure that may be fewer than before.

        Raises:
            RegistryError: the registry does not take it.
        """
        from worker.images.registry.upload import Upload  # noqa: PLC0415 - only for a push

        access = _pushing(name, credentials)

        async def push(host: Host) -> PushedAs:
            upload = Upload(self._requests, host, name, blob, access)
            if await self._requests.with_retries(upload.exists):
                return PushedAs.EXISTS
            if await self._requests.with_retries(lambda: upload.mount(mount_from)):
                return PushedAs.MOUNTED
            await upload.send(content, progress)
            return PushedAs.UPLOADED

        async with self._uploads:
            return await self._at_registry(name, push)

    async def push_manifest(
        self, name: Reference, media_type: str, body: bytes, credentials: Credentials = ANONYMOUS
    ) -> Descriptor:
        """Has a registry keep a manifest or index, byte for byte, under its tag or digest.

        Raises:
            RegistryError: the registry does not take it.
        """
        name = _checked(name)
        access = _pushing(name, credentials)
        digest = digest_of(body)
        if name.digest not in ("", digest):
            raise InvalidInputError(f"the manifest of {name.familiar} has the digest {digest}")

        async def push(host: Host) -> Descriptor:
            headers = {"Content-Type": media_type}
            request = Request(
                method="PUT", url=manifest_url(host, name), headers=headers, body=lambda: body
            )
            async with await self._requests.ask(host, access, request) as response:
                if response.status not in (HTTPStatus.CREATED, HTTPStatus.OK, HTTPStatus.ACCEPTED):
                    raise push_error(await self._requests.refusal(response, access), name)
                header_digest = _digest_header(response)
            if header_digest not in ("", digest):
                raise InvalidAnswerError(
                    f"registry {name.domain} stored {name.familiar} as {header_digest} instead of {digest}"
                )
            return Descriptor(media_type=media_type, digest=digest, size=len(body))

        return await self._requests.with_retries(lambda: self._at_registry(name, push))

    async def _at_registry(self, name: Reference, ask: Callable[[Host], Awaitable[T]]) -> T:
        """Writes go to the registry itself, never to a mirror."""
        own = (await self._requests.hosts(name, PUSH, mirrors=False))[-1]
        return await self._requests.at(own, name, ask, push_error)

    async def tags(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Sequence[str]:
        """All tags of a repository.

        Raises:
            RegistryError: as ``resolve``.
        """
        access = _pulling(name, credentials)
        return await self._requests.at_hosts(
            name, RESOLVE, lambda host: Catalog(self._requests, host, name, access).tags()
        )

    async def log_in(self, credentials: Credentials) -> str:
        """Whether a registry takes credentials; gives the identity token that stands for them, or nothing.

        Raises:
            UnauthorizedError: it does not, in its own words.
        """
        return await self._accounts.log_in(credentials)

    async def search(
        self, term: str, *, limit: int, credentials: Credentials = ANONYMOUS
    ) -> Sequence[dict[str, Any]]:
        """Images of the hub that match.

        Raises:
            NotImplementedHereError: the term names another registry.
        """
        return await self._accounts.search(term, limit=limit, credentials=credentials)


def manifest_from(body: bytes, content_type: str = "") -> Manifest:
    """A manifest or index with its descriptor.

    Raises:
        InvalidInputError: it is neither.
    """
    media_type = parse_manifest(body, content_type).media_type
    descriptor = Descriptor(media_type=media_type, digest=digest_of(body), size=len(body))
    return Manifest(descriptor=descriptor, body=body)


def _checked(name: Reference) -> Reference:
    if name.digest and not is_digest(name.digest):
        raise InvalidInputError(f"unsupported digest algorithm: {name.familiar}", hint="use sha256")
    return name.tagged()


def _pulling(name: Reference, credentials: Credentials) -> Access:
    return Access(
        credentials=credentials_for(name.domain, credentials), scopes=(pull_scope(name.path),)
    )


def _pushing(name: Reference, credentials: Credentials) -> Access:
    return Access(
        credentials=credentials_for(name.domain, credentials), scopes=(push_scope(name.path),)
    )


def _digest_header(response: aiohttp.ClientResponse) -> str:
    header_digest = response.headers.get("Docker-Content-Digest", "").strip()
    return header_digest if is_digest(header_digest) else ""


def _descriptor(response: aiohttp.ClientResponse, name: Reference) -> Descriptor | None:
    """What the answer to HEAD says, if it says all; else the manifest itself is asked for, and for the reason."""
    kind = response.headers.get("Content-Type", "").partition(";")[0].strip().lower()
    digest, size = _digest_header(response), response.headers.get("Content-Length", "")
    if response.status != HTTPStatus.OK or kind not in MANIFEST_TYPES or not digest:
        return None
    if (
        not size.isdigit()
        or not 0 < int(size) <= MANIFEST_BYTES_MAX
        or name.digest not in ("", digest)
    ):
        return None
    return Descriptor(media_type=kind, digest=digest, size=int(size))
