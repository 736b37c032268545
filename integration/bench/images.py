"""What an image from a registry costs: to download, to make ready for containers, to unpack; and the memory of it.

The image has five layers, 400 MB of this machine's programs and of noise, compressed by gzip; its registry is on the
loopback of each side's own network. Samples are taken in turn, ours first. Files are written to memory (tmpfs), for the
disk's pace is not ours; only where the peer's dockerd has its data on a disk, ours are on one, too.

``pull`` is download and verification alone, beside ``skopeo copy docker://… dir:``; ``pull to ready`` ends when a
container can start, beside the dockerd whose socket ``PEER_DOCKER_HOST`` names; ``unpack`` counts uncompressed bytes,
beside ``tar -xz``, which verifies nothing. Memory is the peak of the proportional shares (PSS) of all processes that
each side has, above what they take when idle.
"""

import asyncio
import contextlib
import io
import itertools
import json
import os
import random
import shutil
import subprocess
import tarfile
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

import uvloop

from common.aio.gather import gather_all
from common.events import EventLog
from common.images.oci import ImageManifest, parse_manifest
from common.images.reference import parse_reference
from common.images.registry_auth import ANONYMOUS
from common.system.clock import SystemClock
from integration.bench import processes
from integration.bench.engine import Engine, EngineError, peer_socket
from integration.bench.fresh_process import in_fresh_process
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.host import Host
from integration.support.image_layouts import Layout
from integration.support.links import inside, run
from integration.support.registries import Registry, running
from worker.images.limits import DEFAULT_LIMITS
from worker.images.progress import no_progress
from worker.images.pull import Puller, _Source
from worker.images.registry.client import Registries
from worker.images.registry.settings import RegistrySettings
from worker.images.store import ImageStore
from worker.images.unpacker.process import DownloadProgress, LayerFile, an_unpacker

MB, MIB = 10**6, 1 << 20
LAYERS, UNPACKED = 5, 2
LAYER_BYTES, QUICK_LAYER_BYTES = 80 * MB, MB
NOISE_SHARE = 0.2
"""Of a layer: what was compressed before, as pictures and archives are."""
FILE_BYTES_MAX = 8 * MIB
SAMPLES, QUICK_SAMPLES = 3, 1
MEMORY = Path("/dev/shm")
LOOK_SECONDS, QUICK_LOOK_SECONDS = 0.1, 0.002
"""Between two samples of memory. A quick pull can be over in a tenth of a second."""
KEPT = Path(tempfile.gettempdir()) / "swarmd-bench-images"
"""Where the image stays for the next run."""
IMAGE = "bench/image:1"


@dataclass(frozen=True, slots=True, kw_only=True)
class Side:
    """One of the two that pull."""

    engine: Engine
    registry: Registry
    family: Callable[[], Sequence[int]]
    """The processes that are its cost."""


def measure() -> Iterator[Row]:
    """Every row."""
    quick = bool(os.environ.get(QUICK_VARIABLE))
    samples = QUICK_SAMPLES if quick else SAMPLES
    layout = _layout(QUICK_LAYER_BYTES if quick else LAYER_BYTES)
    yield _download_row(layout, samples)
    yield _unpack_row(layout, samples)
    with contextlib.ExitStack() as stack:
        peer = stack.enter_context(_peer(layout))
        place = None if peer and _is_on_disk(peer.engine) else MEMORY
        ours = stack.enter_context(_ours(layout, place))
        yield from _pull_rows(ours, peer, samples)


# ----------------------------------------------------------------------------------- download alone


def _download_row(layout: Layout, samples: int) -> Row:
    with _registry(layout, ()) as registry:
        taken = [(_download(registry), _copy(registry)) for _ in range(samples + 1)][1:]
    mine, theirs = zip(*taken, strict=True)
    return row("images", "pull", "s", mine, Peer(name="skopeo", samples=theirs))


def _copy(registry: Registry) -> float:
    """Seconds that skopeo takes."""
    with _scratch() as place:
        begun = time.perf_counter()
        registry.skopeo("copy", "-q", f"docker://{registry.name(IMAGE)}", f"dir:{place}/image")
        return time.perf_counter() - begun


def _download(registry: Registry) -> float:
    """Seconds that we take, in a process that does nothing else; it runs already, as swarmd does."""
    with _scratch() as place:
        return in_fresh_process(_download_here, registry.name(IMAGE), place)


