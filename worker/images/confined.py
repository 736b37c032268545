"""The images and registries of a node as a ``deploy`` credential may use them.

| repository | stored image | registry |
|---|---|---|
| own, or ``--allow-image`` | read and write | as for ``admin`` |
| ``--allow-base-image`` | read | as for ``admin`` |
| any other | only after the registry has served it to this caller | behind the address filter, and never other nodes |
"""

import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext, suppress
from dataclasses import dataclass, replace
from typing import Final

from common.access.caller import Caller, needs_admin, needs_grant
from common.access.grants import Grant, is_granted
from common.access.ownership import is_own_repository
from common.error_codes import ErrorCode
from common.errors import ForbiddenError, InvalidInputError, NotFoundError, SwarmdError
from common.images.oci import Platform
from common.images.reference import (
    DEFAULT_DOMAIN,
    Reference,
    id_prefix,
    parse_reference,
    reference_or_none,
)
from common.images.registry_auth import ANONYMOUS, Credentials
from worker.images.catalog import Image
from worker.images.manifest import Blob, own_platform
from worker.images.named_images import Distribution, NamedImages
from worker.images.progress import ProgressCallback, no_progress
from worker.images.pull import Pulled, Puller
from worker.images.pull_policy import ImageSupply, within
from worker.images.push import Pusher
from worker.images.registry.accounts import registry_of
from worker.images.registry.client import Registries
from worker.images.spool import in_thread, pieces_of, spool
from worker.images.store import ImageStore
from worker.images.unpacker.process import LayerFile

