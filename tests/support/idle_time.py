"""Monotonic time that passes only while the event loop and the thread pools are idle, and then ten times as fast.

For tests with real sockets or threads, and short timeouts: a busy machine or a slow disk cannot make a timeout expire.
Both ends must be in the test's event loop. Without sockets and threads, ``run_virtually`` is faster still.
"""

import selectors
import time
from concurrent.futures import thread

import pytest

SPEEDUP = 10
TURN_SECONDS = 0.0005
"""What one iteration of the loop takes, so that a deadline also ends an exchange that never pauses."""
THREAD_SECONDS_MAX = 30.0


def use_idle_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replaces ``time.monotonic``, which asyncio's loop and ``SystemClock`` read."""
    now = time.monotonic()
    jobs: set[object] = set()
    real_select = selectors.DefaultSelector.select

    # A future is done before its callbacks wake the loop, so the work item is tracked, not the future.
    class Job(thread._WorkItem):
        def __init__(self, *arguments) -> None:
            super().__init__(*arguments)
            jobs.add(self)

        def run(self, *arguments) -> None:
            try:
                super().run(*arguments)
            finally:
                jobs.discard(self)

    def select(selector: selectors.BaseSelector, timeout: float | None = None):
        nonlocal now
        now += TURN_SECONDS
        deadline = time.perf_counter() + THREAD_SECONDS_MAX
        while jobs and timeout != 0:
            assert time.perf_counter() < deadline, "a thread is blocked while time stands still"
            if ready := real_select(selector, 0.001):
                return ready
        ready = real_select(selector, timeout and timeout / SPEEDUP)
        if timeout and not ready:
            now += timeout
        return ready

    monkeypatch.setattr(time, "monotonic", lambda: now)
    monkeypatch.setattr(thread, "_WorkItem", Job)
    monkeypatch.setattr(selectors.DefaultSelector, "select", select)
