"""The resource limits and capabilities of a helper process that copies a volume."""

import resource
import signal
import sys
from typing import Final

from worker.kernel import syscalls
from worker.kernel.fs.directory_trees import DEPTH_MAX

MEMORY_BYTES_MAX: Final = 1024**3
"""Of address space."""
_CAPABILITIES: Final = sum(1 << number for number in (0, 1, 2, 3, 4, 21, 31))
"""CHOWN, DAC_OVERRIDE, DAC_READ_SEARCH, FOWNER, FSETID, SYS_ADMIN (for trusted.* attributes) and SETFCAP."""
_SYS_PTRACE: Final = 1 << 19
"""A source needs it to find the files that containers have open for direct writes."""


def limit_process(*, is_source: bool = False) -> None:
    """Bounds memory, drops capabilities, and allows the descriptors and the recursion for the deepest tree."""
    syscalls.die_with_parent(signal.SIGKILL)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    sys.setrecursionlimit(4 * DEPTH_MAX)
    kept = (_CAPABILITIES | (_SYS_PTRACE if is_source else 0)) & syscalls.capabilities()[0]
    syscalls.set_capabilities(effective=kept, permitted=kept, inheritable=0)
    syscalls.set_no_new_privileges()
