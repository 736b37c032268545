"""Runs OCI hooks of CDI devices while a container starts.

==================  =====================================  =======================================================
stage               namespaces                             run by
==================  =====================================  =======================================================
prestart            the host's                             ``HostHooks``, a process beside the container's set-up
createRuntime       the host's                             the same, after those
createContainer     the container's; paths are the host's  the set-up, once everything is mounted (``OutsideView``)
startContainer      the container's, with its rights       the set-up, just before the container's program
==================  =====================================  =======================================================

The state names a bundle, a directory whose ``config.json`` says where the container's root is (``root.path``). It is
there for the stages whose paths are the host's. A hook that fails, or takes too long, fails the start.
"""

import os
import select

from worker.kernel import syscalls
from worker.runtime.init.programs import DEFAULT_PATH
from worker.shim.errors import SYSTEM, Refusal, decode_refusal, describe
from worker.shim.eventloop import after_ms

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Never

    from worker.runtime.order_types import HookOrder

OCI_VERSION = "1.0.2"
"""Of the runtime specification: the first that has all that swarmd says in its words."""
ON_HOST = ("prestart", "createRuntime")
"""In this order."""
CREATE_CONTAINER = "createContainer"
START_CONTAINER = "startContainer"
STAGES = (*ON_HOST, CREATE_CONTAINER, START_CONTAINER)

HOOK_SECONDS_MAX = 120
"""For one hook, also for one whose own limit is longer or that has none."""
HOOK_OUTPUT_MAX = 2048
"""Bytes kept of what a hook writes, its last ones: they go into the error when it fails."""
HOOKS_DIRECTORY = "hooks"
"""Of bundles, below the exec root."""
_MILLISECONDS = 1000
_NANOSECONDS = 1_000_000
"""Of a millisecond."""
_READ_BYTES = 65536
_SIGKILL = 9
_SIGNALLED = 128
_CANNOT_EXECUTE = 126
_DONE = b"!"
_CHANNEL_FD = 3
_IGNORED_BY_SUPERVISOR = (1, 2, 3, 13, 15, 25)


def seconds_of(hook: "HookOrder") -> int:
    """The time limit of a hook."""
    return min(hook["timeout_seconds"] or HOOK_SECONDS_MAX, HOOK_SECONDS_MAX)


def state_of(container_id: str, status: str, pid: int, bundle: str) -> str:
    """The container state that a hook reads from standard input."""
    path = bundle.replace("\\", "\\\\").replace('"', '\\"')
    return (
        f'{{"ociVersion":"{OCI_VERSION}","id":"{container_id}","status":"{status}","pid":{pid},'
        f'"bundle":"{path}"}}'
    )


def run_hooks(
    hooks: "list[HookOrder]",
    stage: str,
    state: str,
    become: "Callable[[HookOrder], Never] | None" = None,
) -> None:
    """Runs the hooks of a stage, one after the other.

    Args:
        hooks: of all stages.
        stage: whose turn it is.
        state: the container's.
        become: executes a hook's program in the child; by default with this process's own rights.

    Raises:
        Refusal: one failed; the others are not run.
        OSError: the kernel refused.
    """
    for number, hook in enumerate(one for one in hooks if one["stage"] == stage):
        words = f"error running {stage} hook #{number} ({hook['path']})"
        seconds = seconds_of(hook)
        code, output = _run(hook, state, seconds, become or execute_hook)
        text = output.decode(errors="replace").strip()
        if code is None:
            raise Refusal(SYSTEM, f"{words}: timed out after {seconds} seconds: {text}")
        if code != 0:
            raise Refusal(SYSTEM, f"{words}: exit status {code}: {text}")


def execute_hook(hook: "HookOrder") -> "Never":
    """Executes the hook's program, with only the variables of its specification."""
    os.execve(hook["path"], hook["args"], variables_of(hook))  # noqa: S606 - no shell is wanted


def variables_of(hook: "HookOrder") -> dict[str, str]:
    """A hook's own variables; PATH when it has none."""
    pairs = (item.partition("=") for item in hook["env"])
    return {"PATH": DEFAULT_PATH} | {name: value for name, _, value in pairs}


