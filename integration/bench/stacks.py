"""What ``swarmctl stack`` costs, for a client on the manager and for a distant one.

On the manager, swarmctl and docker deploy the same 30 unchanged services to the same swarmd. docker's client updates
each service every time, and is not asked to wait for them.

The distant client is compared with release 0.4.0, each with its own swarmd. It uses the default flags, over plain TCP.
"""

import asyncio
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from integration.bench.distant_link import DistantLink
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.conftest import make_swarm
from integration.support.former_release import V0_4_0, checkout
from integration.support.host import TODAY, Host, Release

SERVICES = 30
SAMPLES = 7
CLIENTS = Path(sys.executable).parent.parent / "clients/bin"
"""Where test.sh puts docker's newest client."""
SERVICE = """
  s{0}:
    image: hello:1
    environment: {{A: "1", B: "2", NAME: s{0}}}
    networks: [front]
    volumes: ["data{0}:/data"]
    healthcheck: {{test: [CMD, "true"], interval: 30s}}
    deploy: {{resources: {{limits: {{memory: 64M}}}}}}
"""
NOT_ASKED = ("--resolve-image", "never")
DISTANT_SIZES, QUICK_SIZES = (5, 50), (2, 5)
DISTANT_SAMPLES = 3
ROUND_TRIP_SECONDS = 0.08
MONITOR_SECONDS = 1
DEPLOY_SECONDS_MAX = 600


def measure() -> Iterator[Row]:
    """The quick form has only the distant client."""
    is_quick = bool(os.environ.get(QUICK_VARIABLE))
    if not is_quick:
        yield from _local_rows()
    for size in QUICK_SIZES if is_quick else DISTANT_SIZES:
        count = 1 if is_quick else DISTANT_SAMPLES
        ours, former = (
            _distant_samples(release, size, count) for release in (TODAY, checkout(V0_4_0))
        )
        for (name, unit), samples in ours.items():
            peer = Peer(name=V0_4_0[:8], samples=former[name, unit])
            yield row(
                "stacks",
                f"deploy {size} services from {ROUND_TRIP_SECONDS * 1000:g} ms, {name}",
                unit,
                samples,
                peer,
            )


def _distant_samples(release: Release, size: int, count: int) -> dict[tuple[str, str], list[float]]:
    """The samples of one release, by name and unit."""
    name = f"swarmd-b{os.getpid()}"
    host = Host(name, Path(tempfile.mkdtemp(prefix=f"{name}-")))
    host.release, host.options = release, ["--log-level", "info"]
    samples: dict[tuple[str, str], list[float]] = {}
    try:
        host.start()
        host.init()
        host.import_hello("1")
        host.ctl(*_deploy_words(host, size, 0))
        for version in range(1, count + 1):
            words = _deploy_words(host, size, version)
            for case, monitor in (("all changed", MONITOR_SECONDS), ("unchanged", 0)):
                link = DistantLink(host.socket.removeprefix("unix://"), ROUND_TRIP_SECONDS)
                seconds = asyncio.run(_run_distant(release, link, words))
                for what, unit, value in (
                    ("duration without monitor", "s", seconds - monitor),
                    ("requests", "", link.requests),
                    ("round trips", "", link.round_trips),
                ):
                    samples.setdefault((f"{case}: {what}", unit), []).append(value)
        host.ctl("stack", "rm", "shop")
    finally:
        host.remove()
    return samples


def _deploy_words(host: Host, size: int, version: int) -> list[str]:
    """Writes the file of a version; returns the arguments that deploy it."""
    service = {
        "image": "hello:1",
        "environment": {"RELEASE": str(version)},
        "deploy": {"update_config": {"monitor": f"{MONITOR_SECONDS}s"}},
    }
    file = host.directory / "compose.yaml"
    file.write_text(json.dumps({"services": {f"s{number}": service for number in range(size)}}))
    return ["stack", "deploy", "-c", str(file), "shop"]


async def _run_distant(release: Release, link: DistantLink, words: Sequence[str]) -> float:
    """The seconds that a command takes through the link."""
    async with await asyncio.start_server(link.relay, "127.0.0.1", 0) as server:
        address = f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        began = time.perf_counter()
        await asyncio.to_thread(
            subprocess.run,
            [release.python, "-m", "cli.swarmctl.main", "-H", address, *words],
            env=release.environment,
            cwd=release.source,
            stdout=subprocess.DEVNULL,
            check=True,
            timeout=DEPLOY_SECONDS_MAX,
        )
        seconds = time.perf_counter() - began
        await asyncio.sleep(2 * ROUND_TRIP_SECONDS)  # the last connection closes with a delay
    return seconds


def _local_rows() -> Iterator[Row]:
    """A row for ``deploy`` and one for ``plan``, each in two units."""
    numbers = range(SERVICES)
    text = "services:" + "".join(SERVICE.format(number) for number in numbers)
    text += "networks: {front: {}}\nvolumes: {" + ", ".join(f"data{n}: " for n in numbers) + "}\n"
    host = make_swarm()
    try:
        file = host.directory / "compose.yaml"
        file.write_text(f'version: "3.8"\n{text}')
        named = ("-c", str(file), "shop")
        host.ctl("stack", "deploy", *NOT_ASKED, *named)
        environment = {**host.release.environment, "DOCKER_HOST": host.socket}
        ours = [sys.executable, "-m", "cli.swarmctl.main", "-H", host.socket, "stack"]
        docker = shutil.which("docker", path=CLIENTS) or shutil.which("docker")
        for command in ("deploy", "plan"):
            samples = _samples([*ours, command, *NOT_ASKED, *named], environment)
            peers: list[tuple[float, float]] = []
            if docker and command == "deploy":
                detached = ["--detach=true", *NOT_ASKED, *named]
                peers = _samples([docker, "stack", command, *detached], environment)
            for place, what in enumerate(("processor time", "duration")):
                peer = Peer(name="docker", samples=[one[place] for one in peers])
                name = f"{command} {SERVICES} services, unchanged: {what}"
                yield row("stacks", name, "ms", [one[place] for one in samples], peer)
        host.ctl("stack", "rm", "shop")
    finally:
        host.remove()


def _samples(command: Sequence[str], environment: dict[str, str]) -> list[tuple[float, float]]:
    """Milliseconds of the processor, and of the clock, that each run took after a first one."""
    return [_run(command, environment) for _ in range(SAMPLES + 1)][1:]


def _run(command: Sequence[str], environment: dict[str, str]) -> tuple[float, float]:
    before, begun = _used(), time.perf_counter()
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    lasted = time.perf_counter() - begun
    return (_used() - before) * 1000, lasted * 1000


def _used() -> float:
    """Seconds of the processor that all children have used which have ended."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
