"""The forked child from ``clone3`` to ``execve``. Nothing here returns to the supervisor's code."""

import os
import resource

from worker.kernel import syscalls
from worker.kernel.user_namespaces import enter_user_namespace, make_files_as
from worker.runtime.init.apparmor import enter_at_exec, open_next_profile, open_own_profile
from worker.runtime.init.hooks import START_CONTAINER, run_hooks, state_of, variables_of
from worker.runtime.init.namespaces import join_others, raise_loopback, shared_memory
from worker.runtime.init.probe_hosts import ProbeHosts
from worker.runtime.init.process import (
    REPORT_FD,
    Program,
    become,
    close_descriptors,
    confine_self,
    execute,
    give_away,
    set_limits,
    take_on,
)
from worker.runtime.init.rootfs import enter_rootfs
from worker.runtime.init.terminal import open_console, take_foreground
from worker.shim.errors import SYSTEM, Refusal, describe

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Never

    from worker.runtime.init.launch_context import LaunchContext
    from worker.runtime.order_types import HookOrder, ProcessOrder, StartOrder

FAILURE_CODE = 127
SIGNALLED = 128
_SIGKILL = 9
_SIGCHLD = 17
_SIGHUP = 1
_SIGINT = 2
_SIGQUIT = 3
_SIGPIPE = 13
_SIGTERM = 15
_SIGTTIN = 21
_SIGTTOU = 22
_SIGXFSZ = 25
IGNORED_BY_SUPERVISOR = (_SIGHUP, _SIGINT, _SIGQUIT, _SIGPIPE, _SIGXFSZ)
"""An ignored signal stays ignored over exec, so a child must put these back."""
_FORWARDED = tuple(
    number for number in range(1, syscalls.SIGNALS_MAX + 1) if number not in (9, 19, 32, 33)
)


def become_first_process(order: "StartOrder", context: "LaunchContext") -> "Never":
    """Sets up the container and executes its program, as pid 1 of the new PID namespace."""

    def steps() -> None:
        leave_supervisor(order["process"], context)
        profile = order["process"]["apparmor"]
        next_fd = open_next_profile() if profile else -1
        profile_fd = open_own_profile() if profile and order["init"] else -1
        memory_fd = _enter_namespaces(order, context)
        enter_rootfs(order, context, memory_fd)
        if profile:
            enter_at_exec(next_fd, profile)
        _become_mapped(order["process"], context.user_namespace_fd)
        report_fd = close_descriptors(context.report_fd, profile_fd)
        program = take_on(order["process"])
        _run_start_hooks(order, program)
        if order["init"]:
            if order["process"]["shares_processes"]:
                syscalls.become_subreaper()
            _watch_over(program, report_fd)
        execute(program, report_fd)

    or_report(steps, context.report_fd)


def _run_start_hooks(order: "StartOrder", program: "Program") -> None:
    """Runs ``startContainer`` hooks, with the container's own rights."""

    def execute_confined(hook: "HookOrder") -> "Never":
        process = order["process"].copy()
        process["argv"] = hook["args"]
        become(Program(hook["path"], variables_of(hook), program.capabilities, process))

    if order.get("hooks"):
        state = state_of(order["id"], "created", os.getpid(), "/")
        run_hooks(order["hooks"], START_CONTAINER, state, execute_confined)


def _enter_namespaces(order: "StartOrder", context: "LaunchContext") -> int:
    """Joins namespaces that ``clone3`` has not set; returns a shared /dev/shm, or -1."""
    if context.namespace_fd >= 0:
        syscalls.setns(context.namespace_fd, syscalls.CLONE_NEWNET)
    memory_fd = -1
    if context.spaces is not None:
        raise_loopback(context.spaces)
        memory_fd = shared_memory(order, context.spaces)
        join_others(context.spaces)
    if not order["namespaces"]["cgroup"]:
        syscalls.unshare(syscalls.CLONE_NEWCGROUP)
    if order["hostname"] and not order["namespaces"]["uts"]:
        syscalls.sethostname(order["hostname"].encode())
    if order["domainname"] and not order["namespaces"]["uts"]:
        syscalls.setdomainname(order["domainname"].encode())
    return memory_fd


def _become_mapped(process: "ProcessOrder", fd: int) -> None:
    """Enters the user namespace as its root, after all steps that need more rights."""
    if fd < 0:
        return
    set_limits(process)
    for stream in range(3):
        give_away(stream, process["root_uid"], process["root_gid"])
    enter_user_namespace(fd)


def become_further_process(order: "ProcessOrder", context: "LaunchContext") -> "Never":
    """Executes an exec process; the fork has put it into the container's PID namespace."""
    or_report(lambda: execute(enter_container(order, context), REPORT_FD), context.report_fd)


