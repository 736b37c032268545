"""Rollouts of an image to five hosts of the lab, from a registry with a slow link, and without one.

Beside sharing, each host pulls by itself, or through a mirror on the first host (docker-registry as a pull-through
cache). Without a registry the peer is ``docker save | docker load`` for each host.
"""

import contextlib
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from common.services.service_labels import PULL, PullPolicy
from integration.bench.rows import Peer, Row, row
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for, wait_until_gone
from integration.support.image_layouts import Layout
from integration.support.links import inside, run
from integration.support.registries import Registry, running
from tests.support.archives import directory, entry, file, symlink, tar

MB = 10**6
HOSTS = ("m1", "w1", "w2", "w3", "w4")
DISK_BYTES = 4000 * MB
"""Of each host, in memory: the disk's pace is nobody's merit here."""
COMMAND = {"Cmd": ["httpd", "-f"], "StopSignal": "SIGKILL"}
OLD, NEW, LOCAL = "app:1", "app:2", "loaded:1"
SHARED, ALONE, MIRROR = "sharing", "each by itself", "mirror on one host"
WAYS = (SHARED, ALONE, MIRROR)
REGISTRY_RATE = 20 * MB
"""Bytes a second."""
ROLLOUT_SECONDS_MAX = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollout:
    """How one went."""

    seconds: float
    """Until the last host runs it."""
    sent_mb: float
    """Of layers, by the registry."""


def measure(layer_bytes: int, samples: int) -> Iterator[Row]:
    """Every row; the ways take turns."""
    with _swarm(layer_bytes) as swarm:
        alone = []
        first: dict[str, list[Rollout]] = {way: [] for way in WAYS}
        updates: dict[str, list[Rollout]] = {way: [] for way in WAYS}
        local, by_hand = [], []
        for _ in range(samples):
            alone.append(swarm.first(HOSTS[1:2]).seconds)
            swarm.forget()
            for way in WAYS:
                with swarm.going(way) as policy:
                    first[way].append(swarm.first(policy=policy))
                    updates[way].append(swarm.update())
                    swarm.forget()
            by_hand.append(swarm.copy_by_hand())
            swarm.forget()
            local.append(swarm.spread())
            swarm.forget()
    yield _seconds("first rollout to 5 hosts", first[SHARED], Peer(name="one pull", samples=alone))
    for name, found in (("first rollout to 5 hosts", first), ("update of one layer", updates)):
        for way in WAYS[1:]:
            yield _seconds(
                name, found[SHARED], Peer(name=way, samples=_column(found[way], "seconds"))
            )
        for way in WAYS[1:]:
            peer = Peer(name=way, samples=_column(found[way], "sent_mb"))
            sent = _column(found[SHARED], "sent_mb")
            yield row("sharing", f"{name}: sent by the registry", "MB", sent, peer)
    yield row(
        "sharing",
        "loaded on one of 5 hosts",
        "s",
        local,
        Peer(name="docker save | load", samples=by_hand),
    )


