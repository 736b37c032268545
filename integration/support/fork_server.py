"""Starts swarmd and swarmctl for tests without importing their modules each time, which is most of a start's CPU time.

A server imports one program of one release once per test process. What it forks has the command line, the
environment, the namespaces and the descriptors that ``subprocess`` would give it, and runs the same ``main``.
"""

import atexit
import contextlib
import json
import os
import signal
import socket
import subprocess
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO

from cli.lab.programs import COMMAND_SECONDS_MAX, REPOSITORY
from integration.support import fork_server_main
from integration.support.fork_server_main import ORDER_BYTES_MAX, SWARMCTL, SWARMD, readable

COMMAND_BYTES_MAX = 4096
STOP_SECONDS_MAX = 10.0

_servers: dict[tuple[str, str], socket.socket] = {}
_lock = threading.Lock()


class Forked:
    """A forked program, with the part of ``subprocess.Popen`` that tests use."""

    def __init__(self, args: Sequence[str], status: socket.socket) -> None:
        """``status`` gives two messages: its pid, then its exit code."""
        self.args = args
        self.returncode: int | None = None
        self._status = status
        pid = status.recv(100)
        assert pid, "the fork server has exited"
        self.pid = int(pid)

    def poll(self) -> int | None:
        """Its exit code; None while it runs."""
        return self._look(0)

    def wait(self, timeout: float | None = None) -> int:
        """Its exit code, as soon as it has ended."""
        code = self._look(timeout)
        if code is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return code

    def send_signal(self, number: int) -> None:
        """Sends it a signal, unless it has ended."""
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # its exit code is on the way
                os.kill(self.pid, number)

    def kill(self) -> None:
        """Ends it at once."""
        self.send_signal(signal.SIGKILL)

    def _look(self, seconds: float | None) -> int | None:
        if self.returncode is None and readable([self._status.fileno()], seconds):
            self.returncode = int(self._status.recv(100))
            self._status.close()
        return self.returncode


def start_swarmd(  # noqa: PLR0913 - one for each part of a process
    python: str,
    options: Sequence[str],
    environment: Mapping[str, str],
    *,
    namespace: Path,
    hostname: str,
    log: BinaryIO,
    script: str,
) -> Forked:
    """Starts swarmd with these options in a network namespace, and with a hostname of its own unless that is empty.

    ``script``, unless empty, runs in place of ``main``, with swarmd's modules already imported.
    """
    with Path(os.devnull).open("rb") as null:
        streams = [null.fileno(), log.fileno(), log.fileno()]
        return fork(
            python, SWARMD, options, environment, streams,
            namespace=str(namespace), hostname=hostname, script=script,
        )  # fmt: skip


def run_swarmctl(
    python: str, words: Sequence[str], environment: Mapping[str, str], text: str | None
) -> subprocess.CompletedProcess[str]:
    """Runs swarmctl to its end, with pipes as its streams; ``text`` is its input."""
    (stdin, given), (out, stdout), (err, stderr) = os.pipe(), os.pipe(), os.pipe()
    with ThreadPoolExecutor(3) as pool:
        writing = pool.submit(_write, given, text or "")
        outputs = [pool.submit(_read, out), pool.submit(_read, err)]
        try:
            process = fork(python, SWARMCTL, words, environment, [stdin, stdout, stderr])
        finally:
            for descriptor in (stdin, stdout, stderr):
                os.close(descriptor)
        try:
            process.wait(COMMAND_SECONDS_MAX)
        finally:
            process.kill()
            code = process.wait()
    writing.result()
    return subprocess.CompletedProcess(process.args, code, *(one.result() for one in outputs))


def _write(descriptor: int, text: str) -> None:
    with contextlib.suppress(BrokenPipeError), os.fdopen(descriptor, "w") as pipe:
        pipe.write(text)


def _read(descriptor: int) -> str:
    with os.fdopen(descriptor) as pipe:
        return pipe.read()


def fork(
    python: str,
    module: str,
    words: Sequence[str],
    environment: Mapping[str, str],
    streams: Sequence[int],
    **place: str,
) -> Forked:
    """Runs a module's ``main`` with these three standard streams."""
    order = json.dumps({"words": words, "environment": environment, **place}).encode()
    assert len(order) < ORDER_BYTES_MAX, "the command line is too long for the fork server"
    with _lock:
        if (python, module) not in _servers:
            _servers[python, module] = _start_server(python, module, environment)
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        socket.send_fds(_servers[python, module], [order], [*streams, theirs.fileno()])
    return Forked([module, *words], ours)


def _start_server(python: str, module: str, environment: Mapping[str, str]) -> socket.socket:
    """The connection to a new server, which exits with this process. It finds the release by ``PYTHONPATH``."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    command = [python, "-P", fork_server_main.__file__, module, " " * COMMAND_BYTES_MAX]
    # Python sets up sys.stdout once, by the kind of file: a pipe, like the one that swarmctl will get.
    process = subprocess.Popen(
        command, stdin=theirs, stdout=subprocess.PIPE, cwd=REPOSITORY, env=environment
    )
    theirs.close()

    def stop() -> None:
        ours.close()
        process.communicate(timeout=STOP_SECONDS_MAX)

    atexit.register(stop)
    return ours
