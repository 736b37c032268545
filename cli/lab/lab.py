"""``swarmctl lab``: a cluster of hosts on one machine; creating, inspecting and removing it, and exec on a host."""

import ctypes
import os
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

from typing_extensions import override

from cli.lab import disk, images, processes, programs
from cli.lab.cluster import PARALLEL_MAX, Cluster, interrupted_by_signals, signals_ignored
from cli.lab.conditions import Conditions
from cli.lab.host import Host, HostPaths, Power, kill_programs
from cli.lab.lab_files import Plan, Records
from cli.lab.links import Cuts, Switch
from common.engine_client.client import ApiError, CannotConnectError, Client
from common.errors import (
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    SystemFailureError,
    UnavailableError,
)
from common.system.descriptors import closing_fd

CGROUP_PREFIX = "swarmd-lab-"
NODES_SECONDS_MAX = 3.0
"""Timeout for listing the nodes on one host."""
ProgressCallback = Callable[[str], None]
"""Reports a step to the user; called from any thread."""
CLONE_NEWUTS, CLONE_NEWNET = 0x04000000, 0x40000000
NOT_FOUND_STATUS, NOT_EXECUTABLE_STATUS = 127, 126
_OTHER_CLIENT_SETTINGS = (
    "DOCKER_CONTEXT",
    "DOCKER_TLS_VERIFY",
    "DOCKER_TLS",
    "DOCKER_CERT_PATH",
    "DOCKER_API_VERSION",
)
"""Variables that would make docker's client use another address or protocol."""


def need_root() -> None:
    """Requires root.

    Raises:
        ForbiddenError: the user is not root.
    """
    if os.geteuid() != 0:
        raise ForbiddenError(
            "a lab needs root: it creates network namespaces, mounts and cgroups",
            hint="run the command with sudo",
        )


def need_programs(plan: Plan) -> None:
    """Requires the programs that the lab runs.

    Raises:
        SystemFailureError: programs are missing; names them and their packages.
    """
    missing = programs.missing_programs(
        programs.PACKAGES | (disk.PACKAGES if plan.disk_bytes else {})
    )
    if missing:
        packages = " ".join(sorted(set(missing.values())))
        raise SystemFailureError(
            f"a lab needs programs that are not installed: {', '.join(missing)}",
            hint=f"apt-get install {packages}",
        )


def _disk(directory: Path, size_bytes: int | None) -> disk.Disk | None:
    if size_bytes is None:
        return None
    return disk.Disk(
        image=directory / "disk.img", mount_point=directory / "data", size_bytes=size_bytes
    )


