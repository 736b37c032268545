"""How long a user waits from changing one file until every replica of a stack on five hosts serves it.

swarmd takes one command, ``stack deploy --build``, and its nodes get the new layer from each other. dockerd takes
``build``, ``push`` and ``stack deploy``, with the registry that ``PEER_DOCKER_REGISTRY`` names. A sample is valid
only if every replica then answers with the file's content. Every host has the base image, and the first deploy is not
counted.
"""

import contextlib
import functools
import json
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from integration.bench.engine import peer_sockets
from integration.bench.fleet_swarms import (
    PORT,
    REDUCED,
    Durations,
    Swarm,
    check_port,
    duration_rows,
    host_names,
    peer_swarm,
    swarmd_swarm,
)
from integration.bench.rows import QUICK_VARIABLE, Row

PEER_REGISTRY = "PEER_DOCKER_REGISTRY"
STACK, SERVICE = "shop", "shop_web"
IMAGE = "swarmd-bench-shop:latest"
DOCKERFILE = "FROM {}\nCOPY version /version\nCMD VERSION=$(cat /version) exec /serve\n"
SETTLE_SECONDS = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much is measured."""

    hosts: int
    replicas: int
    samples: int


FULL = Plan(hosts=5, replicas=10, samples=3)
QUICK = Plan(hosts=2, replicas=2, samples=1)


def measure() -> Iterator[Row]:
    """Rows for the whole stack, and for the stack that dockerd can run too, if it is there."""
    plan = QUICK if os.environ.get(QUICK_VARIABLE) else FULL
    title = f"{plan.hosts} hosts, {plan.replicas} tasks"
    theirs = _peer_samples(plan)
    with swarmd_swarm(plan.hosts) as (cluster, swarm):

        def deploy(file: Path) -> None:
            swarm.command("stack", "deploy", "--quiet", "--build", "-c", str(file), STACK)

        def check(version: int) -> None:
            check_port(cluster, host_names(plan.hosts), version)

        built = {"image": IMAGE, "build": "."}
        full = _service(plan, is_reduced=False) | built
        yield from duration_rows(f"{title}: pipeline", _samples(plan, swarm, full, deploy, check))
        if theirs:
            ours = _samples(plan, swarm, _service(plan, is_reduced=True) | built, deploy)
            yield from duration_rows(f"{title}, {REDUCED}: pipeline", ours, theirs)


def _peer_samples(plan: Plan) -> list[Durations]:
    registry = os.environ.get(PEER_REGISTRY)
    if not registry:
        if peer_sockets():
            print(f"the pipeline of dockerd needs {PEER_REGISTRY}", file=sys.stderr)
        return []
    image = f"{registry}/{IMAGE}"
    with contextlib.ExitStack() as stack:
        swarm = peer_swarm(plan.hosts, stack)
        if swarm is None:
            return []

        def deploy(file: Path) -> None:
            swarm.command("build", "--quiet", "--tag", image, str(file.parent))
            swarm.command("push", "--quiet", image)
            swarm.command("stack", "deploy", "--quiet", "--detach=false", "-c", str(file), STACK)

        return _samples(plan, swarm, _service(plan, is_reduced=True) | {"image": image}, deploy)


def _service(plan: Plan, *, is_reduced: bool) -> dict[str, Any]:
    update = {"order": "start-first", "parallelism": 10, "monitor": "1s"}
    deploy = {"replicas": plan.replicas, "update_config": update}
    if is_reduced:
        return {"deploy": {**deploy, "endpoint_mode": "dnsrr"}, "healthcheck": {"disable": True}}
    return {"deploy": deploy, "ports": [f"{PORT}:80"]}


def _samples(
    plan: Plan,
    swarm: Swarm,
    service: Mapping[str, Any],
    deploy: Callable[[Path], None],
    check: Callable[[int], None] | None = None,
) -> list[Durations]:
    samples = []
    with tempfile.TemporaryDirectory(prefix="swarmd-bench-") as directory:
        file = Path(directory, "compose.yaml")
        file.write_text(json.dumps({"version": "3.8", "services": {"web": service}}))
        file.with_name("Dockerfile").write_text(DOCKERFILE.format(swarm.image))
        for _ in range(plan.samples + 1):
            version = time.time_ns()  # so that no build cache, node or registry has the layer
            file.with_name("version").write_text(f"{version}\n")
            commands = functools.partial(deploy, file)
            samples.append(swarm.timed(commands, SERVICE, plan.replicas, version))
            if check:
                check(version)
            swarm.wait_containers(SERVICE, plan.replicas)
            time.sleep(SETTLE_SECONDS)
    swarm.remove(SERVICE)
    return samples[1:]
