"""Finds the processes of a host in /proc, and signals them through pidfds.

A pid may be reused at any time. So a process is opened first (pidfd_open(2)), then identified, and then signalled
through the descriptor, which cannot reach another process.
"""

import contextlib
import itertools
import os
import select
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from common.system.descriptors import closing_fd
from common.system.pidfd import pidfd_open, pidfd_send_signal
from common.system.process_stat import process_stat

DETACHED_PROGRAMS = (
    "supervisor/main.py",
    "userland_proxy/main.py",
    "supervisor_main.py",  # as release 0.1.0 calls them
    "doorkeeper_main.py",
)
"""Programs that keep running when swarmd stops."""
ROUTER_DIRECTORY = "router"
"""HAProxy, which also keeps running, is started in this directory of the exec root."""
EXEC_ROOT_FLAG = "--exec-root"
_PROC = Path("/proc")
_MILLISECONDS = 1000


def arguments_of(pid: int) -> Sequence[str]:
    """The command line of a process; empty if it has exited or has none."""
    try:
        with open(f"/proc/{pid}/cmdline", "rb", buffering=0) as file:  # noqa: PTH123 - pathlib triples the time of a scan
            text = file.readall()
    except OSError:
        return ()
    return text.decode(errors="replace").rstrip("\0").split("\0") if text else ()


def is_daemon(arguments: Sequence[str], exec_root: Path) -> bool:
    """Whether this is the swarmd of an exec root, or a wrapper that is about to execute it."""
    pair = (EXEC_ROOT_FLAG, str(exec_root))
    return pair in itertools.pairwise(arguments)


def is_detached_program(arguments: Sequence[str], exec_root: Path) -> bool:
    """Whether this is an exec root's supervisor, userland proxy or HAProxy, or a container that is being started."""
    if arguments and arguments[0].rpartition("/")[2] == "haproxy":
        return ("-C", str(exec_root / ROUTER_DIRECTORY)) in itertools.pairwise(arguments)
    root = str(exec_root)
    return root in arguments and any(word.endswith(DETACHED_PROGRAMS) for word in arguments)


def is_program_of(arguments: Sequence[str], exec_root: Path) -> bool:
    """Whether this is the swarmd of an exec root, or one of its detached programs."""
    return is_daemon(arguments, exec_root) or is_detached_program(arguments, exec_root)


def all_pids() -> Iterator[int]:
    """All pids of the machine."""
    return (int(name) for name in os.listdir(_PROC) if name.isdigit())  # noqa: PTH208 - as in arguments_of


def daemons() -> Mapping[str, int]:
    """The pid of every swarmd on the machine, by exec root."""
    found: dict[str, int] = {}
    for pid in all_pids():
        for flag, value in itertools.pairwise(arguments_of(pid)):
            if flag == EXEC_ROOT_FLAG:
                found[value] = pid
    return found


def is_stopped(pid: int) -> bool:
    """Whether a process is stopped (SIGSTOP)."""
    stat = process_stat(pid)
    return stat is not None and stat.state == "T"


def is_in_namespace(pid: int, namespace: os.stat_result) -> bool:
    """Whether a process is in this network namespace."""
    try:
        return os.path.samestat(os.stat(f"/proc/{pid}/ns/net"), namespace)  # noqa: PTH116 - as in arguments_of
    except OSError:
        return False


def own_ancestors() -> frozenset[int]:
    """This process and its ancestors, which are never killed with a host."""
    found: set[int] = set()
    pid = os.getpid()
    while pid > 0 and pid not in found:
        found.add(pid)
        pid = stat.parent if (stat := process_stat(pid)) else 0
    return frozenset(found)


class Handle:
    """A pidfd: it refers to the same process even if the pid is reused."""

    def __init__(self, pid: int, descriptor: int) -> None:
        self.pid = pid
        self._descriptor = descriptor

    def send(self, number: signal.Signals) -> None:
        """Sends a signal; does nothing if the process has exited."""
        with contextlib.suppress(ProcessLookupError):
            pidfd_send_signal(self._descriptor, number)

    def ends_within(self, seconds: float) -> bool:
        """Waits for the process to exit; returns whether it did."""
        watch = select.poll()
        watch.register(self._descriptor, select.POLLIN)
        return bool(watch.poll(seconds * _MILLISECONDS))


@contextlib.contextmanager
def opened(pid: int, is_it: Callable[[int], bool]) -> Iterator[Handle | None]:
    """Opens a process if ``is_it`` accepts it; None otherwise, or if it has exited."""
    try:
        descriptor = pidfd_open(pid)
    except ProcessLookupError:
        yield None
        return
    with closing_fd(descriptor):
        yield Handle(pid, descriptor) if is_it(pid) else None


def kill(pid: int, is_it: Callable[[int], bool]) -> None:
    """Kills a process if ``is_it`` accepts it."""
    with opened(pid, is_it) as handle:
        if handle is not None:
            handle.send(signal.SIGKILL)
