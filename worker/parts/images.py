"""The parts of a worker that store, fetch, share and remove images, and how they are connected."""

import contextlib
import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING

from common.engine_api.endpoints import lazily
from common.events import EventLog
from common.ids import id_source
from common.images.reference import Reference
from common.images.registry_auth import decode_credentials
from common.protocol.image_messages import HeldImage
from common.services.service_labels import PullPolicy
from common.system.ages import Ages
from common.system.clock import Clock
from worker.agent.image_requests import ImageRequests
from worker.agent.tag_reporter import TagReporter
from worker.images.collector import CollectorDependencies, ImageCollector, disk_usage
from worker.images.held import HeldContent
from worker.images.kept import KeptImages
from worker.images.named_images import NamedImages
from worker.images.progress import size_text
from worker.images.prune_guard import needed_ids
from worker.images.pull import Puller
from worker.images.pull_policy import ImageSupply
from worker.images.registry.client import LOOKUP_LIMITED_SECONDS_MAX, Registries
from worker.images.service_use import ServiceUse
from worker.images.sharing.rate import ShareRate
from worker.images.store import Image, ImageStore
from worker.kernel.fs.reserve import Reserve
from worker.parts.options import WorkerOptions

if TYPE_CHECKING:
    from worker.api.transfers import Transfers
    from worker.images.confined import ImageSources
    from worker.images.registry.address_filter import AddressFilter
    from worker.images.sharing.server import BlobServer


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageUsers:
    """What the rest of the worker knows about the use of images."""

    cached_digests: Callable[[], frozenset[str]]
    """The blobs that the build cache keeps."""
    expire_cache: Callable[[float, int | None], Awaitable[int]]
    """As ``ImageBuilder.expire_cache``."""
    has_task: Callable[[Image], bool]
    is_in_swarm: Callable[[], bool]


