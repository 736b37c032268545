"""Tags images, and reports the changed tags to the swarm."""

from collections.abc import Iterable
from dataclasses import replace

from common.errors import InvalidInputError
from common.images.reference import Reference
from worker.images.content_store import Index
from worker.images.index_writer import IndexWriter
from worker.images.pending_tags import PendingTag, PendingTags, with_changes, without
from worker.images.spool import in_thread


class ImageTagger(IndexWriter):
    """The part of ``ImageStore`` that names existing images."""

    async def tag(self, reference: str, name: Reference) -> None:
        """Gives an image one more name; a name that another image had moves to this one.

        Raises:
            NotFoundError: "No such image: x:1".
            InvalidInputError: the name has a digest, or looks like one.
        """
        check_tags([name])
        async with self._writing:
            stored = replace(self._lookup.find(reference), tagged_at=self._clock.now())
            change = PendingTag(at=stored.tagged_at, digest=stored.manifest)
            await self._replace_index(
                Index(
                    images={**self.index.images, stored.id: stored},
                    names={**self.index.names, name.key: stored.id},
                    pending_tags=with_changes(self.pending_tags, {name.key: change}),
                )
            )
        self.tell("tag", stored.id, name.tagged().familiar)
        await self._share([name])

    async def note_pushed(self, name: Reference, digest: str) -> None:
        """A tag was pushed: from now on its registry says what it means in the swarm."""
        await self._note_tags([name.key], digest, is_pushed=True)
        await self._share([name])

    async def _note_tags(
        self, names: Iterable[str], digest: str, *, is_pushed: bool = False
    ) -> None:
        async with self._writing:
            change = PendingTag(at=self._clock.now(), digest=digest, is_pushed=is_pushed)
            pending = with_changes(self.pending_tags, dict.fromkeys(names, change))
            await self._replace_index(replace(self.index, pending_tags=pending))

    async def _share(self, names: Iterable[Reference]) -> None:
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
        async with self._writing:
            pending = without(self.pending_tags, stored)
            await in_thread(self._write_index, replace(self.index, pending_tags=pending))

    async def name(
        self, image_id: str, names: Iterable[Reference], *, is_local: bool = False
    ) -> None:
        """Gives an image further names, tags and digests, which a registry knows unless they are local.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        async with self._writing:
            stored = self._lookup.find(image_id)
            new = {name.key: image_id for name in names}
            is_local = is_local and stored.is_local
            if new.items() <= self.index.names.items() and is_local == stored.is_local:
                return
            stored = replace(stored, tagged_at=self._clock.now(), is_local=is_local)
            await self._replace_index(
                Index(
                    images={**self.index.images, image_id: stored},
                    names={**self.index.names, **new},
                    pending_tags=self._pending_after_pull(new),
                )
            )


def check_tags(names: Iterable[Reference]) -> None:
    """Raises ``InvalidInputError`` for a name that cannot be a tag."""
    for name in names:
        if name.digest:
            raise InvalidInputError("refusing to create a tag with a digest reference")
        if name.familiar_name == "sha256":  # "sha256:1234" would also be an image id
            raise InvalidInputError(
                "refusing to create an ambiguous tag using digest algorithm as name"
            )
