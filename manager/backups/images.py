"""Selects the images of a backup: those that services need and no registry has."""

from collections.abc import Callable, Iterable, Iterator

from common.errors import InvalidInputError
from common.images.reference import parse_reference
from common.model.backup import ImageBackup
from common.services.revisions import current_revision
from manager.images.catalog import Catalog
from manager.images.needs import Needs
from manager.orchestrator.spec_changes import image_of
from manager.store.state import State


def local_images(
    state: State,
    needs: Needs,
    catalog: Catalog,
    is_local: Callable[[str], bool],
    saved: Iterable[ImageBackup],
) -> list[ImageBackup]:
    """An image that no connected node has is included if it is known to be local, so that its absence is reported."""
    earlier = {f"{image.name}@{image.digest}": image for image in saved}
    tags: dict[str, list[str]] = {}
    for tag in state.image_tags.values():
        if not tag.is_released:
            tags.setdefault(f"{tag.id.rpartition(':')[0]}@{tag.digest}", []).append(tag.id)
    built = {key.partition("@")[0] for key in tags}
    current = set(_current_images(state))
    found = []
    for key in sorted({*needs.placements, *_by_name(needs, catalog)}):
        name, _, digest = key.partition("@")
        image = ImageBackup(name=name, digest=digest, tags=tuple(sorted(tags.get(key, ()))))
        if digest in catalog:
            # Any worker can claim that a registry has an image, so what the store knows counts as well.
            if image.tags or key in earlier or is_local(key):
                found.append(image)
        elif key in earlier:
            found.append(earlier[key])
        elif key in current and name in built:
            found.append(image)
    return found


def _current_images(state: State) -> Iterator[str]:
    for service in state.services.values():
        try:
            name = parse_reference(image_of(service.spec))
        except InvalidInputError:  # an image id
            continue
        yield f"{name.name}@{name.digest or current_revision(service).image.digest}"


def _by_name(needs: Needs, catalog: Catalog) -> Iterator[str]:
    """The images of revisions that have no digest."""
    for name in needs.names:
        for held in catalog.images_with(name):
            if held.manifest:
                yield f"{name.rpartition(':')[0]}@{held.manifest}"
