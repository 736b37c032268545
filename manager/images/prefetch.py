"""Decides whether a deploy has to wait for the image of a service that starts no task.

A scheduled job, or a service without replicas, would otherwise pull its image when the deploy's credentials have
expired. ``keeping`` has nodes fetch it; nothing here is stored, so a new leader waits for their reports again.
"""

from collections.abc import Callable, Hashable, Iterable
from typing import Final

from common.cache import BoundedCache
from common.model.node import node_name
from common.model.service import Service
from common.protocol.image_messages import IMAGES_PER_MESSAGE_MAX, KEEP_ERROR_CHARS_MAX, HeldImages
from common.services.jobs import Kind, kind_of
from common.services.rollout_labels import update_deadline_seconds
from common.services.scaling import wants_no_tasks
from common.system.clock import Clock
from common.text.plain_text import plain
from manager.images.catalog import Catalog
from manager.images.keeping import ImageKeeping
from manager.images.needs import pinned_image
from manager.store.confirmation import MissingImage
from manager.store.state import State

REMEMBERED_MAX: Final = 10_000


class Prefetch:
    """Follows the fetches for one leader epoch."""

    def __init__(
        self,
        state: Callable[[], State],
        catalog: Catalog,
        keeping: ImageKeeping,
        retry: Callable[[str], None],
        clock: Clock,
    ) -> None:
        """``retry`` has a node try its missing images again at once."""
        self._retry = retry
        self._state, self._catalog, self._keeping, self._clock = state, catalog, keeping, clock
        self._errors = BoundedCache[tuple[str, str], tuple[int, str]](REMEMBERED_MAX)
        """By node and image: the index of the store when the error was reported, and its text."""
        self._waiting_since = BoundedCache[tuple[str, int], float](REMEMBERED_MAX)
        self.waiters: dict[Hashable, Callable[[], None]] = {}
        """Each is called once, when a result may have changed."""

    def note_report(self, node_id: str, told: HeldImages) -> None:
        """Only errors of the nodes that were chosen for an image count."""
        for image, error in [*told.keep_errors.items()][:IMAGES_PER_MESSAGE_MAX]:
            if node_id in self._keeping.chosen_for(image):
                text = " ".join(plain(error[:KEEP_ERROR_CHARS_MAX]).split())
                self._errors[node_id, image] = self._state().index, text
        if told.images or told.keep_errors:
            self.wake_all()

    def wake_all(self) -> None:
        """Calls the waiters."""
        waiters, self.waiters = self.waiters, {}
        for wake in waiters.values():
            wake()

    def missing(self, service_ids: Iterable[str], since: int) -> MissingImage | None:
        """What a deploy waits for, a failure first. Errors from before the index ``since`` are of an earlier deploy."""
        services = filter(None, map(self._state().services.get, service_ids))
        found = (self._missing(one, since) for one in services if _starts_no_task(one))
        return max(filter(None, found), key=lambda one: bool(one.error), default=None)

    def _missing(self, service: Service, since: int) -> MissingImage | None:
        state, name = self._state(), service.spec.name
        image = pinned_image(state, service)
        if not image or image.partition("@")[2] in self._catalog:
            return None
        nodes = self._keeping.chosen_for(image)
        if self._keeping.looked_at < service.version:
            self._keeping.look_soon()
        elif not nodes:
            return None  # no node could run it now, or all are of an earlier release
        errors = [self._errors.get((node_id, image), (-1, "")) for node_id in nodes]
        if errors and all(index >= since for index, _ in errors):
            node = state.nodes.get(nodes[0])
            where = node_name(node) if node else nodes[0]
            text = f"node {where} cannot fetch its image: {errors[0][1]}"
            return MissingImage(service=name, error=text)
        for node_id, (index, _) in zip(nodes, errors, strict=True):
            if 0 <= index < since and self._keeping.looked_at >= service.version:
                self._errors.pop((node_id, image), None)
                self._retry(node_id)
        now, seconds = self._clock.monotonic(), update_deadline_seconds(service.spec.labels)
        started = self._waiting_since[service.id, since] = self._waiting_since.get(
            (service.id, since), now
        )
        if now - started >= seconds:
            text = f"no node has fetched its image within {seconds:g} seconds"
            return MissingImage(service=name, error=text)
        return MissingImage(service=name)


def _starts_no_task(service: Service) -> bool:
    if service.job_status is not None:
        return kind_of(service) is Kind.SCHEDULED
    return wants_no_tasks(service)
