"""Continuous requests for one route through every router, recorded in order."""

import contextlib
import http.client
import itertools
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from integration.support.cluster import Cluster
from integration.support.host import wait_for
from integration.support.releases.observer import timestamp
from integration.support.routes.clients import Connection

PAUSE_SECONDS = 0.03
REQUESTS_MAX = 10_000
QUEUED_SECONDS = 0.5


class Traffic:
    """One client for each node. They send POST requests, which HAProxy does not repeat.

    A result is "SERVICE BUILD", a status other than 200, or a connection error.
    """

    def __init__(
        self,
        cluster: Cluster,
        route: str,
        headers: Mapping[str, str] | None = None,
        namespace: Path | None = None,
    ) -> None:
        self._cluster, self._route, self._headers = cluster, route, headers or {}
        self._namespace = namespace or Path("/run/netns", cluster.switch.namespace)
        self._results: dict[str, list[str]] = {node: [] for node in cluster.hosts}
        self._sent_at: dict[str, float] = {}
        self._stop = threading.Event()

    @contextlib.contextmanager
    def expecting(self, *results: str, optional: str = "") -> Iterator["Traffic"]:
        """Every client must get exactly these results, in this order. It may miss the ``optional`` one."""
        with ThreadPoolExecutor(len(self._results)) as pool:
            clients = [pool.submit(self._send, node) for node in self._results]
            try:
                self.wait_for_results()
                yield self
                self.wait_for_results()
            finally:
                self._stop.set()
        for client in clients:
            client.result()
        for node, received in self._results.items():
            runs = [(result, len(list(run))) for result, run in itertools.groupby(received)]
            expected = [result for result in results if result != optional or result in received]
            assert [result for result, _ in runs] == expected, (
                f"{self._route} through {node}: {runs}, but expected {results}"
            )

    def seen(self) -> set[str]:
        return {result for results in self._results.values() for result in results}

    def wait_for_results(self) -> None:
        enough = {node: len(results) + 3 for node, results in self._results.items()}
        wait_for(
            "further responses",
            lambda: all(len(self._results[node]) >= count for node, count in enough.items()),
        )

    def is_queued(self) -> bool:
        """Whether a request waits at every router."""
        return time.monotonic() - max(self._sent_at.values()) > QUEUED_SECONDS

    def wait_until_queued(self) -> None:
        wait_for("queued requests", lambda: self.is_queued() or "503" in self.seen())
        assert "503" not in self.seen(), f"{self._route} answers with 503 instead of queuing"

    def _send(self, node: str) -> None:
        results, connection = self._results[node], None
        while len(results) < REQUESTS_MAX and not self._stop.wait(PAUSE_SECONDS):
            self._sent_at[node] = time.monotonic()
            try:
                if connection is None or connection.sock is None:
                    connection = Connection(self._namespace, self._cluster[node].address)
                connection.begin("POST", self._route, self._headers)
                status, service, build, _ = connection.answer()
                result = f"{service} {build}" if status == 200 else str(status)
            except (OSError, http.client.HTTPException) as error:
                result = repr(error)
                if connection is not None:
                    connection.close()
            if results[-1:] != [result]:
                print(f"{timestamp()} {self._route} through {node}: {result}")
            results.append(result)
        if connection is not None:
            connection.close()
