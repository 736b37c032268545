"""The userland proxy's program: ``python -S -E -P main.py EXEC_ROOT STAMP``.

It is started by its path, without installed packages, and imports its own modules from beside itself. It prints "ready"
or an error, daemonizes, and keeps no descriptor of its parent.
"""

import os
import sys

_HERE = os.path.realpath(__file__)
sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(os.path.dirname(_HERE)))))

import gc  # noqa: E402
from _socket import socket as unix_socket  # noqa: E402

from worker.balancer.userland_proxy import wire  # noqa: E402
from worker.balancer.userland_proxy.proxy import Proxy, descriptors  # noqa: E402
from worker.kernel import syscalls  # noqa: E402
from worker.shim import daemonize, frames  # noqa: E402
from worker.shim.connections import Listener, listen  # noqa: E402
from worker.shim.eventloop import EventLoop  # noqa: E402
from worker.shim.reexec import (  # noqa: E402
    become,
    read_memory,
    set_living_over_exec,
    write_memory,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Never

_DAC_READ_SEARCH, _NET_BIND_SERVICE = 2, 10
KEPT = (_DAC_READ_SEARCH, _NET_BIND_SERVICE)
"""Capabilities: to take ports below 1024, and to read a successor's program, be it in a user's closed directory."""
_CAPABILITIES_MAX = 64


def main() -> None:
    """Daemonizes and serves, or takes over from the former program of this process."""
    if sys.argv[1] == frames.CHECK:
        os.write(1, frames.READY)
        return
    exec_root, stamp = sys.argv[1:3]
    daemonize.hide(b"swarmd-doors")
    home = daemonize.Home(exec_root, wire.NAME, wire.TITLE)
    daemonize.serve(home, lambda memory: _Program(home, stamp, memory))


class _Program:
    """The process: event loop, proxy and control socket."""

    def __init__(self, home: daemonize.Home, stamp: str, memory: int) -> None:
        self._home = home
        self._loop = EventLoop()
        _, descriptors = daemonize.raise_descriptors()
        self._proxy = Proxy(self._loop, descriptors, home.log)
        if memory < 0:
            self._lock = home.take()
            listening = listen(home.socket)
        else:
            version, self._lock, socket_fd, state = read_memory(memory)
            if not 1 <= version <= wire.HANDOVER:
                raise OSError(22, f"unsupported handover version {version}")
            set_living_over_exec([self._lock, socket_fd], lives=False)
            listening = unix_socket(fileno=socket_fd)
            self._proxy.restore(state)
        verbs = self._proxy.verbs()
        verbs[frames.HELLO] = lambda request, _: request.answer(
            {"protocol": wire.PROTOCOL, "stamp": stamp}
        )
        self._listener = Listener(listening, self._loop, verbs)
        home.settle()
        _give_up_rights()

    def run(self) -> "Never":
        """Serves until the shutdown request. No error may end it, since all connections would end with it."""
        gc.collect()
        gc.freeze()
        while not self._proxy.wants_to_end:
            try:
                self._loop.run_once()
                if self._proxy.successor:
                    self._become(self._proxy.successor)
            except Exception:  # noqa: BLE001 - see above; it is in the log with its place
                self._home.log_error()
        self._home.leave()

    def _become(self, successor: list[str]) -> None:
        """Replaces this process's program by execve; if that fails, everything goes on as before."""
        self._proxy.successor = []
        self._listener.close_connections(but=set())
        state = self._proxy.state
        inherited = [self._lock, self._listener.fd, *descriptors(state)]
        memory = write_memory((wire.HANDOVER, self._lock, self._listener.fd, state), inherited)
        become(successor, memory, inherited)


def _give_up_rights() -> None:
    """Nothing but ``KEPT``, now and in any program that this process becomes."""
    for number in range(_CAPABILITIES_MAX):
        if number not in KEPT and syscalls.bounding_has(number):
            syscalls.bounding_drop(number)
    allowed = sum(1 << number for number in KEPT) & syscalls.capabilities()[1]
    syscalls.set_capabilities(effective=allowed, permitted=allowed, inheritable=0)
    syscalls.set_no_new_privileges()


if __name__ == "__main__":
    main()
