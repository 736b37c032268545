"""Runs blocking I/O in a thread and delivers the result in the event loop."""

import asyncio
from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from typing import Any, Protocol, TypeVar

T = TypeVar("T")
Done = Callable[[Any, BaseException | None], object]
"""Gets the result of a function and None, or None and its error."""


class Worker(Protocol):
    """Runs functions one after the other, outside the event loop."""

    def submit(self, work: Callable[[], object], done: Done, /) -> None:
        """Runs ``work``, then ``done`` in any thread."""
        ...

    def stop(self) -> None:
        """Returns when everything submitted is done; blocks."""
        ...


class ThreadWorker:
    """A ``Worker`` with one thread, which starts with the first work.

    Each commit waits for it. An executor would hold the interpreter lock for its futures and semaphores just when the
    event loop wakes up with the result.
    """

    def __init__(self, name: str) -> None:
        # Unbounded: each of its users waits for a result before it submits more.
        self._queue: SimpleQueue[tuple[Callable[[], object], Done] | None] = SimpleQueue()
        self._thread = Thread(target=self._run, name=name, daemon=True)
        self._is_started = self._is_stopped = False

    def submit(self, work: Callable[[], object], done: Done, /) -> None:
        """Runs ``work`` and ``done`` in the thread."""
        if self._is_stopped:
            raise RuntimeError(f"the thread {self._thread.name} has stopped")
        if not self._is_started:
            self._thread.start()
            self._is_started = True
        self._queue.put((work, done))

    def stop(self) -> None:
        """Returns when everything submitted is done."""
        self._is_stopped = True
        if self._is_started:
            self._queue.put(None)
            self._thread.join()

    def _run(self) -> None:
        while self._run_next():
            pass

    def _run_next(self) -> bool:
        """A function of its own, so that an idle thread refers to no result, which may be a whole snapshot."""
        if (job := self._queue.get()) is None:
            return False
        work, done = job
        try:
            result = work()
        except BaseException as error:  # noqa: BLE001 - handed to the submitter
            done(None, error)
        else:
            done(result, None)
        return True


class IoThread:
    """Submits work to a worker; after ``close`` no result is delivered."""

    def __init__(self, worker: Worker, broke: Callable[[str, BaseException], None]) -> None:
        """``broke`` is called with unexpected errors."""
        self._worker, self.broke = worker, broke
        self._loop = asyncio.get_running_loop()
        self._closed = False

    def do(
        self,
        what: str,
        work: Callable[[], T],
        then: Callable[[T], None],
        failed: Callable[[BaseException], None] | None = None,
    ) -> None:
        """Runs ``work``, then calls ``then`` with its result in the event loop; ``what`` describes it in an error."""

        def done(result: T, error: BaseException | None) -> None:
            if self._closed:
                return
            try:
                if error is None:
                    then(result)
                elif failed is not None:
                    failed(error)
                else:
                    self.broke(what, error)
            except Exception as unexpected:  # noqa: BLE001 - whatever it is, its owner has to know
                self.broke(what, unexpected)

        self._submit(work, done)

    async def result(self, work: Callable[[], T]) -> T:
        """Runs ``work`` and returns its result. It runs even if the caller is cancelled."""
        future: asyncio.Future[T] = self._loop.create_future()

        def done(result: T, error: BaseException | None) -> None:
            if future.cancelled():
                return
            if error is None:
                future.set_result(result)
            else:
                future.set_exception(error)

        self._submit(work, done)
        return await future

    async def close(self, last: Callable[[], None] = lambda: None) -> None:
        """Waits for running work, whose result is dropped, then runs ``last``."""
        self._closed = True
        try:
            await self.result(last)
        finally:
            self._worker.stop()

    def _submit(self, work: Callable[[], object], done: Done) -> None:
        self._worker.submit(
            work, lambda result, error: self._loop.call_soon_threadsafe(done, result, error)
        )
