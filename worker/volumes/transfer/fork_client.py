"""The daemon's side of ``fork_server.py``: starts the server on demand, and controls the helpers that it forks."""

import asyncio
import json
import logging
import os
import signal
import socket
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from subprocess import Popen
from threading import Thread
from typing import Final

from common.aio.readable import until_readable
from common.system.pidfd import pidfd_send_signal
from common.system.process_stat import process_stat
from worker.volumes.transfer.fork_server import SCRATCH

FORK_SECONDS_MAX: Final = 10.0
"""Until a server is replaced, unless it is using or waiting for the CPU."""
BUSY_PERIODS_MAX: Final = 12
"""On a starved host, a server's imports take longer, and those of its replacement would too."""
_log = logging.getLogger(__name__)
_Server = tuple[Thread, socket.socket, Popen[bytes]]
_servers: dict[tuple[str, ...], _Server] = {}


class ForkedProcess:
    """The part of ``asyncio.subprocess.Process`` that a ``Helper`` uses."""

    def __init__(self, pidfd: int, errors: socket.socket) -> None:
        self._pidfd, self._errors = pidfd, errors
        self.returncode: int | None = None

    def kill(self) -> None:
        """Raises ``ProcessLookupError`` if it has exited."""
        pidfd_send_signal(self._pidfd, signal.SIGKILL)

    async def communicate(self) -> tuple[None, bytes]:
        """Waits for its exit; returns its standard error."""
        output = b""
        while data := await asyncio.get_running_loop().sock_recv(self._errors, 4096):
            output += data
        await until_readable(self._pidfd)
        text, _, code = output.partition(b"\0")
        self.returncode = int(code) if code.strip().isdigit() else 1
        return None, text


def fork_server(command: tuple[str, ...], environment: Mapping[str, str]) -> _Server:
    """The server that ``command`` runs, which is started unless it is running."""
    if (old := _servers.get(command)) and (old[1].fileno() < 0 or not old[0].is_alive()):
        _servers.pop(command)[1].close()
    if command not in _servers:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        ours.setblocking(False)  # noqa: FBT003
        env = {**environment, "SQLITE_TMPDIR": f"/proc/self/fd/{SCRATCH}"}
        with theirs:
            server = Popen(command, stdin=theirs.fileno(), env=env, start_new_session=True)
        (reaper := Thread(target=server.wait, daemon=True)).start()
        _servers[command] = reaper, ours, server
    return _servers[command]


async def fork(
    server: _Server, request: Sequence[str], streams: Sequence[int], cleanup: ExitStack
) -> ForkedProcess | None:
    """None if the server has failed, hangs or has just exited. No child has used the streams then."""
    _, requests, process = server
    errors, theirs = socket.socketpair()
    cleanup.enter_context(errors).setblocking(False)  # noqa: FBT003
    with theirs, suppress(ConnectionError, BlockingIOError):
        socket.send_fds(requests, [json.dumps(request).encode()], [*streams, theirs.fileno()])
    if not await _answers(errors, process.pid):
        errors.shutdown(socket.SHUT_RD)  # a late child cannot send its pidfd, and so exits
        _log.warning("replacing the fork server %d, which does not answer", process.pid)
        process.kill()
        requests.close()
    if not (pidfds := socket.recv_fds(errors, 1, 1)[1]):
        return None
    cleanup.callback(os.close, pidfds[0])
    os.set_inheritable(pidfds[0], False)  # noqa: FBT003
    return ForkedProcess(pidfds[0], errors)


async def _answers(errors: socket.socket, pid: int) -> bool:
    for _ in range(BUSY_PERIODS_MAX):
        with suppress(TimeoutError):
            await asyncio.wait_for(until_readable(errors), FORK_SECONDS_MAX)
            return True
        if not (stat := process_stat(pid)) or stat.state != "R":
            break
    return False
