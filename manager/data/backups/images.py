"""Selects the images of a backup: those that services need and no registry has."""

from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from typing import Final

from common.errors import InvalidInputError
from common.images.reference import id_prefix, is_image_reference, parse_reference
from common.model.backup import ImageBackup
from common.model.service import Service
from common.services.revisions import current_revision
from manager.data.backups.coverage import is_left_out
from manager.images.catalog import Catalog
from manager.images.needs import SHORT_ID_LENGTH, Needs
from manager.orchestrator.spec_changes import image_of
from manager.store.state import State

UNNAMED: Final = "docker.io/library/unnamed"
"""Stands for the repository of an image that is named by its ID. No such name is restored."""


def local_images(
    state: State,
    needs: Needs,
    catalog: Catalog,
    is_local: Callable[[str], bool],
    saved: Collection[ImageBackup],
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
    return [*found, *_by_id(state, needs, catalog, found, saved)]


def _by_id(
    state: State,
    needs: Needs,
    catalog: Catalog,
    found: Collection[ImageBackup],
    saved: Collection[ImageBackup],
) -> Iterator[ImageBackup]:
    """The images that services name by ID. No registry can supply an image by its ID."""
    current = {image_of(service.spec) for service in _saved_services(state)}
    digests = {image.digest for image in found}
    for text in sorted(needs.ids):
        if is_image_reference(text) and parse_reference(text).tagged().key in catalog:
            continue  # a name such as "cafe" takes precedence
        prefix = f"sha256:{id_prefix(text)}"
        held = [one for one in catalog.images.keys() if one.id.startswith(prefix)]  # noqa: SIM118
        image = ImageBackup(name=UNNAMED, digest="", id=text)
        if manifests := {one.manifest for one in held if one.manifest}:
            yield from (replace(image, digest=one) for one in sorted(manifests - digests))
            digests |= manifests
        elif earlier := [one for one in saved if one.id == text]:
            yield earlier[-1]
        elif text in current and (held or _is_unmistakable_id(text)):
            why = "it cannot be saved: load it again" if held else "no connected node has it"
            yield replace(image, error=why)


def _is_unmistakable_id(text: str) -> bool:
    return len(text) >= SHORT_ID_LENGTH


def _saved_services(state: State) -> Iterator[Service]:
    """Those whose missing image makes a backup incomplete."""
    return (one for one in state.services.values() if not is_left_out(state, one, {}))


def _current_images(state: State) -> Iterator[str]:
    for service in _saved_services(state):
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
