"""Forks first processes and exec processes of containers: pipes, log, cgroup, ``clone3``. A failed start is undone."""

import os

from worker.kernel import syscalls
from worker.kernel.cgroup.device_rules import DEFAULT_DEVICE_RULES
from worker.kernel.cgroup.interface import Limits, read_text
from worker.kernel.user_namespaces import make_user_namespace
from worker.runtime.init.child import become_first_process, become_further_process
from worker.runtime.init.hooks import ON_HOST, START_CONTAINER, serve_host_hooks
from worker.runtime.init.launch_context import HookBundle, LaunchContext
from worker.runtime.init.namespaces import Spaces
from worker.runtime.init.pipes import Pipes, Stdio
from worker.runtime.init.setup_report import Report
from worker.runtime.init.terminal import TERMINAL_VARIABLE
from worker.runtime.supervisor.journald import open_log
from worker.runtime.supervisor.oci.config import config_for_hooks
from worker.runtime.supervisor.oci.launch import ForeignLauncher
from worker.runtime.supervisor.running_container import RunningContainer, Stream
from worker.runtime.supervisor.stdin import Stdin
from worker.shim.errors import INVALID, NOT_FOUND, Refusal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from worker.kernel.cgroup.interface import Cgroups
    from worker.runtime.order_types import ExecOrder, ProcessOrder, SpawnOrder, StartOrder
    from worker.runtime.supervisor.exec_process import ExecProcess
    from worker.runtime.supervisor.spawner import Spawner

_OWN_PID_NAMESPACE = "/proc/self/ns/pid"
_ALL_CAPABILITIES = (1 << 64) - 1
_STANDARD_STREAMS = 3
_FLAGS_PLACE = 6
"""Of the words after the name in /proc/<pid>/stat."""
_PF_EXITING = 0x4
_OUTPUTS = 2
FILTERS_MAX = 32
"""Different seccomp filters that are kept once for all containers that have them."""