class _Swarm:
    """Five hosts, a registry, and an image of four layers in two versions, whose last layers differ."""

    def __init__(self, cluster: Cluster, registry: Registry, layout: Layout) -> None:
        self._cluster, self._registry, self._layout = cluster, registry, layout
        self._manager = cluster[HOSTS[0]]

    # ------------------------------------------------------------------------------- measuring

    def first(self, hosts: Sequence[str] = HOSTS, *, policy: PullPolicy | None = None) -> Rollout:
        """Rolls the first version out to hosts that have nothing of it."""
        return self._measured(lambda: self._create(self._registry.name(OLD), hosts, policy))

    def update(self) -> Rollout:
        """Updates the service to the second version, one host after the other."""
        service = self._manager.engine.get("/services/app")
        spec: dict[str, Any] = service["Spec"]
        image = spec["TaskTemplate"]["ContainerSpec"]["Image"] = self._registry.name(NEW)

        def do() -> None:
            version = str(service["Version"]["Index"])
            self._manager.engine.post("/services/app/update", spec, version=version)
            self._await_running(image, len(HOSTS))

        return self._measured(do)

    def spread(self) -> float:
        """Seconds until an image that was loaded on the first host runs on all."""
        self._load()
        return self._measured(lambda: self._create(LOCAL, HOSTS, None)).seconds

    def copy_by_hand(self) -> float:
        """The same, if a person brings it to each other host in turn."""
        self._load()

        def do() -> None:
            for name in HOSTS[1:]:
                _copy(self._manager, self._cluster[name])
            self._create(LOCAL, HOSTS, PullPolicy.NEVER)

        return self._measured(do).seconds

    def _measured(self, work: Callable[[], None]) -> Rollout:
        before, begun = len(self._registry.requests()), time.perf_counter()
        work()
        seconds = time.perf_counter() - begun
        sent = [one.size for one in self._registry.requests()[before:] if one.is_blob]
        return Rollout(seconds=seconds, sent_mb=sum(sent) / MB)

    def _create(self, image: str, hosts: Sequence[str], policy: PullPolicy | None) -> None:
        elsewhere = [f"node.hostname!={name}" for name in HOSTS if name not in hosts]
        spec = {
            "Name": "app",
            "Labels": {PULL: policy} if policy else {},
            "TaskTemplate": {
                "ContainerSpec": {"Image": image},
                "Placement": {"Constraints": elsewhere},
            },
            "Mode": {"Global": {}},
        }
        self._manager.engine.post("/services/create", spec)
        self._await_running(image, len(hosts))

    def _await_running(self, image: str, count: int) -> None:
        def run_it() -> bool:
            tasks = self._manager.running("app")
            images = [task["Spec"]["ContainerSpec"]["Image"] for task in tasks]
            return sum(one.startswith(image) for one in images) == count

        wait_for(f"{image} on {count} hosts", run_it, seconds=ROLLOUT_SECONDS_MAX)

    # --------------------------------------------------------------------------------- between

    def forget(self) -> None:
        """Removes the service, and all images from all hosts."""
        self._manager.engine.delete("/services/app")
        for host in self._cluster.hosts.values():
            wait_until_gone("containers", partial(host.engine.get, "/containers/json", all="1"))
            for image in host.engine.get("/images/json"):
                host.engine.delete(f"/images/{image['Id']}", force="1")

    def _load(self) -> None:
        archive = self._layout.directory.with_name("image.tar")
        if not archive.exists():
            target = f"docker-archive:{archive}:{LOCAL}"
            self._registry.skopeo("copy", "-q", f"oci:{self._layout['1']}", target)
        self._manager.docker("load", "--quiet", "--input", str(archive))

    @contextlib.contextmanager
    def going(self, way: str) -> Iterator[PullPolicy | None]:
        """Has the hosts get images in one of the ``WAYS``; gives the policy for it."""
        with self._mirror() if way == MIRROR else contextlib.nullcontext():
            yield None if way == SHARED else PullPolicy.ALWAYS  # which asks no other node

    @contextlib.contextmanager
    def _mirror(self) -> Iterator[None]:
        """Runs one on the first host, which all hosts ask before the registry."""
        mirror = Registry(
            self._cluster.directory / "mirror",
            self._manager.address,
            enter=inside(self._manager.name),
            mirror_of=f"http://{self._registry.host}",
        )
        with running(mirror):
            self.introduce(f'[host."http://{mirror.host}"]\ncapabilities = ["pull", "resolve"]\n')
            try:
                yield
            finally:
                self.introduce()

    def introduce(self, mirror: str = "") -> None:
        """Has all hosts know the registry, and perhaps a mirror."""
        for host in self._cluster.hosts.values():
            place = host.registries / self._registry.host
            place.mkdir(parents=True, exist_ok=True)
            (place / "hosts.toml").write_text(f'server = "http://{self._registry.host}"\n{mirror}')


def _seconds(name: str, found: Sequence[Rollout], peer: Peer) -> Row:
    return row("sharing", name, "s", [one.seconds for one in found], peer)


def _column(found: Sequence[Rollout], part: str) -> list[float]:
    return [getattr(one, part) for one in found]


def _copy(giver: Host, taker: Host) -> None:
    environment = {"PATH": os.environ["PATH"], "DOCKER_CONFIG": str(giver.logins)}
    save = subprocess.Popen(
        ["docker", "save", LOCAL],
        stdout=subprocess.PIPE, env=environment | {"DOCKER_HOST": giver.socket},
    )  # fmt: skip
    subprocess.run(
        ["docker", "load", "--quiet"],
        stdin=save.stdout, stdout=subprocess.DEVNULL, check=True,
        env=environment | {"DOCKER_HOST": taker.socket},
    )  # fmt: skip
    if save.wait():
        raise AssertionError("docker save failed")


@contextlib.contextmanager
def _swarm(layer_bytes: int) -> Iterator[_Swarm]:
    with (
        lab(f"swarmd-share{os.getpid()}", HOSTS, disk_bytes=DISK_BYTES) as cluster,
        tempfile.TemporaryDirectory(prefix="swarmd-bench-sharing-") as name,
    ):
        for host in cluster.hosts.values():
            host.options = ["--log-level", "info"]
        cluster.start()
        cluster.form(HOSTS[:1], HOSTS[1:])
        namespace = cluster.switch.namespace
        place, address = cluster.directory / "registry", cluster.switch.address
        with running(Registry(place, address, enter=inside(namespace))) as registry:
            layout = _layout(Path(name) / "images", layer_bytes)
            for tag, image in (("1", OLD), ("2", NEW)):
                registry.push(layout[tag], image)
            run(
                *inside(namespace), "tc", "qdisc", "add", "dev", "br0", "root",
                "tbf", "rate", f"{8 * REGISTRY_RATE}bit", "burst", "512k", "latency", "300ms",
            )  # fmt: skip
            swarm = _Swarm(cluster, registry, layout)
            swarm.introduce()
            yield swarm


def _layout(place: Path, layer_bytes: int) -> Layout:
    """Two versions of an image: four layers of noise on a small one, of which the last differs."""
    busybox = entry("bin/busybox", data=Path("/bin/busybox").read_bytes())
    base = tar(directory("bin"), busybox, symlink("bin/httpd", "busybox"))
    noise = [tar(file(f"data{number}", os.urandom(layer_bytes))) for number in range(5)]
    layout = Layout(place)
    for tag, last in (("1", 3), ("2", 4)):
        layers = [base, *noise[:3], noise[last]]
        layout.name(layout.image(layers, config=COMMAND, compression=""), tag)
    return layout
