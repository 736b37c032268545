"""Confirms with a majority that this manager still leads, in one round for many callers.

Agents count the leases of their tasks from answered heartbeats. A leader that was cut off must not answer them: the
next leader may have replaced those tasks already.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final, Never, Protocol

from common.errors import NotLeaderError, UnavailableError
from common.system.clock import Clock

ROUND_SECONDS_MIN: Final = 0.05
"""The pause between two rounds; calls in between share the next one."""
AGAIN_SECONDS: Final = 0.2
"""The pause after a round without an answer."""
_log = logging.getLogger(__name__)


class LeadershipStore(Protocol):
    """The part of the store that the check needs."""

    async def up_to_date(self) -> None:
        """Returns once everything is here that was committed anywhere before this call."""
        ...

    @property
    def is_current_epoch(self) -> bool:
        """Whether no later leader epoch has begun, as far as this manager knows."""
        ...


class LeadershipCheck:
    """Runs the callbacks once leadership is confirmed; they are dropped if this manager is no longer the leader."""

    def __init__(self, store: LeadershipStore, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._waiting: list[Callable[[], None]] = []
        self._asked = asyncio.Event()
        self._runs = False
        self._waiters: dict[asyncio.Future[None], None] = {}
        """The callers of ``wait``, which fail when ``run`` ends; an ordered set."""

    def ask(self, do: Callable[[], None]) -> None:
        """Calls ``do`` once it is confirmed that this manager led at the time of this call."""
        self._waiting.append(do)
        self._asked.set()

    async def wait(self) -> None:
        """Returns once it is sure that this manager led at the moment of this call.

        Raises:
            NotLeaderError: this manager does not lead.
        """
        if not self._runs:
            raise NotLeaderError("this manager is not the leader")
        sure: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def settle() -> None:
            if not sure.done():
                sure.set_result(None)

        self._waiters[sure] = None
        self.ask(settle)
        try:
            await sure
        finally:
            del self._waiters[sure]

    async def run(self) -> Never:
        """Runs confirmation rounds until it is cancelled; then waiting callers fail."""
        self._runs = True
        try:
            await self._ask_others()
        finally:
            self._runs = False
            for sure in self._waiters:
                if not sure.done():
                    sure.set_exception(NotLeaderError("this manager is no longer the leader"))

    async def _ask_others(self) -> Never:
        while True:
            await self._asked.wait()
            self._asked.clear()
            asking, self._waiting = self._waiting, []
            if await self._leads():
                for do in asking:
                    do()
                await self._clock.sleep(ROUND_SECONDS_MIN)
            else:
                self._waiting = [*asking, *self._waiting]
                self._asked.set()
                await self._clock.sleep(AGAIN_SECONDS)

    async def _leads(self) -> bool:
        try:
            await self._store.up_to_date()
        except UnavailableError as error:
            _log.info("leadership could not be confirmed: %s", error)
            return False
        return self._store.is_current_epoch
