"""Exec processes: healthchecks, whose output is collected, and ``docker exec`` with streams of its own."""

import os

from worker.runtime.init import terminal
from worker.runtime.init.process import READY
from worker.runtime.init.programs import failure_code
from worker.runtime.init.setup_report import exit_code
from worker.runtime.supervisor.exec_process import ExecProcess
from worker.runtime.supervisor.launch import Launcher, is_ending
from worker.runtime.supervisor.running_container import RunningContainer
from worker.shim.errors import INVALID, NOT_FOUND, SYSTEM, UNAVAILABLE, Refusal
from worker.shim.eventloop import EventLoop, after_ms

TYPE_CHECKING = False
if TYPE_CHECKING:
    from worker.runtime.order_types import ExecOrder, SpawnOrder
    from worker.shim.connections import Request

EXECUTIONS_MAX = 1024
EXECUTIONS_OF_ONE_MAX = 256
"""Of one container: it can keep those that have ended, by tracing them."""
REAPED_SECONDS = 1
"""How long to wait for the exit of a killed process."""
LATE_CODE = -1
TIMEOUT_MAX_MS = 24 * 3600 * 1000
OUTPUT_MAX_BYTES = 4 << 20
SETUP_SECONDS = 60
"""For a further process to execute its program; a hostile file system could hold it up for ever."""
_SIGKILL = 9


