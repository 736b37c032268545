"""The places where a task gets its image: the nodes of the swarm, and its registry if none of them has it."""

import logging
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Final

from common.errors import NotFoundError, SwarmdError, UnavailableError
from common.images.oci import Descriptor, digest_of, parse_manifest
from common.images.reference import Reference
from common.images.registry_auth import ANONYMOUS, Credentials
from common.protocol.image_messages import BlobSource, ImageFound
from common.text.wording import abridged
from worker.images.pull import Registries
from worker.images.registry.client import Manifest
from worker.images.sharing.interfaces import ImageManagers, NodeBlobs
from worker.images.sharing.reader import BlobReader, ReadAhead, SourcesFailedError

WRONG_MAX: Final = 4
"""Wrong downloads of one blob: from several nodes, then from one at a time, so that it is known which of them lies."""
ROUNDS_MAX: Final = 8
"""How often the managers are asked for other nodes without getting a byte from one."""
GIVERS_SHOWN: Final = 5
"""Nodes that the status of a task names: the managers keep it."""
_log = logging.getLogger("swarmd.images")


@dataclass(slots=True)
class _Downloads:
    """What is known of a blob's former downloads."""

    wrong: int = 0
    """How many had another digest."""
    givers: set[str] = field(default_factory=set)
    """The nodes of the last one; "": it has bytes from elsewhere, too."""
    liars: set[str] = field(default_factory=set)
    """Nodes that gave all of a wrong one."""
    has_asked_again: bool = False
    """Whether the managers were told a second time which image is needed, in the last one."""

    def begin(self, offset: int, *, was_wrong: bool) -> None:
        """The next download begins."""
        if was_wrong:
            self.wrong += 1
            if len(self.givers) == 1:
                self.liars |= self.givers - {""}
        self.givers = {""} if offset else set()
        self.has_asked_again = False


