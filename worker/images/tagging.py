"""Tags images, and reports the changed tags to the swarm."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace

from common.errors import InvalidInputError
from common.events import EventLog
from common.images.reference import Reference
from common.system.clock import Clock
from worker.images.catalog import ImageCatalog
from worker.images.content_store import Index, StoredImage
from worker.images.events import image_event, labels_of
from worker.images.index_writer import IndexWriter
from worker.images.pending_tags import PendingTag, PendingTags, after_pull, with_changes, without


class ImageTagger:
    """Names existing images."""

    def __init__(
        self, catalog: ImageCatalog, writer: IndexWriter, clock: Clock, events: EventLog
    ) -> None:
        self._catalog, self._writer, self._clock, self._events = catalog, writer, clock, events
        self.share_tags: Callable[[Sequence[str]], Awaitable[None]] | None = None
        """Waits until the swarm has stored the changes of these tags."""
        self.warn_of_tags: Callable[[Sequence[str]], str] = lambda _: ""
        """The warning if the swarm has not stored some of these tags."""

    @property
    def pending_tags(self) -> PendingTags:
        """The changes of tags that the managers have not stored yet."""
        return self._catalog.index.pending_tags

    async def tag(self, reference: str, name: Reference) -> None:
        """Gives an image one more name; a name that another image had moves to this one.

        Raises:
            NotFoundError: "No such image: x:1".
            InvalidInputError: the name has a digest, or looks like one.
        """
        check_tags([name])
        async with self._catalog.lock:
            stored, known = self._catalog.lookup.find(reference), self._catalog.index.names
            unpushed = [key for key in stored.unpushed_tags if known.get(key) == stored.id]
            if known.get(name.key) != stored.id:
                unpushed.append(name.key)
            stored = replace(stored, tagged_at=self._clock.now(), unpushed_tags=tuple(unpushed))
            change = PendingTag.now(self._clock, stored.manifest)
            pending = with_changes(self.pending_tags, {name.key: change})
            await self._write(stored, {name.key: stored.id}, pending)
        labels = labels_of(self._catalog, stored.id)
        image_event(self._events, "tag", stored.id, labels, name=name.tagged().familiar)
        await self.share([name])

    async def note_pushed(self, name: Reference, digest: str) -> None:
        """A tag was pushed: from now on its registry says what it means in the swarm."""
        async with self._catalog.lock:
            index = self._catalog.index
            stored = index.images.get(index.names.get(name.key, ""))
            if stored is not None and name.key in stored.unpushed_tags:
                left = tuple(key for key in stored.unpushed_tags if key != name.key)
                await self._write(replace(stored, unpushed_tags=left), {}, self.pending_tags)
        await self.note_tags([name.key], digest, is_pushed=True)
        await self.share([name])

    async def note_tags(self, keys: Iterable[str], digest: str, *, is_pushed: bool = False) -> None:
        """Marks tags as pending, so that they are reported to the managers."""
        async with self._catalog.lock:
            change = PendingTag.now(self._clock, digest, is_pushed=is_pushed)
            pending = with_changes(self.pending_tags, dict.fromkeys(keys, change))
            await self._writer.write(replace(self._catalog.index, pending_tags=pending))

    async def share(self, names: Iterable[Reference]) -> None:
        """In a swarm, waits until these tags are stored; called before a client gets its answer."""
        if self.share_tags is not None:
            await self.share_tags([name.key for name in names])

    def tag_warnings(self, names: Iterable[Reference]) -> list[str]:
        """For the client that has just set these tags: a warning if the wait for the swarm was given up."""
        warning = self.warn_of_tags([name.key for name in names])
        return [warning] if warning else []

    async def forget_pending(self, stored: PendingTags) -> None:
        """The managers have stored these changes of tags.

        Raises:
            SystemFailureError: the disk failed.
        """
        async with self._catalog.lock:
            index = replace(self._catalog.index, pending_tags=without(self.pending_tags, stored))
            await self._writer.write(index, notifies=False)

    async def name(
        self, image_id: str, names: Iterable[Reference], *, is_local: bool = False
    ) -> None:
        """Gives an image further names, tags and digests, which a registry knows unless they are local.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        async with self._catalog.lock:
            stored, known = self._catalog.lookup.find(image_id), self._catalog.index.names
            new = {name.key: image_id for name in names}
            is_local = is_local and stored.is_local
            if new.items() <= known.items() and is_local == stored.is_local:
                return
            stored = replace(stored, tagged_at=self._clock.now(), is_local=is_local)
            pending = after_pull(self.pending_tags, known, new, self._clock.now())
            await self._write(stored, new, pending)

    async def _write(self, image: StoredImage, new: Mapping[str, str], tags: PendingTags) -> None:
        index = self._catalog.index
        images, names = {**index.images, image.id: image}, {**index.names, **new}
        await self._writer.write(Index(images=images, names=names, pending_tags=tags))


def check_tags(names: Iterable[Reference]) -> None:
    """Raises ``InvalidInputError`` for a name that cannot be a tag."""
    for name in names:
        if name.digest:
            raise InvalidInputError("refusing to create a tag with a digest reference")
        if name.familiar_name == "sha256":  # "sha256:1234" would also be an image id
            raise InvalidInputError(
                "refusing to create an ambiguous tag using digest algorithm as name"
            )
