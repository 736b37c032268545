"""Which services depend on an image that no registry has, and which nodes have it."""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from common.images.reference import reference_or_none
from common.model.task import Task
from common.services.revisions import current_revision
from manager.images.catalog import Catalog
from manager.orchestrator.spec_changes import image_of
from manager.store.state import State


class _LocalImage(NamedTuple):
    name: str
    holders: Collection[str]


class LocalImages:
    """The images that were built or loaded in the swarm. Any other is assumed to be at its registry."""

    def __init__(self) -> None:
        self._of_service: dict[str, _LocalImage] = {}

    def read(self, state: State, catalog: Catalog) -> Iterator[None]:
        """Notes the holders of each; yields after each service."""
        for service in state.services.values():
            image = image_of(service.spec)
            name = reference_or_none(image)
            key = f"{name.name}:{name.tagged().tag}" if name else ""
            tag = state.image_tags.get(key)
            digest = (name.digest if name else "") or current_revision(service).image.digest
            held = catalog.images_with(digest or key)
            # If no connected node has it, only its tag tells where it came from.
            is_built = tag is not None and not tag.is_released
            if all(one.is_local for one in held) if held else is_built:
                shared = (one for one in held if one.manifest)
                holders = {node_id for one in shared for node_id in catalog.images.holders(one)}
                self._of_service[service.id] = _LocalImage(image.partition("@")[0], holders)
            yield

    def why_missing(self, lost_id: str, task: Task) -> str:
        """Why no remaining node can get the task's image; "" if they can."""
        image = self._of_service.get(task.service_id)
        if image is None or any(one != lost_id for one in image.holders):
            return ""
        return f"no other node has image {image.name}, which was built or loaded in the swarm: push it to a registry"
