"""Images that are had at once, unless a test says otherwise."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from common.services.service_labels import PullPolicy


@dataclass(frozen=True)
class Asked:
    """One call of ``ensure``."""

    image: str
    policy: PullPolicy | None = None
    auth: str = ""
    task_id: str = field(default="", compare=False)


class FakeImages:
    """``worker.agent.interfaces.Images``."""

    def __init__(self) -> None:
        self.asked: list[Asked] = []
        self.errors: list[Exception] = []
        """What the next calls raise."""
        self.slow: set[str] = set()
        """Images that come only once ``arrived`` is set."""
        self.arrived = asyncio.Event()
        self.digest = ""
        """What the leader names for a task without one."""
        self.origin = ""
        """Where the images come from."""
        self.given_up = 0
        """Pulls that were cancelled."""
        self.tell: Callable[[str], None] = lambda _: None
        """Of the last call: gets how far the download is."""

    async def pinned(self, image: str, task_id: str) -> str:
        return f"{image}@{self.digest}" if self.digest else image

    async def ensure(
        self,
        image: str,
        *,
        policy: PullPolicy | None,
        auth: str,
        task_id: str = "",
        tell: Callable[[str], None] = lambda _: None,
    ) -> str:
        self.asked.append(Asked(image, policy, auth, task_id))
        self.tell = tell
        try:
            if image in self.slow:
                await self.arrived.wait()
        except asyncio.CancelledError:
            self.given_up += 1
            raise
        if self.errors:
            raise self.errors.pop(0)
        return self.origin