class Launcher:
    """Starts processes."""

    def __init__(
        self,
        cgroups: "Cgroups",
        nofile: tuple[int, int],
        foreign: ForeignLauncher,
        spawner: "Spawner",
    ) -> None:
        self._cgroups = cgroups
        self.foreign = foreign
        self.spawner = spawner
        self._nofile = nofile
        self._null = _open_null()
        self._filters: dict[bytes, bytes] = {}
        self._nothing = (self._null, self._null, self._null)
        self._pid_namespace = os.open(_OWN_PID_NAMESPACE, os.O_RDONLY | os.O_CLOEXEC)

    # -- first processes ---------------------------------------------------------------------------

    def start(self, order: "StartOrder", others: dict[str, int]) -> RunningContainer:
        """Forks the first process of a container; its report says whether the program was executed.

        Args:
            order: what it is to be.
            others: the first processes of the containers whose namespaces it shares.

        Raises:
            Refusal: what was asked for cannot be.
            OSError: the kernel refused.
        """
        order["process"]["seccomp"] = self._kept_once(order["process"]["seccomp"])
        held = RunningContainer(order["id"], order["process"])
        try:
            with Pipes() as pipes:
                self._start(held, order, pipes, others)
        except Exception:
            if held.log is not None:
                held.log.close()
            self._cgroups.remove(order["id"])
            raise
        return held

    def _kept_once(self, filter_program: bytes) -> bytes:
        """Shares equal seccomp filters, some 8 KB each, between containers."""
        if len(self._filters) >= FILTERS_MAX:
            self._filters.clear()
        return self._filters.setdefault(filter_program, filter_program)

    def _start(
        self, held: RunningContainer, order: "StartOrder", pipes: Pipes, others: dict[str, int]
    ) -> None:
        namespace = pipes.open_namespace(order["network_namespace"])
        spaces = Spaces(order, others, pipes)
        reading, report_fd = pipes.pipe()
        held.report = Report(reading)
        if order["log_path"]:
            held.log = open_log(
                order["log_path"],
                order["log_max_bytes"],
                order["log_max_files"],
                order["log_driver"],
                order["log_attributes"],
            )
        stdio = self._connect(held, order, pipes)
        if self.foreign.has_left(order["id"]):
            self.foreign.forget_now(order["id"])
        devices = (*DEFAULT_DEVICE_RULES, *order["device_rules"])
        limits = Limits(order["limits"])
        self._cgroups.create(order["id"], limits, devices, order["cgroup_parent"])
        context = LaunchContext(
            entrance=pipes.enter(self._cgroups.entrance(order["id"])),
            namespace_fd=namespace,
            stdio=stdio,
            report_fd=report_fd,
            nofile=self._nofile,
            spaces=spaces,
        )
        if order["process"]["runtime"]:
            held.pid = self.foreign.start(order, context, others)
            return
        if order["uid_mappings"]:
            owners = make_user_namespace(order["uid_mappings"], order["gid_mappings"])
            context.user_namespace_fd = pipes.take(owners)
        if order.get("hooks"):
            context.hook_bundle = self._hook_bundle(order, pipes)
        held.pid = self._clone_into(spaces.born_in, context.entrance.born_in, spaces.kinds)
        if held.pid == 0:
            become_first_process(order, context)

    def _hook_bundle(self, order: "StartOrder", pipes: Pipes) -> HookBundle | None:
        """Prepares the OCI bundle for hooks; forks the process that runs those of the host's namespaces."""
        stages = {hook["stage"] for hook in order["hooks"]}
        if stages <= {START_CONTAINER}:
            return None
        directory, group = self.foreign.places_of(order["id"])
        bundle = HookBundle(
            directory, lambda root, user: config_for_hooks(order, root, user, group, self._nofile)
        )
        if stages & {*ON_HOST}:
            bundle.channel_fd, child_end = pipes.channel()
            try:
                if syscalls.clone(0) == 0:
                    serve_host_hooks(order["hooks"], order["id"], bundle.directory, child_end)
            finally:
                os.close(child_end)  # The container's set-up must see when that process has ended.
        return bundle

    def _connect(self, held: RunningContainer, order: "StartOrder", pipes: Pipes) -> Stdio:
        """Creates the standard streams of a first process: pipes, or a socket for its terminal."""
        once = order["stdin_once"]
        if order["tty"]:
            held.console, console_fd = pipes.console()
            held.input = Stdin(
                -1, is_terminal=True, takes=order["open_stdin"], ends_with_first=once
            )
            return Stdio(self._nothing, console_fd)
        stdin = self._null
        if order["open_stdin"]:
            writing, stdin = pipes.pipe_to_child()
            held.input = Stdin(writing, ends_with_first=once)
        (stdout, their_stdout), (stderr, their_stderr) = pipes.pipe(), pipes.pipe()
        held.streams = [Stream("stdout", stdout), Stream("stderr", stderr)]
        return Stdio((stdin, their_stdout, their_stderr))

    # -- further processes -------------------------------------------------------------------------

    def collect(self, held: RunningContainer, order: "ExecOrder", execution: "ExecProcess") -> None:
        """Starts an exec process whose output is collected. Its pid stays 0 while the spawner has the order.

        Raises:
            Refusal: the container has ended meanwhile.
            OSError: the kernel refused.
        """
        process = held.process.copy()
        process["argv"] = order["argv"]
        with Pipes() as pipes:
            execution.output_fd, output = pipes.pipe()
            stdio = Stdio((self._null, output, output))
            self._further(held, process, stdio, (pipes, execution), order.get("hosts"))

    def spawn(
        self,
        held: RunningContainer,
        order: "SpawnOrder",
        descriptors: list[int],
        execution: "ExecProcess",
    ) -> None:
        """Forks an exec process with descriptors of its client.

        They are its streams (without the first, it reads /dev/null), or the socket by which it sends its terminal;
        none for a detached process.

        Raises:
            Refusal: the container has ended meanwhile, or the descriptors make no sense.
            OSError: the kernel refused.
        """
        wanted = (0, 1) if order["tty"] else (0, _OUTPUTS, _STANDARD_STREAMS)
        count = len(descriptors)
        if count not in wanted:
            raise Refusal(
                INVALID,
                f"received {count} file descriptors, expected one of {wanted}",
            )
        process = further_process(held.process, order)
        with Pipes() as pipes:
            stdio = Stdio(self._nothing)
            if descriptors and not order["tty"]:
                stdin = self._null if count == _OUTPUTS else descriptors[0]
                stdio = Stdio((stdin, descriptors[-2], descriptors[-1]))
            elif descriptors:
                stdio.console_fd = descriptors[0]
            elif order["tty"]:
                execution.console, stdio.console_fd = pipes.console()
            self._further(held, process, stdio, (pipes, execution))

    def _further(
        self,
        held: RunningContainer,
        process: "ProcessOrder",
        stdio: Stdio,
        made: "tuple[Pipes, ExecProcess]",
        hosts: tuple[str, str] | None = None,
    ) -> None:
        pipes, execution = made
        try:
            pidfd = pipes.take(syscalls.pidfd_open(held.pid))
            if not process["oom_score_adj"]:  # swarmd ranks the container while it runs
                score = int(read_text(f"/proc/{held.pid}/oom_score_adj"))
                process["oom_score_adj"] = max(score, 0)
            reading, report_fd = pipes.pipe()
            execution.report = Report(reading)
            context = LaunchContext(
                entrance=pipes.enter(self._cgroups.entrance(held.id, held.pid)),
                namespace_fd=pidfd,
                stdio=stdio,
                report_fd=report_fd,
                nofile=self._nofile,
            )
            if process["runtime"]:
                execution.pid = self.foreign.execute(held, process, context)
                return
            context.hosts = hosts
            if self.spawner.start(process, context, execution):
                return
            execution.pid = self._clone_into(pidfd, context.entrance.born_in)
            if execution.pid == 0:
                become_further_process(process, context)
        except OSError as error:
            if is_ending(held.pid):
                raise Refusal(NOT_FOUND, f"container {held.id} is not running") from error
            raise

    def _clone_into(self, pidfd: int, born_in: int, kinds: int = 0) -> int:
        """Forks into a PID namespace, which ``setns`` sets for the children of this process until the function returns.

        Without a pidfd it is this process's own, or a new one.
        """
        if pidfd < 0:
            return syscalls.clone(kinds, cgroup_fd=born_in)
        syscalls.setns(pidfd, syscalls.CLONE_NEWPID)
        pid = -1
        try:
            pid = syscalls.clone(kinds, cgroup_fd=born_in)
        finally:
            if pid != 0:
                syscalls.setns(self._pid_namespace, syscalls.CLONE_NEWPID)
        return pid


