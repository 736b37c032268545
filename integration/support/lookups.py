"""Steady look-ups of names in a network namespace, as resolvers make them, until a line comes on standard input.

    python -m integration.support.lookups NAME…

Each name is asked for again and again at 127.0.0.11, and again after ``AGAIN_SECONDS`` without an answer.
Prints ``started`` after the first answers, and at the end
``{"lookups": n, "seconds_max": s, "wrong": [first hundred]}``.
"""

import contextlib
import json
import socket
import struct
import sys
import threading
import time
from typing import Any

AGAIN_SECONDS = 5.0
"""As the C library has it."""
PAUSE_SECONDS = 0.05
LONGEST_SECONDS = 900.0
WRONG_MAX = 100
COUNT_MIN = 12
"""A fast restart of swarmd can be over before that many lookups."""
SERVER = ("127.0.0.11", 53)


class Lookups:
    """What became of them."""

    def __init__(self) -> None:
        self.stop = threading.Event()
        self.answered = threading.Semaphore(0)
        self._lock = threading.Lock()
        self._count, self._seconds_max = 0, 0.0
        self._wrong: list[str] = []

    def work(self, name: str) -> None:
        """Asks for one name until it is told to stop."""
        end = time.monotonic() + LONGEST_SECONDS
        first = b""
        while not (self.stop.is_set() and self._count >= COUNT_MIN) and time.monotonic() < end:
            begun = time.monotonic()
            found = lookup(name)
            with self._lock:
                self._count += 1
                self._seconds_max = max(self._seconds_max, time.monotonic() - begun)
                if first and found != first and len(self._wrong) < WRONG_MAX:
                    self._wrong.append(f"{name}: {found!r}")
            if not first:
                first = found
                self.answered.release()
            time.sleep(PAUSE_SECONDS)
        if not self.stop.is_set():
            with self._lock:
                self._wrong.append(f"{name}: the lookups ended before the test")

    def result(self) -> dict[str, Any]:
        """What is printed at the end."""
        return {"lookups": self._count, "seconds_max": self._seconds_max, "wrong": self._wrong}


def lookup(name: str) -> bytes:
    """The answer's code and records."""
    labels = b"".join(bytes((len(part),)) + part.encode() for part in name.split("."))
    question = struct.pack(">HHHHHH", 7, 0x0100, 1, 0, 0, 0) + labels + struct.pack(">BHH", 0, 1, 1)
    while True:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(AGAIN_SECONDS)
            client.connect(SERVER)
            with contextlib.suppress(OSError):
                client.send(question)
                answer = client.recv(4096)
                return answer[3:4] + answer[len(question) :]


def main() -> None:
    """Runs them."""
    lookups = Lookups()
    threads = [threading.Thread(target=lookups.work, args=(name,)) for name in sys.argv[1:]]
    for thread in threads:
        thread.start()
    for _ in threads:
        lookups.answered.acquire()
    print("started", flush=True)
    sys.stdin.readline()
    lookups.stop.set()
    for thread in threads:
        thread.join()
    print(json.dumps(lookups.result()))


if __name__ == "__main__":
    main()
