"""Reads one blob from several nodes at a time, piece by piece, in order."""

import asyncio
from collections import Counter, deque
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass, field
from typing import Final

from common.errors import UnavailableError
from common.images.oci import Descriptor
from common.protocol.image_messages import BlobSource
from worker.images.sharing.interfaces import PIECE_BYTES, NodeBlobs, SlowError, UnreachableError

PIECES_PER_SOURCE: Final = 2
"""Requested of one node at a time, so that it never waits for the next request."""
PIECES_MAX: Final = 16
"""Of all readers of a node, requested and not yet passed on. Each may have one beyond them: none waits for another."""
DOWNLOADS_MAX: Final = 16
"""Blobs that a node brings at a time for its tasks: at most 32 MiB are in memory, however many layers images have."""
SLOW_SECONDS: Final = 5.0
"""For a piece, or for a node's own download of it to get further, before another node is asked."""
LAST_SECONDS: Final = 300.0
"""For a piece where no better node is left: many may share a slow line. ``NodeBlobs`` do not wait for a silent one."""


@dataclass(slots=True)
class ReadAhead:
    """What all readers of a node share."""

    pieces: int = 0
    """Requested, and not yet passed on."""
    downloads: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(DOWNLOADS_MAX))


class SourcesFailedError(UnavailableError):
    """None of the nodes gives the blob (any more)."""


class BlobReader:
    """Reads a blob. The nodes that turn out to be slow are used only where no other is left."""

    def __init__(
        self,
        nodes: NodeBlobs,
        sources: Sequence[BlobSource],
        blob: Descriptor,
        ahead: ReadAhead,
    ) -> None:
        self._nodes, self._sources, self._blob, self._ahead = nodes, sources, blob, ahead
        self._greeted: list[BlobSource] = []
        self._ungreeted = len(sources)
        self._slow: set[str] = set()
        self._requests: Counter[str] = Counter()
        self._changed = asyncio.Event()
        self.failed: dict[str, str] = {}
        """Node id to the reason."""
        self.unreachable: list[BlobSource] = []
        """Those of the failed ones to which there is no connection."""
        self.givers: dict[str, str] = {}
        """The nodes that gave something: id to name."""

    async def pieces(self, offset: int) -> AsyncGenerator[bytes, None]:
        """Yields the bytes from ``offset`` to the end.

        Raises:
            SourcesFailedError: some bytes cannot be had; those before them were yielded.
        """
        position, is_cut = offset, False
        pending: deque[asyncio.Task[Sequence[bytes]]] = deque()
        async with asyncio.TaskGroup() as group:
            greetings = [group.create_task(self._greet(source)) for source in self._sources]
            try:
                while pending or position < self._blob.size:
                    while position < self._blob.size and self._may_request(len(pending)):
                        count = min(PIECE_BYTES, self._blob.size - position)
                        pending.append(group.create_task(self._piece(position, count)))
                        self._ahead.pieces += 1
                        position += count
                    parts = await pending[0]
                    if not parts:
                        is_cut = True
                        break
                    for part in parts:
                        yield part
                    del parts, part  # while the next piece is awaited
                    pending.popleft()
                    self._ahead.pieces -= 1
            except GeneratorExit:
                pass  # the caller has stopped, which is no error: the group must not see it
            finally:
                self._ahead.pieces -= len(pending)
                for task in (*greetings, *pending):
                    task.cancel()
        if is_cut:
            reasons = "; ".join(dict.fromkeys(self.failed.values()))
            raise SourcesFailedError(f"no node can provide {self._blob.digest}: {reasons}")

    def _may_request(self, pending: int) -> bool:
        at_once = PIECES_PER_SOURCE * max(1, len(self._greeted))
        return not pending or (pending < at_once and self._ahead.pieces < PIECES_MAX)

    async def _greet(self, source: BlobSource) -> None:
        try:
            await self._nodes.greet(source, self._blob.digest)
        except UnavailableError as error:
            self.failed[source.node_id] = str(error)
            if isinstance(error, UnreachableError):
                self.unreachable.append(source)
        else:
            self._greeted.append(source)
        self._ungreeted -= 1
        self._changed.set()

    async def _piece(self, start: int, count: int) -> Sequence[bytes]:
        """One piece; none once no node is left that could give it."""
        while (source := await self._best()) is not None:
            has_better = self._ungreeted > 0 or any(
                one is not source and one.node_id not in self._slow for one in self._greeted
            )
            seconds = SLOW_SECONDS if has_better else LAST_SECONDS
            self._requests[source.node_id] += 1
            try:
                parts = await self._nodes.piece(source, self._blob.digest, start, count, seconds)
            except UnavailableError as error:
                if has_better and isinstance(error, SlowError):
                    self._slow.add(source.node_id)
                else:
                    self._drop(source, str(error))
            else:
                self.givers[source.node_id] = source.name
                return parts
            finally:
                self._requests[source.node_id] -= 1
        return ()

    def _drop(self, source: BlobSource, reason: str) -> None:
        self.failed[source.node_id] = reason
        if source in self._greeted:
            self._greeted.remove(source)

    async def _best(self) -> BlobSource | None:
        """The least busy node, of those that are not slow if there are any."""
        while not self._greeted:
            if not self._ungreeted:
                return None
            self._changed.clear()
            await self._changed.wait()
        return min(
            self._greeted,
            key=lambda source: (source.node_id in self._slow, self._requests[source.node_id]),
        )
