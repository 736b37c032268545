"""What a build costs: an unchanged one, one with a changed file, twenty commands, ten thousand files.

Ours and the dockerd whose socket ``PEER_DOCKER_HOST`` names get the same archives by ``POST /build``, as docker sends
them with ``DOCKER_BUILDKIT=0``; where ``buildah`` is on PATH it reads the same files from a directory. A first
build of each kind is not counted. Files are written to memory (tmpfs) by all but the peer's dockerd.
"""

import contextlib
import io
import itertools
import json
import os
import resource
import shutil
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from integration.bench.engine import Engine, EngineError, peer_socket
from integration.bench.optional_peer import if_it_runs
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.build_world import box_archive
from integration.support.host import Host
from integration.support.links import run

MEMORY = Path("/dev/shm")
SAMPLES, QUICK_SAMPLES = 5, 1
STEPS, FILES = 20, 10_000
BASE = "box:1"
HELPERS = ("/usr/libexec/podman", "/usr/lib/podman")
Files = Mapping[str, str]
Builder = Callable[[Files], None]
_fresh = itertools.count()


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """One row."""

    name: str
    files: Callable[[], Files]
    """Of the next build."""


def measure() -> Iterator[Row]:
    """Every row."""
    quick = bool(os.environ.get(QUICK_VARIABLE))
    samples, count = (QUICK_SAMPLES, 100) if quick else (SAMPLES, FILES)
    with contextlib.ExitStack() as stack:
        builders = {"swarmd": stack.enter_context(_swarmd())}
        if path := peer_socket():
            builders["docker"] = stack.enter_context(_by_api(path))
        if shutil.which("buildah") and (buildah := if_it_runs("buildah", _buildah(), stack)):
            builders["buildah"] = buildah
        for kind in _kinds(count):
            taken: dict[str, list[float]] = {name: [] for name in builders}
            for _ in range(samples + 1):
                files = kind.files()
                for name, build in builders.items():
                    begun = time.perf_counter()
                    build(files)
                    taken[name].append(time.perf_counter() - begun)
            ours = taken.pop("swarmd")[1:]
            for name, theirs in taken.items() or (("docker", []),):
                yield row("build", kind.name, "s", ours, Peer(name=name, samples=theirs[1:]))


def _kinds(count: int) -> list[Kind]:
    sources = {f"src/{number % 100}/{number}": f"{number}\n" * 20 for number in range(count)}
    few = dict(itertools.islice(sources.items(), 100))
    text = f"FROM {BASE}\nCOPY src /src\nRUN ls /src\nCOPY changed /\nRUN cat /changed\n"
    steps = "".join(f"RUN true {number}\n" for number in range(STEPS))
    return [
        Kind(name="unchanged", files=lambda: {"Dockerfile": text, "changed": "", **few}),
        Kind(
            name="one file changed",
            files=lambda: {"Dockerfile": text, "changed": f"{next(_fresh)}", **few},
        ),
        Kind(
            name=f"{STEPS} steps of RUN true",
            files=lambda: {"Dockerfile": f"FROM {BASE}\nENV run={next(_fresh)}\n{steps}"},
        ),
        Kind(
            name=f"copy {count} files",
            files=lambda: {
                "Dockerfile": f"FROM {BASE}\nCOPY src /src\n",
                **sources,
                "src/changed": f"{next(_fresh)}",
            },
        ),
    ]


# ----------------------------------------------------------------------------------------- builders


@contextlib.contextmanager
def _swarmd() -> Iterator[Builder]:
    name = f"swarmd-b{os.getpid()}"
    host = Host(name, Path(tempfile.mkdtemp(prefix=f"{name}-", dir=MEMORY)))
    try:
        host.make()
        host.start()
        with _by_api(host.socket.removeprefix("unix://")) as build:
            yield build
    finally:
        host.remove()


@contextlib.contextmanager
def _by_api(path: str) -> Iterator[Builder]:
    """Builds by a daemon of Docker's API."""
    with contextlib.closing(Engine(path)) as engine:
        engine.call("POST", "/images/load", box_archive(BASE))

        def build(files: Files) -> None:
            said = engine.call("POST", "/build?t=swarmd-bench:1&rm=1", _packed(files))
            last = json.loads(said.splitlines()[-1])
            if "Successfully tagged" not in last.get("stream", ""):
                raise EngineError(f"not built: {last}")

        yield build
        engine.call("DELETE", "/images/swarmd-bench:1")


@contextlib.contextmanager
def _buildah() -> Iterator[Builder]:
    """Its own store, and the helpers that came with it; no registry is asked."""
    with tempfile.TemporaryDirectory(prefix="swarmd-bench-", dir=MEMORY) as made:
        place, program = Path(made), Path(str(shutil.which("buildah"))).resolve()
        helpers = [*HELPERS, str(program.parent.parent / "lib/podman")]
        limits = [  # its own may be higher, which is refused
            f"{name}={most}:{most}"
            for name in ("nofile", "nproc")
            for most in resource.getrlimit(getattr(resource, f"RLIMIT_{name.upper()}"))[1:]
        ]
        (place / "containers.conf").write_text(
            f"[engine]\nhelper_binaries_dir = {helpers}\n[containers]\ndefault_ulimits = {limits}\n"
        )
        (place / "box.tar").write_bytes(box_archive(BASE))
        environment = os.environ | {"CONTAINERS_CONF": f"{place}/containers.conf"}

        def buildah(*words: str) -> None:
            store = ("--root", f"{place}/root", "--runroot", f"{place}/run")
            run(str(program), *store, "--storage-driver", "overlay", *words, env=environment)

        def build(files: Files) -> None:
            _write(place / "files", files)
            words = ("--layers", "--pull=never", "--isolation", "chroot", "-t", "swarmd-bench:1")
            buildah("build", *words, str(place / "files"))

        try:
            buildah("pull", f"docker-archive:{place}/box.tar")
            build({"Dockerfile": f"FROM {BASE}\nRUN true\n"})
            yield build
        finally:
            buildah("rm", "--all")
            buildah("rmi", "--all", "--force")
            run("umount", f"{place}/root/overlay", check=False)


def _packed(files: Files) -> bytes:
    held = io.BytesIO()
    with tarfile.open(fileobj=held, mode="w") as archive:
        for name, text in sorted(files.items()):  # as clients send them
            member = tarfile.TarInfo(name)
            member.size, member.mtime = len(text), 1
            archive.addfile(member, io.BytesIO(text.encode()))
    return held.getvalue()


def _write(root: Path, files: Files) -> None:
    """Only what has changed is written."""
    for name, text in files.items():
        path = root / name
        if not path.exists() or path.read_text() != text:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
