"""A lab in which swarmd and swarmctl are of one release, and the steps that scenarios share."""

import json
import os
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from integration.support.cluster import Cluster, lab
from integration.support.host import DEADLINE_SECONDS, NOT_PULLED, TODAY, Release, wait_for
from integration.support.links import inside, run
from integration.support.routes.application import IMAGE, import_image

Json = dict[str, Any]
QUICK = "--env PORT=80 --stop-signal KILL --stop-grace-period 1s --update-monitor 100ms --rollback-monitor 100ms"
JOB = "--mode replicated-job --restart-condition none"
WRITER = "sh -c 'echo row >>/data/rows; exec sh /main'"


def service(labels: Json | None = None, *, replicas: int = 1, **keys: object) -> Json:
    """A web server in a compose file."""
    return {
        "image": IMAGE,
        "pull_policy": "never",
        "environment": {"PORT": "80"},
        "stop_grace_period": "1s",
        "deploy": {
            "replicas": replicas,
            "labels": labels or {},
            "update_config": {"monitor": "100ms"},
        },
        **keys,
    }


class Swarm:
    """Its manager is m1."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.manager = cluster, cluster["m1"]
        self.release = self.manager.release

    def ctl(
        self, line: str, *, check: bool = True, text: str | None = None
    ) -> CompletedProcess[str]:
        return self.manager.ctl(*shlex.split(line), check=check, text=text)

    def pipeline(self, stack: str, grants: str = "") -> Callable[[str], CompletedProcess[str]]:
        """Creates a ``deploy`` credential, and returns a function that runs swarmctl with it."""
        bundle, release = self.cluster.directory / f"{stack}.tar", self.release
        self.ctl("swarm update --api-port 2376")
        self.ctl(f"access create {stack} --role deploy --stack {stack} {grants} -o {bundle}")
        return lambda line: run(
            *inside(self.manager.name), release.python, "-m", "cli.swarmctl.main", *shlex.split(line),
            check=False, cwd=release.source, env=release.environment | {"SWARM_ACCESS": str(bundle)},
        )  # fmt: skip

    def get(self, path: str, **query: str) -> Any:
        return self.manager.engine.get(path, **query)

    def create(self, name: str, flags: str = "", command: str = "") -> CompletedProcess[str]:
        """Creates a service, by default a web server, and waits for it."""
        usual = " ".join(NOT_PULLED) + ("" if JOB in flags else f" {QUICK}")
        return self.ctl(f"service create -q --name {name} {usual} {flags} {IMAGE} {command}")

    def write_stack(self, name: str, services: Json, **keys: object) -> Path:
        path = self.cluster.directory / f"{name}.json"
        path.write_text(json.dumps({"services": services, **keys}))
        return path

    def deploy(self, name: str, services: Json, **keys: object) -> CompletedProcess[str]:
        return self.ctl(f"stack deploy -c {self.write_stack(name, services, **keys)} {name}")

    def status_of(self, address: str, *headers: str, enter: Sequence[str] = ()) -> int:
        """Sends a request to m1, from outside the swarm unless ``enter`` leads elsewhere. 0 means no response."""
        done = run(
            *(enter or inside(self.cluster.switch.namespace)),
            "curl", "-sk", "-m30", "--noproxy", "*", "--proto-default", "https", "-o", os.devnull,
            "-w%{http_code}", "--connect-to", f"::{self.manager.address}:",
            *(f"-H{header}" for header in headers), address, check=False,
        )  # fmt: skip
        return int(done.stdout)

    def kinds(self, name: str, section: str = "Problems") -> set[str]:
        """Of what ``status`` reports about an object."""
        found = self.get("/swarmd/problems").get(section, ())
        return {problem["Kind"] for problem in found if problem["Name"] == name}

    def standbys(self, volume: str) -> list[Json]:
        return self.get("/swarmd/volumes", name=volume).get("Standbys", [])

    def has_standby(self, volume: str) -> bool:
        return any(standby["DataAt"] for standby in self.standbys(volume))

    def wait_for_standby(self, volume: str) -> None:
        wait_for(f"the standby of {volume}", lambda: self.has_standby(volume))

    def volumes(self, node: str, prefix: str) -> list[Json]:
        found = self.cluster[node].engine.get("/volumes")["Volumes"]
        return [volume for volume in found if volume["Name"].startswith(prefix)]

    def containers(self, node: str, name: str) -> list[Json]:
        """The running ones of a service, according to the node itself."""
        filters = json.dumps({"label": [f"com.docker.swarm.service.name={name}"]})
        return self.cluster[node].engine.get("/containers/json", filters=filters)

    def is_down(self, node: str) -> bool:
        return self.get(f"/nodes/{node}")["Status"]["State"] == "down"

    def happens(self, condition: Callable[[], object], *, seconds: float) -> bool:
        """For what an earlier release never does. Today's gets extra time, so that a busy machine fails no test."""
        limit = seconds + (DEADLINE_SECONDS if self.release is TODAY else 0)
        end = time.monotonic() + limit
        wait_for(
            "the condition or the time limit",
            lambda: condition() or time.monotonic() > end,
            seconds=limit + DEADLINE_SECONDS,
        )
        return bool(condition())


@contextmanager
def swarm_of(
    release: Release, *workers: str, heartbeat_seconds: int = 10, **disks: Any
) -> Iterator[Swarm]:
    with lab(f"swarmd-un{os.getpid()}", ("m1", *workers), **disks) as cluster:
        for host in cluster.hosts.values():
            host.release = release
        cluster.start()
        cluster.form(
            ("m1",), workers, {"Dispatcher": {"HeartbeatPeriod": heartbeat_seconds * 10**9}}
        )
        for host in cluster.hosts.values():
            import_image(host)
        swarm = Swarm(cluster)
        wait_for("the features", lambda: swarm.get("/swarm").get("SwarmdFeatures"))
        yield swarm