CONFIRM_SECONDS_MAX: Final = 5.0
"""For a registry to confirm that a stored image is public."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageSources:
    """The parts of a node that store and transfer images."""

    store: ImageStore
    registries: Registries
    puller: Puller
    supply: ImageSupply
    named: NamedImages
    filtered_registries: Callable[[], Registries]
    """Creates a client that is behind the address filter."""


class ConfinedImages:
    """Checks and performs the image operations of one caller."""

    def __init__(self, sources: ImageSources, caller: Caller) -> None:
        self._sources, self._caller = sources, caller
        self._store, self._catalog = sources.store, sources.store.catalog

    # -------------------------------------------------------------------------------- rights

    def _may_write(self, name: Reference) -> bool:
        caller, repository = self._caller, name.familiar_name
        is_own = is_own_repository(caller, name) and repository not in caller.scope.other_images
        return is_own or is_granted(caller.rights, Grant.IMAGE, repository)

    def _may_read(self, name: Reference) -> bool:
        return self._may_write(name) or is_granted(
            self._caller.rights, Grant.BASE_IMAGE, name.familiar_name
        )

    def _is_registry_granted(self, registry: str) -> bool:
        """A pattern such as ``*`` does not count: it would let the caller name any port of this node."""
        grants = self._caller.rights.grants
        patterns = (*grants.get(Grant.IMAGE, ()), *grants.get(Grant.BASE_IMAGE, ()))
        return registry == DEFAULT_DOMAIN or any(one.startswith(f"{registry}/") for one in patterns)

    def _is_trusted(self, name: Reference) -> bool:
        return self._may_read(name) and self._is_registry_granted(name.domain)

    def _refusal(self, name: Reference, grant: Grant) -> ForbiddenError:
        return needs_grant(self._caller, f"image {name.familiar}", grant, name.familiar_name)

    def check_write(self, name: Reference) -> None:
        """Raises ``ForbiddenError`` unless the caller may create, move, push and remove this tag."""
        if not self._may_write(name):
            raise self._refusal(name, Grant.IMAGE)
        if name.digest:
            raise InvalidInputError("refusing to create a tag with a digest reference")

    # -------------------------------------------------------------------------------- stored images

    def shown(self, image: Image, also: Reference | None = None) -> Image:
        """The image without its containers, and with only the names that the caller may read or that match ``also``."""
        names = tuple(
            name
            for name in image.names
            if self._may_read(name) or (also is not None and name.name == also.name)
        )
        return replace(image, names=names, containers=0, container_ids=())

    def all(self) -> Sequence[Image]:
        """The images of own and granted repositories."""
        return [image for image in map(self.shown, self._catalog.all()) if image.names]

    def listed(self, text: str) -> Image:
        """One of these by name, digest or id.

        Raises:
            NotFoundError: there is none; the error does not reveal whether the node has it.
        """
        name = reference_or_none(text)
        is_id = id_prefix(text) is not None and not self._catalog.has_name(text)
        with suppress(NotFoundError, InvalidInputError):
            image = self.shown(self._catalog.listed(text))
            # A digest also finds an image that has no name left, whatever its repository was.
            if any(is_id or (name and one.name == name.name) for one in image.names):
                return image
        hint = None
        if name and id_prefix(text) is None and not self._may_read(name):
            hint = self._refusal(name, Grant.BASE_IMAGE).hint
        raise NotFoundError(f"No such image: {text}", hint=hint, code=ErrorCode.NO_SUCH_IMAGE)

    async def usable(self, text: str) -> Image:
        """As ``listed``, or a pulled image that its registry still serves without a login."""
        name = reference_or_none(text)
        if name and not self._may_read(name) and (image_id := self._catalog.id_of(name)):
            image = self.shown(self._catalog.listed(image_id), name)
            pinned = next((one for one in image.digests if one.name == name.name), None)
            if pinned and not self._was_built(name):
                with suppress(SwarmdError):  # reported as not found below
                    async with self._registries(name) as registries:
                        await within(registries.resolve(pinned), name, CONFIRM_SECONDS_MAX)
                    return image
        return self.listed(text)

    async def to_save(self, text: str) -> Sequence[str]:
        """References that cannot resolve to anything but the images that the caller may save under this one."""
        name = reference_or_none(text)
        if name and not name.tag and not name.digest:
            tags = [str(tag) for one in self.all() for tag in one.tags if tag.name == name.name]
            if tags:
                return tags
        image = await self.usable(text)
        return [str(tag) for tag in image.tags if name and tag.key == name.key] or [image.id]

    def to_remove(self, text: str) -> Sequence[str]:
        """The full names to remove for a name or an id. The image stays while it has other names."""
        name = reference_or_none(text)
        if name and (id_prefix(text) is None or self._catalog.has_name(text)):
            if not self._may_write(name):
                raise self._refusal(name, Grant.IMAGE)
            if not self._catalog.id_of(name):
                raise NotFoundError(
                    f"No such image: {name.tagged().familiar}", code=ErrorCode.NO_SUCH_IMAGE
                )
            return [name.key]
        image = self.listed(text)
        names = [one.key for one in image.tags or image.names if self._may_write(one)]
        if not names:
            raise self._refusal(image.names[0], Grant.IMAGE)
        return names

    async def checked_archive(
        self, chunks: AsyncIterator[bytes], platforms: Sequence[Platform]
    ) -> AsyncGenerator[bytes, None]:
        """Yields an archive for ``ImageStore.load`` unchanged, after all of it has been checked.

        Raises:
            ForbiddenError: an image has no tag, or one that the caller may not write.
            InvalidInputError: the archive is damaged.
        """
        store = self._store
        async with store.staging.workspace() as workspace:
            sent, plain = workspace.path / "sent", workspace.path / "plain"
            await spool(chunks, sent, bytes_max=store.limits.archive_bytes)
            await in_thread(os.link, sent, plain)
            images = await in_thread(store.read_archive, plain, platforms)
            layers: dict[str, Blob] = {}
            for image in images:
                if not image.names:
                    raise needs_admin(self._caller, "an image without a tag")
                for name in image.names:
                    self.check_write(name)
                layers.update(zip(image.config.diff_ids, image.layers, strict=True))
            # A load skips layers that the node has, so a config alone could claim those of another stack.
            for diff_id, blob in layers.items():
                if store.content.has_layer(diff_id):
                    layer = LayerFile(path=plain, start=blob.offset, size=blob.size)
                    await workspace.unpack(layer, expected=diff_id)
            async with aclosing(pieces_of(sent)) as pieces:
                async for piece in pieces:
                    yield piece

    # -------------------------------------------------------------------------------- registries

    def _registries(self, name: Reference) -> AbstractAsyncContextManager[Registries]:
        sources = self._sources
        if self._is_trusted(name):
            return nullcontext(sources.registries)
        return sources.filtered_registries()

    def _registry_only(self, registries: Registries) -> NamedImages:
        """Asks neither managers nor nodes, which would hand out an image to anyone who knows its digest."""
        puller = self._sources.puller
        supply = ImageSupply(self._catalog, registries, puller)
        return NamedImages(self._store, registries, puller, supply)

    def _was_built(self, name: Reference) -> bool:
        """Whether this node has the tag from a build, a load or ``docker tag``, and not from its registry."""
        image_id = self._catalog.id_of(name)
        if not image_id or name.digest:
            return False
        pending = self._catalog.index.pending_tags.get(name.key)
        return (
            bool(pending and pending.digest and not pending.is_pushed)
            or self._sources.supply.was_named_here(name)
            or (self._catalog.listed(image_id).stored.is_local and not self._may_read(name))
        )

    async def _check_not_built(self, name: Reference) -> None:
        """Refuses a name that means a built image here: its registry would answer with an unrelated one."""
        if self._may_read(name) or name.digest:
            return
        # The leader would look other names up at their registry, without the address filter.
        if self._was_built(name) or (
            name.domain == DEFAULT_DOMAIN and await self._sources.named.is_built_in_swarm(name)
        ):
            raise self._refusal(name, Grant.BASE_IMAGE)

    async def pull(
        self,
        name: Reference,
        *,
        platform: Platform,
        credentials: Credentials = ANONYMOUS,
        tell: ProgressCallback = no_progress,
        is_platform_required: bool = False,
    ) -> Pulled:
        """As ``NamedImages.pull``. Other stacks may run the tag, so it moves only to its registry's native image."""
        name = name.tagged()
        is_foreign = (platform.os, platform.architecture) != _native()
        if not self._may_write(name) and not name.digest and (is_foreign or self._was_built(name)):
            raise self._refusal(name, Grant.IMAGE)
        await self._check_not_built(name)
        async with self._registries(name) as registries:
            images = self._sources.named
            if name.digest or not self._is_trusted(name):
                await registries.resolve(name, credentials)  # a stored digest is not asked for
                images = self._registry_only(registries)
            return await images.pull(
                name,
                platform=platform,
                credentials=credentials,
                tell=tell,
                is_platform_required=is_platform_required,
            )

    def stored_base(self, text: str) -> Image | None:
        """The stored image that a build may use without asking a registry, if any.

        Raises:
            NotFoundError: the text is an id, and not of such an image.
        """
        try:
            return self.listed(text)
        except NotFoundError:
            if text.startswith("sha256:") or reference_or_none(text) is None:
                raise
            return None

    async def pull_base(
        self,
        name: Reference,
        *,
        platform: Platform,
        credentials: Credentials = ANONYMOUS,
        tell: ProgressCallback = no_progress,
    ) -> Pulled:
        """As ``pull``, for a build; it pulls by digest where the tag is not the caller's to move."""
        name = name.tagged()
        is_native = (platform.os, platform.architecture) == _native()
        if self._may_write(name) or (self._may_read(name) and is_native):
            return await self.pull(name, platform=platform, credentials=credentials, tell=tell)
        await self._check_not_built(name)
        async with self._registries(name) as registries:
            pinned = name.with_digest((await registries.resolve(name, credentials)).digest)
            return await self._registry_only(registries).pull(
                pinned, platform=platform, credentials=credentials, tell=tell
            )

    async def distribution(
        self, name: Reference, credentials: Credentials = ANONYMOUS
    ) -> Distribution:
        """As ``NamedImages.distribution``."""
        if self._is_trusted(name):
            return await self._sources.named.distribution(name, credentials)
        await self._check_not_built(name.tagged())
        async with self._registries(name) as registries:
            return await self._registry_only(registries).distribution(name, credentials)

    async def tags(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Sequence[str]:
        """As ``Registries.tags``."""
        async with self._registries(name) as registries:
            return await registries.tags(name, credentials)

    async def log_in(self, credentials: Credentials) -> str:
        """As ``Registries.log_in``."""
        if self._is_registry_granted(registry_of(credentials.server_address)):
            return await self._sources.registries.log_in(credentials)
        async with self._sources.filtered_registries() as registries:
            return await registries.log_in(credentials)

    def names(
        self, name: Reference, *, all_tags: bool, platforms: Sequence[Platform] = ()
    ) -> Sequence[Reference]:
        """As ``Pusher.names``."""
        self.check_write(parse_reference(name.name))
        pusher = Pusher(self._store, self._sources.registries)
        return pusher.names(name, all_tags=all_tags, platforms=platforms)

    async def push(
        self,
        names: Sequence[Reference],
        credentials: Credentials,
        tell: ProgressCallback = no_progress,
    ) -> None:
        """As ``Pusher.push``, for the result of ``names``."""
        async with self._registries(names[0]) as registries:
            await Pusher(self._store, registries).push(names, credentials, tell)


def _native() -> tuple[str, str]:
    own = own_platform()
    return own.os, own.architecture