class Lab(Cluster[Host]):
    """The hosts of a plan. Creating this object has no side effects."""

    def __init__(self, plan: Plan, records: Records) -> None:
        self.plan, self.records = plan, records
        self._tell: ProgressCallback = lambda _text: None
        state, memory = records.state(plan.name), records.memory(plan.name)
        switch = Switch(plan.name, plan.network)
        super().__init__(
            switch,
            {
                name: Host(
                    f"{plan.name}-{name}",
                    HostPaths(
                        data_root=state / name / "data",
                        exec_root=memory / name,
                        log=state / name / "swarmd.log",
                        cgroup_parent=f"/{CGROUP_PREFIX}{plan.name}-{name}",
                        compiled=state / "compiled",
                    ),
                    switch.port(number, name),
                    hostname=name,
                    disk=_disk(state / name, plan.disk_bytes),
                )
                for number, name in enumerate(plan.hosts, 1)
            },
        )
        for host in self.hosts.values():
            host.options = ["--log-level", plan.log_level]
        for name, conditions in plan.conditions.items():
            self.hosts[name].conditions = switch.ports[name].conditions = conditions

    def choose(self, names: Sequence[str]) -> dict[str, Host]:
        """The hosts of these names.

        Raises:
            NotFoundError: there is no such host.
        """
        for name in names:
            self.host(name)
        return {name: self.hosts[name] for name in names}

    def host(self, name: str) -> Host:
        """The host of a name.

        Raises:
            NotFoundError: there is none.
        """
        try:
            return self.hosts[name]
        except KeyError:
            there = ", ".join(self.hosts)
            raise NotFoundError(
                f"lab {self.plan.name!r} has no host {name!r}", hint=f"available hosts: {there}"
            ) from None

    # -------------------------------------------------------------------------------- up, down

    def create_all(self, tell: ProgressCallback, spec: object = None) -> None:
        """Creates the hosts, a swarm of all of them, and the images on each; returns when all nodes are Ready."""
        for host in self.hosts.values():
            host.check_conditions(host.conditions)
        tell(f"creating the switch and {len(self.hosts)} hosts on {self.plan.network}")
        files = images.archive()
        self.make()
        programs.compile_swarmd(self.records.state(self.plan.name) / "compiled")
        tell(f"starting swarmd on {' '.join(self.hosts)}")
        self._tell = tell
        self.start()
        tell("all hosts are up: importing images, initializing the swarm")
        acts: list[Callable[[], object]] = [
            lambda: self.form(
                self.plan.manager_names,
                self.plan.worker_names,
                spec,
                encrypts_traffic=self.plan.encrypts_traffic,
            ),
            lambda: images.import_all([host.engine for host in self.hosts.values()], files),
        ]
        self._in_parallel(acts)

    @override
    def join(self, name: str, token: str, through: Host) -> None:
        """Joins a host, and reports it."""
        super().join(name, token, through)
        self._tell(f"{name} has joined")

    def kill_daemons(self) -> None:
        """Kills every swarmd, so that pending requests fail at once."""
        kill_programs(self.hosts.values())

    def remove_all(self) -> None:
        """Removes the hosts and the switch, and verifies that nothing is left.

        Raises:
            SystemFailureError: something is left.
        """
        self.erase()
        left = [trace for host in self.hosts.values() for trace in host.traces()]
        if self.switch.is_there():
            left.append(f"network namespace {self.switch.namespace}")
        if left:
            raise SystemFailureError(f"the lab was not completely removed: {'; '.join(left)}")

    # -------------------------------------------------------------------------------- operations

    def recreate_switch(self) -> None:
        """Recreates the switch after a reboot of the machine, and its relay if that was killed."""
        if not self.switch.is_there():
            self.switch.make()
        if self.switch.needs_relay:
            self.switch.apply_conditions(())

    def need_switch(self) -> None:
        """Requires the switch.

        Raises:
            UnavailableError: the machine was rebooted.
        """
        if not self.switch.is_there():
            raise UnavailableError(
                f"lab {self.plan.name!r} is powered off", hint="swarmctl lab start boots its hosts"
            )

    def boot(self, names: Sequence[str]) -> None:
        """Starts swarmd on those of these hosts where it is not running.

        Raises:
            UnavailableError: a host is paused.
        """
        self._refuse_paused(names)
        down = [name for name, host in self.choose(names).items() if not host.is_alive()]
        if down:
            self.start(*down)

    def _refuse_paused(self, names: Sequence[str]) -> None:
        for name, host in self.choose(names).items():
            if host.power() is Power.PAUSED:
                raise UnavailableError(f"{name} is paused", hint=f"swarmctl lab resume {name}")

    def to_each(self, names: Sequence[str], act: Callable[[Host], object]) -> None:
        """Runs an operation on these hosts in parallel."""
        self._in_parallel((lambda host=host: act(host)) for host in self.choose(names).values())

    def change_conditions(
        self,
        names: Sequence[str],
        change: Callable[[Conditions], Conditions],
        tell: ProgressCallback,
    ) -> None:
        """Changes these hosts' conditions, stores them, and makes each swarmd see them.

        Raises:
            UnavailableError: a swarmd that must restart is paused.
        """
        before = {name: host.conditions for name, host in self.choose(names).items()}
        wanted = {name: change(conditions) for name, conditions in before.items()}
        outdated = [
            name
            for name in wanted
            if wanted[name].needs_restart(before[name]) and self.hosts[name].is_alive()
        ]
        self._refuse_paused(outdated)
        for name, conditions in wanted.items():
            self.hosts[name].check_conditions(conditions)
        try:
            with signals_ignored():
                if outdated:  # first, while it can still ask the managers for longer leases
                    tell(f"restarting swarmd on {' '.join(outdated)}; containers keep running")
                    self.to_each(outdated, Host.stop)
                self.set_conditions(wanted)
                self.plan = replace(self.plan, conditions={**self.plan.conditions, **wanted})
                self.records.update(self.plan)
        finally:
            self.boot(outdated)

    def load(self, path: Path, names: Sequence[str]) -> None:
        """Loads an image archive on these hosts, or on all running ones.

        Raises:
            UnavailableError: a named host is not running.
        """
        chosen = self.choose(names or self._up())
        for name, host in chosen.items():
            if host.power() is not Power.RUNNING:
                raise UnavailableError(f"cannot load images: {name} is {host.power()}")
        self.to_each(list(chosen), lambda host: images.load(host.engine, path))

    def _up(self) -> list[str]:
        return [name for name, power in self.powers().items() if power is Power.RUNNING]

    # --------------------------------------------------------------------------------- state

    def powers(self) -> Mapping[str, Power]:
        """The state of each host."""
        daemons = processes.daemons()
        return {name: host.power(daemons) for name, host in self.hosts.items()}

    def cuts(self) -> Cuts:
        """The current partitions."""
        return self.switch.cuts() if self.switch.is_there() else Cuts()

    def nodes(self, powers: Mapping[str, Power]) -> Mapping[str, Mapping[str, Any]]:
        """Nodes by hostname, as seen by the leader, or else by any other manager."""
        running = [name for name, power in powers.items() if power is Power.RUNNING]
        with ThreadPoolExecutor(PARALLEL_MAX) as pool:
            seen = dict(zip(running, pool.map(self._nodes_seen_by, running), strict=True))
        answers = {name: nodes for name, nodes in seen.items() if nodes}
        for name, nodes in answers.items():
            if nodes.get(name, {}).get("ManagerStatus", {}).get("Leader"):
                return nodes
        return next(iter(answers.values()), {})

    def _nodes_seen_by(self, name: str) -> Mapping[str, Mapping[str, Any]]:
        engine = Client(self.hosts[name].socket, {}, stale=True, timeout_seconds=NODES_SECONDS_MAX)
        try:
            nodes = engine.get("/nodes")
        except (ApiError, CannotConnectError):  # a worker, or a paused host
            return {}
        return {node["Description"]["Hostname"]: node for node in nodes}


