"""Passes blobs on between nodes that cannot reach each other: the node that has one dials back to the leader.

```
 node ── POST /blob, X-Swarmd-To: w1 ──▶ leader ── SendBlob(id), in the agent's session ──▶ w1
      ◀────────── the blob ────────────        ◀── POST /reached, X-Swarmd-Call: id ──────
```
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from common.errors import ForbiddenError, InvalidInputError, UnavailableError
from common.images.reference import is_digest
from common.protocol.image_messages import SendBlob
from common.protocol.stream import FramedStream
from manager.cluster.forwarding.node_tunnel import ANSWER_SECONDS_MAX, OPEN_SECONDS_MAX, DialBacks
from manager.images.sharing import ImageSharing

BLOB: Final = "/blob"
DIGEST: Final = "X-Swarmd-Digest"
OFFSET: Final = "X-Swarmd-Offset"
RELAYED_MAX: Final = 8
"""Blobs that one manager passes on at a time, so that it stays able to manage."""
RELAYED_PER_READER_MAX: Final = 6
"""Of them: one node that takes them slowly, or never, does not keep the others from theirs."""
PLACE_SECONDS_MAX: Final = OPEN_SECONDS_MAX - ANSWER_SECONDS_MAX - 1.0
"""How long a further one waits until another is through: the node that asks for it is still there then."""
_OFFSET_MAX: Final = 10**15


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedBlob:
    """What a node asks for."""

    node_id: str
    """The node that has it."""
    digest: str
    offset: int

    @classmethod
    def parse(cls, node_id: str, digest: str, offset: str) -> "WantedBlob":
        """Reads the headers of a request.

        Raises:
            InvalidInputError: one is malformed.
        """
        if not node_id or not is_digest(digest) or not (offset.isascii() and offset.isdigit()):
            raise InvalidInputError("a blob request must specify a node, a digest and an offset")
        return cls(node_id=node_id, digest=digest, offset=min(int(offset[:16]), _OFFSET_MAX))


class BlobRelay:
    """The blobs that the leader passes on."""

    def __init__(self, dial_backs: DialBacks, images: Callable[[], ImageSharing]) -> None:
        self._dial_backs, self._images = dial_backs, images
        self._places = asyncio.Semaphore(RELAYED_MAX)
        self._places_of: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        """By reader, while it has or awaits one."""

    async def open(self, reader: str, wanted: WantedBlob) -> FramedStream:
        """A stream with the blob, for the node ``reader``.

        Raises:
            ForbiddenError: no task of that node needs it.
            UnavailableError: the node that has it does not answer, or too many blobs are passed on.
        """
        images = self._images()
        if not images.grants.allows(reader, wanted.digest):
            raise ForbiddenError(
                f"node {reader} does not need an image that contains {wanted.digest}"
            )
        release = await self._take_place(reader)
        try:
            stream = await self._dial_backs.open(
                wanted.node_id,
                lambda node_id, request_id: images.post(
                    node_id,
                    SendBlob(request_id=request_id, digest=wanted.digest, offset=wanted.offset),
                ),
            )
        except BaseException:
            release()
            raise
        stream.on_end(lambda _: release())
        return stream

    async def _take_place(self, reader: str) -> Callable[[], None]:
        """Waits for a place; gives what frees it."""
        own = self._places_of.setdefault(reader, asyncio.Semaphore(RELAYED_PER_READER_MAX))
        try:
            async with asyncio.timeout(PLACE_SECONDS_MAX):
                await own.acquire()
                try:
                    await self._places.acquire()
                except BaseException:
                    own.release()
                    raise
        except TimeoutError:
            raise UnavailableError("the managers are already relaying too many images") from None

        def release() -> None:
            self._places.release()
            own.release()

        return release