def _run(
    hook: "HookOrder", state: str, seconds: int, become: "Callable[[HookOrder], Never]"
) -> tuple[int | None, bytes]:
    """Runs a hook; returns its exit code (None after a timeout) and the end of its output."""
    their_input, state_fd = os.pipe2(os.O_CLOEXEC)
    output_fd, their_output = os.pipe2(os.O_CLOEXEC)
    try:
        os.write(state_fd, state.encode(errors="replace"))  # Fits into any pipe.
        pid = syscalls.clone(0)
        if pid == 0:
            _become(hook, their_input, their_output, become)
    finally:
        for fd in (their_input, state_fd, their_output):
            os.close(fd)
    process = syscalls.pidfd_open(pid)
    try:
        has_ended, output = _listen(output_fd, process, seconds)
        if not has_ended:
            _kill(pid)
        status = os.waitpid(pid, 0)[1]
    finally:
        os.close(process)
        os.close(output_fd)
    code = os.waitstatus_to_exitcode(status)
    return (code if code >= 0 else _SIGNALLED - code) if has_ended else None, output


def _kill(pid: int) -> None:
    """Kills the hook's session, or the hook alone before it has one."""
    os.kill(pid, _SIGKILL)
    try:
        os.killpg(pid, _SIGKILL)
    except ProcessLookupError:
        return


def _become(
    hook: "HookOrder", stdin: int, output: int, become: "Callable[[HookOrder], Never]"
) -> "Never":
    """Starts a session in the child, so that everything the hook starts can be killed, and executes the hook."""
    try:
        os.setsid()
        syscalls.die_with_parent(_SIGKILL)
        for number, fd in enumerate((stdin, output, output)):
            os.dup2(fd, number)
        for signal_number in _IGNORED_BY_SUPERVISOR:
            syscalls.default_signal(signal_number)
        become(hook)
    except BaseException as error:  # noqa: BLE001 - a child must never run on as its parent
        os.write(2, describe(error).encode(errors="replace"))
    finally:
        os._exit(_CANNOT_EXECUTE)


def _listen(output_fd: int, process: int, seconds: int) -> tuple[bool, bytes]:
    """Reads output until the process has ended (True) or the time is up; keeps the end of it."""
    os.set_blocking(output_fd, False)
    deadline = after_ms(seconds * _MILLISECONDS)
    poll = select.poll()
    poll.register(output_fd, select.POLLIN)
    poll.register(process, select.POLLIN)
    kept = b""
    while (left := deadline - after_ms(0)) > 0:
        ready = [fd for fd, _ in poll.poll(left / _NANOSECONDS)]
        piece = _read(output_fd) if output_fd in ready else b""
        kept = (kept + piece)[-HOOK_OUTPUT_MAX:]
        if process in ready and len(piece) < _READ_BYTES:
            return True, kept
        if output_fd in ready and not piece:
            poll.unregister(output_fd)  # It has closed its output, and goes on.
    return False, kept


def _read(fd: int) -> bytes:
    try:
        return os.read(fd, _READ_BYTES)
    except BlockingIOError:
        return b""


# -- in the host's namespaces ----------------------------------------------------------------------


def serve_host_hooks(
    hooks: "list[HookOrder]", container_id: str, bundle: str, channel_fd: int
) -> "Never":
    """In a child of the supervisor: runs the hooks of the host's namespaces on request of the set-up.

    The set-up says its own pid, and is told that all went well, or why not. It ends when the set-up does.
    """
    try:
        os.setsid()
        syscalls.unblock_all_signals()
        if channel_fd != _CHANNEL_FD:
            os.dup2(channel_fd, _CHANNEL_FD, inheritable=False)
        syscalls.close_range(_CHANNEL_FD + 1)
        pid = os.read(_CHANNEL_FD, _READ_BYTES)
        if pid:
            os.write(
                _CHANNEL_FD, _answer(hooks, state_of(container_id, "creating", int(pid), bundle))
            )
    finally:
        os._exit(0)


def _answer(hooks: "list[HookOrder]", state: str) -> bytes:
    try:
        for stage in ON_HOST:
            run_hooks(hooks, stage, state)
    except Refusal as refusal:
        return refusal.encode()
    except OSError as error:
        return Refusal(SYSTEM, f"error running hooks: {describe(error)}").encode()
    return _DONE


def ask_for_host_hooks(channel_fd: int) -> None:
    """In the set-up, while /proc is the host's: requests these hooks, and waits until they have run.

    Raises:
        Refusal: one failed.
    """
    os.write(channel_fd, os.readlink("/proc/self").encode())
    answer = os.read(channel_fd, _READ_BYTES)
    if answer != _DONE:
        raise decode_refusal(answer or Refusal(SYSTEM, "the host's hooks were killed").encode())
