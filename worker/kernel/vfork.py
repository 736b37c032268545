"""vfork for Python: the child borrows the interpreter until ``execve``, so no page table or page is copied.

Python cannot return twice from one call, as ``vfork`` does. Instead the interpreter is a coroutine (``swapcontext``)
that one process suspends and the other resumes. ``clone3`` and ``execve`` run outside of it, in chains of libc calls
that have stacks of their own (``makecontext``, ``uc_link``):

    parent   suspend > clone3 . . . . . . . . . . . . . . . . . . . . . . . . . . . > lock > resume
    child                 > lock > resume > Python code > suspend > unlock > execve

The mutex is free only while the interpreter is suspended. If the child is killed before it has given the
interpreter back, the parent blocks forever rather than run on a half-changed heap. So the caller must be a disposable
process with one thread and no signal handlers, which another process watches.
"""

import ctypes
import os
import struct

from worker.kernel import syscalls

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

_LIBC = ctypes.PyDLL(None, use_errno=True)
_LIBC.mmap.restype = ctypes.c_ssize_t

_ARCHITECTURE, _NEEDED_CALLS = {
    "x86_64": (0xC000003E, (14, 39, 110)),
    "aarch64": (0xC00000B7, (135, 172, 173)),
}.get(os.uname().machine, (0, ()))
"""AUDIT_ARCH, and the numbers of rt_sigprocmask (for each switch of context), getpid and getppid."""
IS_SUPPORTED = bool(_ARCHITECTURE) and hasattr(_LIBC, "gnu_get_libc_version")

PID_BYTES = 4
SELF_TEST_SECONDS_MAX = 2
_SIGKILL = 9
_CLONE_VM, _CLONE_VFORK, _CLONE_PARENT, _CLONE_PARENT_SETTID = 0x100, 0x4000, 0x8000, 0x100000
_FLAGS = _CLONE_VM | _CLONE_VFORK | _CLONE_PARENT | _CLONE_PARENT_SETTID
_PROT_READ_WRITE, _MAP_SHARED = 3, 1
_CONTEXT_BYTES = 8192
"""A ``ucontext_t`` has 968 bytes on x86-64, and 4560 on arm64."""
_CONTEXT_HEAD = struct.Struct("8xPPiN")
"""uc_link and uc_stack."""
_POINTER = struct.Struct("P")
_STACK_BYTES = 8192
_MUTEX_BYTES = 48
_ARGUMENTS = 16
"""Both processes return through the same frames. On x86-64, following ``uc_link`` overwrites the top of a call's
stack: unused arguments lie there, in place of the return address."""
_LOAD, _JUMP, _IF_EQUAL, _IF_GREATER, _IF_AT_LEAST, _RETURN = 0x20, 0x05, 0x15, 0x25, 0x35, 0x06
_ALLOW = 0x7FFF0000


class _Context:
    """A ``ucontext_t``, followed by its stack."""

    def __init__(self) -> None:
        self.memory = ctypes.create_string_buffer(_CONTEXT_BYTES + _STACK_BYTES)
        self.address = ctypes.addressof(self.memory)
        _LIBC.getcontext(self.memory)

    def calls(self, function: str, *arguments: int, then: "_Context") -> "_Context":
        """Sets the libc function that a switch to this context calls, and the context that follows it."""
        stack = self.address + _CONTEXT_BYTES
        _CONTEXT_HEAD.pack_into(self.memory, 0, then.address, stack, 0, _STACK_BYTES)
        words = (*map(ctypes.c_ulong, arguments), *[0] * (_ARGUMENTS - len(arguments)))
        _LIBC.makecontext(self.memory, getattr(_LIBC, function), _ARGUMENTS, *words)
        return self


