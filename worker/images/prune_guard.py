"""Finds the images that a prune must leave because services need them."""

import logging
from collections.abc import Awaitable, Callable, Collection, Sequence

from common.errors import UnavailableError
from common.protocol.image_messages import HeldImage
from worker.images.held import held_image
from worker.images.store import Image

FindNeeded = Callable[[Sequence[HeldImage]], Awaitable[Collection[str] | None]]
"""As ``worker.agent.image_requests.ImageRequests.find_needed``."""
_log = logging.getLogger("swarmd.images")


async def needed_ids(
    images: Sequence[Image], find_needed: FindNeeded, is_kept: Callable[[Image], bool]
) -> Collection[str]:
    """Asks the leader at each prune: a list that was sent earlier would miss a service that was written just now.

    Without an answer every image stays that no registry has. A leader of release 0.1.0 only says what ``is_kept``.
    """
    held = [held_image(image) for image in images]
    kept = {image.id for image in images if is_kept(image)}
    try:
        needed = await find_needed(held)
    except UnavailableError as error:
        _log.warning("prune is skipping all images that are not in a registry: %s", error)
        return kept | {image.id for image in held if image.is_local}
    return kept if needed is None else needed
