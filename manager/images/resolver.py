"""Resolves image names to digests and manifests: by the tags of the swarm, the registry, and what nodes have."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from math import inf
from typing import Final

from common.aio.key_locks import KeyLocks
from common.cache import BoundedCache, ExpiringCache
from common.errors import ConflictError, NotFoundError, SwarmdError, UnavailableError
from common.images.reference import DEFAULT_DOMAIN, Reference
from common.model.image_tag import ImageTag
from common.model.node import Node, Role, node_name
from common.protocol.image_messages import IS_NOWHERE, HeldImage
from common.system.clock import Clock
from manager.images.catalog import Catalog
from manager.images.manifests import Manifest, Manifests, read_manifest
from manager.images.names import NamedImage, image_named, is_in_registry, made_there, not_outdated
from manager.images.tags import Tags, overrides_registry

NODES_ASKED_MAX: Final = 8
"""Nodes that are asked for a manifest, one after the other, managers first."""
NODE_SECONDS_MAX: Final = 3.0
REGISTRY_SECONDS_MAX: Final = 15.0
SILENCE_SECONDS: Final = 5.0
"""How long a name is not looked up again after a timeout: a client's lookup and its deploy wait only once."""
KNOWN_SECONDS_MAX: Final = 2.0
"""For a registry to say whether it has a digest that workers have."""
DOUBT_SECONDS: Final = 60.0
"""After which a registry that did not answer is asked again whether it has an image that only workers say is theirs."""
REMEMBERED_MAX: Final = 10_000
"""The size of each cache."""
_WAS_REMOVED: Final = "its newest image in the swarm was removed: build, load or tag it again"
_log = logging.getLogger("swarmd.images")

AskRegistry = Callable[[Reference, str], Awaitable[tuple[str, bytes]]]
"""Gets digest and bytes of the manifest or index that a name means, with the value of ``X-Registry-Auth``.

Raises ``NotFoundError`` if the registry has no such image, and another ``SwarmdError`` if it refuses or is away."""


async def ask_no_registry(name: Reference, _registry_auth: str) -> tuple[str, bytes]:
    """For a manager without a registry client: nodes ask registries themselves."""
    raise UnavailableError(f"the managers do not query the registry for {name.familiar}")


