"""Starts, feeds and watches the spawner (``worker.runtime.init.spawner``).

A container can stop, freeze, starve or kill a process that enters it, and the spawner waits for that process. So the
supervisor never waits for the spawner: it kills one that is late, which does not affect the child.
"""

import _socket  # ``socket`` adds a megabyte of enum and selectors
import os
from time import monotonic_ns

from worker.kernel import syscalls, vfork
from worker.kernel.cgroup.interface import read_text
from worker.runtime.init.child import FAILURE_CODE
from worker.runtime.init.spawner import become_spawner, send_order
from worker.shim.eventloop import EventLoop, after_ms

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from worker.runtime.init.launch_context import LaunchContext
    from worker.runtime.order_types import ProcessOrder
    from worker.runtime.supervisor.exec_process import ExecProcess

STALL_MS = 100
"""A start takes about 1 ms. While one takes longer than this, other processes are forked."""
ABANDON_MS = 1000
"""For a child to execute its program. Much less would have an overloaded host replace its spawner at every start."""
UNRESPONSIVE_MS = 10_000
"""For the spawner to create the child. No container can delay that, and to give up fails the request."""
LIFETIME_MS = 5000
"""A new spawner shares its pages with the supervisor again. It costs a fork, so a lone exec process gets none."""
QUEUE_MS, QUEUE_MAX = 500, 1024
"""Beyond either, a healthcheck is forked without waiting for the spawner."""
FILTERS_MAX = 32
_CAP_SYS_PTRACE = 1 << 19
_SUID_DUMPABLE = "/proc/sys/fs/suid_dumpable"
_ALARM = "spawner"
_SIGKILL = 9


class Spawner:
    """The supervisor's side of the spawner, which exists only while there are exec processes to start."""

    def __init__(self, loop: EventLoop, log: "Callable[[str], None]") -> None:
        self._loop, self._log = loop, log
        self._pid = self._expires_ns = self._lone_after_ns = 0
        self._channel: _socket.socket | None = None
        self._pid_fd = syscalls.memfd_create("spawned")
        self.execution: ExecProcess | None = None
        """The one that is being started."""
        self._status: int | None = None
        self._is_stalled = False
        self._queue: list[tuple[int, Callable[[], None]]] = []
        self._filters: dict[bytes, bool] = {}
        self._works: bool | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a process is being started, or waits for its turn."""
        return self.execution is not None or bool(self._queue)

    def in_turn(self, launch: "Callable[[], None]") -> None:
        """Calls ``launch`` when the spawner is free, or when it has waited too long."""
        self._queue.append((after_ms(QUEUE_MS), launch))
        self._advance()

    def _advance(self) -> None:
        queue = self._queue
        while queue and (
            self.execution is None
            or self._is_stalled
            or len(queue) > QUEUE_MAX
            or queue[0][0] <= monotonic_ns()
        ):
            queue.pop(0)[1]()

    def start(
        self, process: "ProcessOrder", context: "LaunchContext", execution: "ExecProcess"
    ) -> bool:
        """Has the spawner start an exec process; False if the caller has to fork it."""
        is_lone = monotonic_ns() > self._lone_after_ns
        self._lone_after_ns = after_ms(LIFETIME_MS)
        if self.execution is not None or is_lone or not self._may_share_memory(process):
            return False
        try:
            if not self._passes_self_test():
                return False
            os.pwrite(self._pid_fd, bytes(vfork.PID_BYTES), 0)
            if not send_order(self._channel or self._fork(), process, context):
                return False
        except OSError as error:
            self._log(f"cannot use the spawner: {error}")
            return False
        self.execution, self._status = execution, None
        self._is_stalled = False
        self._watch(min(after_ms(ABANDON_MS), execution.deadline_ns), after_ms(UNRESPONSIVE_MS))
        return True

    def _passes_self_test(self) -> bool:
        """Without it, an unknown C library could fail every healthcheck of the node."""
        if self._works is None:
            self._works = vfork.passes_self_test(self._pid_fd)
            if not self._works:
                self._log("vfork has failed its self-test: exec processes are forked")
        return self._works

    def _may_share_memory(self, process: "ProcessOrder") -> bool:
        """Not if the container could trace the child. With ``suid_dumpable=1``, a change of user permits that."""
        if not vfork.IS_SUPPORTED or process["capabilities"] & _CAP_SYS_PTRACE:
            return False
        seccomp = process["seccomp"]
        if seccomp not in self._filters:
            if len(self._filters) >= FILTERS_MAX:
                self._filters.clear()
            self._filters[seccomp] = vfork.works_under(seccomp)
        return self._filters[seccomp] and read_text(_SUID_DUMPABLE) != "1\n"

    def _fork(self) -> _socket.socket:
        ours, theirs = _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        try:
            self._pid = syscalls.clone(0)
            if self._pid == 0:
                become_spawner(theirs.fileno(), self._pid_fd)
        except OSError:
            ours.close()
            raise
        finally:
            theirs.close()
        self._channel = ours
        self._loop.watch(ours.fileno(), lambda _: self._read(ours))
        self._expires_ns = after_ms(LIFETIME_MS)
        self._loop.call_at(_ALARM, self._expires_ns, self._kill)
        return ours

    def _watch(self, abandon_ns: int, give_up_ns: int) -> None:
        def check() -> None:
            deadline_ns = abandon_ns if self._child() else give_up_ns
            if self._status is not None or monotonic_ns() >= deadline_ns:
                self._kill()
            self._is_stalled = True
            self._watch(abandon_ns, give_up_ns)
            self._advance()

        self._loop.call_at(_ALARM, after_ms(STALL_MS), check)

    def _child(self) -> int:
        return vfork.child_pid(self._pid_fd)

    def _read(self, channel: _socket.socket) -> None:
        try:
            answer = channel.recv(1, _socket.MSG_DONTWAIT)
        except ConnectionResetError:  # It has died with an unread order.
            answer = b""
        if answer:
            self._finish()
        else:
            self._kill()

    def _kill(self) -> None:
        """Its order is finished when it has been reaped: until then it may still create the child."""
        if self._pid:
            os.kill(self._pid, _SIGKILL)
        if self.execution is None:
            self._pid = 0
        if self._channel is not None:
            self._loop.forget(self._channel.fileno())
            self._channel.close()
            self._channel = None

    def ended(self, pid: int, status: int) -> bool:
        """Handles the exit of the spawner, or of a child that it has not reported yet; False for any other."""
        if pid == self._pid:
            self._pid = 0
            self._kill()
            self._finish()
        elif self.execution is not None and pid == self._child():
            self._status = status
        else:
            return False
        return True

    def _finish(self) -> None:
        """The spawner has closed its copies of the order's descriptors."""
        execution, self.execution = self.execution, None
        self._loop.call_at(_ALARM, self._expires_ns, self._kill)
        if execution is not None:
            execution.pid = self._child()
            execution.started(execution, self._status if execution.pid else FAILURE_CODE << 8)
        self._advance()
