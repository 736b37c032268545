"""The main rows of ``service``, ``api``, ``swarmctl`` and ``routes``, beside earlier releases and dockerd.

The machine's speed varies more than releases do, so the sides take each sample in turn.
"""

import contextlib
import os
import random
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from integration.bench import api, routes, routes_load, service, swarmctl
from integration.bench.engine import Engine
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.cluster import lab
from integration.support.former_release import V0_3_0, V0_4_0, checkout
from integration.support.host import TODAY, Release

OURS, DOCKER = "today", "docker"
EARLIER = {"0.4.0": V0_4_0, "0.3.0": V0_3_0}
PLAN = replace(service.FULL, samples=1, settle_seconds=1, idle_seconds=0.1)
ROUNDS, SHORT_SAMPLES = 7, 6
"""A round has one sample of a slow row, and several of a quick one."""
REPLICAS, REQUESTS, LOAD_SECONDS = 100, 48, 6
ENTRY = "import sys, swarmd_entry; sys.path[0] = {source!r}; swarmd_entry.swarmctl()"


def measure() -> Iterator[Row]:
    rounds = 1 if os.environ.get(QUICK_VARIABLE) else ROUNDS
    releases = {OURS: TODAY} | {name: checkout(commit) for name, commit in EARLIER.items()}
    with contextlib.ExitStack() as stack:
        sides = {
            name: stack.enter_context(service.swarmd_side(releases[name])) for name in releases
        }
        if docker := stack.enter_context(service.peer_side()):
            sides[DOCKER] = docker
            stack.callback(docker.engine.remove_all, f"{api.PREFIX}{os.getpid()}-")
        yield from _commands(releases, sides, rounds)
        yield from _services(sides, rounds)
        yield from _creations(sides, rounds)
    yield from _routes(releases, rounds)


def _in_turns(
    sides: Mapping[str, Any], count: int, sample: Callable[[Any], Any]
) -> dict[str, list]:
    """The order changes, because the kernel may still be cleaning up after the previous side."""
    samples: dict[str, list] = {name: [] for name in sides}
    for number in range(count):
        for name in random.Random(number).sample(list(sides), len(sides)):
            samples[name].append(sample(sides[name]))
    return samples


def _rows(title: str, unit: str, samples: Mapping[str, Sequence[float]]) -> Iterator[Row]:
    for name, theirs in samples.items():
        if name != OURS:
            peer = Peer(name=name, samples=theirs, is_paired=True)
            yield row("releases", title, unit, samples[OURS], peer)


def _services(sides: Mapping[str, service.Side], rounds: int) -> Iterator[Row]:
    starts = _in_turns(sides, rounds * SHORT_SAMPLES, service.sample_start)
    yield from _rows("create to running", "ms", starts)
    scalings = _in_turns(sides, rounds, lambda side: service.sample_scaling(side, PLAN, REPLICAS))
    for title, unit, field in (
        (f"scale 1 to {REPLICAS}", "s", "seconds"),
        (f"memory at {REPLICAS} tasks", "MiB", "memory_mib"),
    ):
        values = {name: [getattr(sample, field) for sample in scalings[name]] for name in sides}
        yield from _rows(title, unit, values)
    updates = _in_turns(sides, rounds, lambda side: service.sample_updates(side, PLAN)[0])
    yield from _rows(f"rolling update of {PLAN.roll}", "s", updates)


def _creations(sides: Mapping[str, service.Side], rounds: int) -> Iterator[Row]:
    sockets = {name: side.engine.path for name, side in sides.items()}
    for clients in api.CLIENTS:
        sample = partial(api.creation_rate, clients=clients, count=REQUESTS, image=service.IMAGE)
        rates = _in_turns(sockets, rounds * SHORT_SAMPLES, sample)
        yield from _rows(f"service create, {clients} at a time", "requests/s", rates)


def _commands(
    releases: Mapping[str, Release], sides: Mapping[str, service.Side], rounds: int
) -> Iterator[Row]:
    """All use one interpreter and today's entry point, because a checkout is not installed."""
    programs = {
        name: [TODAY.python, "-c", ENTRY.format(source=str(release.source))]
        for name, release in releases.items()
    }
    if DOCKER in sides and shutil.which("docker"):
        programs[DOCKER] = ["docker"]
    for command in ("--help", "ps", "service ls"):
        commands = {
            name: [*program, "-H", f"unix://{sides[name].engine.path}", *command.split()]
            for name, program in programs.items()
        }
        times = _in_turns(commands, rounds * SHORT_SAMPLES, swarmctl.cpu_milliseconds)
        yield from _rows(f"CPU time of {command}", "ms", times)


def _routes(releases: Mapping[str, Release], rounds: int) -> Iterator[Row]:
    nodes, routers = (routes.MANAGER, routes.SITE_NODE), {}
    with contextlib.ExitStack() as stack:
        for number, (name, release) in enumerate(releases.items()):
            cluster = stack.enter_context(lab(f"swarmd-b{number}r{os.getpid()}", nodes))
            for host in cluster.hosts.values():
                host.release, host.options = release, [*host.options, "--log-level", "info"]
            cluster.start()
            cluster.form(managers=nodes[:1], workers=nodes[1:])
            path = cluster[routes.MANAGER].socket.removeprefix("unix://")
            routes.start_site(cluster, stack.enter_context(contextlib.closing(Engine(path))))
            routers[name] = routes.router_of(cluster)
        for method, title, _ in routes.LOADS:
            samples = [routes_load.sample(routers, LOAD_SECONDS, method) for _ in range(rounds)]
            rates = {name: [sample[name].rate for sample in samples] for name in routers}
            yield from _rows(title, "requests/s", rates)
