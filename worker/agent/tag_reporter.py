"""Reports the tags that were set or removed on this node to the leader, which stores them for the whole swarm."""

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import islice
from typing import Final, Never, Protocol

from common.aio.backoff import backoff_seconds
from common.aio.doorbell import Doorbell
from common.errors import SwarmdError
from common.protocol.image_messages import TAG_CHANGES_PER_MESSAGE_MAX, TagChange, TagsChanged
from common.system.clock import Clock
from common.text.wording import abridged
from worker.images.pending_tags import PENDING_MAX, PendingTag, PendingTags

WAIT_SECONDS_MAX: Final = 30.0
"""How long a build, load, tag or push waits for its tags to be stored."""
ALONE_SECONDS_MAX: Final = 15.0
"""It no longer waits once this node has had no session for so long: an election takes less."""
LOOK_SECONDS: Final = 0.5
RETRY_SECONDS: Final = 0.5
RETRY_SECONDS_MAX: Final = 10.0
FRESH_SECONDS: Final = 2.0
"""A change is late if it is older, or the clock was set back, and no client waits for it."""
Send = Callable[[Sequence[TagChange]], Awaitable[TagsChanged]]
_log = logging.getLogger(__name__)


class TagIndex(Protocol):
    """The node's images (``worker.images.tagging.ImageTagger``)."""

    @property
    def pending_tags(self) -> PendingTags:
        """The changes that the managers have not stored yet."""
        ...

    async def forget_pending(self, stored: PendingTags) -> None:
        """The managers have stored these."""
        ...


class TagReporter:
    """Outlives the agent's sessions: a new one reports what the last one has not."""

    def __init__(self, index: TagIndex, clock: Clock) -> None:
        self._index, self._clock = index, clock
        self._offered: PendingTags = {}
        self._changed = Doorbell(clock)
        self._waiters: dict[Doorbell, PendingTags] = {}
        """Clients that wait, each with its changes."""
        self.is_supported = True
        """False while the managers cannot store tags: nothing waits for them then."""

    @property
    def fault(self) -> str:
        """A warning if tags wait for a manager although their clients have returned; "" otherwise."""
        return "" if self._waiters else self.warning(self._index.pending_tags)

    def warning(self, tags: Iterable[str]) -> str:
        """A warning if some of these tags were set here and are not stored yet; "" otherwise."""
        pending = self._index.pending_tags
        names = [name for name in tags if name in pending and pending[name].digest]
        if not names or not self.is_supported:
            return ""
        shown = abridged(names[-1:], len(names))
        text = f"no manager has stored the tag {shown} yet: services may get an older image"
        if len(pending) >= PENDING_MAX:
            text += f"; only the last {PENDING_MAX} changes are kept, so set earlier tags again"
        return text

    def offer(self, pending: PendingTags) -> None:
        """These changes may be reported: the leader has been sent their images."""
        self._offered = pending
        self._changed.ring()

    async def wait(self, names: Sequence[str], alone_seconds: Callable[[], float]) -> None:
        """Returns once the changes of these tags are stored, or no leader is in reach."""
        pending, bell = self._index.pending_tags, Doorbell(self._clock)
        own = self._waiters[bell] = {name: pending[name] for name in names if name in pending}
        ends_at = self._clock.monotonic() + WAIT_SECONDS_MAX
        try:
            while self.is_supported and self._still_pending(own):
                if self._clock.monotonic() >= ends_at or alone_seconds() >= ALONE_SECONDS_MAX:
                    _log.warning("no manager has stored a tag yet", extra={"image": names[0]})
                    return
                await bell.wait(LOOK_SECONDS)
        finally:
            del self._waiters[bell]

    async def run(self, send: Send, on_reported: Callable[[], None]) -> Never:
        """Reports during a session, until cancelled. Calls ``on_reported`` after the first attempt."""
        self.is_supported, retries = True, 0
        is_done = await self._report(send)
        on_reported()
        while True:
            seconds = backoff_seconds(RETRY_SECONDS, RETRY_SECONDS_MAX, retries)
            await self._changed.wait(None if is_done else seconds)
            is_done = await self._report(send)
            retries = 0 if is_done else retries + 1

    async def _report(self, send: Send) -> bool:
        """Returns whether all that was offered is stored."""
        while left := self._still_pending(self._offered):
            batch = dict(islice(left.items(), TAG_CHANGES_PER_MESSAGE_MAX))
            try:
                answer = await send([self._change(*item) for item in batch.items()])
                self.is_supported = answer.is_supported
                if answer.is_stored:
                    await self._index.forget_pending(batch)
            except SwarmdError as error:
                _log.info("cannot report tags, retrying: %s", error)
                return False
            for bell in self._waiters:
                bell.ring()
            if not answer.is_stored:
                return False
        return True

    def _still_pending(self, changes: PendingTags) -> PendingTags:
        pending = self._index.pending_tags
        return {name: one for name, one in changes.items() if pending.get(name) == one}

    def _change(self, name: str, tag: PendingTag) -> TagChange:
        age = tag.age(self._clock)
        is_awaited = any(own.get(name) == tag for own in self._waiters.values())
        age = 0.0 if is_awaited or 0.0 <= age < FRESH_SECONDS else max(age, FRESH_SECONDS)
        return TagChange(name=name, digest=tag.digest, is_pushed=tag.is_pushed, age_seconds=age)
