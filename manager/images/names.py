"""Which image a name means where no registry says it: pure."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from common.errors import ConflictError
from common.images.reference import Reference
from common.model.image_tag import ImageTag
from common.protocol.image_messages import HeldImage


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedImage:
    """An image that has the name on a node."""

    held: HeldImage
    node: str
    """The node's name, for people."""
    is_manager: bool


def is_copy(name: Reference, held: HeldImage) -> bool:
    """Whether an image came from a registry or another node under this name: it has the name with a digest, too."""
    return any(known.startswith(f"{name.name}@") for known in held.names)


def is_in_registry(name: Reference, held: HeldImage) -> bool:
    """Whether an image is known to be in the registry under this name."""
    return not held.is_local and is_copy(name, held)


def made_there(name: Reference, found: Iterable[NamedImage]) -> list[NamedImage]:
    """Those that got the name on their node, where they were loaded, built or tagged."""
    return [one for one in found if not is_copy(name, one.held)]


def not_outdated(name: Reference, tag: ImageTag, found: Collection[NamedImage]) -> list[NamedImage]:
    """The images with a name that still count, given its stored tag: older builds do not.

    A worker's tag does not outdate what a manager has set, or what came from a registry.
    """
    newest = [one for one in found if one.held.manifest == tag.digest]
    pulled = [one for one in found if is_in_registry(name, one.held)]
    if tag.is_from_manager:
        return newest or (pulled if tag.is_released else [])
    return [*newest, *pulled, *(one for one in made_there(name, found) if one.is_manager)]


def image_named(name: Reference, found: Iterable[NamedImage]) -> HeldImage | None:
    """The image that a name means; None: no node has one that could be given to others.

    A worker may say anything. So its images never count against what was made on a manager, or what a manager has
    from a registry; and where they differ from what other nodes have, the name means nothing.

    Raises:
        ConflictError: nodes have different images with this name.
    """
    usable = [one for one in found if one.held.manifest]
    counted = _trusted(name, usable)
    images = {one.held.id: one for one in sorted(counted, key=lambda one: one.node, reverse=True)}
    if len(images) > 1:
        second, first = [*images.values()][-2:]
        raise ConflictError(
            f"{name.familiar} is image {_short(first)} on node {first.node},"
            f" but {_short(second)} on node {second.node}",
            hint="load or tag the intended image on a manager, or give it a unique tag",
        )
    return next(iter(images.values())).held if images else None


def _trusted(name: Reference, usable: Collection[NamedImage]) -> Collection[NamedImage]:
    """The images that count: the first kind that there is."""
    on_managers = [one for one in usable if one.is_manager]
    made = made_there(name, usable)
    in_registry = [one for one in usable if is_in_registry(name, one.held)]
    return (
        made_there(name, on_managers)
        or [one for one in in_registry if one.is_manager]
        or (on_managers and [*on_managers, *made])
        or [*made, *in_registry]
        or usable
    )


def _short(named: NamedImage) -> str:
    return named.held.id.partition(":")[2][:12]
