"""Network namespaces: created and entered by the calling thread, and kept by a bind mount on a file.

No process is forked: that would cost twenty times as much, and a daemon with threads must not fork.
"""

import errno
import fcntl
import logging
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from common.system.descriptors import closing_fd
from worker.kernel.syscalls import CLONE_NEWNET, MNT_DETACH, MS_BIND, mount, setns, umount, unshare

_SIOCGSKNS = 0x894C
_THIS_THREADS = Path("/proc/thread-self/ns/net")
_log = logging.getLogger(__name__)


@contextmanager
def in_network_namespace(descriptor: int) -> Iterator[None]:
    """The calling thread is in that network namespace inside the ``with``; it must not await there."""
    with _restoring_namespace():
        setns(descriptor, CLONE_NEWNET)
        yield


@contextmanager
def in_network_namespace_at(path: Path | str) -> Iterator[None]:
    """As ``in_network_namespace``, for the namespace that ``path`` stands for.

    Raises:
        OSError: it stands for none.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        with in_network_namespace(descriptor):
            yield
    finally:
        os.close(descriptor)


@contextmanager
def in_temporary_network_namespace() -> Iterator[None]:
    """As ``in_network_namespace``, for a new one, which ends with its last socket or mount."""
    with _restoring_namespace():
        unshare(CLONE_NEWNET)
        yield


def create_network_namespace(path: Path) -> None:
    """Creates a network namespace at ``path``; the calling thread stays in its own."""
    path.touch(mode=0o600)
    with in_temporary_network_namespace():
        mount(str(_THIS_THREADS), str(path), "", MS_BIND)


def remove_network_namespace(path: Path) -> None:
    """Removes the file: the namespace ends with its last process. An unknown one has no effect."""
    try:
        umount(str(path), MNT_DETACH)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EINVAL):
            raise
    path.unlink(missing_ok=True)


def is_network_namespace(path: Path) -> bool:
    """Whether ``path`` is a namespace, and not the leftover of a crash or a reboot."""
    try:
        return path.stat().st_dev == _THIS_THREADS.stat().st_dev
    except FileNotFoundError:
        return False


def is_within(opened: socket.socket, path: Path | str) -> bool:
    """Whether a socket is in the network namespace at ``path``.

    Raises:
        OSError: it stands for none, or the kernel refused.
    """
    with closing_fd(fcntl.ioctl(opened.fileno(), _SIOCGSKNS)) as descriptor:
        return os.path.samestat(os.fstat(descriptor), os.stat(path))


@contextmanager
def _restoring_namespace() -> Iterator[None]:
    home = os.open(_THIS_THREADS, os.O_RDONLY | os.O_CLOEXEC)
    try:
        yield
    finally:
        try:
            setns(home, CLONE_NEWNET)
        except OSError:
            # A daemon that stayed in a container's network would do harm. Containers outlive its end.
            _log.critical("cannot return to the host's network namespace")
            os.abort()
        os.close(home)
