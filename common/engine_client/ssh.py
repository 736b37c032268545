"""Connects to the Engine API of another host with ``ssh``, which runs ``system dial-stdio`` there, as docker does."""

import select
import shlex
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from threading import Lock, Thread
from typing import IO
from urllib.parse import urlsplit

from common.system.stopwatch import Stopwatch

CONNECT_SECONDS = 30
ALIVE_SECONDS = 15
"""ssh exits after three such periods without an answer from the host."""
IDLE_MAX, IDLE_SECONDS_MAX = 4, 30.0
"""swarmd closes an idle connection after 75 seconds, which must not coincide with a request."""
STDERR_BYTES_MAX = 4096
STDERR_SECONDS = 5.0
"""How long to wait for ssh to exit after the connection was closed, to read its error output."""
_WRONG_USAGE, _NOT_FOUND = 2, 127
"""Exit codes of a swarmctl without this command, and of a host without swarmctl."""


def ssh_command(address: str) -> Sequence[str]:
    """The ssh command that connects to the API at ``ssh://[user@]host[:port][/path/of/socket]``.

    Raises:
        ValueError: the address is invalid.
    """
    parts = urlsplit(address)
    if parts.scheme != "ssh" or not parts.hostname:
        raise ValueError("use ssh://[user@]host[:port][/path/of/socket]")
    if parts.password is not None:
        raise ValueError("an SSH address must not contain a password: use a key")
    if parts.query or parts.fragment:
        raise ValueError("an SSH address must not have a query or fragment")
    command = ["ssh", "-o", f"ConnectTimeout={CONNECT_SECONDS}", "-T"]
    command += ["-o", f"ServerAliveInterval={ALIVE_SECONDS}"]
    if parts.username:
        command += ["-l", parts.username]
    if parts.port:
        command += ["-p", str(parts.port)]
    path = parts.path.rstrip("/")
    return [*command, "--", parts.hostname, _remote_command(path)]


def _remote_command(path: str) -> str:
    """The command on the remote host, for any login shell; it falls back to the docker CLI."""
    dial = (f"-H {shlex.quote(f'unix://{path}')} " if path else "") + "system dial-stdio"
    script = (
        f"swarmctl {dial}; code=$?; "
        f"case $code in {_WRONG_USAGE}|{_NOT_FOUND}) exec docker {dial};; esac; exit $code"
    )
    return f"sh -c {shlex.quote(script)}"


class SshProcess:
    """An ``ssh`` process behind a socket. As with docker, ssh cannot prompt for a password."""

    def __init__(self, command: Sequence[str]) -> None:
        """Starts the process.

        Raises:
            OSError: ssh cannot be run.
        """
        self._stderr, self.has_logged_in = "", False
        if not hasattr(socket, "AF_UNIX"):  # a process on Windows cannot have a socket as its stdin
            raise OSError("ssh:// is not supported on Windows; use a credential file")
        ours, theirs = socket.socketpair()
        said = tempfile.TemporaryFile()  # noqa: SIM115 - the watcher closes it
        try:
            process = subprocess.Popen(
                command,
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                stderr=said,
                start_new_session=True,  # the user's Ctrl-C is for the command, or for a container
            )
        except OSError as error:
            ours.close()
            said.close()
            raise OSError(error.errno, f"cannot run ssh: {error.strerror}") from error
        finally:
            theirs.close()
        self._watcher = Thread(target=self._watch, args=(process, said), daemon=True)
        self._watcher.start()
        self.sock = ours

    def _watch(self, process: subprocess.Popen[bytes], said: IO[bytes]) -> None:
        with said:
            process.wait()
            said.seek(0)
            text = said.read(STDERR_BYTES_MAX).decode(errors="replace")
        self._stderr = "; ".join(filter(None, map(str.strip, text.splitlines())))

    def stderr(self) -> str:
        """The error output of ssh, or of the remote program, after the connection has been closed."""
        self._watcher.join(STDERR_SECONDS)
        return self._stderr


class SshPool:
    """Keeps connections for further requests: a login takes many round trips, and firewalls limit their rate."""

    def __init__(self, address: str) -> None:
        self._address, self._lock, self._stopwatch = address, Lock(), Stopwatch()
        self._idle: list[tuple[SshProcess, float]] = []

    def take(self) -> SshProcess:
        """An idle connection, or a new one. Raises what ``ssh_command`` and ``SshProcess`` raise."""
        with self._lock:
            while self._idle:
                process, since = self._idle.pop()
                closed = select.poll()
                closed.register(process.sock, select.POLLIN)
                if self._stopwatch.read() - since < IDLE_SECONDS_MAX and not closed.poll(0):
                    return process
                process.sock.close()
        return SshProcess(ssh_command(self._address))

    def keep(self, process: SshProcess) -> None:
        """Takes back a connection whose last response is complete."""
        process.has_logged_in = True
        with self._lock:
            self._idle.append((process, self._stopwatch.read()))
            if len(self._idle) > IDLE_MAX:
                self._idle.pop(0)[0].sock.close()

    def __del__(self) -> None:
        for process, _ in self._idle:
            process.sock.close()
