"""Finds images of an index by their names, digests and ids. Pure."""

from collections import defaultdict
from collections.abc import Sequence

from common.error_codes import ErrorCode
from common.errors import InvalidInputError, NotFoundError
from common.images.reference import (
    Reference,
    id_prefix,
    is_digest,
    parse_reference,
    reference_or_none,
)
from worker.images.content_store import Index, StoredImage


class Lookup:
    """Made anew for each index, so that nothing walks through all images later."""

    def __init__(self, index: Index, before: "Lookup | None" = None) -> None:
        """``before`` is that of an earlier index: its names are not parsed again."""
        self.index = index
        known = before._parsed if before else {}  # noqa: SLF001 - of this class
        self._parsed: dict[str, Reference] = {
            name: known.get(name) or parse_reference(name) for name in index.names
        }
        self._names: defaultdict[str, list[str]] = defaultdict(list)
        for name, image_id in sorted(index.names.items()):
            self._names[image_id].append(name)
        self._of_digest: defaultdict[str, list[str]] = defaultdict(list)
        self.listed = {key: image for key, image in index.images.items() if not image.is_removed}
        """The images that users see."""
        for image in self.listed.values():
            for digest in {image.id, image.manifest}:
                self._of_digest[digest].append(image.id)
        self.manifests = frozenset(
            [image.manifest for image in index.images.values()]
            + [name.partition("@")[2] for name in index.names]
        ).difference(index.images)
        """Digests of the images' manifests and indexes."""

    def names_of(self, image_id: str) -> Sequence[str]:
        """All names of an image."""
        return self._names.get(image_id, ())

    def references_of(self, image_id: str) -> tuple[Reference, ...]:
        """The same, parsed."""
        return tuple(map(self._parsed.__getitem__, self.names_of(image_id)))

    def has_manifest(self, name: Reference) -> bool:
        """Whether an image of this repository has the name's digest, for its index or its manifest."""
        return name.key in self.index.names or any(
            known.startswith(f"{name.name}@")
            for image_id in self._of_digest.get(name.digest, ())
            for known in self.names_of(image_id)
        )

    def find(self, text: str, *, for_container: bool = False) -> StoredImage:
        """An image by name:tag, name@digest or (the beginning of) its id.

        ``for_container``: by its full id, also one that was removed and is kept for its containers.

        Raises:
            NotFoundError: "No such image: x:1".
            InvalidInputError: several ids begin like this.
        """
        images = self.listed
        if is_digest(text) and text in (self.index.images if for_container else images):
            return self.index.images[text]
        name = reference_or_none(text)
        if name is not None:
            image_id = self.index.names.get(name.key) or self._by_digest(name)
            if image_id is not None:
                return images[image_id]
        prefix = id_prefix(text)
        matching = [key for key in images if key[7:].startswith(prefix)] if prefix else []
        if len(matching) == 1:
            return images[matching[0]]
        if matching:
            raise InvalidInputError(f"image id {text} is ambiguous", hint="use a longer prefix")
        raise NotFoundError(
            f"No such image: {name.tagged().familiar if name else text}",
            code=ErrorCode.NO_SUCH_IMAGE,
        )

    def _by_digest(self, name: Reference) -> str | None:
        """``web:1@sha256:…`` names the image with that id or manifest, if ``web`` names it too.

        An image without any name matches as well: its tag has moved to a newer image, and services still run it.
        """
        for image_id in self._of_digest.get(name.digest, ()) if name.digest else ():
            same = self.references_of(image_id)
            if not same or any(known.familiar_name == name.familiar_name for known in same):
                return image_id
        return None
