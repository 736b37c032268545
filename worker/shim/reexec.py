"""Upgrades a shim in place: it executes the new program, and passes its state on.

Its children stay its children and its descriptors stay open, so all that is handed on is which is which.
"""

import marshal
import os

from worker.kernel.syscalls import memfd_create
from worker.shim.frames import TAKE_OVER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_MARSHAL_VERSION = 2
_READ_BYTES = 1 << 20


def write_memory(content: object, inherited: list[int]) -> int:
    """Writes plain values to a memfd, and keeps it and the descriptors open across ``execve``."""
    memory = memfd_create("handover", inheritable=True)
    left = memoryview(marshal.dumps(content, _MARSHAL_VERSION))  # type: ignore[arg-type]  # checked by marshal itself
    while left:
        left = left[os.write(memory, left) :]
    set_living_over_exec(inherited, lives=True)
    return memory


def read_memory(memory: int) -> "Any":  # noqa: ANN401 - from marshal
    """Reads the values in the new program."""
    size = os.fstat(memory).st_size
    content = b""
    while len(content) < size:
        content += os.pread(memory, _READ_BYTES, len(content))
    os.close(memory)
    return marshal.loads(content)  # noqa: S302 - our own memory


def set_living_over_exec(descriptors: list[int], *, lives: bool) -> None:
    """Sets whether descriptors stay open across ``execve``."""
    for fd in descriptors:
        if fd >= 0:
            os.set_inheritable(fd, lives)


def become(successor: list[str], memory: int, inherited: list[int]) -> None:
    """Executes a program in this process.

    Raises:
        OSError: it cannot be executed; all is as before.
    """
    try:
        os.execv(successor[0], [*successor, TAKE_OVER, str(memory)])  # noqa: S606 - our own successor
    except OSError:
        set_living_over_exec(inherited, lives=False)
        os.close(memory)
        raise