def _download_here(image: str, place: str) -> float:
    async def all_layers() -> float:
        clock = SystemClock()
        store = ImageStore(place, clock, EventLog(clock))
        await store.open()
        async with Registries(RegistrySettings(), clock, random.Random(1)) as registries:
            begun = time.perf_counter()
            name = parse_reference(image)
            manifest = parse_manifest((await registries.manifest(name)).body)
            assert isinstance(manifest, ImageManifest)
            puller = Puller(store, registries)
            with puller.readable.pull() as pull:
                source = _Source(
                    name=name,
                    credentials=ANONYMOUS,
                    tell=no_progress,
                    registries=registries,
                    pull=pull,
                )
                await gather_all(
                    puller._download(source, layer, DownloadProgress(layer.size), mirrors=True)
                    for layer in manifest.layers
                )
            return time.perf_counter() - begun

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(all_layers())


# ------------------------------------------------------------------------------------ pull to ready


def _pull_rows(ours: Side, peer: Side | None, samples: int) -> Iterator[Row]:
    mine: list[Pull] = []
    theirs: list[Pull] = []
    for _ in range(samples + 1):
        mine.append(_pull(ours))
        if peer is not None:
            theirs.append(_pull(peer))
    del mine[0], theirs[:1]  # they found cold caches
    parts = {("pull to ready", "s"): "seconds", ("memory while pulling", "MiB"): "mib"}
    for (name, unit), part in parts.items():
        others = Peer(name="docker", samples=[getattr(one, part) for one in theirs])
        yield row("images", name, unit, [getattr(one, part) for one in mine], others)


@dataclass(frozen=True, slots=True, kw_only=True)
class Pull:
    """One sample."""

    seconds: float
    mib: float
    """Above idle, at the peak."""


def _pull(side: Side) -> Pull:
    """The image is gone afterwards."""
    image = side.registry.name(IMAGE)
    with _watched_memory(side) as memory:
        begun = time.perf_counter()
        said = side.engine.call("POST", f"/images/create?fromImage={quote(image, safe='')}")
        seconds = time.perf_counter() - begun
    events: list[dict[str, Any]] = [json.loads(line) for line in said.splitlines()]
    if sum(event.get("status") == "Pull complete" for event in events) != LAYERS:
        raise EngineError(f"not pulled, or not all of it: {events[-3:]}")
    side.engine.call("DELETE", f"/images/{image}")
    return Pull(seconds=seconds, mib=(max(memory) - memory[0]) / MIB)


@contextlib.contextmanager
def _watched_memory(side: Side) -> Iterator[list[int]]:
    """What the side's processes take, now and then; first when idle."""
    taken = [processes.memory_bytes(side.family())]
    is_over = threading.Event()
    pause = QUICK_LOOK_SECONDS if os.environ.get(QUICK_VARIABLE) else LOOK_SECONDS

    def watch() -> None:
        while not is_over.wait(pause):
            taken.append(processes.memory_bytes(side.family()))

    watcher = threading.Thread(target=watch, name="memory")
    watcher.start()
    try:
        yield taken
    finally:
        is_over.set()
        watcher.join()


@contextlib.contextmanager
def _ours(layout: Layout, place: Path | None) -> Iterator[Side]:
    name = f"swarmd-b{os.getpid()}"
    host = Host(name, Path(tempfile.mkdtemp(prefix=f"{name}-", dir=place)))
    host.options = ["--log-level", "info"]
    try:
        host.make()
        host.start()
        engine = Engine(host.socket.removeprefix("unix://"))
        with contextlib.closing(engine), _registry(layout, inside(host.name)) as registry:
            kept = [pid for pid, _ in host.processes()]
            yield Side(
                engine=engine,
                registry=registry,
                family=lambda: processes.with_descendants(kept),
            )
    finally:
        host.remove()


@contextlib.contextmanager
def _peer(layout: Layout) -> Iterator[Side | None]:
    path = peer_socket()
    if not path:
        yield None
        return
    with contextlib.closing(Engine(path)) as engine:
        daemon = engine.daemon_pid()
        network = ("nsenter", f"--net=/proc/{daemon}/ns/net", "--")
        with _registry(layout, network) as registry:
            yield Side(
                engine=engine,
                registry=registry,
                family=lambda: processes.with_descendants(processes.docker_family(daemon)),
            )


