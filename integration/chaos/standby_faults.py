"""The faults of ``chaos --only standby``. Each is a context: the fault begins on entry, and is repaired on exit."""

import contextlib
import errno
import itertools
import os
import random
import signal
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Self

from cli.lab.processes import arguments_of
from common.system.files import sync_directory
from integration.chaos.standby_moments import Moment
from integration.support.cluster import Cluster
from integration.support.host import Host
from integration.support.power_cuts import sync_a_neighbour
from integration.support.standby_swarm import StandbySwarm

HELPER = "standbys/helper"
FREE_BYTES_MAX = 256 * 1024
"""What a full disk has left."""
_CUTS = itertools.count()


@dataclass(frozen=True, kw_only=True)
class Scene:
    """The hosts that take part in a sync."""

    swarm: StandbySwarm = field(repr=False)
    rng: random.Random = field(repr=False)
    source: str
    target: str
    leader: str

    @classmethod
    def at(cls, moment: Moment, swarm: StandbySwarm, rng: random.Random) -> Self:
        source, target = moment.source, moment.target
        return cls(swarm=swarm, rng=rng, source=source, target=target, leader=swarm.leader)


Fault = Callable[[Scene], contextlib.AbstractContextManager[None]]


@contextlib.contextmanager
def _power_cut(scene: Scene, *roles: str) -> Iterator[None]:
    names = [getattr(scene, role) for role in roles]
    for name in names:
        _halt(scene.swarm.cluster[name])
    for name in scene.rng.sample(names, len(names)):
        cut_power(scene, name)
    yield
    _start(scene, *names)


def _halt(host: Host) -> None:
    """Stops swarmd and its helpers. That fixes the moment: a power cut takes longer than most steps of a sync."""
    host.pause()
    _halt_helpers(host.process.pid)


def _halt_helpers(parent: int) -> None:
    """The helpers are children of the fork server, and have its command line."""
    for thread in Path(f"/proc/{parent}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for child in map(int, (thread / "children").read_text().split()):
                if any(HELPER in word for word in arguments_of(child)):
                    os.kill(child, signal.SIGSTOP)
                    _halt_helpers(child)


def cut_power(scene: Scene, name: str) -> None:
    host = scene.swarm.cluster[name]
    if scene.rng.random() < 0.5:
        sync_a_neighbour(host)
    host.power_cut()


@contextlib.contextmanager
def _crash(scene: Scene, role: str) -> Iterator[None]:
    scene.swarm.cluster.kill(getattr(scene, role))
    yield
    _start(scene, getattr(scene, role))


def _start(scene: Scene, *names: str) -> None:
    if returning := [name for name in names if name != scene.swarm.lost]:
        scene.swarm.cluster.start(*returning)


@contextlib.contextmanager
def _partition(scene: Scene, role: str, direction: str, peer: str = "") -> Iterator[None]:
    """Between a host and one peer, or all hosts."""
    name, cluster = getattr(scene, role), scene.swarm.cluster
    peers = [getattr(scene, peer)] if peer else list(cluster.hosts)
    with cut_links(cluster, name, peers, direction):
        yield


@contextlib.contextmanager
def cut_links(cluster: Cluster, name: str, peers: list[str], direction: str) -> Iterator[None]:
    """Drops frames "in", "out" or "both" ways. Clients still reach the host.

    Unlike ``Cluster.cut``, it takes effect at one instant, and overlapping partitions end independently.
    """
    others = ", ".join(peer for peer in peers if peer != name)
    rules = {
        "out": f"iifname {name} oifname {{ {others} }} drop;",
        "in": f"oifname {name} iifname {{ {others} }} drop;",
    }
    chosen = rules.get(direction) or " ".join(rules.values())
    table, host = f"table bridge cut{next(_CUTS)}", cluster[name]
    chain = f"chain between {{ type filter hook forward priority 0; {chosen} }};"
    host.from_client("nft", f"{table} {{ {chain} }}")
    yield
    host.from_client("nft", f"delete {table}")


@contextlib.contextmanager
def _full_target(scene: Scene) -> Iterator[None]:
    """Allocates the space, since writing it would outlast the sync."""
    ballast = scene.swarm.cluster[scene.target].data_root / "ballast"
    with ballast.open("wb") as file:
        size, step = 0, 64 * 1024**2
        while step >= 4096:
            try:
                os.posix_fallocate(file.fileno(), size, step)
                size += step
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                step //= 4
        file.truncate(size - scene.rng.randrange(FREE_BYTES_MAX))
    yield
    ballast.unlink()
    sync_directory(ballast.parent)  # or a power cut would bring it back


FAULTS: Mapping[str, tuple[int, float, Fault]] = {
    "source loses power": (4, 0.6, lambda scene: _power_cut(scene, "source")),
    "target loses power": (6, 0.8, lambda scene: _power_cut(scene, "target")),
    "both lose power": (4, 0.8, lambda scene: _power_cut(scene, "source", "target")),
    "leader loses power": (2, 0.4, lambda scene: _power_cut(scene, "leader")),
    "source's swarmd is killed": (2, 0.4, partial(_crash, role="source")),
    "target's swarmd is killed": (2, 0.7, partial(_crash, role="target")),
    "leader's swarmd is killed": (1, 0.4, partial(_crash, role="leader")),
    "source is cut off": (2, 0.7, partial(_partition, role="source", direction="both")),
    "source cannot send": (1, 0.6, partial(_partition, role="source", direction="out")),
    "source cannot receive": (1, 0.6, partial(_partition, role="source", direction="in")),
    "target is cut off": (1, 0.5, partial(_partition, role="target", direction="both")),
    "target cannot send": (1, 0.5, partial(_partition, role="target", direction="out")),
    "target cannot receive": (1, 0.5, partial(_partition, role="target", direction="in")),
    "leader is cut off": (1, 0.4, partial(_partition, role="leader", direction="both")),
    "their link is cut": (1, 0.4, lambda scene: _partition(scene, "source", "both", "target")),
    "their link drops the data": (1, 0.4, lambda scene: _partition(scene, "source", "out", "target")),
    "their link drops the replies": (1, 0.4, lambda scene: _partition(scene, "source", "in", "target")),
    "target is full": (4, 0.6, _full_target),
}  # fmt: skip
"""The relative frequency of each fault, and the probability that the source is lost before it is repaired."""
