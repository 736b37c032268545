"""A node's image builder in directories and a cgroup of its own, without a network, for tests."""

import asyncio
import os
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Never

from common.errors import NotFoundError
from common.events import EventLog
from common.ids import container_id_source, system_random
from common.images.reference import Reference, parse_reference
from common.system.clock import SystemClock
from tests.support.archives import chunks, directory, docker_archive, entry, file, symlink, tar
from tests.support.fake_machinery import FakeNetworks
from worker.build.builder import BuilderPaths, ImageBuilder
from worker.build.cache import BuildCache
from worker.build.interfaces import BuildOptions, BuiltImage, NoSecrets, Step
from worker.containers.assembly import EngineBackends
from worker.containers.engine import EngineDependencies, LocalEngine
from worker.images.store import ImageStore
from worker.runtime.client import RuntimeClient
from worker.runtime.userns_remap import Remap
from worker.volumes.local import LocalVolumes

BUSYBOX = Path("/bin/busybox")
APPLETS = (
    "sh",
    "cat",
    "ls",
    "echo",
    "sleep",
    "stat",
    "true",
    "false",
    "test",
    "env",
    "rm",
    "touch",
    "mkdir",
    "id",
    "pwd",
    "ln",
    "chmod",
    "chown",
    "mv",
    "find",
    "grep",
    "dd",
    "cp",
    "seq",
)
USERS = b"root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/:/bin/sh\n"


def box_archive(name: str = "box:1") -> bytes:
    """An image with busybox and two users."""
    layer = tar(
        directory("bin"),
        entry("bin/busybox", data=BUSYBOX.read_bytes()),
        *(symlink(f"bin/{applet}", "busybox") for applet in APPLETS),
        directory("etc"),
        file("etc/passwd", USERS),
        file("etc/group", b"root:x:0:\nweb:x:34:\n"),
        directory("data"),
        file("data/old", b"1"),
        symlink("lib", "usr/lib"),
        directory("usr/lib"),
    )
    return docker_archive([layer], tags=[name], config={"Env": ["PATH=/bin"], "Cmd": ["sh"]})


class DirectoryContext:
    """The context of a client: a directory."""

    def __init__(self, root: Path) -> None:
        self.root = root

    async def directory(self, paths: Sequence[str]) -> Path:
        return self.root

    async def read(self, path: str) -> bytes | None:
        found = self.root / path
        return found.read_bytes() if found.exists() else None


@dataclass
class Seen:
    """What a build has told."""

    steps: list[Step] = field(default_factory=list)
    cached: list[str] = field(default_factory=list)
    done: list[str] = field(default_factory=list)
    out: bytes = b""
    failures: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    has_output: asyncio.Event = field(default_factory=asyncio.Event)

    def planned(self, steps: Sequence[Step]) -> None:
        self.steps = list(steps)

    def started(self, step: Step) -> None:
        pass

    def output(self, step: Step, stream: int, data: bytes) -> None:
        self.out += data
        self.has_output.set()

    def transferred(self, step: Step, what: str, current: int, total: int) -> None:
        pass

    def ended(self, step: Step, *, image_id: str = "", is_cached: bool = False) -> None:
        (self.cached if is_cached else self.done).append(step.instruction)

    def failed(self, step: Step, reason: str) -> None:
        self.failures.append(reason)

    def warned(self, message: str, line: int = 0) -> None:
        self.warnings.append(message)


class NoRegistry:
    """No test asks a registry."""

    async def pull(self, name: Reference, **_: object) -> Never:
        raise NotFoundError(f"pull access denied for {name.familiar}")


class BuildNode:
    """A node's local half."""

    def __init__(self, root: Path, parent: str, remap: Remap | None = None) -> None:
        self.root, self.parent, self.clock = root, parent, SystemClock()
        self.remap, self.cache_bytes_max = remap, 1 << 30
        self.context = DirectoryContext(root / "context")
        self.context.root.mkdir(exist_ok=True)
        self.stack = AsyncExitStack()

    @asynccontextmanager
    async def started(self) -> AsyncIterator["BuildNode"]:
        """Starts its parts as ``worker.node`` does."""
        events = EventLog(self.clock)
        new_id = container_id_source(system_random())
        cache = BuildCache(self.root / "build", self.clock)
        cache.open()
        self.images = ImageStore(str(self.root / "images"), self.clock, events, kept=cache.digests)
        await self.images.open()
        self.volumes = volumes = LocalVolumes(
            str(self.root / "volumes"), self.clock, events, new_id
        )
        await volumes.open()
        self.runtime = RuntimeClient(self.root / "run", self.parent)
        backends = EngineBackends(
            runtime=self.runtime,
            images=self.images.catalog,
            networks=FakeNetworks(are_made_by_runtime=True),
            volumes=volumes,
            remap=self.remap,
        )
        deps = EngineDependencies(clock=self.clock, events=events, new_id=new_id)
        self.builder = ImageBuilder(
            BuilderPaths(data_root=self.root, exec_root=self.root / "run"),
            self.images,
            NoRegistry(),
            backends,
            cache,
            clock=self.clock,
            new_id=new_id,
            size_max=lambda: self.cache_bytes_max,
        )
        async with (
            self.runtime,
            LocalEngine(str(self.root), str(self.root / "run"), backends, deps) as self.engine,
            self.builder,
        ):
            yield self

    async def stop(self) -> None:
        """Stops what ``build_node`` has started; the test starts it again."""
        await self.stack.aclose()

    async def load_box(self) -> None:
        await self.images.load(chunks(box_archive(), 65536))

    def write(self, files: Mapping[str, str | bytes]) -> None:
        """Files of the context."""
        for name, data in files.items():
            path = self.context.root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data.encode() if isinstance(data, str) else data)

    async def build(
        self, text: str, *, name: str = "", **options: object
    ) -> tuple[BuiltImage, Seen]:
        """Builds from a Dockerfile's text."""
        seen = Seen()
        names = (parse_reference(name),) if name else ()
        secrets = options.pop("secrets", None) or NoSecrets()
        wanted = BuildOptions(dockerfile_text=text, names=names, **options)  # type: ignore[arg-type]
        return await self.builder.build(wanted, self.context, secrets, seen), seen  # type: ignore[arg-type]

    async def engine_runs(self) -> frozenset[str]:
        """Containers that run."""
        return await self.runtime.running()

    def leftovers(self) -> list[str]:
        """Steps that were not cleaned up."""
        return [path.name for path in (self.root / "build" / "containers").iterdir()]


@asynccontextmanager
async def build_node(remap: Remap | None = None) -> AsyncIterator[BuildNode]:
    """A node with the image box:1, which is gone in the end."""
    root = Path(tempfile.mkdtemp(prefix="swarmd-build-"))
    node = BuildNode(root, f"/swarmd-test-build-{os.getpid()}", remap)
    try:
        await node.stack.enter_async_context(node.started())
        await node.load_box()
        yield node
    finally:
        await node.stop()
        await RuntimeClient(root / "run", node.parent).shutdown()
        shutil.rmtree(root)


async def _build_in(root: Path, parent: str, text: str) -> None:
    """Builds in a process of its own, which a test may kill."""
    node = BuildNode(root, parent)
    async with node.started():
        await node.build(text)


if __name__ == "__main__":
    asyncio.run(_build_in(Path(sys.argv[1]), sys.argv[2], sys.argv[3]))
