"""A freeze of several containers that expires, also if swarmd is killed: ``freeze_main.py`` holds it."""

import asyncio
import sys
from asyncio.subprocess import PIPE
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from worker.runtime import wire

_PROGRAM: Final = Path(__file__).with_name("freeze_main.py")


@dataclass(frozen=True, slots=True)
class FreezeProcess:
    """A running ``freeze_main.py``."""

    process: asyncio.subprocess.Process

    async def expect(self, word: str) -> bool:
        """Waits for its next line, and returns whether it is this one."""
        output = self.process.stdout
        return output is not None and await output.readline() == f"{word}\n".encode()

    def thaw(self) -> None:
        """Makes it thaw the containers. Idempotent."""
        if self.process.stdin is not None:
            self.process.stdin.close()

    async def release(self) -> bool:
        """Calls ``thaw`` and waits for its exit; returns False if it died without thawing."""
        self.thaw()
        return await self.process.wait() == 0


@dataclass(frozen=True, slots=True, kw_only=True)
class FreezeLauncher:
    """Starts freezes of the containers of one daemon."""

    exec_root: Path
    cgroup_parent: str

    async def start(
        self, ids: Sequence[str], paused: Sequence[str], seconds: float
    ) -> FreezeProcess:
        """Freezes ``ids`` for at most this long. ``paused`` are only checked.

        Raises:
            OSError: the process cannot be started.
        """
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-I", "-S", _PROGRAM, self.cgroup_parent),
            *(self.exec_root / wire.GROUPS, str(seconds), ",".join(ids), ",".join(paused)),
            stdin=PIPE,
            stdout=PIPE,
            env={},
            start_new_session=True,
        )
        return FreezeProcess(process)