class ImageParts:
    """Creates the parts; ``WorkerNode`` opens and runs them."""

    def __init__(
        self,
        options: WorkerOptions,
        users: ImageUsers,
        events: EventLog,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        root, settings = options.data_root / "images", options.registries
        self._users, self._settings, self._clock, self._rng = users, settings, clock, rng
        self.store = store = ImageStore(str(root), clock, events, kept=users.cached_digests)
        self.registries = Registries(settings, clock, rng, stored=store.catalog.stored_manifest)
        self._puller = puller = Puller(store, self.registries)
        self.supply = ImageSupply(store.catalog, self.registries, puller)
        self.named = NamedImages(store, self.registries, puller, self.supply)
        self.kept = KeptImages(self.supply.has, self._bring, clock)
        self.of_standbys: Callable[[], Collection[str]] = tuple
        """The images that the standbys on this node need."""
        self._tags = TagReporter(store.tagger, clock)
        held = HeldContent(store, puller.readable, self.kept.keep)
        self.requests = ImageRequests(held, clock, id_source(rng), self._tags)
        """Asks the managers about images, and tells them what is here."""
        self._share_rate = ShareRate(options.share_rate, clock)

        def blob_server() -> "BlobServer":
            from worker.images.sharing.server import BlobServer  # noqa: PLC0415 - only once a node asks

            return BlobServer(puller.readable, self.requests, self._share_rate, clock)

        self.blob_server = lazily(blob_server)
        """Gives layers to other nodes."""

        def transfers() -> "Transfers":
            from worker.api.transfers import Transfers  # noqa: PLC0415 - only for clients' pulls and pushes
            from worker.images.push import Pusher  # noqa: PLC0415 - likewise

            return Transfers(self.registries, Pusher(store, self.registries), self.named, clock)

        self.transfers = lazily(transfers)
        deps = CollectorDependencies(
            find_needed=self._needed_by_collector,
            is_in_use=lambda image: self.kept.is_kept(image) or users.has_task(image),
            expire_cache=users.expire_cache,
            ages=Ages(root / "ages"),
            disk_usage=partial(disk_usage, root),
            reserve=Reserve(options.data_root),
            clock=clock,
        )
        use = ServiceUse(root / "service-use", clock)
        self.collector = ImageCollector(store, use, options.image_gc, deps)
        """Removes images that services no longer need."""
        self.kept.on_error = self.requests.report_keep_error
        puller.readable.on_change = self.requests.changed.ring
        store.pruner.find_needed = self._needed
        store.writer.on_change = self._on_changed
        store.tagger.share_tags, store.tagger.warn_of_tags = self._share_tags, self._tag_warning
        self.supply.on_supplied = self.collector.note_supplied

    def faults(self) -> tuple[str, ...]:
        """Warnings for ``info``; some may be empty."""
        return self.supply.fault, self._tags.fault if self._users.is_in_swarm() else ""

    def traffic(self) -> tuple[tuple[str, str], ...]:
        """The bytes received and sent since swarmd started, for ``info``."""
        return (
            ("Images from registries", size_text(self.registries.received_bytes)),
            ("Images from other nodes", size_text(self.supply.received_bytes)),
            ("Images to other nodes", size_text(self._share_rate.given_bytes)),
        )

    async def manifest(
        self, name: Reference, registry_auth: str, *, is_filtered: bool = False
    ) -> tuple[str, bytes]:
        """Digest and bytes of the manifest that a registry has for a name, for the managers.

        Raises:
            SwarmdError: it has none, refuses, or cannot be reached.
        """
        credentials = decode_credentials(registry_auth)
        client = (
            self._filtered_registries() if is_filtered else contextlib.nullcontext(self.registries)
        )
        async with client as registries:
            found = await registries.manifest(
                name, credentials, limited_seconds_max=LOOKUP_LIMITED_SECONDS_MAX
            )
        return found.descriptor.digest, found.body

    def sources(self) -> "ImageSources":
        """Where requests with a credential get their images."""
        from worker.images.confined import ImageSources  # noqa: PLC0415 - only with credentials

        return ImageSources(
            store=self.store,
            registries=self.registries,
            puller=self._puller,
            supply=self.supply,
            named=self.named,
            filtered_registries=self._filtered_registries,
        )

    @cached_property
    def address_filter(self) -> "AddressFilter":
        """The addresses that a credential may not make this node contact."""
        from worker.api.access.node_addresses import read_node_networks  # noqa: PLC0415
        from worker.images.registry.address_filter import AddressFilter  # noqa: PLC0415

        return AddressFilter(read_node_networks)

    def _filtered_registries(self) -> Registries:
        return Registries(
            self._settings,
            self._clock,
            self._rng,
            stored=self.store.catalog.stored_manifest,
            address_filter=self.address_filter,
        )

    def _on_changed(self) -> None:
        self.requests.changed.ring()
        self.collector.changed.ring()

    async def _share_tags(self, names: Sequence[str]) -> None:
        if self._users.is_in_swarm():
            await self.requests.share_tags(names)

    def _tag_warning(self, names: Sequence[str]) -> str:
        return self._tags.warning(names) if self._users.is_in_swarm() else ""

    async def _needed(self, images: Sequence[Image]) -> Collection[str]:
        if not self._users.is_in_swarm():
            return ()
        needed = await needed_ids(images, self.requests.find_needed, self.kept.is_kept)
        return self._assigned_ids().union(needed)

    async def _needed_by_collector(self, images: Sequence[HeldImage]) -> Collection[str] | None:
        needed = await self.requests.find_needed(images, is_automatic=True)
        return None if needed is None else self._assigned_ids().union(needed)

    def _assigned_ids(self) -> set[str]:
        """The images of standbys and of sleeping services, which are known without a leader."""
        present = filter(self.supply.has, self.of_standbys())
        standby_ids = {self.store.catalog.inspect(image).id for image in present}
        return standby_ids | self.store.pruner.sleeping_ids()

    async def _bring(self, image: str) -> None:
        auth = self.kept.registry_auth.get(image, "")
        await self.supply.ensure(image, policy=PullPolicy.MISSING, auth=auth, task_id=image)