class Execs:
    """All exec processes."""

    def __init__(self, loop: EventLoop, launcher: Launcher) -> None:
        self._loop = loop
        self._launcher = launcher
        self._by_pid: dict[int, ExecProcess] = {}

    @property
    def are_busy(self) -> bool:
        """Whether a healthcheck is running, which cannot be handed over."""
        return self._launcher.spawner.is_busy or any(
            not one.is_spawned or one.report.fd >= 0 for one in self._by_pid.values()
        )

    def __contains__(self, pid: int) -> bool:
        return pid in self._by_pid

    def _check_room(self, container_id: str) -> None:
        executions = [*self._by_pid.values(), *filter(None, [self._launcher.spawner.execution])]
        if len(executions) >= EXECUTIONS_MAX:
            raise Refusal(UNAVAILABLE, f"too many exec processes (maximum {EXECUTIONS_MAX})")
        of_one = sum(one.container_id == container_id for one in executions)
        if of_one >= EXECUTIONS_OF_ONE_MAX:
            words = f"container {container_id} already has {of_one} exec processes running"
            raise Refusal(UNAVAILABLE, words)

    def _watch(self, execution: ExecProcess, status: int | None = None) -> None:
        """Adds a new process; one with a wait status has ended already."""
        self._by_pid[execution.pid] = execution
        if status is not None:
            self.ended(execution.pid, status)
            return
        if execution.is_spawned:
            self._loop.watch(execution.report.fd, lambda _: self._read_report(execution))
        else:
            self._loop.watch(execution.output_fd, lambda _: self._pump(execution))
        if execution.console >= 0:
            self._loop.watch(execution.console, lambda _: self._take_terminal(execution))
        execution.alarm = f"exec {execution.pid}"
        self._loop.call_at(execution.alarm, execution.deadline_ns, lambda: self._expire(execution))

    # -- health checks -----------------------------------------------------------------------------

    def collect(self, request: "Request", held: RunningContainer, order: "ExecOrder") -> None:
        """Runs a command until it ends or its time is up; answers with exit code and output."""
        self._check_room(held.id)
        limit = min(order["output_max_bytes"], OUTPUT_MAX_BYTES)
        execution = ExecProcess(held.id, request, self._watch, output_max=limit, is_spawned=False)
        execution.held = held
        execution.deadline_ns = after_ms(min(order["timeout_ms"], TIMEOUT_MAX_MS))
        self._launcher.collect(held, order, execution)
        if execution.pid:
            self._watch(execution)
        if held.process["runtime"]:
            self._loop.watch(execution.report.fd, lambda _: self._read_report(execution))

    def _pump(self, execution: ExecProcess) -> None:
        if execution.pump() == 0:
            execution.close_output(self._loop)

    def _expire(self, execution: ExecProcess) -> None:
        """Kills the process group after a timeout; the process has not been reaped, so the pid is still its own."""
        execution.is_late = True
        group = os.getpgid(execution.pid)
        if group == os.getpgrp():  # It has not left ours yet.
            os.kill(execution.pid, _SIGKILL)
        else:
            os.killpg(group, _SIGKILL)
        deadline = after_ms(REAPED_SECONDS * 1000)
        self._loop.call_at(execution.alarm, deadline, lambda: self._tell_late(execution))

    def _tell_late(self, execution: ExecProcess) -> None:
        """Answers, once, for a process that a tracer or the kernel keeps from being reaped."""
        if execution.is_answered:
            return
        execution.is_answered = True
        if execution.is_spawned:
            words = f"the process did not start within {SETUP_SECONDS} s"
            execution.request.refuse(Refusal(SYSTEM, words))
        else:
            execution.request.answer((LATE_CODE, bytes(execution.output)))

    def _collected(self, execution: ExecProcess, status: int) -> None:
        if execution.is_late:
            self._tell_late(execution)
            return
        if execution.report.has_executed:
            execution.request.answer((exit_code(status), bytes(execution.output)))
            return
        refusal = _refusal(execution, status)
        if refusal.kind == INVALID:
            words = refusal.message.encode(errors="replace")
            execution.request.answer((failure_code(refusal.message), words))
        else:
            execution.request.refuse(refusal)

    # -- docker exec -------------------------------------------------------------------------------

    def spawn(self, request: "Request", held: RunningContainer, order: "SpawnOrder") -> None:
        """Runs one with the received descriptors as its streams; without any it is detached."""
        descriptors = request.take_descriptors()
        try:
            self._check_room(held.id)
            execution = ExecProcess(held.id, request, self._watch, output_max=0, is_spawned=True)
            execution.held = held
            execution.deadline_ns = after_ms(SETUP_SECONDS * 1000)
            self._launcher.spawn(held, order, descriptors, execution)
        finally:
            for fd in descriptors:
                os.close(fd)
        if execution.pid:
            self._watch(execution)

    def _read_report(self, execution: ExecProcess) -> None:
        if not execution.report.read():
            return
        execution.close_report(self._loop)
        if execution.is_spawned:  # The alarm was for the set-up alone.
            self._loop.cancel(execution.alarm)
        if not execution.report.has_executed:
            return  # Its end is near, and the reply comes with it.
        execution.held = None
        status = self._meet(execution) if execution.report.born else None
        if execution.is_spawned:
            execution.request.answer(execution.pid)
        if status is not None:
            self._end(execution, status)

    def _meet(self, execution: ExecProcess) -> int | None:
        """Switches to the process that an OCI runtime has started; returns its status if it has ended already."""
        self._by_pid.pop(execution.pid, None)
        execution.pid = execution.report.born
        status = self._launcher.foreign.orphans.status(execution.pid)
        if status is None:
            self._by_pid[execution.pid] = execution
        return status

    def _take_terminal(self, execution: ExecProcess) -> None:
        """Reads and discards the output of a detached process's terminal."""
        try:
            master = terminal.receive(execution.console)
        except BlockingIOError:
            return
        execution.close_console(self._loop)
        if master >= 0:
            os.set_blocking(master, False)
            execution.output_fd = master
            self._loop.watch(master, lambda _: self._pump(execution))

    # -- another supervisor ------------------------------------------------------------------------

    @property
    def words(self) -> "list[tuple[int, str, tuple[int, int], int]]":
        """Exec processes for a handover: pid, container, the request to answer, terminal."""
        return [
            (one.pid, one.container_id, one.request.words, one.output_fd)
            for one in self._by_pid.values()
        ]

    def adopt(self, pid: int, container_id: str, request: "Request", terminal_fd: int) -> None:
        """Takes over an exec process from a handover."""
        execution = ExecProcess(container_id, request, self._watch, output_max=0, is_spawned=True)
        execution.pid = pid
        execution.report.content = READY
        execution.output_fd = terminal_fd
        self._by_pid[pid] = execution
        if terminal_fd >= 0:
            self._loop.watch(terminal_fd, lambda _: self._pump(execution))

    # -- end ---------------------------------------------------------------------------------------

    def ended(self, pid: int, status: int) -> None:
        """Handles the exit of a process: answers the request."""
        execution = self._by_pid.pop(pid)
        if execution.report.fd >= 0:
            self._read_report(execution)
            if execution.pid != pid:
                return  # It was the maker that has ended.
        self._end(execution, status)

    def _end(self, execution: ExecProcess, status: int) -> None:
        self._loop.cancel(execution.alarm)
        execution.finish(self._loop)
        if not execution.is_spawned:
            self._collected(execution, status)
        elif execution.report.has_executed:
            execution.request.answer(exit_code(status))
        elif execution.is_late:
            self._tell_late(execution)
        else:
            execution.request.refuse(_refusal(execution, status))


def _refusal(execution: ExecProcess, status: int) -> Refusal:
    """Why the process could not be started; the exit of its container is the more useful reason."""
    refusal = execution.report.refusal(status)
    held = execution.held
    if refusal.kind == SYSTEM and held is not None and (held.is_killed or is_ending(held.pid)):
        return Refusal(NOT_FOUND, f"container {execution.container_id} is not running")
    return refusal