def _is_on_disk(engine: Engine) -> bool:
    """Whether a dockerd has its data on anything but a tmpfs."""
    root = engine.call("GET", "/info")["DockerRootDir"]
    return run("stat", "-f", "-c", "%T", root, check=False).stdout.strip() != "tmpfs"


def _scratch() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="swarmd-bench-", dir=MEMORY)


@contextlib.contextmanager
def _registry(layout: Layout, enter: Sequence[str]) -> Iterator[Registry]:
    place = Path(tempfile.mkdtemp(prefix="bench-registry-")) / "registry"
    try:
        with running(Registry(place, enter=enter)) as registry:
            registry.push(layout["image"], IMAGE)
            yield registry
    finally:
        shutil.rmtree(place.parent)


# ------------------------------------------------------------------------------------------ unpack


def _unpack_row(layout: Layout, samples: int) -> Row:
    blobs = sorted((layout.directory / "blobs/sha256").iterdir(), key=lambda it: it.stat().st_size)
    layers = blobs[-UNPACKED:]
    size = sum(map(_uncompressed_bytes, layers)) / MB
    taken = [(_unpack(layers), _untar(layers)) for _ in range(samples + 1)][1:]
    mine, theirs = ([size / seconds for seconds in column] for column in zip(*taken, strict=True))
    return row("images", "unpack", "MB/s", mine, Peer(name="tar", samples=theirs))


def _unpack(layers: Sequence[Path]) -> float:
    async def all_of_them(place: Path) -> float:
        async with an_unpacker(place, DEFAULT_LIMITS) as unpacker:
            begun = time.perf_counter()
            for number, layer in enumerate(layers):
                source = LayerFile(path=layer, size=layer.stat().st_size)
                await unpacker.unpack(source, f"layer{number}")
            return time.perf_counter() - begun

    with _scratch() as place:
        return asyncio.run(all_of_them(Path(place)))


def _untar(layers: Sequence[Path]) -> float:
    with _scratch() as place:
        begun = time.perf_counter()
        for number, layer in enumerate(layers):
            target = Path(place, f"layer{number}")
            target.mkdir()
            subprocess.run(["tar", "-C", target, "-xzf", layer], check=True)
        return time.perf_counter() - begun


def _uncompressed_bytes(layer: Path) -> int:
    """As gzip notes it at the end."""
    return int.from_bytes(layer.read_bytes()[-4:], "little")


# --------------------------------------------------------------------------------------- the image


def _layout(layer_bytes: int) -> Layout:
    """Made once for each size."""
    directory = KEPT / str(layer_bytes)
    if not directory.exists():
        KEPT.mkdir(exist_ok=True)
        place = Path(tempfile.mkdtemp(dir=KEPT)) / "layout"
        made = Layout(place)
        made.name(made.image(list(_layers(layer_bytes))), "image")
        place.rename(directory)
        place.parent.rmdir()
    return Layout(directory)


def _layers(layer_bytes: int) -> Iterator[bytes]:
    """Programs, libraries and texts as they lie in /usr, in an order that is the same for the same machine."""
    rng = random.Random(1)
    found = run("find", "/usr", "-type", "f", "-size", f"-{FILE_BYTES_MAX // MIB}M", "-print0")
    files = sorted(filter(None, found.stdout.split("\0")))
    rng.shuffle(files)
    source = itertools.cycle(files)
    for number in range(LAYERS):
        held, taken = io.BytesIO(), 0
        with tarfile.open(fileobj=held, mode="w", format=tarfile.PAX_FORMAT) as archive:
            while taken < layer_bytes * (1 - NOISE_SHARE):
                path = Path(next(source))
                if path.stat().st_size <= layer_bytes - taken:
                    data = path.read_bytes()
                    _add(archive, f"{number}{path}", data)
                    taken += len(data)
            _add(archive, f"{number}/noise", rng.randbytes(layer_bytes - taken))
        yield held.getvalue()


def _add(archive: tarfile.TarFile, name: str, data: bytes) -> None:
    member = tarfile.TarInfo(name)
    member.size = len(data)
    archive.addfile(member, io.BytesIO(data))
