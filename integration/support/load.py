"""A steady load: each worker asks again and again, until a line comes on standard input.

    python -m integration.support.load ADDRESS PORT WORKERS [kept] [SECONDS]

Each request goes over a connection of its own; with ``kept`` each worker keeps one to a server that says everything
again, and does as pools of connections do: when one that was used before ends or is reset, that is no failure, and the
next request goes over a new one. SECONDS is how long a worker waits for an answer.

Prints ``started`` once each worker has had an answer, and at the end
``{"requests": n, "failures": [first hundred], "pages": {page: count}}``;
a failure begins with the moment at which its request was sent. ``"slow"`` has when kept connections ended over
which somebody had waited for more than a second.
After ``LONGEST_SECONDS`` it ends by itself, which is a failure: it has not seen what came later.
"""

import collections
import json
import re
import socket
import sys
import threading
import time
from typing import Any

from integration.support.exhaustive import IS_EXHAUSTIVE

LONGEST_SECONDS = 900.0
FIRST_ANSWERS_SECONDS_MAX = 30.0
"""Until each worker has had one."""
SLOW_SECONDS = 1.0
ENDED = "ended"
"""Instead of a page: the connection did."""
FAILURES_MAX = 100
"""Also of slow requests."""
FULL_RATE_SECONDS = LONGEST_SECONDS if IS_EXHAUSTIVE else 2.0
LATER_PAUSE_SECONDS = 0.02
"""At the full rate, eight workers and their servers use a whole core."""
REQUEST = b"GET / HTTP/1.1\r\nHost: load\r\nConnection: close\r\n\r\n"
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


class Load:
    """Workers that ask, and what became of it."""

    def __init__(self) -> None:
        self.stop = threading.Event()
        self.answered = threading.Semaphore(0)
        """Released by each worker with its first answer."""
        self._lock = threading.Lock()
        self._pages: collections.Counter[str] = collections.Counter()
        self._failures: list[str] = []
        self._slow: list[float] = []

    def work(self, client: "Fresh | Kept") -> None:
        """Asks until it is told to stop."""
        end = time.monotonic() + LONGEST_SECONDS
        slows_at = time.monotonic() + FULL_RATE_SECONDS
        is_answered = False
        while not self.stop.is_set() and time.monotonic() < end:
            begun = time.time()
            page, failure = client.ask()
            with self._lock:
                self._note(page, failure, begun, time.time())
            if not failure and not is_answered:
                is_answered = True
                self.answered.release()
            least = LATER_PAUSE_SECONDS if time.monotonic() > slows_at else 0
            time.sleep(max(client.pause_seconds, least))
        if not self.stop.is_set():
            with self._lock:
                self._note("", "the load ended before the test", time.time(), time.time())

    def _note(self, page: str, failure: str, begun: float, ended: float) -> None:
        if page == ENDED and ended - begun > SLOW_SECONDS and len(self._slow) < FAILURES_MAX:
            self._slow.append(ended)
        if not failure:
            self._pages[page] += 1
        elif len(self._failures) < FAILURES_MAX:
            self._failures.append(f"{begun:.3f} {failure}")

    def result(self) -> dict[str, Any]:
        """What is printed at the end."""
        requests = self._pages.total() + len(self._failures)
        found = {"failures": self._failures, "pages": self._pages, "slow": self._slow}
        return {"requests": requests, **found}


def main() -> None:
    """Runs the load."""
    address, port, workers = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
    kind = Kept if "kept" in sys.argv[4:] else Fresh
    seconds = next((float(word) for word in sys.argv[4:] if word != "kept"), kind.timeout_seconds)
    load = Load()
    threads = [
        threading.Thread(target=load.work, args=(kind(address, port, seconds),))
        for _ in range(workers)
    ]
    for thread in threads:
        thread.start()
    end = time.monotonic() + FIRST_ANSWERS_SECONDS_MAX
    stand = all(load.answered.acquire(timeout=max(0.0, end - time.monotonic())) for _ in threads)
    print("started" if stand else "not every worker was answered", flush=True)
    sys.stdin.readline()
    load.stop.set()
    for thread in threads:
        thread.join()
    print(json.dumps(load.result()))


class Fresh:
    """Asks for a page over a connection of its own each time."""

    pause_seconds = 0.005
    timeout_seconds = 15.0

    def __init__(self, address: str, port: int, seconds: float) -> None:
        self._place, self._seconds = (address, port), seconds
        self._family = socket.AF_INET6 if ":" in address else socket.AF_INET

    def ask(self) -> tuple[str, str]:
        """One request: the page, or what went wrong."""
        try:
            with socket.socket(self._family) as connection:
                connection.settimeout(self._seconds)
                connection.connect(self._place)
                connection.sendall(REQUEST)
                return _read_page(connection)
        except OSError as error:
            return "", repr(error)


def _read_page(connection: socket.socket) -> tuple[str, str]:
    """The page, or what is wrong with the response. http.client would take most of the load's CPU time."""
    received = b""
    while True:
        chunk = connection.recv(65536)
        received += chunk
        head, separator, body = received.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if separator and (len(body) >= int(length[1]) if length else not chunk):
            break
        if not chunk:
            return "", f"incomplete response: {received[:100]!r}"
    page, status = body.decode().strip(), head.partition(b" ")[2][:3].decode()
    return page, "" if status == "200" and page else f"status {status}"


class Kept:
    """Keeps a connection from request to request, until it ends."""

    pause_seconds = 0.1
    timeout_seconds = 20.0

    def __init__(self, address: str, port: int, seconds: float) -> None:
        self._place, self._seconds = (address, port), seconds
        self._connection: socket.socket | None = None

    def ask(self) -> tuple[str, str]:
        """One request: what came back, or what went wrong."""
        used = self._connection
        try:
            if used is not None:
                return self._say(used), ""
            self._connection = socket.create_connection(self._place, self._seconds)
            return self._say(self._connection), ""
        except OSError as error:
            self._connection = None
            is_told = used is not None and isinstance(error, ConnectionError)
            return (ENDED, "") if is_told else ("", repr(error))

    def _say(self, connection: socket.socket) -> str:
        connection.sendall(b"again\n")
        answer = connection.recv(100)
        if answer != b"again\n":
            raise ConnectionResetError(f"the server ended it after {answer!r}")
        return answer.decode().strip()


if __name__ == "__main__":
    main()