def further_process(first: "ProcessOrder", order: "SpawnOrder") -> "ProcessOrder":
    """The order for an exec process: the first process's, with the requested changes."""
    process = first.copy()
    process["argv"] = order["argv"]
    terminal = [TERMINAL_VARIABLE] if order["tty"] else []
    process["env"] = [*terminal, *first["env"], *order["env"]]
    process["cwd"] = order["cwd"] or first["cwd"]
    process["user"] = order["user"] or first["user"]
    process["rows"], process["columns"] = order["rows"], order["columns"]
    if order["privileged"]:
        process["capabilities"] = _ALL_CAPABILITIES
    return process


def _open_null() -> int:
    """Opens /dev/null through a read-only mount: root in a container cannot change its mode or owner."""
    tree = syscalls.open_tree("/dev/null", recursive=False)
    syscalls.set_mount(tree, attributes=syscalls.MOUNT_ATTR_RDONLY, recursive=False)
    fd = os.open(f"/proc/self/fd/{tree}", os.O_RDWR | os.O_CLOEXEC)
    os.close(tree)
    return fd


def is_ending(pid: int) -> bool:
    """Whether a child of ours has ended, or is about to: its namespace takes no process any more."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            words = file.read().rpartition(b")")[2].split()
    except OSError:
        return True
    return bool(int(words[_FLAGS_PLACE]) & _PF_EXITING)
