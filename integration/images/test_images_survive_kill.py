"""kill -9 at any moment of loading, pulling and removing images: what is left is whole, and nothing else is."""

import random
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from common.events import EventLog
from common.system.clock import SystemClock
from integration.support.exhaustive import IS_EXHAUSTIVE
from worker.images.store import ImageStore

ROUNDS = 12 if IS_EXHAUSTIVE else 4
FILES = 40
WRITER = textwrap.dedent(
    """
    import asyncio, sys
    from common.system.clock import SystemClock
    from common.events import EventLog
    from tests.support.archives import chunks, docker_archive, file, tar
    from common.images.reference import parse_reference
    from tests.support.fake_registries import FakeRegistries
    from worker.images.manifest import own_platform
    from worker.images.pull import Puller
    from worker.images.content_store import ContentStore
    from worker.images.store import ImageStore

    BASE = tar(*(file(f"base/{n}", b"base" * 500) for n in range(%(files)d)))

    async def main(root):
        clock = SystemClock()
        # A killed process loses nothing that is not flushed; the disk's pace does not matter here.
        content = ContentStore(root, flush=lambda _: None)
        store = ImageStore(root, clock, EventLog(clock), content=content)
        await store.open()
        registry = FakeRegistries()
        puller = Puller(store, registry)
        name = parse_reference("reg.example/web:1")
        print("ready", flush=True)
        number = 0
        while True:
            number += 1
            top = tar(*(file(f"top/{n}", b"%%d" %% number * 500) for n in range(%(files)d)))
            if number %% 2:
                await store.load(chunks(docker_archive([BASE, top], tags=[f"web:{number %% 3}"])))
            else:
                registry.add("1", [BASE, top])
                await puller.pull(name, platform=own_platform())
            print("loaded", flush=True)
            for image in store.catalog.all()[4:]:
                await store.pruner.remove(image.id, force=True, is_running=lambda _: False)

    asyncio.run(main(sys.argv[1]))
    """
) % {"files": FILES}


async def check(root: Path) -> int:
    clock = SystemClock()
    store = ImageStore(str(root), clock, EventLog(clock))
    await store.open()
    needed, blobs = set(), set()
    for image in store.catalog.all():
        needed |= {layer.removeprefix("sha256:") for layer in image.stored.layers}
        _, manifest = await store.catalog.manifest_of(image.id)
        blobs |= {image.stored.manifest, *(layer.digest for layer in manifest.layers)}
        blobs |= {name.digest for name in image.digests}
        top, base = (Path(layer) for layer in store.catalog.resolve(image.id).layers)
        assert len(list((base / "base").iterdir())) == FILES
        contents = {path.read_bytes() for path in (top / "top").iterdir()}
        assert len(contents) == 1
        assert contents != {b""}
    assert {path.name for path in (root / "layers").iterdir()} == needed
    assert {f"sha256:{path.name}" for path in (root / "blobs").iterdir()} == blobs
    for digest in blobs:
        assert store.content.blobs.read(digest)  # it has that digest
    assert list((root / "tmp").iterdir()) == []
    return len(store.catalog.all())


def interrupt(root: Path, seconds: float, *, after: bytes = b"ready\n") -> None:
    """Runs the writer and kills it so long after it said that."""
    with subprocess.Popen(
        [sys.executable, "-c", WRITER, str(root)], stdout=subprocess.PIPE
    ) as writer:
        assert writer.stdout is not None
        assert after in iter(writer.stdout.readline, b"")
        try:
            writer.wait(seconds)
        except subprocess.TimeoutExpired:
            writer.kill()
        else:
            pytest.fail("the writer ended by itself")


async def test_killed_at_any_moment(tmp_path: Path) -> None:
    rng = random.Random(7)
    interrupt(tmp_path / "images", 0.0, after=b"loaded\n")
    assert await check(tmp_path / "images")
    for _ in range(ROUNDS):
        interrupt(tmp_path / "images", rng.uniform(0.0, 1.5))
        await check(tmp_path / "images")
