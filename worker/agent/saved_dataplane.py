"""Runs the data path from the agent's state file while no agent runs: a manager is locked, or is loading its Raft log.

The kernel keeps forwarding without it, but containers also need DNS names, the failure detector and WireGuard's key
changes.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Final

from common.aio.background import BackgroundTasks
from common.errors import SwarmdError
from common.system.clock import Clock
from worker.agent.interfaces import Dataplane
from worker.agent.state_file import StateFile

DELAY_SECONDS: Final = 1.0
"""An agent usually starts within this time, and the records are then applied only once."""
_log = logging.getLogger(__name__)


class SavedDataplane:
    """Stands in for the agent from ``start`` to ``stop``."""

    def __init__(
        self,
        state_path: Path,
        dataplane: Callable[[str], AbstractAsyncContextManager[Dataplane]],
        clock: Clock,
    ) -> None:
        """``dataplane`` runs the data path under a node ID."""
        self._state_path, self._dataplane, self._clock = state_path, dataplane, clock
        self._background = BackgroundTasks()
        self._task: asyncio.Task[None] | None = None

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """The context in which it can be started."""
        await self._background.open()
        try:
            yield
        finally:
            await self._background.close(None)

    def start(self, node_id: str) -> None:
        """Applies the saved records in the background, unless ``stop`` is called soon."""
        self._task = self._background.spawn(self._run(node_id))

    async def stop(self) -> None:
        """Ends the data path, if it runs. The kernel's state and the DNS names stay."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))

    async def _run(self, node_id: str) -> None:
        await self._clock.sleep(DELAY_SECONDS)
        try:
            records = (await asyncio.to_thread(StateFile.read, self._state_path)).records()
        except OSError as error:
            _log.warning("cannot read the saved network records: %s", error)
            return
        async with self._dataplane(node_id) as dataplane:
            try:
                await dataplane.apply(records, records.keys())
            except SwarmdError as error:  # the data path retries
                _log.warning("cannot apply the saved network records yet: %s", error)
            await asyncio.Event().wait()
