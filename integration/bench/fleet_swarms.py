"""Swarms of several hosts for ``fleet`` and ``pipeline``: a lab of swarmds, and the peer's dockerds.

Each is driven by its own command line client. What it serves is checked over the network, not taken from its reports.
"""

import contextlib
import http.client
import operator
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from cli.lab import images
from integration.bench.engine import Engine, EngineError, form_swarm, peer_sockets, wait
from integration.bench.optional_peer import if_it_runs
from integration.bench.rows import Peer, Row, row
from integration.support.cluster import Cluster, lab
from integration.support.encrypted_hosts import in_namespace
from integration.support.links import run

LEADER, SPARE = "m1", "spare"
PORT = 8080
REDUCED = "dnsrr, no port or healthcheck"
"""Marks the rows that are compared with dockerd.

Its virtual IPs and routing mesh need IPVS, which not every kernel has. Release 20.10 has no start interval for a
healthcheck, so the two would not run the same checks.
"""
COMMAND_SECONDS_MAX = 300.0
REQUEST_SECONDS_MAX = 5.0
SERVING_SECONDS_MAX = 30.0
POLL_SECONDS = 0.1
_PEER_LABEL = "swarmd-bench=fleet"


@dataclass(frozen=True, slots=True, kw_only=True)
class Durations:
    """Of one deploy, from the start of its first command."""

    running_seconds: float
    """Until the last task was running, and healthy if it has a healthcheck, by the task's timestamp."""
    command_seconds: float
    """Until the last command returned. A client also waits to see that the tasks keep running."""


def duration_rows(
    name: str, ours: Sequence[Durations], theirs: Sequence[Durations] = ()
) -> Iterator[Row]:
    """A row for each of the two durations."""
    for end, seconds in (
        ("all tasks run", operator.attrgetter("running_seconds")),
        ("the command returns", operator.attrgetter("command_seconds")),
    ):
        peer = Peer(name="dockerd", samples=list(map(seconds, theirs))) if theirs else None
        yield row("fleet", f"{name}, until {end}", "s", list(map(seconds, ours)), peer)


@dataclass(frozen=True, slots=True, kw_only=True)
class Swarm:
    """One manager and its workers. All have the image, and run tasks."""

    engines: Sequence[Engine]
    """The manager's is the first."""
    command: Callable[..., object]
    """Runs the command line client on the manager, and fails if it does."""
    image: str
    image_flags: Sequence[str]
    """With these, a new service asks no registry for the image."""

    def timed(
        self, deploy: Callable[[], object], service: str, replicas: int, version: int
    ) -> Durations:
        """Runs the commands of a deploy. Fails unless every replica then serves this version."""
        began = time.time()
        deploy()
        returned = time.time()
        self._wait_serving(service, replicas, version)
        last = max(
            datetime.fromisoformat(task["Status"]["Timestamp"])
            for task in self.engines[0].running(service)
        )
        return Durations(running_seconds=last.timestamp() - began, command_seconds=returned - began)

    def _wait_serving(self, service: str, replicas: int, version: int) -> None:
        """Each replica is asked over the overlay, from the network namespace of the first."""
        serving: set[str] = set()

        def all_serve() -> bool:
            tasks = self.engines[0].running(service)
            if len(tasks) != replicas:
                return False
            client = Path(f"/proc/{tasks[0]['Status']['ContainerStatus']['PID']}/ns/net")
            for task in tasks:
                if task["ID"] in serving:
                    continue
                try:
                    if not _is_version(_page(client, _overlay_address(task), 80), version):
                        return False
                except (OSError, http.client.HTTPException):
                    return False  # without a healthcheck, a task runs before it listens
                serving.add(task["ID"])
            return True

        what = f"{replicas} replicas of {service} to serve version {version}"
        wait(what, all_serve, poll_seconds=POLL_SECONDS, seconds=SERVING_SECONDS_MAX)

    def wait_containers(self, service: str, count: int) -> None:
        """Waits until the service's stopping containers have ended on every host, and so many are left."""
        wait(
            f"{count} containers of {service}",
            lambda: sum(len(engine.containers(service)) for engine in self.engines) == count,
            poll_seconds=2 * POLL_SECONDS,
        )

    def remove(self, service: str) -> None:
        """Removes a service and waits until its containers have ended."""
        self.engines[0].call("DELETE", f"/services/{service}")
        self.wait_containers(service, 0)


def check_port(cluster: Cluster, names: Sequence[str], version: int) -> None:
    """Fails unless the published port of each of these hosts answers an outside client with this version at once."""
    for name in names:
        host = cluster[name]
        page = _page(Path("/run/netns", host.client), host.address, PORT)
        if not _is_version(page, version):
            raise EngineError(f"port {PORT} of {name} does not serve version {version}: {page!r}")


