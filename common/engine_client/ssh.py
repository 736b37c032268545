"""Connects to the Engine API of another host with ``ssh``, which runs ``system dial-stdio`` there, as docker does."""

import shlex
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from threading import Thread
from typing import IO
from urllib.parse import urlsplit

CONNECT_SECONDS = 30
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
        self._stderr = ""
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