AskNode = Callable[[str, str], Awaitable[bytes]]
"""Gets the manifest with a digest from a node; b"": it does not have it, or does not answer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Resolved:
    """The image that a name means."""

    name: Reference
    """With its digest."""
    is_local: bool
    """No registry has it."""
    warning: str = ""
    is_cached: bool = False
    """As in ``common.images.lookup.ImageLookup``."""


class ImageResolver:
    """Resolves names and gets manifests; each only once at a time."""

    def __init__(
        self,
        catalog: Catalog,
        nodes: Callable[[], Mapping[str, Node]],
        ask_registry: AskRegistry,
        ask_node: AskNode,
        clock: Clock,
        tags: Callable[[], Tags] = dict,
    ) -> None:
        self._tags = tags
        self._catalog, self._nodes, self._clock = catalog, nodes, clock
        self._ask_registry, self._ask_node = ask_registry, ask_node
        self._manifests = Manifests(catalog.count_references)
        self._key_locks = KeyLocks()
        self._silent = ExpiringCache[str, bool](REMEMBERED_MAX, clock.monotonic)
        """Names that are not looked up again for a while."""
        self._local = BoundedCache[str, bool](REMEMBERED_MAX)
        """Whether no registry has an image, by its name with a digest, while a node has it."""
        self._doubted = BoundedCache[str, float](REMEMBERED_MAX)
        """Until when that counts, where the registry has not said so."""
        self._shown = BoundedCache[str, bool](REMEMBERED_MAX)
        """Manifests that were shown for a name or an index, by both."""

    async def resolve(self, name: Reference, registry_auth: str) -> Resolved:
        """The image that a name means now.

        A name that was given to an image on a manager counts first, as only the hub could know it as well. Then
        the registry is asked, and what other nodes have counts where that knows of none or does not answer.

        Raises:
            NotFoundError: neither a registry nor a node has it.
            ConflictError: nodes have different images with this name, or none has its newest one.
            SwarmdError: the registry refuses, or cannot be reached, and no node has it.
        """
        name = name.tagged()
        if name.digest:
            return Resolved(name=name, is_local=await self._is_local(name, registry_auth))
        return await self._resolve(name, registry_auth)

    def is_held(self, name: Reference) -> bool:
        """Whether a connected node has an image that a name could mean."""
        tag = self._tags().get(str(name))
        return (name.digest or (tag.digest if tag else str(name))) in self._catalog

    async def is_shown_by(self, node_id: str, digest: str) -> bool:
        """Whether a node gives a manifest. A worker has to, before its tag counts: it could name any digest."""
        return await self._from_nodes(digest, [node_id]) is not None

    def is_free(self, name: Reference) -> bool:
        """Whether an image, by its digest, may be had without credentials for the repository of this name.

        Either no registry is known to have it, or it was given the name on a node. Else its digest would be enough to
        get the image of any registry, by another name.
        """
        return any(
            held.is_local or any(known.startswith(f"{name.name}:") for known in held.names)
            for held in self._catalog.images_with(name.digest)
        )

    def is_on_manager(self, name: Reference) -> bool:
        """Whether a manager has an image, by its digest."""
        return any(one.is_manager for one in self._named(name.digest))

    def is_local(self, image: str) -> bool:
        """Whether no registry is known to have "docker.io/library/web@sha256:…"; as ``resolve``, but without asking."""
        known = self._local.get(image)
        if known is not None:
            return known
        repository, at, digest = image.partition("@")
        found = self._catalog.images_with(digest)
        pulled = (name for held in found if not held.is_local for name in held.names)
        return bool(found) and not any(name.startswith(repository + at) for name in pulled)

    async def _is_local(self, name: Reference, registry_auth: str) -> bool:
        """Whether no registry has the image with this digest. What workers say of that is checked there."""
        key = str(name.with_digest(name.digest))
        if name.digest not in self._catalog:
            if self._local.get(key):  # its nodes are gone; a cached manifest must not hide that
                await self._from_registry(
                    Resolved(name=name, is_local=False), name.digest, registry_auth
                )
            self._local.pop(key, None)
            return False
        async with self._key_locks.one(key):
            known = self._local.get(key)
            if known is None or self._doubted.get(key, inf) <= self._clock.monotonic():
                found = self._named(name.digest)
                trusted = [one for one in found if one.is_manager] or found
                known = not any(is_in_registry(name, one.held) for one in trusted)
                self._doubted.pop(key, None)
                if known and trusted is found:
                    known = await self._is_in_no_registry(name, registry_auth)
                self._local.put(key, known)
            return known

    async def _is_in_no_registry(self, name: Reference, registry_auth: str) -> bool:
        by_digest = name.with_digest(name.digest)
        try:
            await self._ask_within(KNOWN_SECONDS_MAX, by_digest, registry_auth)
        except NotFoundError:
            return True
        except SwarmdError:
            self._doubted.put(str(by_digest), self._clock.monotonic() + DOUBT_SECONDS)
            return True
        return False

    async def _ask_within(self, seconds: float, name: Reference, registry_auth: str) -> Manifest:
        """What the registry has; it is kept.

        Raises:
            UnavailableError: there is no answer in time.
            SwarmdError: the registry refuses, or has nothing of use.
        """
        key = f"{name} {seconds} {hash(registry_auth)}"
        silence = UnavailableError(
            f"the registry for {name.familiar} did not respond within {seconds:g} seconds"
        )
        if self._silent.get(key):
            raise silence
        try:
            async with asyncio.timeout(seconds):
                digest, body = await self._ask_registry(name, registry_auth)
        except TimeoutError:
            self._silent.put(key, value=True, seconds=SILENCE_SECONDS)
            raise silence from None
        found = read_manifest(name.digest or digest, body)
        self._manifests.add(found)
        return found

    async def _resolve(self, name: Reference, registry_auth: str) -> Resolved:
        tag = self._tag(name)
        if tag is not None and overrides_registry(tag):
            return self._tagged(name, tag)
        if name.domain == DEFAULT_DOMAIN:
            found = self._candidates(name, tag)
            if any(one.is_manager for one in made_there(name, found)):
                return await self._held(name, found)
        try:
            answer = await self._ask_within(REGISTRY_SECONDS_MAX, name, registry_auth)
        except SwarmdError as error:
            return await self._without_registry(name, error)
        warning = ""
        if tag is not None and not tag.is_released and tag.digest != answer.digest:
            warning = (
                f"image {name.familiar} was tagged on node {self._origin(tag)} but not pushed:"
                " the registry's image is used"
            )
        return Resolved(name=name.with_digest(answer.digest), is_local=False, warning=warning)

    async def _without_registry(self, name: Reference, error: SwarmdError) -> Resolved:
        """What the nodes have, after the registry has failed with ``error``."""
        tag = self._tag(name)
        if found := self._candidates(name, tag):
            resolved = await self._held(name, found)
        elif tag is not None and (not tag.is_released or tag.digest in self._catalog):
            resolved = self._tagged(name, tag)
        elif any(not one.held.manifest for one in self._named(str(name))):
            raise UnavailableError(
                error.message, hint="nodes that have the image cannot share it: load it again"
            )
        else:
            error.hint = error.hint or (IS_NOWHERE if tag is None else _WAS_REMOVED)
            raise error
        is_cached = not resolved.is_local or (tag is not None and tag.is_released)
        if not is_cached and not isinstance(error, UnavailableError):
            return resolved
        warning = cache_warning(name, error.message, resolved.name.digest)
        _log.info("%s", warning)
        return replace(resolved, warning=warning, is_cached=is_cached)

    def _tag(self, name: Reference) -> ImageTag | None:
        """The stored tag. It counts as released once its node and all copies of its image are gone."""
        tag = self._tags().get(str(name))
        if tag is None or tag.node_id in self._nodes() or tag.digest in self._catalog:
            return tag
        return replace(tag, is_released=True)

    def _candidates(self, name: Reference, tag: ImageTag | None) -> Collection[NamedImage]:
        found = [one for one in self._named(str(name)) if one.held.manifest]
        return found if tag is None else not_outdated(name, tag, found)

    def _tagged(self, name: Reference, tag: ImageTag) -> Resolved:
        copies = self._catalog.images_with(tag.digest)
        if not copies:
            raise ConflictError(
                f"{name.familiar} was last tagged on node {self._origin(tag)},"
                " and no connected node has that image",
                hint="start that node, or build or load the image again",
            )
        is_local = not tag.is_released or not any(is_in_registry(name, held) for held in copies)
        worker, warning = self._nodes().get(tag.ignored_node_id), ""
        if worker is not None:
            warning = (
                f"image {name.familiar} was tagged on worker {node_name(worker)}, which does not replace a manager's"
                f" tag: the earlier image from {self._origin(tag)} is used. Build on a manager, or use a new tag"
            )
        resolved = Resolved(name=name.with_digest(tag.digest), is_local=is_local, warning=warning)
        self._local.put(str(resolved.name), is_local)
        return resolved

    def _origin(self, tag: ImageTag) -> str:
        node = self._nodes().get(tag.node_id)
        return tag.node_id if node is None else node_name(node)

    def _named(self, reference: str) -> Collection[NamedImage]:
        """The images with a name or digest; each at most once of a manager and once of a worker."""
        nodes = self._nodes()
        found: dict[tuple[HeldImage, bool], NamedImage] = {}
        for held, node_ids in self._catalog.find(reference):
            for node_id in node_ids:
                node = nodes.get(node_id)
                if node is not None and (held, _is_manager(node)) not in found:
                    found[held, _is_manager(node)] = NamedImage(
                        held=held,
                        node=node.spec.name or node.description.hostname,
                        is_manager=_is_manager(node),
                    )
        return found.values()

    async def _held(self, name: Reference, found: Collection[NamedImage]) -> Resolved:
        held = image_named(name, found)
        assert held is not None, "only images that others can get are looked at"  # noqa: S101 - our own mistake
        if not any(one.is_manager and one.held.manifest == held.manifest for one in found):
            async with self._key_locks.one(held.manifest):
                if await self._shown_for(str(name), held.manifest) is None:
                    raise NotFoundError(
                        f"none of the nodes that have {name.familiar} returned its manifest"
                    )
        resolved = Resolved(
            name=name.with_digest(held.manifest), is_local=not is_in_registry(name, held)
        )
        self._local.put(str(resolved.name), resolved.is_local)
        return resolved

    async def manifest(self, image: Resolved, digest: str, registry_auth: str) -> Manifest:
        """A manifest or index of an image: from a node that has it, or else from the registry.

        Raises:
            NotFoundError: no node that has the image is connected, and no registry has it.
            SwarmdError: the registry refuses, or cannot be reached.
        """
        index = image.name.digest
        async with self._key_locks.one(digest):
            if digest == index:
                holders = self._nodes_with(index)
                known = self._manifests.get(digest) or await self._from_nodes(digest, holders)
            else:
                known = await self._shown_for(index, digest)
            if known is None:
                known = await self._from_registry(image, digest, registry_auth)
                self._shown.put(f"{index} {digest}", value=True)
            self._manifests.add(known)
        return known

    async def _shown_for(self, reference: str, digest: str) -> Manifest | None:
        """The manifest that an image has under a name, or for one platform of an index; None: no node gives it.

        A worker could name the digest of any image, to get that. So it has to show the manifest: only nodes that had a
        task with the image know it.
        """
        key = f"{reference} {digest}"
        known = self._manifests.get(digest) if key in self._shown else None
        if known is None:
            known = await self._from_nodes(digest, self._nodes_with(reference, digest))
        if known is not None:
            self._manifests.add(known)
            self._shown.put(key, value=True)
        return known

    async def _from_nodes(self, digest: str, holders: Iterable[str]) -> Manifest | None:
        for node_id in holders:
            try:
                async with asyncio.timeout(NODE_SECONDS_MAX):
                    return read_manifest(digest, await self._ask_node(node_id, digest))
            except (TimeoutError, SwarmdError) as error:
                _log.info(
                    "a node did not return a manifest",
                    extra={"node": node_id, "reason": str(error) or "no answer"},
                )
        return None

    def _nodes_with(self, reference: str, manifest: str = "") -> list[str]:
        """Some nodes that have an image with a name or digest, and with this manifest if one is given."""
        nodes = self._nodes()
        holders = [
            node_id
            for held, node_ids in self._catalog.find(reference)
            if manifest in ("", held.manifest)
            for node_id in node_ids
        ]
        managers = [one for one in holders if one in nodes and _is_manager(nodes[one])]
        return [*dict.fromkeys([*managers, *holders])][:NODES_ASKED_MAX]

    async def _from_registry(self, image: Resolved, digest: str, registry_auth: str) -> Manifest:
        if image.is_local:
            raise NotFoundError(
                f"no registry has {image.name.familiar}, and no node that has it is connected",
                hint="start a node that has it, or load it on any node",
            )
        name = image.name.with_digest(digest)
        try:
            return await self._ask_within(REGISTRY_SECONDS_MAX, name, registry_auth)
        except SwarmdError as error:
            error.hint = error.hint or IS_NOWHERE
            raise


def cache_warning(name: Reference, reason: str, digest: str) -> str:
    """The warning for a tag that its registry has not confirmed."""
    return (
        f"image {name.familiar} could not be checked against its registry: {reason}. Using a "
        f"cached image: {digest}"
    )


def _is_manager(node: Node) -> bool:
    return node.spec.role is Role.MANAGER
