"""The supervisor's program: ``python -S -E -P supervisor/main.py EXEC_ROOT CGROUP_PARENT STAMP``.

It is started by its path, without installed packages, and finds its own modules beside itself. It says "ready" or why
not on its standard output, goes into the background and keeps nothing of its starter's.
"""

import os
import sys

_HERE = os.path.realpath(__file__)
sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(os.path.dirname(_HERE)))))

import gc  # noqa: E402
from _signal import SIG_IGN, getsignal  # type: ignore[import-not-found]  # noqa: E402
from _socket import socket as unix_socket  # noqa: E402

from worker.kernel import syscalls  # noqa: E402
from worker.kernel.cgroup import v1, v2  # noqa: E402, F401 - it outlives its release, so it loads nothing later
from worker.kernel.cgroup.detect import open_cgroups  # noqa: E402
from worker.runtime import wire  # noqa: E402
from worker.runtime.init.child import IGNORED_BY_SUPERVISOR  # noqa: E402
from worker.runtime.supervisor.exit_records import EXITS, RUNNING  # noqa: E402
from worker.runtime.supervisor.handover import (  # noqa: E402
    Handover,
    Kept,
    read_handover,
    seal_executable,
    write_handover,
)
from worker.runtime.supervisor.launch import Launcher  # noqa: E402
from worker.runtime.supervisor.oci.launch import ForeignLauncher  # noqa: E402
from worker.runtime.supervisor.spawner import Spawner  # noqa: E402
from worker.runtime.supervisor.supervisor import SIGCHLD, SIGTERM, Supervisor  # noqa: E402
from worker.shim import daemonize, frames  # noqa: E402
from worker.shim.connections import Listener, listen  # noqa: E402
from worker.shim.eventloop import EventLoop  # noqa: E402
from worker.shim.reexec import become  # noqa: E402

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Never

_RESUME_PLACE = 5


def main() -> None:
    """Daemonizes and serves, or takes over from the former program of this process."""
    settings = Settings(*sys.argv[1:_RESUME_PLACE])
    if sys.argv[1] == frames.CHECK:
        os.write(1, frames.READY)
        return
    seal_executable([sys.executable, *frames.FLAGS, _HERE, *sys.argv[1:]])
    daemonize.hide(
        b"swarmd-superv"
    )  # So is every child from its first moment: it may be seen from within a container.
    for number in range(1, syscalls.SIGNALS_MAX + 1):
        if number in IGNORED_BY_SUPERVISOR:
            syscalls.ignore_signal(number)
        elif (
            getsignal(number) == SIG_IGN
        ):  # by whatever started swarmd; containers would inherit that
            syscalls.default_signal(number)
    syscalls.block_signals((SIGCHLD, SIGTERM))
    place = daemonize.Home(settings.exec_root, wire.NAME)
    daemonize.serve(place, lambda memory: _Program(settings, place, memory))


class Settings:
    """The program's arguments."""

    def __init__(
        self, exec_root: str, parent: str = "", stamp: str = "", descriptors: str = ""
    ) -> None:
        self.exec_root = exec_root
        self.parent = parent
        self.stamp = stamp
        """Of the code, told to clients: one with newer code has this program replaced."""
        self.descriptors = descriptors
        """The soft limit of open files that containers get; "" for the one that this process has."""


class _Program:
    """Wires the parts of the process together."""

    def __init__(self, settings: Settings, place: daemonize.Home, memory: int) -> None:
        self._home = place
        root = settings.exec_root
        taken = read_handover(memory) if memory >= 0 else None
        kept = taken.kept if taken is not None else None
        self._lock = kept.lock_fd if kept is not None else _prepare(place, root)
        self._nofile = kept.nofile if kept is not None else _raise_nofile(settings)
        self._loop = EventLoop()
        cgroups = open_cgroups(settings.parent, links=f"{root}/{wire.GROUPS}")
        foreign = ForeignLauncher(root, settings.parent, cgroups.shown)
        launcher = Launcher(cgroups, self._nofile, foreign, Spawner(self._loop, place.log))
        self._supervisor = Supervisor(root, cgroups, self._loop, launcher, place.log)
        for one in taken.containers if taken is not None else ():
            self._supervisor.adopt(one)
        self._supervisor.sweep()
        socket = unix_socket(fileno=kept.socket_fd) if kept else listen(place.socket)
        verbs = self._supervisor.verbs()
        verbs[frames.HELLO] = lambda request, _: request.answer(
            {
                "protocol": wire.PROTOCOL,
                "archives": True,
                "stamp": settings.stamp,
                "parent": settings.parent,
            }
        )
        self._listener = Listener(socket, self._loop, verbs)
        if taken is not None:
            self._take_over(taken)
        self._signals = syscalls.signalfd((SIGCHLD, SIGTERM))
        self._loop.watch(self._signals, lambda _: self._supervisor.handle_signals(self._signals))
        place.settle()

    def _take_over(self, taken: Handover) -> None:
        """Restores attached clients and exec processes."""
        for container_id, members in taken.attached:
            self._supervisor.attachment_table.restore(container_id, members)
        for pid, container_id, words, terminal_fd in taken.spawned:
            request = self._listener.adopt(words)
            self._supervisor.executions.adopt(pid, container_id, request, terminal_fd)

    def run(self) -> "Never":
        """Serves until it is asked to end. No error may end it, for all containers would end with it."""
        syscalls.become_subreaper()
        supervisor = self._supervisor
        supervisor.reap()
        gc.collect()
        gc.freeze()
        while not supervisor.wants_to_end:
            try:
                self._loop.run_once()
                if supervisor.successor:
                    self._become(supervisor.successor)
            except Exception:  # noqa: BLE001 - see above; it is in the log with its place
                self._home.log_error()
        self._home.leave()

    def _become(self, successor: list[str]) -> None:
        """Executes another program in this process's place; when that fails, all goes on as before."""
        self._supervisor.successor = []
        spawned = self._supervisor.executions.words
        self._listener.close_connections(but={fd for _, _, (fd, _), _ in spawned})
        kept = Kept(self._lock, self._listener.fd, self._nofile)
        become(successor, *write_handover(self._supervisor, kept))


def _prepare(place: daemonize.Home, exec_root: str) -> int:
    """Takes the lock that only one supervisor can have, and makes the directories."""
    lock = place.take()
    for name in (EXITS, RUNNING):
        os.makedirs(f"{exec_root}/{name}", 0o700, exist_ok=True)
    return lock


def _raise_nofile(settings: Settings) -> tuple[int, int]:
    """Takes as many descriptors as allowed; gives the limit for containers."""
    soft, hard = daemonize.raise_descriptors()
    return int(settings.descriptors or soft), hard


if __name__ == "__main__":
    main()
