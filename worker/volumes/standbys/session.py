"""The two ends of a sync in the daemon. Each runs ``helper/main.py``, and relays bytes between it and the stream."""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, Literal

from common.aio.gather import run_alongside
from common.encoding.codec import encode
from common.system.clock import Clock
from worker.volumes.standby_directory import Generation, StandbyDirectory
from worker.volumes.transfer.helper import Helper, Stream, start_helper
from worker.volumes.transfer.session import catch_up

_PROGRAM: Final = Path(__file__).with_name("helper") / "main.py"


class SourceSession:
    """The source's helper. Each method raises ``SwarmdError`` if the sync has failed."""

    def __init__(self, helper: Helper) -> None:
        self._helper = helper

    async def run(
        self, step: Literal["begin", "copy", "prepare", "spool", "pause", "finish", "commit"]
    ) -> bool:
        """Calls a method of ``SyncSender``, and returns its result."""
        await self._helper.send_line(step=step)
        return bool((await self._helper.next_line())["result"])

    async def catch_up(self, clock: Clock) -> bool:
        """Runs ``catch_up`` with the step "copy"."""
        return await catch_up(lambda: self.run("copy"), clock)


@asynccontextmanager
async def send_sync(
    stream: Stream, paths: Mapping[str, str], indexes: Path
) -> AsyncIterator[SourceSession]:
    """Starts a sync over the volumes at ``paths``. The target discards it unless the step "commit" runs."""
    async with _connected("send", indexes, stream) as helper:
        await helper.send_line(paths=paths)
        session = SourceSession(helper)
        await session.run("begin")
        yield session


async def receive_sync(
    stream: Stream,
    directory: StandbyDirectory,
    indexes: Path,
    draft: Generation,
    on_caught_up: Callable[[], None] | None,
) -> None:
    """Runs ``SyncReceiver``, and raises its errors as ``SwarmdError``."""
    async with _connected("receive", indexes, stream) as helper:
        await helper.send_line(
            directory=str(directory.path), draft=encode(draft).hex(), is_move=bool(on_caught_up)
        )
        while not (await helper.next_line())["is_done"]:
            if on_caught_up is not None:
                on_caught_up()


async def replay_journal(directory: StandbyDirectory, indexes: Path) -> None:
    """Runs ``journal.replay``, and raises its errors as ``SwarmdError``."""
    async with start_helper(_PROGRAM, "replay", str(indexes), scratch=indexes.parent) as helper:
        await helper.send_line(directory=str(directory.path))
        await helper.next_line()


@asynccontextmanager
async def _connected(role: str, indexes: Path, stream: Stream) -> AsyncIterator[Helper]:
    """Only the helper decides whether a lost connection matters: after the commit it does not."""

    async def relay_output(helper: Helper) -> None:
        await helper.relay_output(stream)

    async with (
        start_helper(_PROGRAM, role, str(indexes), scratch=indexes.parent) as helper,
        run_alongside(helper.relay_input(stream)),
        run_alongside(relay_output(helper)),
    ):
        yield helper
