"""A host of its own on this machine: a network namespace with a client beside it, and a swarmd in it.

```
 namespace <name>-client ──── veth ──── namespace <name>
   10.123.0.2                             10.123.0.1, swarmd, its bridge and containers
```

Nothing of it touches the machine's own network: directories, cgroup parent and namespaces are the host's own.
"""

import contextlib
import functools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from typing_extensions import override

from cli.lab import host as lab
from cli.lab.disk import Disk
from cli.lab.links import Link
from cli.lab.programs import REPOSITORY, environment
from common.engine_client.client import ApiError
from integration.support import fork_server
from integration.support.links import Pair, checked, inside, run
from worker.network.encryption.encryption import device_names
from worker.network.encryption.userspace import SOCKETS

__all__ = ["ADDRESS", "NOT_PULLED", "REPOSITORY", "Host", "Load", "wait_for", "wait_until_gone"]
T = TypeVar("T")
COMPILED = Path(tempfile.gettempdir()) / "swarmd-compiled"
ADDRESS, CLIENT_ADDRESS = "10.123.0.1", "10.123.0.2"
DEADLINE_SECONDS = 60.0
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.02, 0.2
HUB = 'server = "http://127.0.0.1:5000"\n'
NOT_PULLED = ("--pull", "never", "--no-resolve-image")
"""Flags of a service for whose image no registry is to be asked."""
NO_LEADER = "The swarm does not have a leader"
HEALTHCHECK = (
    "HEALTHCHECK --interval=10s --timeout=10s --start-interval=100ms --start-period=5s "
    "CMD wget -q -O /dev/null http://127.0.0.1/"
)


def wait_for(what: str, look: Callable[[], T], *, seconds: float = DEADLINE_SECONDS) -> T:
    """Looks until there is something true to see; fails, saying what was waited for, at the deadline.

    Managers that have no leader for a moment, as after one is lost or on a busy machine, show nothing then.
    """
    began = time.monotonic()
    end = began + seconds
    while True:
        seen: object
        try:
            if seen := look():
                return seen
        except (ApiError, AssertionError) as error:
            if NO_LEADER not in str(error):
                raise
            seen = error
        assert time.monotonic() < end, f"waited {seconds} s for {what}; last seen: {seen!r}"
        _pause(began)


def wait_until_gone(
    what: str, look: Callable[[], Sequence[object]], *, seconds: float = DEADLINE_SECONDS
) -> None:
    """Looks until there is nothing to see any more; fails, saying what is still there, at the deadline."""
    began = time.monotonic()
    end = began + seconds
    while left := look():
        assert time.monotonic() < end, f"waited {seconds} s for {what} to go; still there: {left}"
        _pause(began)


def _pause(began: float) -> None:
    """Long waits poll less often, which leaves the CPU to what they wait for."""
    time.sleep(min(PAUSE_SECONDS_MIN + (time.monotonic() - began) / 10, PAUSE_SECONDS_MAX))


@functools.cache
def hello_archive() -> bytes:
    """The file system of the example's images; one build serves all hosts of a test process."""
    build = REPOSITORY / "examples/hello/build.sh"
    return subprocess.run([build], stdout=subprocess.PIPE, check=True).stdout


@dataclass(frozen=True)
class Release:
    """A tree of swarmd's source, run with the libraries of these tests."""

    python: str = sys.executable
    source: Path = REPOSITORY
    compiled: Path = COMPILED
    has_registries: bool = True
    can_fork: bool = False
    """Whether a fork server may start its programs. Such a release needs a ``python`` of its own."""

    @property
    def environment(self) -> dict[str, str]:
        """For its programs: its packages go before those that are installed."""
        return environment(self.compiled) | {"PYTHONPATH": str(self.source)}


TODAY = Release(can_fork=True)


