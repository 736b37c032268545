"""Runs the blocking API client in threads. They are daemon threads, so a silent manager cannot delay the exit."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import Generic, Self, TypeVar

from cli.swarmctl.client import Client

T = TypeVar("T")
Parse = Callable[[Mapping[str, str], Iterator[bytes]], Iterator[T]]
"""Turns the headers and the chunks of a response into items."""


async def in_thread(call: Callable[[], T]) -> T:
    """The result of a blocking call. If the caller is cancelled, the call still runs to its end."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except Exception as error:  # noqa: BLE001 - raised in the caller
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)


class Stream(Generic[T]):
    """An endless response, read at the speed of its consumer. Leaving the context closes the connection."""

    def __init__(
        self, client: Client, path: str, query: Mapping[str, str], parse: Parse[T]
    ) -> None:
        self._client, self._path, self._query, self._parse = client, path, query, parse
        self._loop = asyncio.get_running_loop()
        self._items: asyncio.Queue[tuple[T] | Exception | None] = asyncio.Queue()
        self._room = threading.Semaphore()
        self._lock = threading.Lock()
        """Keeps a connection from being interrupted while it is closed."""
        self._interrupt: Callable[[], None] | None = None
        self._stopped = threading.Event()

    def __enter__(self) -> Self:
        threading.Thread(target=self._run, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._stopped.set()
            if self._interrupt is not None:
                self._interrupt()
        self._room.release()

    def __aiter__(self) -> AsyncIterator[T]:
        return self

    async def __anext__(self) -> T:
        item = await self._items.get()
        if item is None:
            raise StopAsyncIteration
        if isinstance(item, Exception):
            raise item
        self._room.release()
        return item[0]

    def _run(self) -> None:
        try:
            self._read()
        except Exception as error:  # noqa: BLE001 - raised in the consumer
            self._put(error)
        else:
            self._put(None)

    def _read(self) -> None:
        with self._client.follow(self._path, **self._query) as (headers, chunks, interrupt):
            with self._lock:
                if self._stopped.is_set():
                    return
                self._interrupt = interrupt
            try:
                for item in self._parse(headers, chunks):
                    self._room.acquire()
                    if self._stopped.is_set():
                        return
                    self._put((item,))
            finally:
                with self._lock:
                    self._interrupt = None

    def _put(self, item: tuple[T] | Exception | None) -> None:
        with suppress(RuntimeError):  # the loop is closed: the command is exiting
            self._loop.call_soon_threadsafe(self._items.put_nowait, item)
