"""Follows the manager's overview over one connection while any page is open, and passes it on to all pages."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.dashboard.upstream import Stream
from common.aio.backoff import backoff_seconds
from common.engine_client.client import messages
from common.system.clock import Clock

SILENCE_SECONDS: Final = 10.0
"""A manager that sends nothing for this long is lost; it sends a line every two seconds."""
RETRY_SECONDS: Final = 1.0
RETRY_SECONDS_MAX: Final = 5.0
NO_QUORUM_SECONDS: Final = 5.0
"""After this long without a quorum, the next manager of a credential is tried: this one may be cut off."""
TABLES: Final = ("Swarm", "Nodes", "Services", "Tasks")
Json = dict[str, Any]
_encode: Final = json.JSONEncoder(separators=(",", ":")).encode


def _parse(_headers: Mapping[str, str], chunks: Iterator[bytes]) -> Iterator[tuple[Json, str]]:
    """Each message with its text, which pages get as it is. An incomplete last line is dropped."""
    pending: list[bytes] = []
    for chunk in chunks:
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            line, pending = b"".join([*pending, end]), []
            for message in messages([line]):
                yield message, line.decode(errors="replace")
        pending.append(rest)


class Feed:
    """A page gets the whole overview, and then its changes. ``Error`` says why the overview is out of date."""

    def __init__(self, client: Client, clock: Clock) -> None:
        self._client, self._clock = client.with_timeout(SILENCE_SECONDS), clock
        self._overview: Json = {}
        self._version, self._change = 0, ""
        """The number of changes so far, and the latest one."""
        self._is_change_whole = False
        self._changed, self._demand = asyncio.Event(), asyncio.Condition()
        self._pages = 0

    async def run(self) -> None:
        """Follows the overview whenever there are pages."""
        while True:
            await self._until(lambda: self._pages > 0)
            async with asyncio.TaskGroup() as group:
                following = group.create_task(self._follow())
                await self._until(lambda: self._pages == 0)
                following.cancel()
                self._overview = {}

    async def serve(self, send: Callable[[str], Awaitable[None]]) -> None:
        """Sends messages to one page until cancelled. A page that falls behind gets the whole overview again."""
        await self._count(1)
        try:
            sent = None
            while True:
                changed, version = self._changed, self._version
                if self._overview:
                    is_enough = sent == version - 1 or self._is_change_whole
                    await send(self._change if is_enough else _encode(self._overview))
                    sent = version
                await changed.wait()
        finally:
            await self._count(-1)

    async def _count(self, step: int) -> None:
        self._pages += step
        async with self._demand:
            self._demand.notify_all()

    async def _until(self, condition: Callable[[], bool]) -> None:
        async with self._demand:
            await self._demand.wait_for(condition)

    async def _follow(self) -> None:
        retries = 0
        while True:
            version = self._version
            try:
                await self._read()
            except (ApiError, CannotConnectError) as error:
                retries = 0 if self._version > version else retries + 1
                message = {"Error": str(error)}
                self._apply(message, _encode(message))
            await self._clock.sleep(backoff_seconds(RETRY_SECONDS, RETRY_SECONDS_MAX, retries))

    async def _read(self) -> None:
        """Returns if another manager should be tried."""
        client, quorum_at = self._client, self._clock.monotonic()
        query = {"follow": "true"}
        try:
            with Stream(client, "/swarmd/overview", query, _parse) as lines:
                async for message, text in lines:
                    self._apply(message, text)
                    if self._overview["Swarm"]["Status"]["HasQuorum"]:
                        quorum_at = self._clock.monotonic()
                    elif (
                        self._has_alternative()
                        and self._clock.monotonic() - quorum_at > NO_QUORUM_SECONDS
                    ):
                        return
            raise CannotConnectError(
                f"swarmd at {client.host} has stopped, or is no longer a manager"
            )
        finally:
            if client.endpoints and self._pages:
                client.endpoints.demote(client.host.removeprefix("tcp://"))

    def _has_alternative(self) -> bool:
        return len(self._client.endpoints or ()) > 1

    def _apply(self, message: Json, text: str) -> None:
        """A message with ``Client`` is the first of a connection, and replaces everything."""
        self._is_change_whole = "Client" in message
        if self._is_change_whole:
            self._overview = {}
        for key, value in message.items():
            if key not in TABLES:
                self._overview[key] = value
                continue
            table = self._overview.setdefault(key, {})
            for record_id, record in value.items():
                if record is None:
                    table.pop(record_id, None)
                else:
                    table[record_id] = record
        self._version, self._change = self._version + 1, text
        self._changed.set()
        self._changed = asyncio.Event()
