"""All containers of this node, by id and by name.

A requested change is on disk before it is visible. What has happened to a process is visible at once, and is written
when the disk accepts it.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Never
from weakref import WeakSet

from typing_extensions import override

from common.aio.write_retry import WriteRetry
from common.errors import InvalidInputError, NotFoundError, SwarmdError, SystemFailureError
from common.events import EventLog
from common.model.task import SHORT_ID_LENGTH
from common.system.clock import Clock
from common.system.disk_space import is_disk_full
from common.text.matches import listed
from worker.containers.health import HealthMonitor
from worker.containers.links import link_address, link_targets
from worker.containers.record import Container, ContainerState
from worker.containers.resources import networks_of
from worker.containers.restart_policy import has_restart_policy, is_durable
from worker.containers.store import ContainerStore
from worker.containers.wait import Waits


class Subscription(AsyncIterator[Container]):
    """Changes since it was created: the latest state of each container, never a queue that grows."""

    def __init__(self) -> None:
        self._latest: dict[str, Container] = {}
        self._changed = asyncio.Event()

    def put(self, container: Container) -> None:
        """Stores a container's latest state."""
        self._latest[container.id] = container
        self._changed.set()

    @override
    async def __anext__(self) -> Container:
        while not self._latest:
            self._changed.clear()
            await self._changed.wait()
        return self._latest.pop(next(iter(self._latest)))


class ContainerEvents:
    """Publishes changes of containers; a subscription ends when it is garbage collected."""

    def __init__(self) -> None:
        self._listeners: WeakSet[Subscription] = WeakSet()

    def subscribe(self) -> Subscription:
        """Creates a subscription."""
        listener = Subscription()
        self._listeners.add(listener)
        return listener

    def publish(self, container: Container) -> None:
        """Sends a change to every subscriber."""
        for listener in self._listeners:
            listener.put(container)


@dataclass(frozen=True, slots=True)
class ContainerFreeze:
    """One freeze of a container for a backup or a standby."""

    interrupt: Callable[[], Awaitable[None]]
    ended: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True, eq=False)