def _is_version(page: str, version: int) -> bool:
    return page.startswith(f"Hello from version {version},")


def _overlay_address(task: dict[str, Any]) -> str:
    (address,) = (
        attachment["Addresses"][0]
        for attachment in task["NetworksAttachments"]
        if not attachment["Network"]["Spec"].get("Ingress")
    )
    return str(address).partition("/")[0]


def _page(namespace: Path, address: str, port: int) -> str:
    with in_namespace(namespace) as stream:
        stream.settimeout(REQUEST_SECONDS_MAX)
        stream.connect((address, port))
        stream.sendall(b"GET / HTTP/1.0\r\n\r\n")
        with http.client.HTTPResponse(stream) as response:
            response.begin()
            return response.read().decode()


# ------------------------------------------------------------------------------------------- swarmd


def host_names(count: int) -> list[str]:
    """The hosts of a lab that run tasks."""
    return [LEADER, *(f"w{number}" for number in range(1, count))]


@contextlib.contextmanager
def swarmd_swarm(hosts: int, *, has_spare: bool = False) -> Iterator[tuple[Cluster, Swarm]]:
    """A lab with its usual images. The spare is one more worker, which is paused and so gets no task."""
    names = host_names(hosts)
    workers = [*names[1:], *([SPARE] if has_spare else [])]
    with (
        lab(f"swarmd-fl{os.getpid()}", [LEADER, *workers]) as cluster,
        contextlib.ExitStack() as stack,
    ):
        for host in cluster.hosts.values():
            host.options = ["--log-level", "info"]
        cluster.start()
        images.import_all([cluster[name].engine for name in names], images.archive())
        cluster.form([LEADER], workers)
        if has_spare:
            cluster[LEADER].ctl("node", "update", "--availability", "pause", SPARE)
        paths = [cluster[name].socket.removeprefix("unix://") for name in names]
        swarm = Swarm(
            engines=_engines(paths, stack),
            command=cluster[LEADER].ctl,
            image="hello:1",
            image_flags=("--pull", "never"),
        )
        yield cluster, swarm


def _engines(paths: Sequence[str], stack: contextlib.ExitStack) -> list[Engine]:
    return [stack.enter_context(contextlib.closing(Engine(path))) for path in paths]


# ------------------------------------------------------------------------------------------ dockerd


def peer_swarm(hosts: int, stack: contextlib.ExitStack) -> Swarm | None:
    """A swarm of the first daemons in ``PEER_DOCKER_HOST`` until the stack is closed; None if there are too few."""
    paths = peer_sockets()
    if len(paths) < hosts:
        if paths:
            print(f"dockerd on {hosts} hosts needs {hosts} sockets", file=sys.stderr)
        return None
    return if_it_runs("dockerd", _dockerd_swarm(paths[:hosts]), stack)


@contextlib.contextmanager
def _dockerd_swarm(paths: Sequence[str]) -> Iterator[Swarm]:
    with contextlib.ExitStack() as stack:
        engines = _engines(paths, stack)
        states = {engine.call("GET", "/info")["Swarm"]["LocalNodeState"] for engine in engines}
        assert states == {"inactive"}, "its daemons must be in no swarm"
        config = stack.enter_context(tempfile.TemporaryDirectory(prefix="swarmd-bench-"))
        environment = {"PATH": os.environ["PATH"], "DOCKER_CONFIG": config, "DOCKER_BUILDKIT": "0"}

        def docker(*words: str, path: str = paths[0]) -> None:
            command = ("docker", "-H", f"unix://{path}", *words)
            run(*command, env=environment, seconds=COMMAND_SECONDS_MAX)

        for path in paths:
            prune = ("image", "prune", "--all", "--force", "--filter", f"label={_PEER_LABEL}")
            stack.callback(docker, *prune, path=path)
        name, changes = "swarmd-bench-hello:1", ('CMD ["/serve"]', f"LABEL {_PEER_LABEL}")
        image = engines[0].import_image(images.archive(), name, "ENV VERSION=1", *changes)
        saved = engines[0].call("GET", f"/images/{name}/get")
        for engine in engines[1:]:
            engine.call("POST", "/images/load?quiet=1", saved)
        form_swarm(engines, "Worker", stack)
        wait(
            "all nodes to be Ready",
            lambda: (
                [node["Status"]["State"] for node in engines[0].call("GET", "/nodes")]
                == ["ready"] * len(engines)
            ),
            poll_seconds=POLL_SECONDS,
        )
        # By its ID: for any other name, dockerd asks a registry before each start.
        yield Swarm(
            engines=engines, command=docker, image=image, image_flags=("--no-resolve-image",)
        )