def enter_container(order: "ProcessOrder", context: "LaunchContext") -> Program:
    """Confines an exec process, except for its seccomp filter."""
    leave_supervisor(order, context)
    if order["apparmor"]:
        enter_at_exec(open_next_profile(), order["apparmor"])
    kinds = (
        syscalls.CLONE_NEWNS
        | syscalls.CLONE_NEWUTS
        | syscalls.CLONE_NEWIPC
        | syscalls.CLONE_NEWNET
        | syscalls.CLONE_NEWCGROUP
    )
    hosts = ProbeHosts(*context.hosts) if context.hosts else None
    syscalls.setns(context.namespace_fd, kinds)
    if hosts is not None:
        hosts.attach()
    if order["root_uid"]:
        make_files_as(order["root_uid"], order["root_gid"])
    if context.stdio.console_fd >= 0:
        open_console(context.stdio.console_fd, order["rows"], order["columns"])
    _become_mapped(order, context.namespace_fd if order["root_uid"] else -1)
    close_descriptors(context.report_fd)
    return take_on(order)


def become_foreign_maker(
    order: "ProcessOrder", context: "LaunchContext", supervisor: int, work: "Callable[[], bytes]"
) -> "Never":
    """Runs an OCI runtime that starts a process, reports the result, and exits.

    It may be in no group of the container's, in which the next supervisor would find it: so it does not go on
    without the one that it was forked by (``supervisor``).
    """

    def steps() -> None:
        leave_supervisor(order, context, joins_groups=False)
        if os.getppid() != supervisor:
            os._exit(FAILURE_CODE)
        os.write(context.report_fd, work())
        os._exit(0)

    or_report(steps, context.report_fd)


def end_as_foreign_forgetter(work: "Callable[[], None]") -> "Never":
    """Runs an OCI runtime's ``delete``, and exits; errors go to standard error, which is the log."""
    try:
        os.setsid()
        for number in (*IGNORED_BY_SUPERVISOR, _SIGTERM):
            syscalls.default_signal(number)
        syscalls.unblock_all_signals()
        work()
        os._exit(0)
    except BaseException as error:  # noqa: BLE001 - a child must never run on as its parent
        os.write(2, f"{describe(error)}\n".encode(errors="replace"))
    finally:
        os._exit(FAILURE_CODE)


def or_report(steps: "Callable[[], None]", report_fd: int) -> "Never":
    """Runs the steps; reports an error and exits if they fail."""
    try:
        steps()
    except BaseException as error:  # noqa: BLE001 - a child must never run on as its parent
        report_error(report_fd, error)
    finally:
        os._exit(FAILURE_CODE)


def report_error(report_fd: int, error: BaseException) -> None:
    """Writes an error to the report pipe, which may have been moved to ``REPORT_FD``."""
    refusal = error if isinstance(error, Refusal) else Refusal(SYSTEM, describe(error))
    for fd in (report_fd, REPORT_FD):
        try:
            os.write(fd, refusal.encode())
        except OSError:
            continue
        else:
            return


def leave_supervisor(
    process: "ProcessOrder", context: "LaunchContext", *, joins_groups: bool = True
) -> None:
    """Moves the child into its cgroups and a new session, and resets streams, signals and limits."""
    syscalls.make_undumpable()
    syscalls.die_with_parent(_SIGKILL)
    if joins_groups:
        context.entrance.join()
    os.setsid()
    for number, fd in enumerate(context.stdio.streams):
        os.dup2(fd, number)
    for number in (*IGNORED_BY_SUPERVISOR, _SIGTERM):
        syscalls.default_signal(number)
    syscalls.unblock_all_signals()
    resource.setrlimit(resource.RLIMIT_NOFILE, context.nofile)
    fd = os.open("/proc/self/oom_score_adj", os.O_WRONLY | os.O_CLOEXEC)
    os.write(fd, str(process["oom_score_adj"]).encode())
    os.close(fd)


# -- --init ----------------------------------------------------------------------------------------


def _watch_over(program: "Program", report_fd: int) -> "Never":
    """The init process of ``--init``: starts the program, forwards signals, reaps orphans, and exits with its code."""
    syscalls.make_undumpable()
    syscalls.set_process_name(b"init")
    syscalls.set_command_line(b"init")  # Else the supervisor's, with paths of the host.
    syscalls.block_signals(_FORWARDED)
    pid = syscalls.clone(0)
    if pid == 0:
        take_foreground()
        syscalls.unblock_all_signals()
        or_report(lambda: execute(program, report_fd), report_fd)
    confine_self(program)
    os.close(report_fd)
    while True:
        number = syscalls.wait_for_signal(_FORWARDED)
        if number == _SIGCHLD:
            _reap_all(pid)
        elif number not in (_SIGTTIN, _SIGTTOU):
            _hand_on(pid, number)


def _reap_all(first: int) -> None:
    """Reaps all that ended; ends when the program did."""
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            os._exit(0)
        if pid == 0:
            return
        if pid == first:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else SIGNALLED - code)


def _hand_on(pid: int, number: int) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return
