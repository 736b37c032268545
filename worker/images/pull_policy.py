"""Provides images to tasks: pulls them as the pull policy says, from other nodes and registries."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from common.aio.key_locks import KeyLocks
from common.errors import (
    NotFoundError,
    SwarmdError,
    UnavailableError,
)
from common.images.reference import (
    DEFAULT_DOMAIN,
    Reference,
    id_prefix,
    is_image_reference,
    parse_reference,
)
from common.images.registry_auth import (
    Credentials,
    decode_credentials,
)
from common.services.service_labels import PullPolicy
from common.text.wording import abridged
from worker.images.catalog import ImageCatalog
from worker.images.manifest import own_platform
from worker.images.progress import PullSummary
from worker.images.pull import Puller, Registries
from worker.images.sharing.interfaces import ImageManagers, NodeBlobs
from worker.images.sharing.named import NamedImage, NamedSource
from worker.images.sharing.reader import ReadAhead
from worker.images.sharing.source import NoRegistry, SwarmSource

REGISTRY_SECONDS_MAX: Final = 20.0
"""For a registry to say what a tag is now; longer than the leader waits for one."""
CLOSED_SHOWN: Final = 3
"""Addresses that a warning names."""
_NOT_FOUND: Final = "No such image"
T = TypeVar("T")
_log = logging.getLogger("swarmd.images")


@dataclass(frozen=True, slots=True, kw_only=True)
class Swarm:
    """The swarm that this node is in, as a place for images."""

    managers: ImageManagers
    nodes: NodeBlobs


@dataclass(frozen=True, slots=True, kw_only=True)
class _Wanted:
    """An image that is to be pulled."""

    image: str
    policy: PullPolicy | None
    auth: str = field(repr=False)
    tell: Callable[[str], None]
    """Gets how far the pull is."""


class ImageSupply:
    """Makes an image available on this node, from the store or its registry."""

    def __init__(self, catalog: ImageCatalog, registries: Registries, puller: Puller) -> None:
        self._catalog, self._registries, self._puller = catalog, registries, puller
        self._key_locks = KeyLocks()
        self._listeners: dict[str, list[Callable[[str], None]]] = {}
        self._read_ahead = ReadAhead()
        self.swarm: Swarm | None = None
        """Set while this node is in a swarm."""
        self.on_supplied: Callable[[str], None] = lambda _: None
        """Called with each image that ``ensure`` has made available for a task."""
        self.received_bytes = 0
        """What has come from other nodes since swarmd started."""
        self._closed: Collection[str] = ()
        """As ``SwarmSource.closed``, of the last pull from other nodes."""

    @property
    def fault(self) -> str:
        """Why images of other nodes come slowly, as of the last pull from them; "" if they do not."""
        if self.swarm is None or not self._closed:
            return ""
        shown = abridged(sorted(self._closed)[:CLOSED_SHOWN], len(self._closed))
        return (
            "images from other nodes are relayed through the managers, which is slow: "
            f"no TCP connection to {shown}. Open this port in the firewall"
        )

    # ------------------------------------------------------------------------------ for tasks

    async def pinned(self, image: str, task_id: str) -> str:
        """As ``worker.agent.interfaces.Images.pinned``."""
        if self.swarm is None or not self.can_be_pinned(image):
            return image
        found = await self.swarm.managers.find_image(task_id)
        if found.error:
            raise _no_such_image(image, NotFoundError(found.error))
        return f"{image}@{found.digest}" if found.digest else image

    def can_be_pinned(self, image: str) -> bool:
        """False for an image id, and for an image that was stored here without a manifest."""
        if image.startswith("sha256:") or not is_image_reference(image):
            return False
        if not self.has(image):
            return True
        return self._catalog.has_name(image) and bool(self._catalog.inspect(image).stored.manifest)

    async def ensure(
        self,
        image: str,
        *,
        policy: PullPolicy | None,
        auth: str,
        task_id: str = "",
        tell: Callable[[str], None] = lambda _: None,
    ) -> str:
        """Makes an image available on this node; concurrent calls for one image share the pull.

        Without a policy a tag is looked up anew, and what is here will do when no registry answers. For a task other
        nodes are asked first. ``tell`` gets how far the pull is. Gives where the image came from; "" if it was here.

        Raises:
            NotFoundError: "No such image: x:1": neither a registry nor this node has it.
            UnavailableError: the registry cannot be reached, and the image is not here.
            SwarmdError: the registry refuses, or has nothing that could run here; the disk is full.
        """
        async with self._turn(image, tell) as tell_all:
            wanted = _Wanted(image=image, policy=policy, auth=auth, tell=tell_all)
            origin = "" if self._will_do(image, policy) else await self._fetch(wanted, task_id)
        if task_id and self.has(image):
            self.on_supplied(image)
        return origin

    async def _fetch(self, wanted: _Wanted, task_id: str) -> str:
        if not task_id or self.swarm is None or wanted.policy is PullPolicy.ALWAYS:
            # "always" asks for what the tag is now
            return await self._pull(wanted, self._registries)
        try:
            return await self._pull_for(task_id, wanted, self._registries)
        except UnavailableError as error:
            # Nodes that reach the registry have taken over meanwhile, if there are any.
            return await self._pull_for(task_id, wanted, NoRegistry(error))

    @asynccontextmanager
    async def _turn(
        self, image: str, tell: Callable[[str], None]
    ) -> AsyncIterator[Callable[[str], None]]:
        """Holds the image's lock; yields a callback that reports progress to all callers that wait for the image."""
        listeners = self._listeners.setdefault(image, [])
        listeners.append(tell)

        def tell_all(text: str) -> None:
            for listener in listeners:
                listener(text)

        try:
            async with self._key_locks.one(image):
                yield tell_all
        finally:
            listeners.remove(tell)
            if not listeners:
                del self._listeners[image]

    async def _pull_for(self, task_id: str, wanted: "_Wanted", registries: Registries) -> str:
        """Pulls the image of a task, from other nodes first."""
        swarm = self._joined()
        source = SwarmSource(task_id, registries, swarm.managers, swarm.nodes, self._read_ahead)
        with self._used(source):
            return await self._pull(wanted, source)

    def _joined(self) -> Swarm:
        if self.swarm is None:
            raise UnavailableError("this node is leaving the swarm")
        return self.swarm

    @contextmanager
    def _used(self, source: SwarmSource) -> Iterator[SwarmSource]:
        """Ends it after the pull, and counts what came from other nodes."""
        try:
            yield source
        finally:
            source.end(self._puller.readable.has)
            if source.received_bytes:
                self.received_bytes += source.received_bytes
                self._closed = source.closed
                if self.fault:
                    _log.warning("%s", self.fault)

    def nodes_with(self, image: NamedImage) -> AbstractContextManager[SwarmSource]:
        """For the time of a pull by name: the nodes that have the image, and its registry.

        Raises:
            UnavailableError: this node leaves the swarm.
        """
        swarm = self._joined()
        return self._used(
            NamedSource(image, self._registries, swarm.managers, swarm.nodes, self._read_ahead)
        )

    async def _pull(self, wanted: "_Wanted", source: Registries) -> str:
        image, policy = wanted.image, wanted.policy
        name, credentials = parse_reference(image), decode_credentials(wanted.auth)
        is_here = self.has(image)
        try:
            if is_here and policy is None and await self._is_current(name, credentials, source):
                return ""
            await self._puller.pull(
                name,
                platform=own_platform(),
                credentials=credentials,
                tell=PullSummary(lambda: source.origin, wanted.tell).take,
                registries=source,
            )
        except SwarmdError as error:
            if not is_here or policy is not None:
                if isinstance(source, SwarmSource):
                    error.hint = error.hint or source.hint or None
                if isinstance(error, NotFoundError):
                    raise _no_such_image(image, error) from None
                raise
            self._go_on_with(image, error)
        else:
            return source.origin or name.domain
        return ""

    def _will_do(self, image: str, policy: PullPolicy | None) -> bool:
        """Whether the stored image may be used without asking a registry."""
        if policy is PullPolicy.ALWAYS and id_prefix(image) is None:
            return False
        if self.has(image):
            name = parse_reference(image) if id_prefix(image) is None else None
            return (
                policy is not None or name is None or bool(name.digest) or self.is_only_here(name)
            )
        if policy is PullPolicy.NEVER:
            raise NotFoundError(f"{_NOT_FOUND}: {image}")
        return False

    @staticmethod
    def _go_on_with(image: str, error: SwarmdError) -> None:
        _log.warning(
            "cannot check the tag: using the local image",
            extra={"image": image, "reason": str(error)},
        )

    def has(self, image: str) -> bool:
        """Whether an image is on this node."""
        try:
            self._catalog.inspect(image)
        except SwarmdError:
            return False
        return True

    def is_only_here(self, name: Reference) -> bool:
        """Whether an image was given here a name that only the hub could know: it is not asked then.

        What it has under that name would be another's image.
        """
        return name.domain == DEFAULT_DOMAIN and self.was_named_here(name)

    def was_named_here(self, name: Reference) -> bool:
        """Whether an image got the name on this node, and not with a pull."""
        if not self.has(str(name)):
            return False
        image = self._catalog.inspect(str(name))
        return name.familiar_name not in {known.familiar_name for known in image.digests}

    async def _is_current(
        self, name: Reference, credentials: Credentials, source: Registries
    ) -> bool:
        found = await within(source.resolve(name, credentials), name, REGISTRY_SECONDS_MAX)
        image_id = self._catalog.id_of(name)
        return bool(image_id) and self._catalog.id_of(name.with_digest(found.digest)) == image_id


def _no_such_image(image: str, error: NotFoundError) -> NotFoundError:
    """Docker's error, unless this one names the image already."""
    if error.message.startswith((_NOT_FOUND, parse_reference(image).familiar)):
        return error
    return NotFoundError(f"{_NOT_FOUND}: {image}: {error.message}", hint=error.hint)


async def within(
    work: Coroutine[Any, Any, T], name: Reference, seconds: float, hint: str = ""
) -> T:
    """What a registry answers about an image; ``hint`` is a known reason for a delay, such as a rate limit.

    Raises:
        UnavailableError: nothing in time.
    """
    try:
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        raise UnavailableError(
            f"the registry of {name.familiar} did not respond within {seconds:.0f} seconds",
            hint=hint or None,
        ) from None
