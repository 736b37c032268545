"""Streams, terminal size, processes and resource usage of running containers."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from common.errors import ConflictError, NotFoundError
from worker.containers.interfaces import Runtime, Streams
from worker.containers.record import ContainerState
from worker.containers.registry import ContainerRegistry, LiveContainer
from worker.containers.stop import not_running
from worker.runtime.bundle import Usage
from worker.runtime.streams import ProcessStreams

if TYPE_CHECKING:
    from worker.containers.process_table import ProcessTable


class RunStreams:
    """The streams of one run. They end after its exit is recorded: a client that inspects next finds the exit code."""

    def __init__(self, streams: Streams, run: asyncio.Future[Any]) -> None:
        """``run`` is done when the exit is recorded."""
        self._streams, self._run = streams, run
        self.write, self.close_input = streams.write, streams.close_input
        self.resize = streams.resize

    async def read(self) -> tuple[int, bytes] | None:
        """The next output; None after the exit, even if the process closes its output earlier."""
        piece = await self._streams.read()
        if piece is None:
            await asyncio.wait((self._run,))
        return piece

    def close(self) -> None:
        """Detaches; idempotent."""
        self._run.cancel()
        self._streams.close()


class Attacher:
    """Checks a container's state, then asks the runtime."""

    def __init__(self, registry: ContainerRegistry, runtime: Runtime) -> None:
        self._registry, self._runtime = registry, runtime

    async def attach(self, live: LiveContainer, *, with_input: bool, with_output: bool) -> Streams:
        """Attaches a client to the container's streams; a container that does not run is about to be started.

        Raises:
            ConflictError: it is paused, or waits for its next start.
        """
        container = live.container
        if container.state is ContainerState.PAUSED:
            raise ConflictError(
                f"container {container.id} is paused, unpause the container before attach"
            )
        if container.state is ContainerState.RESTARTING:
            raise ConflictError(
                f"container {container.id} is restarting, wait until the container is running"
            )
        run = live.waits.run()
        try:
            streams = await self._runtime.attach(
                container.id,
                before_start=not live.has_process,
                with_input=with_input,
                with_output=with_output,
            )
        except (
            NotFoundError
        ):  # it has just exited: there is no more output, only the exit to wait for
            streams = ProcessStreams(-1, {})
        except BaseException:
            run.cancel()
            raise
        run.add_done_callback(partial(_close_without_run, streams))
        self._registry.log_event(live.container, "attach")
        return RunStreams(streams, run)

    async def resize(self, live: LiveContainer, rows: int, columns: int) -> None:
        """Resizes the container's terminal.

        Raises:
            ConflictError: it does not run.
        """
        if not live.has_process:
            raise not_running(live.container)
        await self._runtime.resize(live.container.id, rows, columns)
        self._registry.log_event(live.container, "resize", height=str(rows), width=str(columns))

    async def top(self, live: LiveContainer, arguments: str) -> "ProcessTable":
        """The container's process table, with its secrets masked.

        Raises:
            ConflictError: it does not run.
            InvalidInputError: the arguments are not understood.
        """
        from worker.containers.process_table import read_process_table  # noqa: PLC0415

        table = await read_process_table(await self.processes(live), arguments)
        if not live.container.config.spec.secrets:
            return table
        from worker.containers.secret_masking import read_mask  # noqa: PLC0415

        mask = await read_mask(live.container)
        rows = ([*map(mask.apply_to_text, row)] for row in table.processes)
        return replace(table, processes=await asyncio.to_thread(lambda: [*rows]))

    async def usage(self, live: LiveContainer) -> Usage:
        """The container's resource usage."""
        return await self._runtime.usage(live.container.id)

    async def processes(self, live: LiveContainer) -> Sequence[int]:
        """Pids of the container's processes, on the host.

        Raises:
            ConflictError: it does not run.
        """
        if live.container.state is ContainerState.RESTARTING:
            raise ConflictError(
                f"Container {live.container.id} is restarting, wait until the container is running"
            )
        if not live.has_process:
            raise not_running(live.container)
        return await self._runtime.processes(live.container.id)


def _close_without_run(streams: Streams, run: asyncio.Future[bool]) -> None:
    """The supervisor does not know of a start that fails early, and would keep the client waiting."""
    if not run.cancelled() and not run.result():
        streams.close()
