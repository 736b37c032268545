"""A routed stack whose containers report their steps, and wait at those that a test holds.

A step is "migrate BUILD", "start BUILD.SLOT", "stop BUILD.SLOT" or "exit BUILD.SLOT". Containers report through a
FIFO, which works on a read-only mount: a writable one would change how a release replaces their service.
"""

import contextlib
import itertools
import json
import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from integration.support import fork_server
from integration.support.cluster import Cluster
from integration.support.host import TODAY, wait_for, wait_until_gone
from integration.support.releases.observer import timestamp
from integration.support.releases.traffic import Traffic
from integration.support.routes.application import IMAGE

Json = dict[str, Any]
COMMAND_SECONDS_MAX = 90
_STEP = 'step() { echo "$1" >/gates/steps; while [ -e "/gates/$1" ]; do sleep 0.1; done; }'
_MIGRATE = 'step "migrate $BUILD"'
_SERVE = """
trap 'kill -9 -1; step "stop $BUILD.$SLOT"; step "exit $BUILD.$SLOT"; exit 0' TERM
step "start $BUILD.$SLOT"
[ ! -d /data ] || echo "$BUILD" >>/data/builds
sh /main & wait $!
"""
_numbers = itertools.count(1)


@dataclass(frozen=True)
class Client:
    """A swarmctl that runs in the background."""

    process: fork_server.Forked
    log: Path

    def expect_exit(self, code: int) -> str:
        """Returns its output."""
        actual, output = self.process.wait(COMMAND_SECONDS_MAX), self.log.read_text()
        assert actual == code, f"exit code {actual}:\n{output}"
        assert "Traceback" not in output, output
        return output


class GatedStack:
    """Writes its compose files, and runs ``swarmctl`` against ``manager``."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.manager, self.swarmctl = cluster, cluster["m1"], TODAY
        self.name = f"site{next(_numbers)}"
        self.route = f"{self.name}.test"
        self.directory = cluster.directory / self.name
        self._gates = cluster.directory / f"{self.name}-gates"
        self.directory.mkdir()
        self._gates.mkdir()
        os.mkfifo(self._gates / "steps")
        self._fifo = os.open(self._gates / "steps", os.O_RDWR | os.O_NONBLOCK)
        self._steps: list[str] = []
        self._clients: list[Client] = []

    def close(self) -> None:
        for client in self._clients:
            client.process.kill()
            print(*client.process.args, f"-> {client.process.wait()}\n{client.log.read_text()}")
        print(self.steps())
        self.manager.ctl("stack", "rm", self.name)
        wait_until_gone("the containers", self.containers)
        os.close(self._fifo)

    # ------------------------------------------------------------------------- compose files

    def server(self, name: str, build: int, route: str = "", **deploy: Any) -> Json:
        """A service that answers with "NAME BUILD"."""
        service = self._service(_SERVE, SERVICE=name, BUILD=build, PORT=80, SLOT="{{.Task.Slot}}")
        service["stop_grace_period"] = "60s"
        service["deploy"] = {
            "labels": {"swarmd.route": f"{route or self.route}:80"},
            "update_config": {"monitor": "100ms"},
            "rollback_config": {"monitor": "100ms"},
            "restart_policy": {"delay": "100ms"},
            **deploy,
        }
        return service

    def with_migration(self, name: str, build: int) -> Json:
        """The services of a release: a migration, and two replicas that depend on it."""
        server = self.server(name, build, replicas=2)
        server["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        return {"migrate": self._service(_MIGRATE, BUILD=build) | {"restart": "no"}, name: server}

    def _service(self, script: str, **environment: object) -> Json:
        return {
            "image": IMAGE,
            "command": ["sh", "-c", f"{_STEP}\n{script}".replace("$", "$$")],
            "environment": environment,
            "volumes": [f"{self._gates}:/gates:ro"],
        }

    # ------------------------------------------------------------------------------ commands

    def start(self, *words: str, socket: str = "") -> Client:
        """Starts ``swarmctl stack WORDS NAME``."""
        print(timestamp(), "stack", *words)
        log = self.directory / f"client-{len(self._clients)}.log"
        with Path(os.devnull).open("rb") as null, log.open("ab") as output:
            process = fork_server.fork(
                self.swarmctl.python,
                fork_server.SWARMCTL,
                ["-H", socket or self.manager.socket, "stack", *words, self.name],
                self.swarmctl.environment | {"DOCKER_CONFIG": str(self.manager.logins)},
                [null.fileno(), output.fileno(), output.fileno()],
            )
        self._clients.append(Client(process, log))
        return self._clients[-1]

    def deploy(self, services: Json, *flags: str, socket: str = "", **sections: Json) -> Client:
        """Starts a deploy with ``--prune``."""
        file = self.directory / "compose.json"
        file.write_text(json.dumps({"services": services, **sections}))
        return self.start("deploy", "--prune", "-c", str(file), *flags, socket=socket)

    @contextlib.contextmanager
    def holding(self, *steps: str) -> Iterator[None]:
        for step in steps:
            (self._gates / step).touch()
        try:
            yield
        finally:
            for step in steps:
                (self._gates / step).unlink()

    # -------------------------------------------------------------------------- observations

    def answering(self, *results: str) -> contextlib.AbstractContextManager[Traffic]:
        return Traffic(self.cluster, self.route).expecting(*results)

    def steps(self, kind: str = "") -> list[str]:
        """The steps that containers have reached so far, in order."""
        with contextlib.suppress(BlockingIOError):
            self._steps += os.read(self._fifo, 1 << 16).decode().splitlines()
        return [step for step in self._steps if step.startswith(kind)]

    def wait_for_step(self, step: str) -> None:
        wait_for(f"the step {step}", lambda: step in self.steps())

    def services(self) -> set[str]:
        found = self.manager.engine.get("/services", **self._filter)
        return {service["Spec"]["Name"].removeprefix(f"{self.name}_") for service in found}

    def containers(self) -> list[str]:
        """The service of each running container."""
        return sorted(
            container["Labels"]["com.docker.swarm.service.name"].removeprefix(f"{self.name}_")
            for host in self.cluster.running.values()
            for container in host.engine.get("/containers/json", **self._filter)
        )

    @property
    def _filter(self) -> Mapping[str, str]:
        return {"filters": json.dumps({"label": [f"com.docker.stack.namespace={self.name}"]})}

    def outcomes(self) -> list[str]:
        """Waits until no release is pending, and returns the outcomes, oldest first."""

        def ended() -> list[str]:
            releases = self.manager.engine.get(f"/swarmd/stacks/{self.name}")["Releases"]
            outcomes = [release["Outcome"] for release in releases]
            return [] if "pending" in outcomes else outcomes

        return wait_for("the end of the release", ended, seconds=COMMAND_SECONDS_MAX)

    def wait_for_containers(self, *services: str) -> None:
        wait_for(f"containers of {services}", lambda: self.containers() == sorted(services))

    def problems(self) -> list[str]:
        """The lines of ``status`` that name the stack."""
        lines = self.manager.ctl("status", check=False).stdout.splitlines()
        return [line for line in lines if self.name in line]


def gated_stack(cluster: Cluster) -> contextlib.closing[GatedStack]:
    return contextlib.closing(GatedStack(cluster))
