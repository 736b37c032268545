"""A host of the lab: a network namespace, a hostname, directories and a cgroup, with a swarmd running in it.

Its state is read from the kernel each time, so that any command can use a host by its name and paths alone.
"""

import contextlib
import enum
import itertools
import os
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from cli.lab import leftovers as traces
from cli.lab import processes, wall_clock
from cli.lab.conditions import NO_NAT, Conditions
from cli.lab.disk import Disk
from cli.lab.limits import Limits
from cli.lab.links import Link
from cli.lab.programs import environment, inside, run
from cli.lab.wait import wait_for
from common.engine_client.client import ApiError, CannotConnectError, Client
from common.errors import InvalidInputError, SystemFailureError, os_errors
from common.system.clock import LAB_BOOT_ID, SystemBootClock
from common.system.stopwatch import Stopwatch

PIECE_BYTES = 64 * 1024
LOOK_AGAIN_SECONDS = 0.1
ANSWER_SECONDS_MAX = 180.0
STOP_SECONDS_MAX = 60.0
KILL_SECONDS_MAX = 120.0
"""The kernel tears down hundreds of killed containers one after the other."""
TAIL_LINES = 20
PAUSE_SECONDS = 0.05
EMPTY_SCANS_MIN = 3
"""Consecutive scans without a process before a host counts as empty: during execve a process has no command line."""
_SETS_HOSTNAME = 'hostname "$0" && exec "$@"'


def last_lines(path: Path, count: int | None) -> Iterator[bytes]:
    """The last ``count`` lines of a file, in chunks; the whole file if it is None.

    Raises:
        OSError: there is no such file.
    """
    with path.open("rb") as file:
        if count is not None:
            file.seek(_start_of_last(file, count))
        yield from iter(lambda: file.read(PIECE_BYTES), b"")


def follow(path: Path, count: int | None, stopwatch: Stopwatch | None = None) -> Iterator[bytes]:
    """Like ``last_lines``, then follows the file until it is deleted.

    Raises:
        OSError: there is no such file.
    """
    watch = stopwatch or Stopwatch()
    with path.open("rb") as file:
        if count is not None:
            file.seek(_start_of_last(file, count))
        while True:
            piece = file.read(PIECE_BYTES)
            if piece:
                yield piece
            elif os.fstat(file.fileno()).st_nlink == 0:
                return
            else:
                watch.sleep(LOOK_AGAIN_SECONDS)


def _start_of_last(file: BinaryIO, count: int) -> int:
    """The offset of the last ``count`` lines; an unterminated line counts."""
    end = file.seek(0, os.SEEK_END)
    wanted, place = count, end
    while place > 0 and wanted >= 0:
        start = max(0, place - PIECE_BYTES)
        file.seek(start)
        piece = file.read(place - start)
        if place == end and piece.endswith(b"\n"):
            wanted += 1  # the final newline starts no new line
        found = len(piece)
        while wanted > 0 and (found := piece.rfind(b"\n", 0, found)) >= 0:
            wanted -= 1
        if wanted == 0:
            return start + found + 1 if found >= 0 else end
        place = start
    return 0


class HostFailedError(SystemFailureError):
    """swarmd on a host failed; the message contains the end of its log."""


class Power(enum.StrEnum):
    """The state of a host."""

    RUNNING = "running"
    PAUSED = "paused"
    STOPPED = "stopped"
    """The host is up, but swarmd is not running; containers may be."""
    OFF = "off"
    """The host was killed, or the machine was rebooted."""


@dataclass(frozen=True, kw_only=True)
class HostPaths:
    """The paths of a host on the machine."""

    data_root: Path
    exec_root: Path
    log: Path
    cgroup_parent: str
    compiled: Path
    """Python's bytecode cache, if it cannot be written beside the source."""


def kill_programs(hosts: Iterable["Host"]) -> None:
    """Kills swarmd and its detached programs on all of these hosts, in one scan, and does not wait for them."""
    roots = [host.exec_root for host in hosts]

    def is_ours(pid: int) -> bool:
        arguments = processes.arguments_of(pid)
        return any(processes.is_program_of(arguments, root) for root in roots)

    for pid in filter(is_ours, processes.all_pids()):
        processes.kill(pid, is_ours)


