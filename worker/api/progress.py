"""Streams the progress of pulls and pushes to a client, as lines of JSON."""

import json
from collections.abc import Awaitable, Callable
from typing import Final

from aiohttp import web

from common.access.audit import audit_outcome
from common.aio.doorbell import Doorbell
from common.aio.gather import gather_all
from common.engine_api.streaming import while_connected
from common.errors import SwarmdError
from common.system.clock import Clock
from worker.images.progress import Message, ProgressCallback

INTERVAL_SECONDS: Final = 0.1
"""Between two lines about how far one layer is."""
OUTPUT_CHARACTERS_MAX: Final = 16 * 1024 * 1024
"""Of programs' output that waits for the client; what comes then is left out."""
_CLIPPED: Final = "\n[output clipped: the client reads too slowly]\n"
Work = Callable[[ProgressCallback], Awaitable[None]]


class ProgressLines:
    """Messages that wait for the client; of each layer's progress bar only the latest."""

    def __init__(self, clock: Clock) -> None:
        self._clock, self._doorbell = clock, Doorbell(clock)
        self._waiting: dict[tuple[str, str] | int, Message] = {}
        self._count, self._last = 0, 0.0
        self._output_characters = 0
        self.is_over = False

    def finish(self) -> None:
        """Marks the end."""
        self.is_over = True
        self._doorbell.ring()

    def tell(self, message: Message) -> None:
        """Adds a message."""
        self._count += 1
        if message.get("progressDetail"):
            self._waiting[str(message["id"]), str(message["status"])] = message
            if self._clock.monotonic() - self._last < INTERVAL_SECONDS:
                return
        else:
            self._waiting[self._count] = message
        self._doorbell.ring()

    def tell_output(self, text: str, message: Callable[[str], Message]) -> None:
        """Adds output of a program, which does not wait for clients: no more than ``OUTPUT_CHARACTERS_MAX`` is kept."""
        if self._output_characters <= OUTPUT_CHARACTERS_MAX:
            self._output_characters += len(text)
            is_clipped = self._output_characters > OUTPUT_CHARACTERS_MAX
            self.tell(message(_CLIPPED if is_clipped else text))

    def tell_all(self, others: "ProgressLines") -> None:
        """Adds the messages that wait in others."""
        for message in others._waiting.values():  # noqa: SLF001 - of this class
            self.tell(message)

    def take(self) -> bytes:
        """Removes and encodes the waiting messages."""
        found, self._waiting = self._waiting, {}
        self._output_characters = 0
        self._last = self._clock.monotonic()
        return b"".join(json.dumps(message).encode() + b"\r\n" for message in found.values())

    @property
    def has_any(self) -> bool:
        """Whether there was any message."""
        return self._count > 0

    async def wait(self) -> None:
        """Waits until there is something to send."""
        await self._doorbell.wait()


class _Answer:
    """The response, whose headers are sent with the first line."""

    def __init__(
        self, request: web.Request, lines: ProgressLines, failed: Callable[[SwarmdError], Message]
    ) -> None:
        self._request, self._lines, self._failed = request, lines, failed
        self._response = web.StreamResponse(headers={"Content-Type": "application/json"})
        self._response.enable_chunked_encoding()

    async def do(self, work: Work) -> None:
        """Does the work; an error of it is its last line, unless it would be the first."""
        try:
            await work(self._lines.tell)
        except SwarmdError as error:
            if not self._lines.has_any:
                raise
            audit_outcome(self._request, error)
            self._lines.tell(self._failed(error))
        else:
            audit_outcome(self._request, None)
        finally:
            self._lines.finish()

    async def follow(self) -> None:
        """Sends lines until no more come."""
        is_over = False
        while not is_over:
            await self._lines.wait()
            is_over = self._lines.is_over  # before these are sent: more may come meanwhile
            if data := self._lines.take():
                await self._begin()
                await self._response.write(data)

    async def _begin(self) -> None:
        if not self._response.prepared:
            await self._response.prepare(self._request)

    async def end(self) -> web.StreamResponse:
        """Ends it."""
        await self._begin()
        await self._response.write_eof()
        return self._response


async def respond_with_progress(
    request: web.Request, clock: Clock, work: Work
) -> web.StreamResponse:
    """Runs a transfer and streams its progress. An error before the first line is an error response.

    Raises:
        SwarmdError: the work failed before it had anything to tell.
    """
    return await respond_with_lines(request, ProgressLines(clock), work)


async def respond_with_lines(
    request: web.Request,
    lines: ProgressLines,
    work: Work,
    failed: Callable[[SwarmdError], Message] | None = None,
) -> web.StreamResponse:
    """As ``respond_with_progress``, with lines of the caller's own; ``failed`` makes the last line of an error.

    Raises:
        SwarmdError: the work failed before it had anything to tell.
    """
    answer = _Answer(request, lines, failed or failure)

    async def both() -> None:
        await gather_all([answer.do(work), answer.follow()])

    await while_connected(request, both())
    return await answer.end()


def failure(error: SwarmdError) -> Message:
    """The message for an error within the stream, in Docker's old and new format."""
    return {"errorDetail": {"message": str(error)}, "error": str(error)}