class NoRegistry:
    """Implements ``worker.images.pull.Registries`` where none can be reached: other nodes may have what is missing."""

    wrong_max = 1
    is_local = False
    origin = ""

    def __init__(self, error: SwarmdError) -> None:
        """``error`` is what the registry's client said."""
        self._error = error

    async def resolve(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Descriptor:  # noqa: ARG002
        """Raises the error."""
        raise self._error

    async def manifest(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Manifest:  # noqa: ARG002
        """Raises the error."""
        raise self._error

    def blob(
        self,
        name: Reference,  # noqa: ARG002
        blob: Descriptor,  # noqa: ARG002
        credentials: Credentials = ANONYMOUS,  # noqa: ARG002
        *,
        offset: int = 0,  # noqa: ARG002
        mirrors: bool = True,  # noqa: ARG002
    ) -> AsyncGenerator[bytes, None]:
        """Raises the error."""
        raise self._error


class SwarmSource:
    """Implements ``worker.images.pull.Registries`` for the image of one task. Call ``end`` after the pull."""

    wrong_max = WRONG_MAX

    def __init__(
        self,
        task_id: str,
        registries: Registries,
        managers: ImageManagers,
        nodes: NodeBlobs,
        ahead: ReadAhead,
    ) -> None:
        """``ahead`` is shared by all tasks of the node."""
        self._task_id, self._registries = task_id, registries
        self._managers, self._nodes, self._ahead = managers, nodes, ahead
        self._found: dict[str, ImageFound] = {}
        """By the digest of the manifest that was asked for; "" is the image itself."""
        self._asked: set[str] = set()
        """Blobs that the managers believe to be downloaded here."""
        self._downloads: defaultdict[str, _Downloads] = defaultdict(_Downloads)
        """By blob."""
        self._givers: dict[str, None] = {}
        """The names of nodes and registries that gave something, in order."""
        self.received_bytes = 0
        """From other nodes."""
        self.closed: set[str] = set()
        """Addresses of nodes that gave something through the managers, as there was no connection."""

    async def _find(self, manifest: str = "") -> ImageFound:
        """What the managers say, asked once.

        Raises:
            NotFoundError: there is no such image.
        """
        found = self._found.get(manifest)
        if found is None:
            try:
                found = await self._ask(manifest)
            except UnavailableError as error:
                _log.info("falling back to the registry: %s", error)
                found = ImageFound(request_id="")
            if found.digest and digest_of(found.body) != found.digest:
                found = ImageFound(request_id="")
            self._found[manifest] = found
        if found.error:
            raise NotFoundError(found.error)
        return found

    async def _ask(self, manifest: str) -> ImageFound:
        """Asks the managers, who let this node have the image's blobs from then on."""
        return await self._managers.find_image(self._task_id, manifest)

    async def resolve(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Descriptor:
        """The image that the task's tag means: the same on all nodes."""
        found = await self._find()
        if not found.digest:
            return await self._registries.resolve(name, credentials)
        kind = parse_manifest(found.body).media_type
        return Descriptor(media_type=kind, digest=found.digest, size=len(found.body))

    async def manifest(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Manifest:
        """A manifest or index, from the managers if they know it."""
        found = await self._find()
        if found.digest and name.digest not in ("", found.digest):
            found = await self._find(name.digest)
        if not found.digest or name.digest not in ("", found.digest):
            return await self._registries.manifest(name, credentials)
        kind = parse_manifest(found.body).media_type
        described = Descriptor(media_type=kind, digest=found.digest, size=len(found.body))
        return Manifest(descriptor=described, body=found.body)

    @property
    def hint(self) -> str:
        """What to do, in a manager's words, if the registry does not give the image, either."""
        return self._found[""].hint if "" in self._found else ""

    @property
    def is_local(self) -> bool:
        """Whether no registry has the image."""
        return any(found.is_local for found in self._found.values())

    @property
    def origin(self) -> str:
        """Where it came from: "m1, m2", "registry.example"; of many nodes the first ones."""
        return abridged(list(self._givers)[:GIVERS_SHOWN], len(self._givers))

    # ------------------------------------------------------------------------------------- blobs

    async def blob(
        self,
        name: Reference,
        blob: Descriptor,
        credentials: Credentials = ANONYMOUS,
        *,
        offset: int = 0,
        mirrors: bool = True,
    ) -> AsyncGenerator[bytes, None]:
        """The bytes of a blob from ``offset`` on; ``mirrors=False`` after a wrong one: from a single place.

        Raises:
            UnavailableError: no node has it, and the registry does not give it, either.
        """
        download = self._downloads[blob.digest]
        download.begin(offset, was_wrong=not mirrors)
        if download.liars:
            liars = ", ".join(sorted(download.liars))
            _log.warning("nodes sent a corrupt blob", extra={"nodes": liars, "blob": blob.digest})
        avoid, rounds = set(download.liars), 0
        # First the place, then the managers are asked: other nodes may wait for what this one has announced.
        async with self._ahead.downloads:
            while offset < blob.size:
                sources: Sequence[BlobSource] = ()
                if self.is_local or (rounds < ROUNDS_MAX and download.wrong < WRONG_MAX - 1):
                    sources = await self._find_blob(blob, avoid)
                if sources and rounds >= ROUNDS_MAX:
                    raise UnavailableError(f"no node can provide {blob.digest}")
                rounds += 1
                if sources:
                    few = sources if mirrors else sources[:1]
                    pieces = self._from_nodes(blob, few, offset, avoid)
                else:
                    pieces = self._from_registry(name, blob, credentials, offset, mirrors=mirrors)
                async with aclosing(pieces):
                    async for piece in pieces:
                        offset += len(piece)
                        self.received_bytes += len(piece) if sources else 0
                        rounds, download.has_asked_again = 0, False
                        yield piece

    async def _find_blob(self, blob: Descriptor, avoid: set[str]) -> Sequence[BlobSource]:
        """The nodes to read from; none: the registry is to be asked.

        Raises:
            UnavailableError: no registry has the image, and no node gives the blob.
        """
        if not any(found.digest for found in self._found.values()):
            return ()  # the managers do not know the image
        try:
            sources = await self._ask_for_nodes(blob, avoid)
        except UnavailableError as error:
            if self.is_local:
                raise
            _log.info("falling back to the registry: %s", error)
            return ()
        self._asked.add(blob.digest)
        return sources

    async def _ask_for_nodes(self, blob: Descriptor, avoid: set[str]) -> Sequence[BlobSource]:
        download = self._downloads[blob.digest]
        found = await self._managers.find_blob(self._task_id, blob.digest, avoid)
        if found.error and not download.has_asked_again:
            # A new leader does not know yet what this node needs. Others may have refused for that reason.
            download.has_asked_again = True
            for manifest in list(self._found):
                await self._ask(manifest)
            avoid.intersection_update(download.liars)
            found = await self._managers.find_blob(self._task_id, blob.digest, avoid)
        if found.error:
            raise UnavailableError(found.error)
        return found.sources

    async def _from_registry(
        self,
        name: Reference,
        blob: Descriptor,
        credentials: Credentials,
        offset: int,
        *,
        mirrors: bool,
    ) -> AsyncGenerator[bytes, None]:
        self._downloads[blob.digest].givers.add("")
        self._givers[name.domain] = None
        pieces = self._registries.blob(name, blob, credentials, offset=offset, mirrors=mirrors)
        async with aclosing(pieces):
            async for piece in pieces:
                yield piece

    async def _from_nodes(
        self, blob: Descriptor, sources: Sequence[BlobSource], offset: int, avoid: set[str]
    ) -> AsyncGenerator[bytes, None]:
        """Ends early where the nodes fail: they are in ``avoid`` then."""
        reachable = [source for source in sources if source.address]
        unreachable = [source for source in sources if not source.address]
        reader = BlobReader(self._nodes, reachable, blob, self._ahead)
        try:
            async with aclosing(reader.pieces(offset)) as pieces:
                async for piece in pieces:
                    offset += len(piece)
                    yield piece
        except SourcesFailedError as error:
            _log.info("cannot download a blob from these nodes: %s", error)
        finally:
            self._note(blob, reader.givers)
        avoid.update(source.node_id for source in sources)
        unreachable += reader.unreachable
        if offset < blob.size and unreachable:
            async with aclosing(self._through_managers(blob, unreachable[0], offset)) as relayed:
                async for piece in relayed:
                    yield piece

    async def _through_managers(
        self, blob: Descriptor, source: BlobSource, offset: int
    ) -> AsyncGenerator[bytes, None]:
        pieces = self._nodes.through_managers(source, blob.digest, offset)
        try:
            async with aclosing(pieces):
                async for piece in pieces:
                    self._note(blob, {source.node_id: source.name})
                    if source.address:
                        self.closed.add(source.address)
                    yield piece[: blob.size - offset]
                    offset += len(piece)
                    if offset >= blob.size:
                        return
        except UnavailableError as error:
            _log.info("cannot download a blob through the managers: %s", error)

    def _note(self, blob: Descriptor, givers: Mapping[str, str]) -> None:
        self._downloads[blob.digest].givers.update(givers)
        self._givers.update(dict.fromkeys(givers.values()))

    def end(self, has: Callable[[str], bool]) -> None:
        """The pull is over. ``has`` says whether a blob is here now."""
        missing = [digest for digest in sorted(self._asked) if not has(digest)]
        if missing:
            self._managers.drop_blobs(missing)