def up(records: Records, wanted: Plan, tell: ProgressCallback, spec: object = None) -> Lab:
    """Creates a lab; removes all of it if that fails or is interrupted.

    Raises:
        SwarmdError, ApiError, CannotConnectError, KeyboardInterrupt: the lab could not be made, and nothing is left.
    """
    need_programs(wanted)
    with interrupted_by_signals(), records.new(wanted) as plan:
        lab = Lab(plan, records)
        lab.on_interrupt = lab.kill_daemons
        try:
            lab.create_all(tell, spec)
            records.complete(plan)
        except BaseException:
            with signals_ignored():
                tell("removing the incomplete lab")
                lab.remove_all()
                records.remove(plan.name)
            raise
        lab.on_interrupt = None
        return lab


def down(records: Records, name: str) -> None:
    """Removes a lab in any state."""
    with records.exclusive(name) as plan, signals_ignored():
        Lab(plan, records).remove_all()
        records.remove(name)


def cut(lab: Lab, name: str, *, from_: str | None, one_way: bool) -> None:
    """Partitions a host from another, or from all.

    Raises:
        NotFoundError: there is no such host.
        InvalidInputError: both hosts are the same.
    """
    lab.host(name)
    if from_ is not None:
        lab.host(from_)
        if from_ == name:
            raise InvalidInputError("a host cannot be cut off from itself")
    lab.need_switch()
    lab.cut(name, from_=from_, one_way=one_way)


def command_environment(host: Host, given: Mapping[str, str], programs: Path) -> dict[str, str]:
    """The environment of a command on a host: ``docker`` and ``swarmctl`` connect to its swarmd."""
    result = {name: value for name, value in given.items() if name not in _OTHER_CLIENT_SETTINGS}
    result |= {"DOCKER_HOST": host.socket, "SWARM_HOST": host.socket, "HOSTNAME": host.hostname}
    path = given.get("PATH", os.defpath)
    if (programs / "swarmctl").is_file() and str(programs) not in path.split(os.pathsep):
        result["PATH"] = f"{programs}{os.pathsep}{path}"
    return result


def enter(host: Host, command: Sequence[str]) -> int:
    """Replaces this process with a command on a host (execve), in the host's network and with its hostname.

    Returns only if the command cannot be executed: with a shell's exit code, after printing the reason.

    Raises:
        UnavailableError: the host is off.
    """
    _enter_namespaces(host)
    settings = command_environment(host, os.environ, Path(sys.executable).parent)
    program = shutil.which(command[0], path=settings.get("PATH"))
    if program is None:
        return _exec_failed(command[0], "not found", NOT_FOUND_STATUS)
    sys.stdout.flush()
    sys.stderr.flush()
    try:
        os.execve(program, [*command], settings)  # noqa: S606 - becoming the command is the purpose
    except OSError as error:
        return _exec_failed(command[0], str(error.strerror), NOT_EXECUTABLE_STATUS)


def _exec_failed(program: str, reason: str, status: int) -> int:
    sys.stderr.write(f"swarmctl: {program}: {reason}\n")
    return status


def _enter_namespaces(host: Host) -> None:
    """Enters the host's network namespace and a new UTS namespace. The mounts stay: /sys/fs/cgroup is visible."""
    libc = ctypes.CDLL(None, use_errno=True)
    try:
        descriptor = os.open(host.namespace, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        raise UnavailableError(
            f"{host.hostname} is off", hint=f"swarmctl lab start {host.hostname}"
        ) from None
    with closing_fd(descriptor):
        _check(libc.setns(descriptor, CLONE_NEWNET), "setns")
    _check(libc.unshare(CLONE_NEWUTS), "unshare")
    name = host.hostname.encode()
    _check(libc.sethostname(name, ctypes.c_size_t(len(name))), "sethostname")


def _check(result: int, call: str) -> None:
    if result:
        number = ctypes.get_errno()
        raise OSError(number, f"{call}: {os.strerror(number)}")