class Host:
    """A host. Its swarmd is daemonized: it keeps running when the command that started it exits."""

    program: Sequence[str | Path] = ("-P", "-m", "cli.swarmd.main")

    def __init__(
        self,
        name: str,
        paths: HostPaths,
        link: Link,
        *,
        hostname: str = "",
        disk: Disk | None = None,
    ) -> None:
        """``name`` is also the name of its network namespace. Without ``hostname`` or ``disk`` it has the machine's."""
        self.name, self.hostname, self.paths, self.disk = name, hostname, paths, disk
        self._link = link
        self._pid: int | None = None
        self.options: list[str] = []
        self.conditions = Conditions()
        self._limits = Limits(paths.cgroup_parent, name)
        self._clock_file = paths.log.with_name("clock")
        self._boot_file = paths.log.with_name("boot-id")

    @property
    def address(self) -> str:
        """Its IP address."""
        return self._link.address

    @property
    def client(self) -> str:
        """The network namespace from which clients reach it."""
        return self._link.client

    @property
    def data_root(self) -> Path:
        """The data root; it survives a power cut."""
        return self.paths.data_root

    @property
    def exec_root(self) -> Path:
        """The exec root; it does not survive a power cut."""
        return self.paths.exec_root

    @property
    def log(self) -> Path:
        """The log file of its swarmd."""
        return self.paths.log

    @property
    def cgroup_parent(self) -> str:
        """The cgroup parent of its containers."""
        return self.paths.cgroup_parent

    @property
    def socket(self) -> str:
        """The address of its API."""
        return f"unix://{self.exec_root}/swarmd.sock"

    @property
    def engine(self) -> Client:
        """A client of its API."""
        return Client(self.socket, {})

    @property
    def namespace(self) -> Path:
        """The path of its network namespace."""
        return Path("/run/netns", self.name)

    # ------------------------------------------------------------------------------- start

    def make(self) -> None:
        """Creates the directories, the disk, the network namespace and the link, unless they exist."""
        self.log.parent.mkdir(parents=True, exist_ok=True)
        if self.disk is not None:
            self.disk.attach()
        if not self.namespace.exists():
            run("ip", "netns", "add", self.name)
            run("ip", "-n", self.name, "link", "set", "lo", "up")
            self._link.plug(self.name)
        self.apply_conditions(Conditions())
        history = self.data_root / "swarm/addresses"
        if self.conditions.nat != NO_NAT and history.exists() and b"eth0" in history.read_bytes():
            # A host behind NAT never had its public address. With this record, swarmd would report it as lost.
            history.unlink()

    def check_conditions(self, conditions: Conditions) -> None:
        """Raises ``SwarmdError`` if the host cannot have this clock, memory or disk rate."""
        if conditions.disk_bytes_per_second and self.disk is None:
            raise InvalidInputError(
                "a disk rate needs a disk of the host's own", hint="create the lab with --disk SIZE"
            )
        if conditions.needs_cgroup:
            self._limits.check()
        if conditions.clock_seconds is not None:
            wall_clock.library()

    def apply_conditions(self, before: Conditions) -> None:
        """Sets the clock, the memory and the disk rate of a host that is on."""
        wanted = self.conditions
        with os_errors(f"cannot set the conditions of {self.name}"):
            if wanted.clock_seconds != before.clock_seconds:
                wall_clock.set_offset(self._clock_file, wanted.clock_seconds or 0)
            if wanted.needs_cgroup or before.needs_cgroup:
                self._limits.enclose(pid for pid, _ in self.processes())
                self._limits.set_memory(wanted.memory_bytes)
                if self.disk is not None and (device := self.disk.mounted_device()):
                    self._limits.set_disk_rate(device, wanted.disk_bytes_per_second)

    def start(self) -> None:
        """Starts swarmd and waits until its API answers; recreates the host first if it was killed."""
        self.launch()
        self.wait_until_ready()

    def launch(self) -> None:
        """Starts swarmd without waiting for it.

        Raises:
            SystemFailureError: the process cannot be started.
        """
        self.make()
        with self.log.open("ab") as log:
            try:
                code = subprocess.run(
                    ["setsid", "--fork", *self.command()],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd="/",
                    env=environment(self.paths.compiled) | self.boot_environment(),
                    check=False,
                ).returncode
            except OSError as error:
                raise SystemFailureError(f"cannot start swarmd: {error}") from error
        if code:
            raise HostFailedError(f"cannot start swarmd on {self.name}:\n{self.tail()}")

    def boot_environment(self) -> dict[str, str]:
        """Tells swarmd the host's boot ID. Until its first power cut, that is the machine's."""
        if not self._boot_file.exists():
            return {}
        # A reboot of the machine changes it too.
        boot = uuid.uuid5(uuid.UUID(SystemBootClock().boot_id()), self._boot_file.read_text())
        return {LAB_BOOT_ID: str(boot)}

    def command(self) -> list[str]:
        """The command that starts swarmd; each program in it executes the next one in the same process."""
        command = inside(self.name)
        if self.hostname:
            command += ["unshare", "--uts", "sh", "-c", _SETS_HOSTNAME, self.hostname]
        if self.conditions.needs_cgroup:
            command += self._limits.command_prefix()
        program = [str(word) for word in self.program]
        if self.conditions.clock_seconds is None:
            command += [sys.executable, *program]
        else:
            command += wall_clock.python_command(self._clock_file, program)
        command += ["--data-root", str(self.data_root), "--exec-root", str(self.exec_root)]
        return [*command, "--cgroup-parent", self.cgroup_parent, *self.options]

    def wait_until_ready(self) -> None:
        """Waits until the API answers.

        Raises:
            HostFailedError: swarmd has exited.
            TooLateError: timeout.
        """
        missing = itertools.count(1)

        def look() -> bool:
            if self.answers():
                return True
            if not self.is_alive() and next(missing) >= EMPTY_SCANS_MIN:
                raise HostFailedError(f"swarmd on {self.name} exited:\n{self.tail()}")
            return False

        wait_for(f"the API of {self.name}", look, seconds=ANSWER_SECONDS_MAX, pause=PAUSE_SECONDS)

    def answers(self) -> bool:
        """Whether its API answers."""
        try:
            self.engine.get("/version")
        except (CannotConnectError, ApiError):
            return False
        return True

    def is_alive(self) -> bool:
        """Whether its swarmd process exists, paused or not."""
        return self.daemon_pid() is not None

    def daemon_pid(self) -> int | None:
        """The pid of its swarmd, if any."""
        if self._pid is None or not self._is_daemon(self._pid):
            self._pid = next(filter(self._is_daemon, processes.all_pids()), None)
        return self._pid

    def power(self, daemons: Mapping[str, int] | None = None) -> Power:
        """Its state; ``daemons`` (pids by exec root) saves a scan of all processes."""
        if not self.namespace.exists():
            return Power.OFF
        pid = self.daemon_pid() if daemons is None else daemons.get(str(self.exec_root))
        if pid is None:
            return Power.STOPPED
        return Power.PAUSED if processes.is_stopped(pid) else Power.RUNNING

    def _is_daemon(self, pid: int) -> bool:
        return processes.is_daemon(processes.arguments_of(pid), self.exec_root)

    def _is_ours(self, pid: int) -> bool:
        return processes.is_program_of(processes.arguments_of(pid), self.exec_root)

    # -------------------------------------------------------------------- stop and faults

    def stop(self) -> None:
        """Stops swarmd with SIGTERM, also if it is paused; containers keep running."""
        with self._daemon() as daemon:
            if daemon is not None:
                daemon.send(signal.SIGTERM)
                daemon.send(signal.SIGCONT)
                if not daemon.ends_within(STOP_SECONDS_MAX):
                    raise HostFailedError(f"swarmd on {self.name} did not stop:\n{self.tail()}")

    def kill_daemon(self) -> None:
        """Kills swarmd with SIGKILL; containers keep running."""
        with self._daemon() as daemon:
            if daemon is not None:
                daemon.send(signal.SIGKILL)
                daemon.ends_within(KILL_SECONDS_MAX)

    def pause(self) -> None:
        """Freezes swarmd with SIGSTOP; its connections stay open."""
        self._freeze_daemon()

    def _freeze_daemon(self) -> None:
        with self._daemon() as daemon:
            if daemon is not None:
                daemon.send(signal.SIGSTOP)

    def resume(self) -> None:
        """Continues a paused swarmd."""
        with self._daemon() as daemon:
            if daemon is not None:
                daemon.send(signal.SIGCONT)

    @contextlib.contextmanager
    def _daemon(self) -> Iterator[processes.Handle | None]:
        pid = self.daemon_pid()
        if pid is None:
            yield None
            return
        with processes.opened(pid, self._is_daemon) as handle:
            yield handle

    def power_cut(self) -> None:
        """Simulates a power failure: kills everything, deletes the exec root, and closes no connection cleanly.

        A disk of its own loses what was not flushed.
        """
        self._link.unplug()  # first: the kernel removes a namespace asynchronously
        if self.disk is not None:
            # Before the processes are killed: unmounting a container's overlay flushes the disk.
            # swarmd is stopped first, so that it does not answer with the errors of a dead disk.
            self._freeze_daemon()
            self.disk.cut_power()
            if device := self.disk.mounted_device():
                self._limits.release_disk(device)
        self._kill_all()
        traces.unmount((self.data_root, self.exec_root))
        shutil.rmtree(self.exec_root, ignore_errors=True)
        if self.namespace.exists():
            run("ip", "netns", "del", self.name)
            with contextlib.suppress(FileNotFoundError):  # its directory was deleted
                self._boot_file.write_text(str(uuid.uuid4()))
        if self.disk is not None:
            self.disk.reboot()

    def _kill_all(self) -> None:
        """Kills processes until several scans in a row find none."""
        clean = itertools.count(1)
        wait_for(
            f"all processes on {self.name} to exit",
            lambda: self._kill_once() and next(clean) >= EMPTY_SCANS_MIN,
            seconds=KILL_SECONDS_MAX,
        )
        traces.remove_groups(self.cgroup_parent)

    def _kill_once(self) -> bool:
        found = [pid for pid, _ in self.processes()]
        for pid in found:
            processes.kill(pid, self._is_ours)
        for group in traces.cgroups(self.cgroup_parent):
            traces.kill_group(group, self.cgroup_parent)
        if self.namespace.exists():
            namespace = self.namespace.stat()
            spared = processes.own_ancestors()
            for pid in processes.all_pids():
                if pid not in spared and processes.is_in_namespace(pid, namespace):
                    found.append(pid)
                    processes.kill(pid, lambda it: processes.is_in_namespace(it, namespace))
        return not found

    def erase(self) -> None:
        """Removes the host completely, in any state, also one that another process has left."""
        if self.disk is not None:
            self.disk.image.unlink(missing_ok=True)  # or the power cut would mount it again
        self.power_cut()
        self._link.erase()
        for path in (self.data_root, self.exec_root):
            shutil.rmtree(path, ignore_errors=True)
        self.log.unlink(missing_ok=True)
        self._boot_file.unlink(missing_ok=True)

    # ------------------------------------------------------------------------------ leftovers

    def mounts(self) -> list[str]:
        """Mount points below its directories, in unmount order."""
        return traces.mounts((self.data_root, self.exec_root))

    def cgroups(self) -> list[Path]:
        """Its cgroups, one per hierarchy."""
        return traces.cgroups(self.cgroup_parent)

    def processes(self) -> Iterator[tuple[int, str]]:
        """Its swarmd, supervisor, userland proxy and HAProxy processes, with their command lines."""
        for pid in processes.all_pids():
            if self._is_ours(pid):
                yield pid, " ".join(processes.arguments_of(pid))

    def traces(self) -> list[str]:
        """Everything that exists of the host; empty after ``erase``."""
        left = [f"mount {path}" for path in self.mounts()]
        left += [f"cgroup {path}" for path in self.cgroups()]
        left += [f"process {pid}: {line}" for pid, line in self.processes()]
        if self.namespace.exists():
            left.append(f"network namespace {self.name}")
        return left + [
            f"directory {path}" for path in (self.data_root, self.exec_root) if path.exists()
        ]

    def tail(self, lines: int = TAIL_LINES) -> str:
        """The end of swarmd's log."""
        try:
            return b"".join(last_lines(self.log, lines)).decode(errors="replace").rstrip("\n")
        except FileNotFoundError:
            return ""
