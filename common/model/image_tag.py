"""A tag that was built, loaded or set in the swarm."""

from dataclasses import dataclass

from common.model.fields import Timestamp
from common.model.meta import Stored


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageTag(Stored):
    """A tag; its id is its full name, such as "docker.io/library/web:1". Written by ``manager.images.tags``."""

    digest: str = ""
    """Of the manifest of its newest image."""
    node_id: str = ""
    """The node on which it was set."""
    is_from_manager: bool = False
    """That node was a manager at the time."""
    set_at: Timestamp = 0.0
    """By the leader's clock. It only orders tags that nodes report late."""
    is_released: bool = False
    """It was pushed, pulled or removed on that node since: its registry comes first again."""
    ignored_node_id: str = ""
    """A worker that has set it to another image since, which does not replace a manager's. Deploys warn of it."""
