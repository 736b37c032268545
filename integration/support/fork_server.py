"""Starts swarmd for a test's hosts without loading its modules each time, which is most of a start's processor time.

A server loads them once for a test process. What it forks has the command line, the environment, the namespaces and the
descriptors that ``Host.command`` would give it, and runs the same ``main``.
"""

import atexit
import functools
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import BinaryIO

from cli.lab.programs import REPOSITORY, environment
from cli.swarmd.main import main
from worker.kernel.syscalls import CLONE_NEWNET, CLONE_NEWUTS, setns, unshare

MODULE = "cli.swarmd.main"
ORDER_BYTES_MAX = 64 * 1024
COMMAND_BYTES_MAX = 4096
STOP_SECONDS_MAX = 10.0


class Forked:
    """A forked swarmd, with the part of ``subprocess.Popen`` that tests use."""

    def __init__(self, pid: int, ended: int) -> None:
        """``ended`` is a pipe that gives its exit code, as text."""
        self.pid = pid
        self.returncode: int | None = None
        self._ended = ended

    def poll(self) -> int | None:
        """Its exit code; None while it runs."""
        return self._look(0)

    def wait(self, timeout: float | None = None) -> int:
        """Its exit code, as soon as it has ended."""
        code = self._look(timeout)
        if code is None:
            raise subprocess.TimeoutExpired(MODULE, timeout or 0)
        return code

    def send_signal(self, number: int) -> None:
        """Sends it a signal, unless it has ended."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        """Ends it at once."""
        self.send_signal(signal.SIGKILL)

    def _look(self, seconds: float | None) -> int | None:
        if self.returncode is None and select.select([self._ended], [], [], seconds)[0]:
            self.returncode = int(os.read(self._ended, 100))
            os.close(self._ended)
        return self.returncode


# ------------------------------------------------------------------------------- in a test


def start(
    options: Sequence[str],
    *,
    namespace: Path,
    hostname: str,
    compiled: Path,
    log: BinaryIO,
) -> Forked:
    """Starts swarmd with these options in a network namespace, and with a hostname of its own unless that is empty."""
    order = {
        "options": options,
        "namespace": str(namespace),
        "hostname": hostname,
        "environment": environment(compiled),
    }
    ended, told = os.pipe()
    try:
        socket.send_fds(_server(compiled), [json.dumps(order).encode()], [log.fileno(), told])
    finally:
        os.close(told)
    pid = os.read(ended, 100)
    assert pid, "the fork server has ended"
    return Forked(int(pid), ended)


@functools.cache
def _server(compiled: Path) -> socket.socket:
    """The connection to this process's server, which ends with it."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    command = [sys.executable, "-m", "integration.support.fork_server", " " * COMMAND_BYTES_MAX]
    process = subprocess.Popen(command, stdin=theirs, cwd=REPOSITORY, env=environment(compiled))
    theirs.close()

    def stop() -> None:
        ours.close()
        process.wait(STOP_SECONDS_MAX)

    atexit.register(stop)
    return ours


# --------------------------------------------------------------------------- in the server


def serve(orders: socket.socket) -> None:
    """Forks for each order; returns only in what is to become a swarmd."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody waits for those who wait for a swarmd
    while True:
        text, descriptors, _, _ = socket.recv_fds(orders, ORDER_BYTES_MAX, 2)
        if not text:
            os._exit(0)
        if os.fork() == 0:
            orders.detach()  # else its end would close swarmd's standard input
            _fork_swarmd(*descriptors)
            _become_swarmd(json.loads(text), descriptors[0])
            return
        for descriptor in descriptors:
            os.close(descriptor)


def _fork_swarmd(log: int, told: int) -> None:
    """Returns in the child; the parent tells the child's pid, then its exit code."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if (pid := os.fork()) == 0:
        return
    os.close(log)
    os.write(told, str(pid).encode())
    _, status = os.waitpid(pid, 0)
    os.write(told, str(os.waitstatus_to_exitcode(status)).encode())
    os._exit(0)


def _become_swarmd(order: Mapping[str, object], log: int) -> None:
    """Makes this process what ``exec`` would have made."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for descriptor in (1, 2):
        os.dup2(log, descriptor)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    namespace = os.open(str(order["namespace"]), os.O_RDONLY)
    setns(namespace, CLONE_NEWNET)
    os.close(namespace)
    if order["hostname"]:
        unshare(CLONE_NEWUTS)
        socket.sethostname(str(order["hostname"]))
    os.environ.clear()
    os.environ.update(order["environment"])
    sys.argv[1:] = order["options"]
    _show_command([sys.executable, "-m", MODULE, *sys.argv[1:]])


def _show_command(words: Sequence[str]) -> None:
    """Has /proc show this command line: by it hosts find their processes."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    start, end = int(fields[45]), int(fields[46])
    text = "\0".join(words).encode()
    assert len(text) < end - start, "the command line is too long for a forked swarmd"
    with Path("/proc/self/mem").open("r+b", buffering=0) as memory:
        memory.seek(start)
        memory.write(text.ljust(end - start, b"\0"))


if __name__ == "__main__":
    serve(socket.socket(fileno=0))
    main()
