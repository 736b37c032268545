"""A lab swarm with a registry, on which commands run with a time limit and are logged."""

import contextlib
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal

from common.engine_client.client import ApiError
from integration.support import fork_server
from integration.support.cluster import Cluster, lab
from integration.support.fork_server_main import SWARMCTL
from integration.support.host import REPOSITORY, TODAY, Host, Release
from integration.support.links import inside
from integration.support.registries import PORT, Registry
from integration.support.releases.observer import Observer, timestamp

MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2")
SWARM_SPEC = {"Dispatcher": {"HeartbeatPeriod": 2 * 10**9}}
DOCKER = REPOSITORY / ".venv/clients/bin/docker"
"""The docker CLI 29, which sends image tags without a digest."""
WAIT_SECONDS_MAX = 90.0
"""For every command, and for the swarm to settle."""
POLL_SECONDS = 0.05
OUTPUT_LINES = 12
LOG_LINES_SHOWN = 80
UNAVAILABLE = 503
Client = Literal["swarmctl", "docker"]


class Command:
    """A run of swarmctl or docker in the background."""

    def __init__(self, swarm: "Swarm", client: Client, host: Host, words: Sequence[str]) -> None:
        self.client, self.title = client, f"{host.hostname}$ {client} {' '.join(words)}"
        self.stdout = self.stderr = ""
        self._swarm, self._started_at = swarm, time.monotonic()
        self._files = [tempfile.TemporaryFile("w+") for _ in range(2)]  # noqa: SIM115 - closed by ``wait``
        swarm.note(f"  {self.title}")
        self.process = self._start(host, ["-H", host.socket, *words])

    def _start(self, host: Host, words: Sequence[str]) -> subprocess.Popen | fork_server.Forked:
        release = host.release
        variables = release.environment | {"DOCKER_CONFIG": str(host.logins)}
        if self.client == "swarmctl" and host.is_forked and release.can_fork:
            with Path(os.devnull).open("rb") as null:
                streams = [file.fileno() for file in (null, *self._files)]
                return fork_server.fork(release.python, SWARMCTL, words, variables, streams)
        program = [str(DOCKER)] if self.client == "docker" else [release.python, "-m", SWARMCTL]
        return subprocess.Popen(
            # A shell's background jobs ignore SIGINT.
            ["env", "--default-signal=INT", *program, *words],
            stdin=subprocess.DEVNULL, stdout=self._files[0], stderr=self._files[1],
            cwd=release.source, env=variables,
        )  # fmt: skip

    @property
    def has_exited(self) -> bool:
        return self.process.poll() is not None

    @property
    def output(self) -> str:
        return self.stdout + self.stderr

    def has_printed(self, text: str) -> bool:
        """Whether the command has printed this so far, while it runs."""
        files = (file.fileno() for file in self._files)
        return any(text.encode() in os.pread(one, os.fstat(one).st_size, 0) for one in files)

    def wait(self) -> int:
        """The exit code; fails if the command exceeds the time limit or crashes."""
        if self._files:
            try:
                self._swarm.wait_for(
                    f"the end of `{self.title}`", lambda: self.has_exited, pause=0.01
                )
            finally:
                self.kill()
            assert "Traceback" not in self.output, self.output
        return self.process.returncode

    def succeed(self) -> "Command":
        assert self.wait() == 0, f"`{self.title}` failed:\n{self.stderr}"
        return self

    def kill(self) -> None:
        """Sends SIGKILL unless it has exited, and logs its output."""
        if not self._files:
            return
        self.process.kill()
        self.process.wait()
        texts = []
        while self._files:
            with self._files.pop(0) as file:
                file.seek(0)
                texts.append(file.read())
        self.stdout, self.stderr = texts
        seconds = time.monotonic() - self._started_at
        self._swarm.note(
            f"  exit code {self.process.returncode} after {seconds:.1f} s: {self.title[:50]}"
        )
        for line in list(dict.fromkeys(self.output.splitlines()))[-OUTPUT_LINES:]:
            self._swarm.note(f"    | {line}")