class Host(lab.Host):
    """One host of the lab whose swarmd is a child of the test. ``remove`` leaves nothing, and checks that."""

    program: Sequence[str | Path] = ("-m", "cli.swarmd.main")
    is_forked = False
    """Whether ``launch`` and ``ctl`` fork programs whose modules are loaded, as in tests; benchmarks execute them."""
    has_own_session = False
    """As in ``swarmctl lab``: with autogroups, an executed swarmd then has a CPU share of its own."""

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        link: Link | None = None,
        hostname: str = "",
        disk_bytes: int | None = None,
        file_system: str = "tmpfs",
    ) -> None:
        """A host beside a client of its own, or at another link; on a small disk of its own, or on the machine's.

        With ext4 or xfs, a power cut loses what was not flushed.
        """
        places = lab.HostPaths(
            data_root=directory / "data",
            exec_root=directory / "run",
            log=directory / "swarmd.log",
            cgroup_parent=f"/{name}",
            compiled=COMPILED,
        )
        link = link or Pair(f"{name}-client", ADDRESS, CLIENT_ADDRESS)
        disk = None
        if disk_bytes is not None and file_system != "tmpfs":
            disk = Disk(
                image=directory / "disk.img",
                mount_point=places.data_root,
                size_bytes=disk_bytes,
                file_system=file_system,
            )
        super().__init__(name, places, link, hostname=hostname, disk=disk)
        self.directory = directory
        self.registries = directory / "registries"
        """Its certs.d. The hub is led to port 5000 of the host's own loopback: no test asks the real one."""
        self.hub = HUB
        """The hosts.toml of Docker Hub."""
        self.process: subprocess.Popen[bytes] | fork_server.Forked | None = None
        self.release = TODAY
        """Which swarmd ``launch`` starts, and which swarmctl ``ctl`` runs."""
        self._disk_bytes = disk_bytes

    # ------------------------------------------------------------------------------- life

    @override
    def make(self) -> None:
        """Makes its disk, too."""
        if self._disk_bytes is not None and self.disk is None and not self.data_root.is_mount():
            self.data_root.mkdir(parents=True, exist_ok=True)
            size = f"size={self._disk_bytes}"
            run("mount", "-t", "tmpfs", "-o", size, "swarmd-disk", self.data_root)
        (self.registries / "docker.io").mkdir(parents=True, exist_ok=True)
        (self.registries / "docker.io/hosts.toml").write_text(self.hub)
        super().make()

    @override
    def launch(self) -> None:
        """Starts swarmd and waits for nothing."""
        self.make()
        if self.release.source != REPOSITORY:
            self._boot_file.unlink(missing_ok=True)  # or its upgrade would look like a reboot
        variables = self.release.environment | self.boot_environment()
        with self.log.open("ab") as log:
            script = str(self.program[0]) if len(self.program) == 1 else ""
            if (
                self.is_forked
                and self.release.can_fork
                and self.conditions.clock_seconds is None
                and not self.conditions.needs_cgroup
                and (script or self.program == Host.program)
            ):
                command = self.command()
                self.process = fork_server.start_swarmd(
                    self.release.python,
                    command[command.index(script or fork_server.SWARMD) + 1 :],
                    variables,
                    namespace=self.namespace,
                    hostname=self.hostname,
                    log=log,
                    script=script,
                )
                return
            self.process = subprocess.Popen(
                self.command(),
                stdout=log,
                stderr=log,
                cwd=self.release.source,
                env=variables,
                start_new_session=self.has_own_session,
            )

    @override
    def command(self) -> list[str]:
        """Tells all, too, unless an option says otherwise: the last one counts."""
        usual = ["--log-level", "debug"]
        if self.release.has_registries:
            usual += ["--registry-config-path", str(self.registries)]
        self_options, self.options = self.options, [*usual, *self.options]
        try:
            words = super().command()
            return [self.release.python if word == sys.executable else word for word in words]
        finally:
            self.options = self_options

    @override
    def is_alive(self) -> bool:
        """Whether the swarmd that was started runs."""
        return self.process is not None and self.process.poll() is None

    def ended(self) -> int:
        """Waits until swarmd has ended by itself; gives its exit code."""
        assert self.process is not None
        code = self.process.wait(timeout=60)
        self.process = None
        return code

    @override
    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Ends swarmd with a signal; its containers go on."""
        assert self.process is not None
        self.process.send_signal(number)
        code = self.process.wait(timeout=60)
        self.process = None
        assert code == (0 if number == signal.SIGTERM else -number), (
            f"swarmd ended with {code}:\n{self.tail()}"
        )

    @override
    def pause(self) -> None:
        """Stops swarmd as if the machine held its breath; its connections stay open."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)

    @override
    def resume(self) -> None:
        """Lets a paused swarmd go on."""
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)

    @override
    def power_cut(self) -> None:
        """Ends swarmd, its supervisor and its containers at once, and forgets what lives in memory only."""
        super().power_cut()
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def fill_disk(self) -> None:
        """Leaves no byte free on its own disk."""
        assert self._disk_bytes is not None, "this host has no disk of its own"
        # swarmd deletes the logs of removed tasks when the disk fills. With a second name, they keep their blocks.
        self._kept_logs.mkdir(exist_ok=True)
        for log in (self.data_root / "task-logs").glob("*/*"):
            with contextlib.suppress(FileNotFoundError, FileExistsError):
                (self._kept_logs / f"{log.parent.name}-{log.name}").hardlink_to(log)
        with self._ballast.open("ab", buffering=0) as file, contextlib.suppress(OSError):
            while file.write(bytes(64 * 1024)):
                pass
        with self._ballast.open("ab", buffering=0) as file, contextlib.suppress(OSError):
            while file.write(bytes(512)):
                pass

    def free_disk(self) -> None:
        """Gives back what ``fill_disk`` took."""
        self._ballast.unlink(missing_ok=True)
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self._kept_logs)

    @property
    def _kept_logs(self) -> Path:
        return self.data_root / "ballast-logs"

    @property
    def _ballast(self) -> Path:
        return self.data_root / "ballast"

    def remove(self) -> None:
        """Leaves the swarm, stops swarmd, takes the namespaces away, and checks that nothing is left."""
        try:
            if self.process is None or self.process.poll() is not None:
                self.start()
            if self.ctl("info", "--format", "{{.Swarm.LocalNodeState}}").stdout.strip() == "active":
                self.ctl("swarm", "leave", "--force")
            self.stop()
            left = self.leftovers()
            assert not left, f"left behind: {left}\n{self.tail()}"
        finally:
            self.erase()

    def leftovers(self) -> list[str]:
        """Mounts, cgroups, links, tables and processes that this host's swarmd made and that are still there."""
        left = [f"mount {path}" for path in self.mounts()]
        left += [f"cgroup {path}" for path in self.cgroups()]
        links = json.loads(run("ip", "-n", self.name, "-j", "link").stdout)
        left += [f"link {link['ifname']}" for link in links if link["ifname"] not in ("lo", "eth0")]
        left += [f"nft {line}" for line in self.inside("nft", "list", "tables").stdout.splitlines()]
        left += [f"process {pid}: {line}" for pid, line in self.processes()]
        return left

    @override
    def erase(self) -> None:
        """Takes every trace of it away, whatever state it is in; also one that another process left behind."""
        if self.disk is None and self.data_root.is_mount():
            self.power_cut()
            run("umount", "-l", self.data_root, check=False)
        super().erase()
        for name in device_names(self.exec_root):
            (SOCKETS / f"{name}.sock").unlink(missing_ok=True)
        shutil.rmtree(self.directory, ignore_errors=True)

    # -------------------------------------------------------------------------------- use

    def inside(self, *command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a program in the host's network."""
        return run(*inside(self.name), *command, check=check)

    def from_client(self, *command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a program in the client's network."""
        return run(*inside(self.client), *command, check=check)

    def ctl(
        self, *arguments: str, check: bool = True, text: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs swarmctl."""
        words = ["-H", self.socket, *map(str, arguments)]
        variables = self.release.environment | {"DOCKER_CONFIG": str(self.logins)}
        if self.is_forked and self.release.can_fork:
            done = fork_server.run_swarmctl(self.release.python, words, variables, text)
            return checked(done) if check else done
        return run(
            self.release.python, "-m", fork_server.SWARMCTL, *words,
            check=check, cwd=self.release.source, input=text, env=variables,
        )  # fmt: skip

    def docker(
        self, *arguments: str, check: bool = True, text: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs the real docker command line."""
        return run(
            "docker",
            *arguments,
            check=check,
            input=text,
            env={
                "DOCKER_HOST": self.socket,
                "DOCKER_CONFIG": str(self.logins),
                "PATH": os.environ["PATH"],
            },
        )

    @property
    def logins(self) -> Path:
        """The directory of config.json, with its user's credentials for registries."""
        return self.directory / "docker"

    def init(self) -> None:
        """Makes a swarm of this one host."""
        self.ctl("swarm", "init", "--advertise-addr", self.address)

    def import_hello(self, *versions: str) -> None:
        """Imports the example's images."""
        archive = self.directory / "hello.tar"
        archive.write_bytes(hello_archive())
        for version in versions:
            self.ctl(
                "image", "import", "--change", 'CMD ["/serve"]', "--change", f"ENV VERSION={version}",
                "--change", HEALTHCHECK, str(archive), f"hello:{version}",
            )  # fmt: skip

    def create_hello(self, *arguments: str, version: str = "1") -> None:
        """Deploys the example's service and waits until it has converged and its port leads to all of it."""
        self.ctl(
            "service", "create", "--name", "hello", "--detach", "--publish", "8080:80",
            "--env", "REPLICA={{.Task.Slot}}", "--update-order", "start-first",
            "--restart-delay", "100ms", *arguments, f"hello:{version}",
        )  # fmt: skip
        self.wait_running("hello")
        self.wait_networks()

    def remove_services(self) -> None:
        """Removes all services, and waits until their tasks are gone."""
        for service in self.engine.get("/services"):
            self.ctl("service", "rm", service["ID"])
        wait_until_gone("the tasks", lambda: self.engine.get("/tasks"))

    def wait_running(
        self, service: str, *, seconds: float = DEADLINE_SECONDS, least: int = 1
    ) -> None:
        """Waits until as many tasks run as are wanted, and so many are."""

        def all_run() -> bool:
            # A request takes a tenth of the CPU time of a command.
            named = json.dumps({"name": [service]})
            for listed in self.engine.get("/services", status="true", filters=named):
                status = listed["ServiceStatus"]
                if status["RunningTasks"] != status["DesiredTasks"]:
                    return False
            state = self.ctl(
                "service", "ls", "--filter", f"name={service}", "--format", "{{.Replicas}}"
            ).stdout
            running, _, wanted = state.strip().partition("/")
            # None are wanted of a global service before somebody has decided where it runs.
            return running == wanted != "" and int(wanted) >= least

        wait_for(f"all tasks of {service}", all_run, seconds=seconds)

    def wait_networks(self, *, seconds: float = 60.0) -> None:
        """Waits until the networks of all nodes are what this manager's store says: every running task is reached."""

        def is_clean() -> bool:
            return self.ctl("network", "verify", check=False).returncode == 0

        try:
            wait_for("the networks to be as stored", is_clean, seconds=seconds)
        except AssertionError:
            said = self.ctl("network", "verify", check=False)
            raise AssertionError(f"network verify:\n{said.stdout}{said.stderr}") from None

    def tasks(self, service: str, *filters: str) -> list[dict[str, Any]]:
        """The service's tasks as the API gives them."""
        wanted = {"service": [service]}
        for item in filters:
            key, _, value = item.partition("=")
            wanted.setdefault(key, []).append(value)
        found: list[dict[str, Any]] = self.engine.get("/tasks", filters=json.dumps(wanted))
        return found

    def running(self, service: str) -> list[dict[str, Any]]:
        """Its tasks that run and should."""
        return [
            task
            for task in self.tasks(service, "desired-state=running")
            if task["Status"]["State"] == "running"
        ]

    def running_images(self, service: str) -> set[str]:
        """The images of its running tasks, without their digests."""
        images = (task["Spec"]["ContainerSpec"]["Image"] for task in self.running(service))
        return {image.partition("@")[0] for image in images}

    def api(self, method: str, path: str, *more: str) -> Any:
        """Calls the API with curl."""
        socket = self.socket.removeprefix("unix://")
        done = run(
            "curl",
            "-sS",
            "-g",
            "--unix-socket",
            socket,
            "-X",
            method,
            *more,
            f"http://localhost{path}",
        )
        return json.loads(done.stdout) if done.stdout.strip() else None

    def page(self, port: int = 8080, *, check: bool = True) -> str:
        """Asks the published port from the client."""
        return self.from_client(
            "curl", "-sS", "-m", "5", f"http://{self.address}:{port}/", check=check
        ).stdout.strip()

    @override
    def tail(self, lines: int = 60) -> str:
        """The end of swarmd's log."""
        return super().tail(lines)

    def load(
        self,
        port: int = 8080,
        *,
        connections: int = 4,
        kept: bool = False,
        seconds: float | None = None,
    ) -> contextlib.AbstractContextManager["Load"]:
        """A steady load on a published port, from the client, for as long as the context lasts."""
        return load_from(
            inside(self.client),
            self.address,
            port,
            connections=connections,
            kept=kept,
            seconds=seconds,
        )

    def load_from_container(
        self,
        pid: int,
        address: str,
        port: int,
        *,
        connections: int = 4,
        kept: bool = False,
        seconds: float | None = None,
    ) -> contextlib.AbstractContextManager["Load"]:
        """A steady load from the network of a container of this host, by the pid of its first process."""
        network = ["nsenter", f"--net=/proc/{pid}/ns/net"]
        return load_from(
            network, address, port, connections=connections, kept=kept, seconds=seconds
        )


@contextlib.contextmanager
def load_from(
    enter: Sequence[str],
    address: str,
    port: int,
    *,
    connections: int = 4,
    kept: bool = False,
    seconds: float | None = None,
) -> Iterator["Load"]:
    """A steady load from where the command ``enter`` leads, for as long as the context lasts (``support.load``).

    ``seconds`` is how long each request waits for its answer.
    """
    command = [*enter, sys.executable, "-m", "integration.support.load"]
    more = [*(["kept"] if kept else []), *([str(seconds)] if seconds is not None else [])]
    process = subprocess.Popen(
        [*command, address, str(port), str(connections), *more],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=REPOSITORY,
    )  # fmt: skip
    load = Load()
    try:
        assert process.stdout is not None
        said = process.stdout.readline().strip()
        assert said == "started", said
        yield load
    finally:
        out, _ = process.communicate("stop\n", timeout=60)
        load.result = json.loads(out)


class Load:
    """What became of the requests; filled when the load has ended."""

    result: dict[str, Any]

    @property
    def requests(self) -> int:
        """How many were sent."""
        return int(self.result["requests"])

    @property
    def failures(self) -> Sequence[str]:
        """What went wrong."""
        return list(self.result["failures"])

    @property
    def slow(self) -> Sequence[float]:
        """When kept connections ended over which somebody had waited for more than a second."""
        return list(self.result["slow"])