class LiveContainer:
    """A container's current record, its lock, and the tasks that watch it."""

    container: Container
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while the container is started, paused, changed or removed."""
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    """Whether the current run, or the last one, has ended."""
    freeze: ContainerFreeze | None = None
    """The latest one. It stays after its end, so that an exec can tell that a freeze has overtaken it."""
    frozen_seconds: float = 0.0
    """The total of the freezes that have ended."""
    stop_began_at: float = 0.0
    """Of the latest stop, by the monotonic clock."""
    is_suspended: bool = False
    """All of its processes are frozen, and only ``Stopper.release`` may thaw them."""
    watcher: asyncio.Task[None] | None = None
    health: asyncio.Task[None] | None = None
    monitor: HealthMonitor | None = None
    """Of the current run. It outlasts pauses, because it times the start period."""
    restart: asyncio.Task[None] | None = None
    """Waits for the moment of the next start, while it is RESTARTING."""
    manual_stops: int = 0
    """Requests (restart, remove) that are stopping it now: its restart policy does not apply to that exit."""
    manual_restarts: int = 0
    """How many of these are restarts: its record says RESTARTING then."""
    is_being_removed: bool = False
    """It is being removed, and its record with it: a disk that takes no more does not hold that up."""
    is_auto_removing: bool = False
    """It has ended, or did not start, and is removed for that (``--rm``)."""
    waits: Waits = field(default_factory=Waits)

    def cancel_restart(self) -> None:
        """Cancels the pending restart; the caller holds the lock."""
        if self.restart is not None:
            self.restart.cancel()
            self.restart = None

    @property
    def has_process(self) -> bool:
        """Whether its first process runs."""
        return self.container.has_process

    @property
    def current_freeze(self) -> ContainerFreeze | None:
        """The freeze that holds it now."""
        return self.freeze if self.freeze and not self.freeze.ended.is_set() else None

    @property
    def is_active(self) -> bool:
        """Whether it runs, or will restart."""
        return self.container.is_active


class ContainerRegistry:
    """The containers. Only its methods change a container's record."""

    def __init__(self, records: ContainerStore, clock: Clock, events: EventLog) -> None:
        self.clock = clock
        self._records, self._events = records, events
        self._live: dict[str, LiveContainer] = {}
        self._names: dict[str, str] = {}
        self._by_network: dict[str, dict[str, LiveContainer]] = {}
        """Those on each network, or to be on it, by their ids."""
        self._by_link_target: dict[str, dict[str, LiveContainer]] = {}
        """Those with a legacy link to each container, by its short id."""
        self._changes = ContainerEvents()
        self._unsaved: set[str] = set()
        """Ids of the containers whose record on disk is out of date, or not flushed."""
        self._retry = WriteRetry("container records", clock)
        self.update_link: Callable[[Container, Container, Container], None] | None = None
        """Called with a container and the previous and current record of a link target whose address has changed."""

    # -------------------------------------------------------------------------------- looking

    def get(self, container_id: str) -> LiveContainer | None:
        """By its full id."""
        return self._live.get(container_id)

    def named(self, name: str) -> LiveContainer | None:
        """By its name."""
        return self._live.get(self._names.get(name, ""))

    def known(self, container_id: str) -> LiveContainer:
        """By its full id.

        Raises:
            NotFoundError: "No such container: x".
        """
        live = self._live.get(container_id)
        if live is None:
            raise NotFoundError(f"No such container: {container_id}")
        return live

    def find(self, reference: str) -> LiveContainer:
        """By full id, then name, then unique beginning of an id.

        Raises:
            NotFoundError: "No such container: x".
            InvalidInputError: the beginning of several ids.
        """
        exact = self.get(reference) or self.named(reference.removeprefix("/"))
        if exact is not None:
            return exact
        matching = [key for key in self._live if reference and key.startswith(reference)]
        if len(matching) > 1:
            found = [self._live[key].container for key in matching]
            matches = listed([(one.id, f"{one.config.name}, {one.state.value}") for one in found])
            raise InvalidInputError(
                f"multiple IDs found with provided prefix: {reference}: {matches}"
            )
        if not matching:
            raise NotFoundError(f"No such container: {reference}")
        return self._live[matching[0]]

    def find_running(self, reference: str) -> Container | None:
        """As ``find``; None if there is no such container or it does not run."""
        try:
            live = self.find(reference)
        except SwarmdError:
            return None
        return live.container if live.has_process else None

    def all(self) -> Sequence[LiveContainer]:
        """All of them, the newest first."""
        return _newest_first(self._live.values())

    def on_network(self, network_id: str) -> Sequence[LiveContainer]:
        """Those that are on a network, or are to be on it once they start, the newest first."""
        return _newest_first(self._by_network.get(network_id, {}).values())

    def linking_to(self, container_id: str) -> Sequence[LiveContainer]:
        """Those with a legacy link to a container."""
        return [*self._by_link_target.get(container_id[:SHORT_ID_LENGTH], {}).values()]

    def check_here(self, live: LiveContainer) -> None:
        """Raises if the container was removed, or is being removed.

        Raises:
            NotFoundError: "No such container: x".
        """
        if live.is_being_removed or not self.is_here(live):
            raise NotFoundError(f"No such container: {live.container.id}")

    @asynccontextmanager
    async def locked(self, live: LiveContainer) -> AsyncIterator[None]:
        """Holds the container's lock.

        Raises:
            NotFoundError: it was removed before the lock was free.
        """
        async with live.lock:
            self.check_here(live)
            yield

    def is_here(self, live: LiveContainer) -> bool:
        """Whether the container has not been removed."""
        return self._live.get(live.container.id) is live

    def changed(self) -> AsyncIterator[Container]:
        """Yields each container when it changes; a slow reader gets only the latest state of each."""
        return self._changes.subscribe()

    # ------------------------------------------------------------------------------- changing

    def add(self, container: Container) -> LiveContainer:
        """Adds a container whose record is on disk, or pending."""
        live = LiveContainer(container)
        if self._records.is_pending(container.id):
            self._unsaved.add(container.id)
        self._names[container.config.name] = container.id
        self._live[container.id] = live
        self._index(live, before=None, now=container)
        self._changes.publish(container)
        return live

    def drop(self, live: LiveContainer) -> None:
        """Removes a container whose record has been deleted."""
        del self._live[live.container.id]
        self._unsaved.discard(live.container.id)
        del self._names[live.container.config.name]
        self._index(live, before=live.container, now=None)
        live.waits.gone(live.container)

    def update(self, live: LiveContainer, container: Container) -> None:
        """Replaces a container's record: on disk first, then in memory, then for subscribers.

        Raises:
            SystemFailureError: the disk failed; the old value stands.
        """
        self._records.write(container)
        self._replace(live, container)

    def _replace(self, live: LiveContainer, container: Container) -> None:
        """In memory, and for subscribers."""
        before, live.container = live.container, container
        self._index(live, before=before, now=container)
        self._changes.publish(container)
        if self.update_link and link_address(before) != link_address(container):
            for other in self.linking_to(container.id):
                self.update_link(other.container, before, container)

    def _index(
        self, live: LiveContainer, *, before: Container | None, now: Container | None
    ) -> None:
        """Updates the indexes by network and by link target."""
        _move(self._by_network, live, *(networks_of(one) if one else () for one in (before, now)))
        targets = (link_targets(one.config) if one else () for one in (before, now))
        _move(self._by_link_target, live, *targets)

    def observe(self, live: LiveContainer, container: Container) -> None:
        """As ``update``, for what is true whatever the disk says: a write that fails is repeated later."""
        try:
            self._records.write(container)
        except SystemFailureError as error:
            self._records.write_pending(container)
            self._save_later(live, error)
        self._replace(live, container)

    async def update_despite_full_disk(self, live: LiveContainer, container: Container) -> None:
        """``update``, and ``flush`` if it has a restart policy; on a full disk both are repeated later.

        Raises:
            SystemFailureError: the disk failed in another way.
        """
        try:
            self.update(live, container)
        except SystemFailureError as error:
            if not is_disk_full(error):
                raise
            self._records.write_pending(container)
            self._save_later(live, error)
            self._replace(live, container)
        try:
            if has_restart_policy(container):
                await self.flush(live)
        except SystemFailureError as error:
            if not is_disk_full(error):
                raise

    async def flush_or_retry(self, live: LiveContainer) -> None:
        """``flush`` for a caller that need not know of a failure."""
        with suppress(SystemFailureError):  # flush has logged it, and has it repeated
            await self.flush(live)

    def _save_later(self, live: LiveContainer, error: SystemFailureError) -> None:
        self._unsaved.add(live.container.id)
        self._retry.failed(error)

    async def retry_writes(self) -> Never:
        """Writes the records that the disk has refused, once it accepts them."""
        await self._retry.run(self.save_unsaved)

    async def save_unsaved(self) -> None:
        """Tries once to write each record that is out of date."""
        for container_id in tuple(self._unsaved):
            if (live := self.get(container_id)) is None:
                continue
            self._unsaved.discard(container_id)
            try:
                self._records.write(live.container)
                await self.flush(live)
            except SystemFailureError as error:
                if self.is_here(live):
                    self._save_later(live, error)
            await asyncio.sleep(0)

    async def flush(self, live: LiveContainer) -> None:
        """Makes the record durable, if it has to survive a power failure. A flush that fails is repeated later.

        Raises:
            SystemFailureError: the disk failed, and it has not been removed meanwhile.
        """
        if not is_durable(live.container):
            return
        try:
            if live.container.id in self._unsaved:
                self._records.write(live.container)
            await asyncio.to_thread(self._records.flush, live.container.id)
        except SystemFailureError as error:
            if self.is_here(live) and not live.is_being_removed:
                self._save_later(live, error)
                raise

    def rename(self, live: LiveContainer, name: str) -> None:
        """Changes the name, which must be free.

        Raises:
            SystemFailureError: the disk failed; the old name stands.
        """
        before = live.container
        self.update(live, replace(before, config=replace(before.config, name=name)))
        del self._names[before.config.name]
        self._names[name] = before.id

    def die(self, live: LiveContainer, error: str) -> None:
        """Marks a container that could not be removed completely as dead."""
        dead = replace(live.container, state=ContainerState.DEAD, error=error)
        self.observe(live, dead)
        live.is_auto_removing = False
        live.waits.gone(dead)

    # -------------------------------------------------------------------------------- telling

    def log_event(self, container: Container, action: str, **attributes: str) -> None:
        """Adds an event of a container to the event log."""
        config = container.config
        known = {"image": config.spec.image, "name": config.name}
        self._events.tell(
            "container", action, container.id, {**config.labels, **known, **attributes}
        )

    def log_event_for_all(self, action: str, **attributes: str) -> None:
        """Adds an event that concerns no single container, such as a prune."""
        self._events.tell("container", action, "", attributes)


def _move(
    index: dict[str, dict[str, LiveContainer]],
    live: LiveContainer,
    before: Collection[str],
    now: Collection[str],
) -> None:
    """Moves a container from its previous keys of an index to its current ones."""
    for key in before:
        if key not in now:
            del index[key][live.container.id]
            if not index[key]:
                del index[key]
    for key in now:
        index.setdefault(key, {})[live.container.id] = live


def _newest_first(lives: Iterable[LiveContainer]) -> Sequence[LiveContainer]:
    return sorted(lives, key=lambda live: (-live.container.created_at, live.container.id))
