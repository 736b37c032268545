"""The two ends of a sync in the daemon. Each runs ``helper/main.py``, and relays bytes between it and the stream."""

import logging
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal

from common.aio.gather import run_alongside
from common.encoding.codec import encode
from common.system.clock import Clock
from worker.volumes.standby_directory import Generation, StandbyDirectory
from worker.volumes.standbys.helper.results import ROUNDS_MAX, Committed
from worker.volumes.tracking.comparison import Slices
from worker.volumes.tracking.reader import TrackedSource
from worker.volumes.transfer.helper import Helper, Stream, start_helper
from worker.volumes.transfer.session import catch_up

SHORT_TRACKED_SECONDS: Final = 0.25
"""With change tracking, a freeze follows a round this short."""
Step = Literal[
    "begin", "copy", "prepare", "spool", "try_spool", "resume", "pause", "finish", "commit"
]
_PROGRAM: Final = Path(__file__).with_name("helper") / "main.py"
_fork_helper = partial(start_helper, _PROGRAM, is_forked=True)
_log = logging.getLogger(__name__)


class SourceSession:
    """The source's helper. Each method raises ``SwarmdError`` if the sync has failed."""

    def __init__(self, helper: Helper, tracked: TrackedSource | None) -> None:
        self._helper, self._tracked = helper, tracked
        self._rounds_left = ROUNDS_MAX - 2  # the frozen round, and that after the thaw

    @property
    def can_thaw(self) -> bool:
        """Whether a round after an early thaw would shorten the next freeze, and the target would accept both."""
        return self._tracked is not None and self._rounds_left > 1

    async def run(self, step: Step) -> Any:  # noqa: ANN401 - it depends on the step
        """Calls a method of ``SyncSender``, and returns its result."""
        self._rounds_left -= step in ("copy", "resume")
        return await self._call(step=step)

    async def _call(self, **request: object) -> Any:  # noqa: ANN401 - it depends on the step
        await self._helper.send_line(**request)
        while "result" not in (line := await self._helper.next_line()) and self._tracked:
            if "missed_write" in line:
                await self._tracked.tracker.turn_off(line["missed_write"])
            else:
                excerpt = await self._tracked.excerpt(line["written_after"])
                await self._helper.send_line(**excerpt._asdict())
        return line["result"]

    async def catch_up(self, clock: Clock) -> bool:
        """Runs ``catch_up`` with the step "copy"."""

        async def copy() -> bool:
            return self._rounds_left > 0 and bool(await self.run("copy"))

        return await catch_up(copy, clock, SHORT_TRACKED_SECONDS if self._tracked else 0.0)

    async def compare(self, digests: Mapping[str, str]) -> list[str]:
        """Runs ``SyncSender.compare`` instead of a sync."""
        changed, cursor = await self._call(step="compare", digests=digests)
        if self._tracked and not changed:
            await self._tracked.tracker.advance(self._tracked, cursor)
        return list(changed)

    async def commit(self) -> Committed:
        """Ends the sync."""
        result = Committed(*await self.run("commit"))
        if self._tracked:
            await self._tracked.commit(result.cursor)
        return result


@asynccontextmanager
async def send_sync(
    stream: Stream | None,
    paths: Mapping[str, str],
    indexes: Path,
    tracked: TrackedSource | None = None,
) -> AsyncIterator[SourceSession]:
    """Starts a sync over the volumes at ``paths``. The target discards it unless the step "commit" runs.

    Without a stream, the session can only compare.
    """
    async with _connected("send", indexes, stream) as helper:
        tracking = {"cursor": tracked.cursor, "slices": tracked.slices} if tracked else {}
        await helper.send_line(paths=paths, **tracking)
        session = SourceSession(helper, tracked)
        if stream is not None:
            await session.run("begin")
        yield session


async def receive_sync(
    stream: Stream,
    directory: StandbyDirectory,
    indexes: Path,
    draft: Generation,
    on_caught_up: Callable[[], None] | None,
    slices: Slices,
) -> None:
    """Runs ``SyncReceiver``, and raises its errors as ``SwarmdError``."""
    async with _connected("receive", indexes, stream) as helper:
        await helper.send_line(
            directory=str(directory.path),
            draft=encode(draft).hex(),
            is_move=bool(on_caught_up),
            slices=slices,
        )
        while not (line := await helper.next_line())["is_done"]:
            if on_caught_up is not None:
                on_caught_up()
    if error := line["undo_error"]:
        _log.warning("cannot save the undo data of standby %s: %s", directory.path.name, error)


async def replay_journal(directory: StandbyDirectory, indexes: Path) -> None:
    """Runs ``journal.replay``, and raises its errors as ``SwarmdError``."""
    async with _fork_helper("replay", str(indexes), scratch=indexes.parent) as helper:
        await helper.send_line(directory=str(directory.path))
        await helper.next_line()


async def run_job(
    name: Literal["merge", "scrub", "stage", "receive", "apply", "prepare", "send", "fetch"],
    directory: StandbyDirectory,
    stream: Stream | None = None,
    **arguments: object,
) -> None:
    """Runs a function of ``point_jobs`` or ``archive_jobs``, and raises its errors as ``SwarmdError``."""
    async with _connected("points", directory.path.parent, stream) as helper:
        await helper.send_line(name=name, directory=str(directory.path), **arguments)
        await helper.next_line()


@asynccontextmanager
async def _connected(role: str, indexes: Path, stream: Stream | None) -> AsyncIterator[Helper]:
    """Only the helper decides whether a lost connection matters: after the commit it does not."""

    async def relay_output(helper: Helper, stream: Stream) -> None:
        await helper.relay_output(stream)

    async with _fork_helper(role, str(indexes), scratch=indexes.parent) as helper:
        if stream is None:
            yield helper
            return
        async with (
            run_alongside(helper.relay_input(stream)),
            run_alongside(relay_output(helper, stream)),
        ):
            yield helper
