"""The places where an image comes from that a user pulls by name, on the node of a manager."""

from collections.abc import Callable
from dataclasses import dataclass, field

from typing_extensions import override

from common.images.oci import Descriptor, parse_manifest
from common.images.reference import Reference
from common.images.registry_auth import ANONYMOUS, Credentials
from common.protocol.image_messages import ImageFound
from worker.images.pull import Registries
from worker.images.sharing.interfaces import ImageManagers, NodeBlobs
from worker.images.sharing.reader import ReadAhead
from worker.images.sharing.source import SwarmSource


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedImage:
    """What the managers say that a name means."""

    pull_id: str
    """By which the managers know the pull; of this node alone."""
    name: Reference
    """With the digest."""
    found: ImageFound
    registry_auth: str = field(repr=False)
    """The user's credentials for the registry."""


class NamedSource(SwarmSource):
    """As for a task, whose place the pull takes: the managers let this node have the blobs until ``end``."""

    def __init__(
        self,
        image: NamedImage,
        registries: Registries,
        managers: ImageManagers,
        nodes: NodeBlobs,
        ahead: ReadAhead,
    ) -> None:
        super().__init__(image.pull_id, registries, managers, nodes, ahead)
        self._image = image

    @override
    async def _ask(self, manifest: str) -> ImageFound:
        image = self._image
        return await self._managers.find_named(
            str(image.name), image.registry_auth, pull_id=self._task_id, manifest=manifest
        )

    @override
    async def resolve(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Descriptor:
        """What the managers have said: a registry could mean another image by the same tag."""
        found = self._image.found
        kind = parse_manifest(found.body).media_type
        return Descriptor(media_type=kind, digest=found.digest, size=len(found.body))

    @override
    def end(self, has: Callable[[str], bool]) -> None:
        super().end(has)
        self._managers.end_pull(self._task_id)
