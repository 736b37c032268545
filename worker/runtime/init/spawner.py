"""The spawner: a disposable fork of the supervisor that starts exec processes by vfork, as its own siblings."""

import _socket  # ``socket`` adds a megabyte of enum and selectors
import gc
import os
import struct

from worker.kernel import syscalls
from worker.kernel.cgroup.interface import Entrance
from worker.kernel.vfork import Vfork
from worker.runtime.init.child import FAILURE_CODE, enter_container, report_error
from worker.runtime.init.launch_context import LaunchContext
from worker.runtime.init.pipes import Stdio
from worker.runtime.init.process import READY, REPORT_FD, load_filter
from worker.runtime.init.programs import exec_refusal
from worker.shim.errors import describe
from worker.shim.frames import FrameReader, encode_frame

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Never

    from worker.runtime.order_types import ProcessOrder

ORDER_BYTES_MAX = 96 * 1024
_DESCRIPTORS_BYTES_MAX = _socket.CMSG_SPACE(32 * struct.calcsize("i"))
_SIGKILL = 9


def send_order(channel: _socket.socket, process: "ProcessOrder", context: LaunchContext) -> bool:
    """Sends an order with copies of its descriptors; False if it is too long. Called by the supervisor."""
    entrance, stdio = context.entrance, context.stdio
    named = (context.namespace_fd, context.report_fd, entrance.born_in, stdio.console_fd)
    numbers = (*named, *stdio.streams, *entrance.to_join)
    message = encode_frame((process, numbers, context.nofile, context.hosts))
    if len(message) > ORDER_BYTES_MAX:
        return False
    fds = [fd for fd in numbers if fd >= 0]
    rights = _socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack(f"{len(fds)}i", *fds)
    channel.sendmsg([message], [rights], _socket.MSG_DONTWAIT)
    return True


def _decode(message: bytes, rights: bytes) -> "tuple[ProcessOrder, LaunchContext]":
    orders: Any = FrameReader().feed(message)
    [(process, numbers, nofile, hosts)] = orders
    received = iter(memoryview(rights).cast("i"))
    fds = [next(received) if number >= 0 else -1 for number in numbers]
    pidfd, report_fd, born_in, console_fd, stdin, stdout, stderr, *to_join = fds
    context = LaunchContext(
        entrance=Entrance(to_join, born_in, ()),
        namespace_fd=pidfd,
        stdio=Stdio((stdin, stdout, stderr), console_fd),
        report_fd=report_fd,
        nofile=nofile,
    )
    context.hosts = hosts
    return process, context


def become_spawner(channel_fd: int, pid_fd: int) -> "Never":
    """Serves orders until the supervisor closes the channel. Errors go to standard error, which is the log."""
    try:
        syscalls.die_with_parent(_SIGKILL)
        syscalls.set_process_name(b"swarmd-spawner")
        syscalls.unblock_all_signals()  # Each switch of context restores this mask, also in a child.
        gc.freeze()  # A collection would copy the supervisor's pages.
        vfork = Vfork(pid_fd)
        _serve(_socket.socket(fileno=os.dup2(channel_fd, 0)), vfork)
        os._exit(0)
    except BaseException as error:  # noqa: BLE001 - a child must never run on as its parent
        os.write(2, f"the spawner failed: {describe(error)}\n".encode(errors="replace"))
    finally:
        os._exit(FAILURE_CODE)


def _serve(channel: _socket.socket, vfork: Vfork) -> None:
    os.dup2(2, REPORT_FD)  # No received descriptor may have this number: errors are written to it.
    syscalls.close_range(REPORT_FD + 1)
    while True:
        message, ancillary, _, _ = channel.recvmsg(ORDER_BYTES_MAX, _DESCRIPTORS_BYTES_MAX)
        if not message:
            return
        _spawn(vfork, *_decode(message, ancillary[0][2]))
        syscalls.close_range(REPORT_FD + 1)
        channel.send(READY)


def _spawn(vfork: Vfork, process: "ProcessOrder", context: LaunchContext) -> None:
    """Returns in the spawner, when the child has executed its program or failed."""
    try:
        syscalls.setns(context.namespace_fd, syscalls.CLONE_NEWPID)
        vfork.clone(context.entrance.born_in)
        if vfork.is_child:
            _execute(vfork, process, context)
    except Exception as error:  # noqa: BLE001 - the supervisor answers the request with it
        report_error(context.report_fd, error)
        if vfork.is_child:
            vfork.exit(FAILURE_CODE)


def _execute(vfork: Vfork, process: "ProcessOrder", context: LaunchContext) -> None:
    program = enter_container(process, context)
    os.write(REPORT_FD, READY)
    load_filter(program)
    try:
        vfork.execve(program.path, program.argv, program.variables)
    except OSError as error:
        raise exec_refusal(program.argv[0], error) from error
