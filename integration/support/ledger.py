"""A protected stack that appends each request to a file, and a client that records which were acknowledged."""

import contextlib
import itertools
import shlex
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

PORT = 8080
PAUSE_SECONDS, ROWS_MAX = 0.5, 20_000
_ADD = r"""#!/bin/sh -e
echo $QUERY_STRING >>/data/rows
sync /data/rows
printf 'Content-Type: text/plain\r\n\r\nstored'
"""
_SERVE = (
    f"mkdir /www/cgi-bin && cd /www && printf %s {shlex.quote(_ADD)} >cgi-bin/add && "
    "chmod +x cgi-bin/add && ln -s /data/rows && exec /serve"
)
CREATE = (
    f"swarmctl service create -q --name shop_ledger --label com.docker.stack.namespace=shop --publish {PORT}:80 "
    f"--mount source=ledger,target=/data --no-resolve-image hello:1 sh -c {shlex.quote(_SERVE)}"
)


class Ledger:
    """``get`` returns the body for a path, or "" if no host answers."""

    def __init__(self, get: Callable[[str], str]) -> None:
        self._get = get
        self._acknowledged_at: dict[int, float] = {}

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Writes during the context. The service must answer at once before and after it."""
        stop = threading.Event()

        def keep_writing() -> None:
            for row in range(1, ROWS_MAX):
                if stop.wait(PAUSE_SECONDS):
                    return
                self._write(row)

        assert self._write(0)
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(keep_writing)
            try:
                yield
            finally:
                stop.set()
        writer.result()
        assert self._write(ROWS_MAX)

    def check(self) -> str:
        """Fails if an acknowledged write is missing; returns a summary."""
        rows = self._acknowledged_at
        lost = rows.keys() - set(map(int, self._get("/rows").split()))
        assert not lost, f"lost {len(lost)} of {len(rows)} writes: {sorted(lost)[:20]}"
        longest = max(after - before for before, after in itertools.pairwise(rows.values()))
        return f"none of {len(rows)} writes lost; the longest wait was {longest:.1f} s"

    def _write(self, row: int) -> bool:
        if is_stored := self._get(f"/cgi-bin/add?{row}").endswith("stored"):
            self._acknowledged_at[row] = time.monotonic()
        return is_stored
