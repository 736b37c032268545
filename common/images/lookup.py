"""The result of resolving an image's tag for a service."""

from collections.abc import Iterable
from dataclasses import dataclass

from common.images import oci
from common.model.placement import Platform

PLATFORMS_MAX = 32
PLATFORM_CHARS_MAX = 32
"""Of an operating system or an architecture: revisions store them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageLookup:
    """What a tag means now."""

    digest: str = ""
    """Of the manifest or index; "" if it is not known."""
    platforms: tuple[Platform, ...] = ()
    warning: str = ""
    """For the client: why there is no digest, or why it may not be the registry's."""
    is_cached: bool = False
    """The registry did not confirm the digest: it is that of a copy which a node still has."""
    is_missing: bool = False
    """The registry has no such image or denies access to it, and no node has it."""
    is_conflict: bool = False
    """Nodes have images with the tag, but it is ambiguous, or its newest image is not among them."""


def placement_platforms(platforms: Iterable[oci.Platform | None]) -> tuple[Platform, ...]:
    """The platforms of an image as a placement names them. All variants of arm count as one, as in Docker."""
    found = dict.fromkeys(
        Platform(
            architecture="" if one.architecture == "arm" else one.architecture[:PLATFORM_CHARS_MAX],
            os=one.os[:PLATFORM_CHARS_MAX],
        )
        for one in platforms
        if one is not None and one.os != "unknown"
    )
    return tuple(found) if len(found) <= PLATFORMS_MAX else ()


def unresolved_warning(image: str, reason: str) -> str:
    """The warning for a tag that has no digest."""
    return f"image {image} could not be resolved: {reason}"