class Swarm:
    """The hosts, the observer, the source of random choices and the log of a run."""

    def __init__(self, cluster: Cluster, registry: Registry, ports: Mapping[str, int]) -> None:
        self.cluster, self.registry = cluster, registry
        self.observer = Observer(cluster, ports)
        self.rng = random.Random(0)
        self.log: list[str] = []
        self.step_start = 0
        """The index in ``log`` of the current step."""
        self.commands: list[Command] = []

    def note(self, text: str) -> None:
        self.log.append(f"{timestamp()} {text}")

    def manager(self, *, but: Sequence[str] = ()) -> str:
        """A random running manager. Draws one value, so that the leader's name does not affect later choices."""
        names = [name for name in MANAGERS if name in self.cluster.running and name not in but]
        return names[int(self.rng.random() * len(names))]

    def client(self) -> Client:
        return self.rng.choice(("swarmctl", "docker"))

    def start(self, client: Client, *words: str, node: str = "") -> Command:
        """Starts a command on a node, by default on a random manager."""
        command = Command(self, client, self.cluster[node or self.manager()], words)
        self.commands = [*(one for one in self.commands if not one.has_exited), command]
        return command

    def get(self, path: str, **query: str) -> Any:
        """Reads from the API of the first running manager; waits for a leader."""
        host = next(self.cluster[name] for name in MANAGERS if name in self.cluster.running)
        answers: list[Any] = []

        def is_answered() -> bool:
            try:
                answers.append(host.engine.with_timeout(WAIT_SECONDS_MAX).get(path, **query))
            except ApiError as error:
                if error.status != UNAVAILABLE:
                    raise
            return bool(answers)

        self.wait_for(f"an answer to GET {path}", is_answered)
        return answers[0]

    def ready_nodes(self) -> list[str]:
        nodes = (one for one in self.get("/nodes") if one["Status"]["State"] == "ready")
        return [node["Description"]["Hostname"] for node in nodes]

    def wait_for(
        self, what: str, look: Callable[[], object], *, pause: float = POLL_SECONDS
    ) -> None:
        """Polls until ``look`` returns a true value; fails at the time limit or at the first violation."""
        end = time.monotonic() + WAIT_SECONDS_MAX
        while not look():
            self.check_violations()
            assert time.monotonic() < end, f"waited {WAIT_SECONDS_MAX:g} s for {what}"
            time.sleep(pause)

    def check_violations(self) -> None:
        assert not self.observer.violations, "\n".join(self.observer.violations)
        for name, host in self.cluster.running.items():
            assert host.is_alive(), f"swarmd on {name} has exited"

    def report(self) -> Path:
        """Prints the current step and the state, and saves all logs in a new directory."""
        directory = Path(tempfile.mkdtemp(prefix="swarmd-releases-failure-"))
        (directory / "steps.log").write_text("\n".join(self.log) + "\n")
        for name, host in self.cluster.hosts.items():
            if host.log.exists():
                shutil.copy(host.log, directory / f"{name}.log")
        lines = ["---- the last step:", *self.log[self.step_start :][-LOG_LINES_SHOWN:]]
        lines.append("---- containers that answer:")
        lines += sorted(f"{one.service}: {one}" for one in self.observer.replicas())
        for host in [self.cluster[name] for name in MANAGERS if self.cluster[name].is_alive()][:1]:
            for path in ("/nodes", "/services", "/tasks", "/configs"):
                state = json.dumps(host.api("GET", path, "--max-time", "30"), indent=1)
                (directory / f"{Path(path).name}.json").write_text(state)
            for service in self.observer.expected:
                for words in (("history", service), ("ps", "--no-trunc", service)):
                    shown = host.ctl("service", *words, check=False)
                    lines += [f"---- service {' '.join(words)}:", shown.stdout + shown.stderr]
        (directory / "state.txt").write_text("\n".join(lines))
        print(*lines, sep="\n", file=sys.stderr)
        return directory


@contextlib.contextmanager
def running_swarm(ports: Mapping[str, int], release: Release = TODAY) -> Iterator[Swarm]:
    """Three managers and two workers under observation. A registry on the lab's switch stands in for Docker Hub."""
    assert DOCKER.exists(), f"the docker CLI 29 is missing: ./test.sh installs it as {DOCKER}"
    with lab(f"swarmd-r{os.getpid()}", (*MANAGERS, *WORKERS)) as cluster:
        switch = cluster.switch
        registry = Registry(
            cluster.directory / "registry", switch.address, enter=inside(switch.namespace), port=PORT
        )  # fmt: skip
        swarm = Swarm(cluster, registry, ports)
        for host in cluster.hosts.values():
            host.release, host.hub = release, f'server = "http://{registry.host}"\n'
            (host.registries / registry.host).mkdir()
            (host.registries / registry.host / "hosts.toml").write_text(host.hub)
        try:
            registry.start()
            cluster.start()
            cluster.form(MANAGERS, WORKERS, SWARM_SPEC)
            with swarm.observer.watching():
                yield swarm
        except Exception as error:
            for command in swarm.commands:
                command.kill()
            error.add_note(f"all steps, logs and state: {swarm.report()}")
            raise
        finally:
            for command in swarm.commands:
                command.kill()
            registry.stop()
