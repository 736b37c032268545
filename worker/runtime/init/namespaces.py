"""Namespaces of a first process: new ones, the host's, or those of another container."""

import _socket  # ``socket`` adds a megabyte of enum and selectors
import fcntl
import os
import select
import struct

from worker.kernel import syscalls
from worker.runtime.init.pipes import CONTAINER
from worker.shim.errors import CONFLICT, Refusal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from worker.runtime.init.pipes import Pipes
    from worker.runtime.order_types import StartOrder

HOST = "host"
NONE = "none"
"""Of ipc: one of its own, without shared memory."""
_SHARED_MEMORY = "dev/shm"
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 1
_LOOPBACK_UP = struct.pack("16sh22x", b"lo", _IFF_UP)
_FILES = {"network": "net"}
_HAS_ENDED = "the container whose namespace was to be joined has exited"
_KINDS = {
    "pid": syscalls.CLONE_NEWPID,
    "ipc": syscalls.CLONE_NEWIPC,
    "uts": syscalls.CLONE_NEWUTS,
    "network": syscalls.CLONE_NEWNET,
}


def modes_of(order: "StartOrder") -> dict[str, str]:
    """The requested modes, by kind."""
    own = order["namespaces"]
    modes = {"pid": own["pid"], "ipc": own["ipc"], "uts": own["uts"]}
    return {**modes, "network": order["network_namespace"]}


def joined_containers(order: "StartOrder") -> list[str]:
    """Ids of the containers whose namespaces it is to share."""
    modes = modes_of(order).values()
    return sorted({mode.removeprefix(CONTAINER) for mode in modes if mode.startswith(CONTAINER)})


class Spaces:
    """Namespaces that ``clone3`` creates, and those that the child joins."""

    __slots__ = ("born_in", "joins", "kinds", "memory_of", "pidfds")

    def __init__(self, order: "StartOrder", pids: dict[str, int], pipes: "Pipes") -> None:
        """``pids`` are those of the first processes of the containers that it joins."""
        self.kinds = syscalls.CLONE_NEWNS
        """For clone: those of its own."""
        self.born_in = -1
        """A pidfd whose pid namespace it is born in, or -1."""
        self.joins: list[tuple[int, int]] = []
        """Pidfds, and which of their namespaces it enters."""
        self.memory_of = -1
        """A pidfd of the container whose /dev/shm it has, too; or -1."""
        pidfds = {container_id: pipes.take(open_process(pid)) for container_id, pid in pids.items()}
        self.pidfds = pidfds
        """A pidfd for each container that it joins."""
        for kind, mode in modes_of(order).items():
            if kind not in _KINDS or mode == HOST:
                continue
            if mode in ("", NONE):
                self.kinds |= _KINDS[kind]
            elif mode.startswith(CONTAINER):
                self._join(kind, pidfds[mode.removeprefix(CONTAINER)])

    def _join(self, kind: str, pidfd: int) -> None:
        if kind == "pid":
            self.born_in = pidfd
            return
        self.joins.append((pidfd, _KINDS[kind]))
        if kind == "ipc":
            self.memory_of = pidfd


def open_process(pid: int) -> int:
    """Opens a pidfd of a container's first process, by which its namespaces are joined.

    Raises:
        Refusal: it has just ended.
    """
    try:
        return syscalls.pidfd_open(pid)
    except ProcessLookupError as error:
        raise Refusal(CONFLICT, _HAS_ENDED) from error


def join_others(spaces: Spaces) -> None:
    """Joins the shared namespaces. Called by the child.

    Raises:
        Refusal: that container has just ended.
    """
    for pidfd, kind in spaces.joins:
        try:
            syscalls.setns(pidfd, kind)
        except ProcessLookupError as error:
            raise Refusal(CONFLICT, _HAS_ENDED) from error


def raise_loopback(spaces: Spaces) -> None:
    """Brings the loopback interface up, as Docker does for ``--network none``. Called by the child."""
    if spaces.kinds & syscalls.CLONE_NEWNET:
        any_socket = _socket.socket(_socket.AF_INET, _socket.SOCK_DGRAM)
        fcntl.ioctl(any_socket, _SIOCSIFFLAGS, _LOOPBACK_UP)
        any_socket.close()


def open_joined(order: "StartOrder", pids: dict[str, int], spaces: Spaces) -> dict[str, int]:
    """Opens namespace files by kind, for an OCI runtime, which accepts no pidfds.

    Raises:
        Refusal: one of those containers has just ended.
    """
    found = {}
    for kind, mode in modes_of(order).items():
        if mode.startswith(CONTAINER):
            other = mode.removeprefix(CONTAINER)
            found[kind] = _open_space(pids[other], spaces.pidfds[other], kind)
    return found


def _open_space(pid: int, pidfd: int, kind: str) -> int:
    """Opens a namespace file, then checks by the pidfd that the pid still belongs to that process."""
    try:
        path = f"/proc/{pid}/ns/{_FILES.get(kind, kind)}"
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except (FileNotFoundError, ProcessLookupError) as error:
        raise Refusal(CONFLICT, _HAS_ENDED) from error
    if select.select([pidfd], [], [], 0)[0]:
        raise Refusal(CONFLICT, _HAS_ENDED)
    return fd


def shared_memory(order: "StartOrder", spaces: Spaces) -> int:
    """The shared /dev/shm as a detached mount; -1 for a new one, or none."""
    mode = order["namespaces"]["ipc"]
    if mode == HOST:
        return syscalls.open_tree(f"/{_SHARED_MEMORY}", recursive=False)
    return _memory_seen_by(spaces.memory_of) if spaces.memory_of >= 0 else -1


def _memory_seen_by(pidfd: int) -> int:
    """Opens another container's /dev/shm in its own tree, without following links."""
    home = os.open("/proc/self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
    syscalls.setns(pidfd, syscalls.CLONE_NEWNS)
    root = os.open("/", os.O_PATH | os.O_CLOEXEC)
    resolve = syscalls.RESOLVE_IN_ROOT | syscalls.RESOLVE_NO_SYMLINKS
    found = syscalls.openat2(root, _SHARED_MEMORY, os.O_PATH | os.O_DIRECTORY, resolve)
    tree = syscalls.open_tree_of(found, recursive=False)
    strict = syscalls.MOUNT_ATTR_NOSUID | syscalls.MOUNT_ATTR_NODEV | syscalls.MOUNT_ATTR_NOEXEC
    syscalls.set_mount(tree, attributes=strict, propagation=syscalls.MS_PRIVATE, recursive=False)
    syscalls.setns(home, syscalls.CLONE_NEWNS)
    for fd in (home, root, found):
        os.close(fd)
    return tree
