"""A tag that was built, loaded or set in the swarm."""

from dataclasses import dataclass

from common.model.meta import Stored


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageTag(Stored):
    """A tag; its id is its full name, such as "docker.io/library/web:1"."""
