"""Pins the image of a revision that could not be resolved when it was written, so that all its tasks run one image."""

from collections.abc import Awaitable, Callable
from typing import Final

from common.aio.key_locks import KeyLocks
from common.cache import BoundedCache
from common.errors import ConflictError, NotFoundError, UnavailableError
from common.features import ROLLOUTS, is_enabled
from common.model.service import PinnedImage, Revision, Service
from common.model.task import Task
from common.services.revisions import revision_of_task
from common.services.task_image import follows_tag
from common.system.clock import Clock
from manager.images.interfaces import LeaderStore
from manager.orchestrator import transitions
from manager.store.changes import Update

ATTEMPTS_MAX: Final = 100
PAUSE_SECONDS: Final = 0.5
"""Between attempts to store a pin. Together they outlast an agent's request: it must not get an unpinned answer."""
CACHED_MAX: Final = 10_000


class LatePins:
    """Resolves the tag of a revision once, for its first task."""

    def __init__(self, store: LeaderStore, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._locks = KeyLocks()
        self._cached = BoundedCache[tuple[str, int], str](CACHED_MAX)
        """Digests that must not be stored, by service and version: with ``swarmd.pull``, or managers of 0.1.0."""

    def cached(self, service_id: str, version: int) -> str:
        """The digest that this leader gives to tasks of an unpinned revision; "" if none has asked."""
        return self._cached.get((service_id, version), "")

    async def digest(self, task: Task, resolve: Callable[[], Awaitable[PinnedImage]]) -> str:
        """The digest of the task's revision. Without one, that of ``resolve`` is stored first.

        Raises:
            SwarmdError: as ``resolve``, or the store is unavailable.
        """
        async with self._locks.one(f"{task.service_id} {task.spec_version}"):
            if stored := self._stored(task):
                return stored
            cached = self.cached(task.service_id, task.spec_version)
            image = PinnedImage(digest=cached) if cached else await resolve()
            if stored := await self._store_pin(task, image):
                return stored
            self._cached[task.service_id, task.spec_version] = image.digest
            return image.digest

    def _revision(self, task: Task) -> tuple[Service, Revision] | None:
        """The task's revision, if it may be pinned."""
        state = self._store.state
        service = state.services.get(task.service_id)
        if service is None or follows_tag(task) or not is_enabled(state.cluster(), ROLLOUTS):
            return None
        revision = revision_of_task(service, task)
        return None if revision is None else (service, revision)

    def _stored(self, task: Task) -> str:
        found = self._revision(task)
        return found[1].image.digest if found else ""

    async def _store_pin(self, task: Task, image: PinnedImage) -> str:
        """Returns the stored digest, which a client may have written first; "" if none may be stored."""
        for _ in range(ATTEMPTS_MAX):
            found = self._revision(task)
            if found is None or found[1].image.digest:
                return self._stored(task)
            pinned = transitions.pinned(found[0], found[1].number, image)
            try:
                await self._store.propose([Update(object=pinned)])
            except (ConflictError, NotFoundError):
                continue  # the service has changed meanwhile
            except UnavailableError:
                await self._clock.sleep(PAUSE_SECONDS)
        raise UnavailableError(f"cannot record the image of service {task.service_name}")