class Vfork:
    """Starts siblings of this process, one at a time."""

    def __init__(self, pid_fd: int) -> None:
        """The kernel writes each child's pid to the file ``pid_fd`` before the child runs."""
        size, offset = ctypes.c_size_t(PID_BYTES), ctypes.c_long(0)
        self._pid_address = _LIBC.mmap(None, size, _PROT_READ_WRITE, _MAP_SHARED, pid_fd, offset)
        if self._pid_address == -1:
            raise _error("mmap")
        self._identity = os.getpid(), os.getppid()
        self._mutex = ctypes.create_string_buffer(_MUTEX_BYTES)
        mutex = ctypes.addressof(self._mutex)
        self._arguments = ctypes.create_string_buffer(syscalls.clone_arguments(0, -1))
        clone3 = syscalls.SYS_CLONE3, ctypes.addressof(self._arguments), len(self._arguments) - 1
        self._python, self._last_call = _Context(), _Context()
        self._acquire = _Context().calls("pthread_mutex_lock", mutex, then=self._python)
        self._release = _Context().calls("pthread_mutex_unlock", mutex, then=self._last_call)
        self._clone = _Context().calls("syscall", *clone3, then=self._acquire)

    @property
    def is_child(self) -> bool:
        """Which process runs the interpreter. In another PID namespace the pid may be equal, but the parent's is 0."""
        return (os.getpid(), os.getppid()) != self._identity

    def clone(self, cgroup_fd: int) -> None:
        """Returns in the child, which must end with ``execve`` or ``exit``; in the parent if it was killed at once."""
        self._arguments.raw = syscalls.clone_arguments(
            _FLAGS, cgroup_fd, exit_signal=0, pid_address=self._pid_address
        )
        self._mutex.raw = bytes(_MUTEX_BYTES)
        if self._switch(self._clone):
            raise _error("clone3")

    def execve(self, path: str, argv: "Sequence[str]", variables: "Mapping[str, str]") -> None:
        """Returns in the parent, or raises in the child like ``os.execve``."""
        texts = (path, *argv, *(f"{name}={value}" for name, value in variables.items()))
        path_bytes, *words = os.fsencode("\0".join(texts)).split(b"\0")
        if len(words) >= len(texts):
            raise ValueError("embedded null byte")
        items = (path_bytes, *words[: len(argv)], None, *words[len(argv) :], None)
        pointers = (ctypes.c_char_p * len(items))(*items)
        vector = ctypes.addressof(pointers) + _POINTER.size
        environment = vector + _POINTER.size * (len(argv) + 1)
        arguments = *_POINTER.unpack_from(pointers), vector, environment
        self._last_call.calls("execve", *arguments, then=self._acquire)
        if self._switch(self._release) and self.is_child:
            raise _error("execve")

    def exit(self, code: int) -> None:
        """Ends the child, and returns in the parent."""
        self._last_call.calls("_exit", code, then=self._acquire)
        self._switch(self._release)

    def _switch(self, context: _Context) -> int:
        """Suspends the interpreter; returns the errno of the calls up to its resumption."""
        ctypes.set_errno(0)
        _LIBC.swapcontext(self._python.memory, context.memory)
        return ctypes.get_errno()


def child_pid(pid_fd: int) -> int:
    """The pid that the kernel has written to the file."""
    return int.from_bytes(os.pread(pid_fd, PID_BYTES, 0), "little")


def passes_self_test(pid_fd: int) -> bool:
    """Tries each switch of context in a fork: they depend on details of the C library. Blocks for about 2 ms.

    Raises:
        OSError: it cannot fork.
    """
    os.pwrite(pid_fd, bytes(PID_BYTES), 0)
    if (pid := syscalls.clone(0)) == 0:
        try:
            os._exit(0 if _switches(pid_fd) else 1)
        finally:
            os._exit(1)
    _, status = os.waitpid(pid, 0)
    if child := child_pid(pid_fd):
        os.kill(child, _SIGKILL)
        os.waitpid(child, 0)
    return status == 0


def _switches(pid_fd: int) -> bool:
    syscalls.unblock_all_signals()
    _LIBC.alarm(SELF_TEST_SECONDS_MAX)
    sibling = Vfork(pid_fd)
    sibling.clone(-1)
    try:
        sibling.execve("", ("",), {})
    except FileNotFoundError:
        sibling.exit(0)
        return not sibling.is_child
    return False


def _error(call: str) -> OSError:
    number = ctypes.get_errno()
    return OSError(number, f"{call}: {os.strerror(number)}")


def works_under(seccomp: bytes) -> bool:
    """Whether a child can give the interpreter back after it has loaded this filter."""
    return not seccomp or all(_always_allows(seccomp, number) for number in _NEEDED_CALLS)


def _always_allows(program: bytes, number: int) -> bool:
    """Runs a BPF program for as long as it looks only at the number and architecture of the call."""
    known = {0: number, 4: _ARCHITECTURE}
    loaded = skipped = 0
    for code, when_true, when_false, value in struct.iter_unpack("<HBBI", program):
        if skipped:
            skipped -= 1
        elif code == _LOAD and value in known:
            loaded = known[value]
        elif code == _JUMP:
            skipped = value
        elif code == _IF_EQUAL:
            skipped = when_true if loaded == value else when_false
        elif code == _IF_GREATER:
            skipped = when_true if loaded > value else when_false
        elif code == _IF_AT_LEAST:
            skipped = when_true if loaded >= value else when_false
        else:
            return (code, value) == (_RETURN, _ALLOW)
    return False
