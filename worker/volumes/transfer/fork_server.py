"""A fork server: forks a helper process for each request of ``fork_client.py``, which saves the helper's imports.

Its standard input is a socket. A request has the scratch directory, the arguments and the three standard streams.
On its standard error, a child sends its pidfd first, and a NUL byte and its exit code last.
"""

import gc
import json
import os
import select
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

from worker.kernel import syscalls
from worker.volumes.transfer.limits import limit_process

IDLE_SECONDS: Final = 30.0
SCRATCH: Final = 3
"""The descriptor of a child's scratch directory. SQLite reads ``$SQLITE_TMPDIR`` only once, so that points here."""


def serve_forks(main: Callable[[], int], idle_seconds: float = IDLE_SECONDS) -> NoReturn:
    """Runs ``main`` in each child. Exits with the daemon, or after this long without a child."""
    limit_process(is_source=True)
    gc.freeze()  # a collection in a child would copy all pages
    requests, server = socket.socket(fileno=0), os.getpid()
    children: dict[int, int] = {}
    while ready := select.select([*children, 0], [], [], None if children else idle_seconds)[0]:
        if pid := children.pop(ready[0], 0):
            os.waitpid(pid, 0)  # adds its CPU time and I/O to those of this process
            os.close(ready[0])
            continue
        request, streams, _, _ = socket.recv_fds(requests, bufsize=64 * 1024, maxfds=3)
        if not request:
            break
        pid, (released, holding) = -1, os.pipe()
        with suppress(OSError):  # the daemon then executes the helper, and reports that error
            if pid := os.fork():
                children[syscalls.pidfd_open(pid)] = pid
        if pid == 0:
            # A server that hangs with the streams open would hide the child's exit from the daemon.
            os.close(holding)
            os.read(released, 1)
            _run_child(main, request, streams, server)
        for stream in (*streams, released, holding):
            os.close(stream)
    os._exit(0)


def _run_child(main: Callable[[], int], request: bytes, streams: list[int], server: int) -> None:
    syscalls.die_with_parent(signal.SIGKILL)
    if os.getppid() != server:
        os._exit(1)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.closerange(SCRATCH, max(map(int, os.listdir("/proc/self/fd"))) + 1)
    scratch, *sys.argv[1:] = json.loads(request)
    os.dup2(os.open(scratch, os.O_PATH), SCRATCH)
    with socket.socket(fileno=os.dup(2)) as errors:
        socket.send_fds(errors, [b"\n"], [syscalls.pidfd_open(os.getpid())])
    sys.stderr.write(f"\0{main()}\n")  # the newline flushes
    os._exit(0)
