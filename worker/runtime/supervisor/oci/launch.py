"""Forks the processes that run ``run``, ``exec`` and ``delete`` of an OCI runtime, and adopts what it starts.

A maker runs the runtime and ends; what it made is named by its report and comes to the supervisor as an orphan.
"""

import os

from worker.kernel import syscalls
from worker.kernel.cgroup.interface import pause
from worker.runtime.init.child import become_foreign_maker, end_as_foreign_forgetter
from worker.runtime.init.host_view import hooks_directory
from worker.runtime.supervisor.oci.child import (
    Runtime,
    forget_container,
    has_left,
    left_by_runtime,
    start_container,
    start_further,
)
from worker.shim.errors import describe
from worker.shim.eventloop import EventLoop, after_ms

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from worker.kernel.cgroup.interface import Entrance
    from worker.runtime.init.launch_context import LaunchContext
    from worker.runtime.order_types import ProcessOrder, StartOrder
    from worker.runtime.supervisor.running_container import RunningContainer


FORGET_ROUNDS_MAX = 5000
"""Of 2 ms: for a runtime to forget a container that a supervisor which was killed has left."""
_SIGKILL = 9


class ForeignLauncher:
    """Starts processes through OCI runtimes."""

    def __init__(self, exec_root: str, parent: str, shown: tuple[str, ...]) -> None:
        self._exec_root = exec_root
        self._parent = parent.rstrip("/")
        self._shown = shown
        self.orphans = Orphans()

    def start(self, order: "StartOrder", context: "LaunchContext", pids: dict[str, int]) -> int:
        """Forks the maker of a container, which may join others (their first processes); gives its pid."""
        shown = context.entrance.shown
        runtime = self._runtime(order["id"], order["process"]["runtime"], shown)
        group = "/".join(filter(None, (self._parent, order["cgroup_parent"], order["id"])))
        supervisor = os.getpid()
        pid = syscalls.clone(0, cgroup_fd=_cgroup_fd(context.entrance))
        if pid == 0:
            become_foreign_maker(
                order["process"],
                context,
                supervisor,
                lambda: start_container(order, runtime, group, context, pids),
            )
        self.orphans.begin(pid)
        return pid

    def execute(
        self, held: "RunningContainer", process: "ProcessOrder", context: "LaunchContext"
    ) -> int:
        """Forks the maker of a further process; gives its pid."""
        runtime = self._runtime(held.id, process["runtime"], context.entrance.shown)
        supervisor = os.getpid()
        pid = syscalls.clone(0, cgroup_fd=_cgroup_fd(context.entrance))
        if pid == 0:
            become_foreign_maker(
                process,
                context,
                supervisor,
                lambda: start_further(process, runtime, held.pid, context),
            )
        self.orphans.begin(pid)
        return pid

    def places_of(self, container_id: str) -> tuple[str, str]:
        """The directory of a container's hooks, and its control group below the mount points of the hierarchies."""
        return hooks_directory(self._exec_root, container_id), f"{self._parent}/{container_id}"

    def has_left(self, container_id: str) -> bool:
        """Whether a runtime still knows a container, or did when a supervisor was killed."""
        return has_left(self._exec_root, container_id)

    def forget(self, container_id: str) -> int:
        """Forks a child that has the container forgotten, once it has ended; gives the child's pid."""
        program = left_by_runtime(self._exec_root, container_id)
        runtime = self._runtime(container_id, program, self._shown)
        pid = syscalls.clone(0)
        if pid == 0:
            end_as_foreign_forgetter(lambda: forget_container(runtime))
        return pid

    def forget_now(self, container_id: str) -> None:
        """The same, to its end: before it is started again."""
        pid = self.forget(container_id)
        for _ in range(FORGET_ROUNDS_MAX):
            if os.waitpid(pid, os.WNOHANG)[0]:
                return
            pause()
        os.kill(pid, _SIGKILL)
        os.waitpid(pid, 0)

    def _runtime(self, container_id: str, program: str, shown: tuple[str, ...]) -> Runtime:
        return Runtime(program, self._exec_root, container_id, shown)


def _cgroup_fd(entrance: "Entrance") -> int:
    """The unified group where it only names processes; where it has limits, the maker is not to count for them."""
    return entrance.born_in if entrance.to_join else -1


EARLY_ENDS_MAX = 4096
"""Exit statuses kept of processes that no report has named yet; the oldest is dropped."""


class Orphans:
    """Processes that OCI runtimes start and the supervisor adopts; they may exit before their pid is reported."""

    def __init__(self) -> None:
        self._makers: set[int] = set()
        self._ended: dict[int, int] = {}

    def begin(self, maker: int) -> None:
        """A maker was forked; it has not been reaped."""
        self._makers.add(maker)

    def end(self, pid: int, status: int, *, is_known: bool) -> None:
        """Records an exit; an unknown child may be a process whose pid has not been reported yet."""
        self._makers.discard(pid)
        if self._makers and not is_known:
            self._ended[pid] = status
        if not self._makers:
            self._ended.clear()
        if len(self._ended) > EARLY_ENDS_MAX:
            del self._ended[next(iter(self._ended))]

    def status(self, pid: int) -> int | None:
        """What an orphan ended with that a maker has named just now; None while it lives."""
        return self._ended.pop(pid, None)


FORGET_MS = 10_000


def kill_group(leader: int) -> None:
    """Ends a maker with the runtime that it runs; one that has ended is fine."""
    try:
        os.killpg(leader, _SIGKILL)
    except ProcessLookupError:
        return


class ForeignDeletes:
    """Runs ``delete`` of the runtime when a container has ended."""

    def __init__(
        self, loop: EventLoop, launcher: "ForeignLauncher", log: "Callable[[str], None]"
    ) -> None:
        self._loop = loop
        self._launcher = launcher
        self._log = log
        self._then: dict[int, tuple[str, Callable[[], None]]] = {}
        """Container and what comes next, by the pid of the child that has it forgotten."""

    def __contains__(self, pid: int) -> bool:
        return pid in self._then

    def begin(self, container_id: str, then: "Callable[[], None]") -> None:
        """Has a container forgotten, and calls ``then`` in any case."""
        if not self._launcher.has_left(container_id):
            then()
            return
        try:
            pid = self._launcher.forget(container_id)
        except OSError as error:
            self._log(f"cannot delete container {container_id} from its runtime: {describe(error)}")
            then()
            return
        self._then[pid] = (container_id, then)
        self._loop.call_at(f"forget {pid}", after_ms(FORGET_MS), lambda: os.kill(pid, _SIGKILL))

    def ended(self, pid: int, status: int) -> None:
        """Such a child has ended."""
        self._loop.cancel(f"forget {pid}")
        container_id, then = self._then.pop(pid)
        if status != 0:
            self._log(f"the runtime failed to delete container {container_id}")
        then()
