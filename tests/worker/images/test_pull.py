"""Pulls: what a registry has is here afterwards, whole and byte for byte; or nothing is."""

import asyncio
import gzip
import json
import os
import random
import resource
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
import zstandard

from common.errors import (
    ConflictError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    SystemFailureError,
    UnavailableError,
)
from common.events import EventLog
from common.images.oci import DOCKER_MANIFEST, ImageManifest, Platform
from common.images.reference import parse_reference
from common.images.registry_auth import ANONYMOUS
from common.system.clock import SystemClock
from tests.support.archives import chunks, digest, docker_archive, file, tar
from tests.support.fake_registries import FakeRegistries
from tests.support.local_node import until
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore, Index, StoredImage
from worker.images.limits import Limits
from worker.images.manifest import architecture, own_platform
from worker.images.pull import FREE_BYTES_MIN, WRITE_BYTES, Puller
from worker.images.store import ImageStore
from worker.images.unpacker.process import unpackers_max

pytestmark = needs_root

NOISE = random.Random(1).randbytes(20_000)
BASE = tar(file("base/noise", NOISE), file("etc/greeting", b"hello"))
TOP = tar(file("etc/greeting", b"good day"))
OWN = {"os": "linux", "architecture": architecture()}
FOREIGN = {"os": "linux", "architecture": "s390x"}
LIMITS = Limits(layer_bytes=1_000_000, layer_entries=50)


class Node:
    """A store and a registry."""

    def __init__(self, root: Path, limits: Limits = LIMITS) -> None:
        self.root, self.registry, self.limits = root, FakeRegistries(), limits
        self.heard: list[dict] = []

    async def open(self, flush: Callable[[str], None] = lambda _path: None) -> "Node":
        clock = SystemClock()
        content = ContentStore(str(self.root), flush=flush)
        self.store = ImageStore(
            str(self.root), clock, EventLog(clock), limits=self.limits, content=content
        )
        await self.store.open()
        self.puller = Puller(self.store, self.registry)
        return self

    async def pull(self, name: str = "reg.example/web:1", platform: Platform | None = None):
        return await self.puller.pull(
            parse_reference(name), platform=platform or own_platform(), tell=self.heard.append
        )

    def left(self) -> set[str]:
        """What a pull has left behind, but for downloads that another may go on with."""
        kinds = ("layers", "configs", "blobs", "tmp")
        return {path.name for kind in kinds for path in (self.root / kind).iterdir()}

    def downloads(self) -> list[Path]:
        return list((self.root / "partial").iterdir())


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    return await Node(tmp_path / "images").open()


PACKED = {
    "gzip": gzip.compress,
    "several gzip members": lambda data: gzip.compress(data[:999]) + gzip.compress(data[999:]),
    "zstd": zstandard.compress,
    "several zstd frames": lambda data: (
        zstandard.compress(data[:999]) + zstandard.compress(data[999:])
    ),
    "nothing": lambda data: data,
}


@pytest.mark.parametrize("packed", PACKED)
async def test_an_image_is_here_as_its_registry_has_it(node: Node, packed: str) -> None:
    known = node.registry.add("1", [BASE, TOP], pack=PACKED[packed])

    pulled = await node.pull()

    image = node.store.catalog.inspect("reg.example/web:1")
    assert (pulled.image_id, pulled.digest, pulled.is_new) == (image.id, known, True)
    assert [name.familiar for name in image.digests] == [f"reg.example/web@{known}"]
    assert [Path(layer, "etc/greeting").read_bytes() for layer in node.store.catalog.resolve(image.id).layers] == [
        b"good day",
        b"hello",
    ]  # fmt: skip
    body, manifest = await node.store.catalog.manifest_of(image.id)
    assert (DOCKER_MANIFEST, body) == node.registry.manifests["1"]
    for one in manifest.layers:
        blob = node.store.content.blobs.path(one.digest).read_bytes()
        assert blob == node.registry.blobs[one.digest]
    assert node.downloads() == []


async def test_what_is_here_is_not_downloaded_again(node: Node) -> None:
    node.registry.add("1", [BASE, TOP])
    await node.pull()
    asked = node.registry.asked.copy()

    again = await node.pull()
    by_digest = await node.pull(f"reg.example/web@{again.digest}")

    assert (again.is_new, by_digest.image_id) == (False, again.image_id)
    assert [key for key, count in (node.registry.asked - asked).items() if count] == ["manifest"]
    assert node.heard[-1]["status"].startswith("Status: Image is up to date for ")


async def test_an_image_of_another_platform_alone_is_not_newer_each_time(node: Node) -> None:
    node.registry.add("1", [BASE], architecture="")

    assert [(await node.pull()).is_new for _ in range(2)] == [True, False]


async def test_an_image_whose_manifest_a_former_release_forgot_is_downloaded_again(
    node: Node,
) -> None:
    node.registry.add("1", [BASE, TOP])
    pulled = await node.pull()
    stored = replace(node.store.catalog.inspect(pulled.image_id).stored, manifest="")
    names = {name.key: stored.id for name in node.store.catalog.inspect(stored.id).names}
    node.store.content.write_index(Index(images={stored.id: stored}, names=names))
    await node.open()
    with pytest.raises(ConflictError, match="did not keep layer archives"):
        await node.store.catalog.manifest_of(stored.id)

    again = await node.pull()

    assert (again.image_id, again.is_new) == (stored.id, True)
    body, _ = await node.store.catalog.manifest_of(stored.id)
    assert (DOCKER_MANIFEST, body) == node.registry.manifests["1"]


async def test_a_manifest_that_the_disk_has_damaged_is_mended_by_a_pull(node: Node) -> None:
    known = node.registry.add("1", [BASE])
    pulled = await node.pull()
    node.store.content.blobs.path(known).write_bytes(b"damaged")
    await node.open()

    await node.pull()

    assert (await node.store.catalog.manifest_of(pulled.image_id))[0] == node.registry.manifests[
        "1"
    ][1]
    assert not (await node.pull()).is_new


async def test_a_tag_moves_and_the_former_image_stays_known_by_its_digest(node: Node) -> None:
    former = node.registry.add("1", [BASE])
    old = await node.pull()
    node.registry.add("1", [BASE, TOP])

    new = await node.pull()

    assert node.store.catalog.inspect("reg.example/web:1").id == new.image_id != old.image_id
    image = node.store.catalog.inspect(f"reg.example/web:1@{former}")
    assert (image.id, image.tags) == (old.image_id, ())


async def test_of_an_index_the_image_for_this_machine_is_taken(node: Node) -> None:
    own, foreign = node.registry.add("own", [BASE]), node.registry.add("foreign", [TOP], **FOREIGN)
    attested = node.registry.add("attested", [tar(file("x"))])
    unknown = {"os": "unknown", "architecture": "unknown"}
    index = node.registry.add_index("1", (attested, unknown), (foreign, FOREIGN), (own, OWN))

    mine, other = await node.pull(), await node.pull(platform=Platform(architecture="s390x"))

    assert (mine.digest, other.digest) == (index, index)
    assert node.store.catalog.inspect(mine.image_id).config.diff_ids == (digest(BASE),)
    assert node.store.catalog.inspect(other.image_id).config.diff_ids == (digest(TOP),)
    with pytest.raises(NotFoundError, match="no matching manifest for linux/riscv64"):
        await node.pull(platform=Platform(architecture="riscv64"))


async def test_a_broken_download_goes_on_where_it_was_also_after_a_restart(node: Node) -> None:
    node.registry.add("1", [BASE])
    blob = next(key for key, data in node.registry.blobs.items() if len(data) > len(NOISE))
    node.registry.breaks_after = {blob: 14_000}
    with pytest.raises(UnavailableError, match="broke off"):
        await node.pull()
    assert node.left() == set()

    await node.open()
    await node.pull()

    assert 14_000 in node.registry.offsets
    assert (node.store.catalog.inspect("reg.example/web:1").digests, node.downloads()) != ((), [])
    assert node.downloads() == []


async def test_a_download_that_nobody_goes_on_with_is_forgotten_after_a_day(node: Node) -> None:
    for tag in ("1", "2"):
        node.registry.add(tag, [tar(file(f"zeros{tag}", bytes(2_000_000)))])
    with pytest.raises(InvalidInputError, match="contains more than"):
        await node.pull()
    (former,) = node.downloads()
    os.utime(former, (0, 0))

    with pytest.raises(InvalidInputError, match="contains more than"):
        await node.pull("reg.example/web:2")

    assert len(node.downloads()) == 1
    assert not former.exists()


async def test_only_what_is_still_missing_must_fit_on_the_disk(node: Node) -> None:
    node.registry.add("1", [BASE])
    blob = next(key for key, data in node.registry.blobs.items() if len(data) > len(NOISE))
    free = FREE_BYTES_MIN + 15_000
    node.store.content.blobs.free_bytes = lambda: free
    with pytest.raises(SystemFailureError, match="no space left on device"):
        await node.pull()

    node.store.content.blobs.partial(blob).write_bytes(node.registry.blobs[blob][:14_000])
    await node.pull()

    assert node.registry.offsets[-1] == 14_000


async def test_a_disk_that_fills_up_ends_the_pull_and_gets_its_space_back(node: Node) -> None:
    node.registry.add("1", [BASE])
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, before[1]))  # writes fail as on a full disk
    try:
        with pytest.raises(SystemFailureError, match="image storage error"):
            await node.pull()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)

    assert (node.left(), node.downloads()) == (set(), [])
    assert (await node.pull()).is_new


async def test_layers_of_a_pull_that_broke_off_can_be_read_during_the_next(node: Node) -> None:
    node.registry.add("1", [BASE, TOP])
    base, top = [key for key, data in node.registry.blobs.items() if data[:1] != b"{"]
    blob_of = node.registry.blob

    async def blob(name, blob, *credentials, **options):
        if blob.digest == top:  # it comes once others can read the other layer
            await until(lambda: node.puller.readable.has(base))
        async for piece in blob_of(name, blob, *credentials, **options):
            yield piece

    node.registry.blob = blob
    node.registry.breaks_after = {top: 0}
    with pytest.raises(UnavailableError, match="broke off"):
        await node.pull()
    assert not node.puller.readable.has(base)

    await node.pull()

    assert node.registry.asked[base] == 1


async def test_a_damaged_download_is_begun_anew(node: Node) -> None:
    node.registry.add("1", [BASE])
    blob = next(key for key, data in node.registry.blobs.items() if len(data) > len(NOISE))
    node.store.content.blobs.partial(blob).write_bytes(b"damaged" * 100)

    await node.pull()

    assert node.registry.offsets[-2:] == [700, 0]


async def test_a_mirror_that_lies_is_passed_over(node: Node) -> None:
    node.registry.add("1", [BASE])
    for key, data in node.registry.blobs.items():
        node.registry.mirrored[key] = data[:-1] + b"!"

    await node.pull()

    assert node.store.catalog.inspect("reg.example/web:1").config.diff_ids == (digest(BASE),)


async def test_pulls_at_the_same_time_share_their_downloads(node: Node) -> None:
    node.registry.add("1", [BASE, TOP])
    node.registry.add("2", [BASE, tar(file("other"))])

    first, second, other = await asyncio.gather(
        node.pull(), node.pull(), node.pull("reg.example/web:2")
    )

    assert first.image_id == second.image_id != other.image_id
    counts = [count for key, count in node.registry.asked.items() if key != "manifest"]
    assert set(counts) == {1}


async def test_one_that_is_cancelled_leaves_nothing_and_does_not_end_another(node: Node) -> None:
    node.registry.add("1", [BASE, TOP])
    one, other = asyncio.ensure_future(node.pull()), asyncio.ensure_future(node.pull())
    while not node.registry.offsets:
        await asyncio.sleep(0)

    one.cancel()

    assert (await other).image_id
    with pytest.raises(asyncio.CancelledError):
        await one
    assert list((node.root / "tmp").iterdir()) == []


async def test_a_tag_is_kept_when_the_pull_that_moves_it_is_cancelled(node: Node) -> None:
    is_flushing, may_go_on = threading.Event(), threading.Event()

    def flush(_path: str) -> None:
        is_flushing.set()
        assert may_go_on.wait(10)

    node.registry.add("1", [BASE])
    await node.pull()
    await node.open(flush)
    node.registry.add("1", [BASE, TOP])
    pull = asyncio.ensure_future(node.pull())
    await until(is_flushing.is_set)

    pull.cancel()
    await asyncio.sleep(0)
    may_go_on.set()

    with pytest.raises(asyncio.CancelledError):
        await pull
    tagged = node.store.catalog.inspect("reg.example/web:1").id
    await node.open()
    assert node.store.catalog.inspect("reg.example/web:1").id == tagged


async def test_an_image_that_is_pruned_while_it_is_found_to_be_here_is_pulled_again(
    node: Node,
) -> None:
    known = node.registry.add("1", [BASE])
    await node.pull()
    is_asked, may_go_on = threading.Event(), threading.Event()

    def manifest(image: StoredImage) -> ImageManifest | None:
        is_asked.set()
        assert may_go_on.wait(10)
        return ContentStore.manifest(node.store.content, image)

    node.store.content.manifest = manifest
    pull = asyncio.ensure_future(node.pull())
    await until(is_asked.is_set)
    prune = asyncio.ensure_future(node.store.pruner.prune(lambda _: True))
    await until(lambda: not node.store.catalog.all())
    may_go_on.set()

    assert ((await pull).digest, (await pull).is_new) == (known, True)
    await prune
    assert node.store.catalog.inspect("reg.example/web:1").containers == 0


async def test_a_download_that_was_pruned_is_made_again(node: Node) -> None:
    node.registry.add("1", [BASE, tar(file("zeros", bytes(2_000_000)))])
    with pytest.raises(InvalidInputError, match="contains more than"):
        await node.pull()
    await node.store.pruner.prune(lambda _: True)
    assert node.downloads() == []
    node.registry.add("1", [BASE, TOP])

    assert (await node.pull()).is_new


class StalledRegistries(FakeRegistries):
    """Of large blobs the first part comes, and then for a long time nothing."""

    def __init__(self) -> None:
        super().__init__()
        self.may_go_on = asyncio.Event()

    async def blob(self, name, blob, credentials=ANONYMOUS, *, offset=0, mirrors=True):
        pieces = super().blob(name, blob, credentials, offset=offset, mirrors=mirrors)
        async for piece in pieces:
            yield piece
            offset += len(piece)
            if offset > WRITE_BYTES:
                await self.may_go_on.wait()


async def test_a_pull_that_comes_slowly_holds_up_no_archive(tmp_path: Path) -> None:
    node, slow = await Node(tmp_path / "images", Limits()).open(), StalledRegistries()
    noise = random.Random(1).randbytes(WRITE_BYTES + 100_000)
    slow.add("1", [tar(file(f"{n}", noise)) for n in range(unpackers_max())])
    name = parse_reference("slow.example/web:1")

    async with asyncio.TaskGroup() as group:
        group.create_task(Puller(node.store, slow).pull(name, platform=own_platform()))
        await until(
            lambda: len(list((node.root / "tmp").glob("*/unpackers/layer*"))) == unpackers_max()
        )

        async with asyncio.timeout(20):
            await node.store.load(chunks(docker_archive([TOP])))

        slow.may_go_on.set()
    assert node.store.catalog.has_name("slow.example/web:1")


def _wrong_count(registry: FakeRegistries) -> None:
    registry.add("1", [BASE], rootfs={"type": "layers", "diff_ids": [digest(BASE), digest(TOP)]})


def _chart(registry: FakeRegistries) -> None:
    registry.add("1", [BASE], config_type="application/vnd.cncf.helm.config.v1+json")


def _lying_diff_id(registry: FakeRegistries) -> None:
    _lying_diff_id_of(registry, [BASE], [digest(TOP)])


def _lying_diff_id_of(registry: FakeRegistries, layers: list[bytes], said: list[str]) -> None:
    registry.add("1", layers, pack=bytes, rootfs={"type": "layers", "diff_ids": said})


def _one_blob_for_two_layers(registry: FakeRegistries) -> None:
    _lying_diff_id_of(registry, [BASE, BASE], [digest(TOP), digest(BASE)])


def _bomb(registry: FakeRegistries) -> None:
    registry.add("1", [tar(file("zeros", bytes(2_000_000)))])


def _many_layers(registry: FakeRegistries) -> None:
    registry.add("1", [tar(file(f"f{number}")) for number in range(200)])


def _windows(registry: FakeRegistries) -> None:
    registry.add("1", [BASE], os="windows")


def _lying_blobs(registry: FakeRegistries) -> None:
    registry.add("1", [BASE])
    key = next(key for key, data in registry.blobs.items() if len(data) > len(NOISE))
    registry.blobs[key] = registry.blobs[key][:-1] + b"!"


def _endless_index(registry: FakeRegistries) -> None:
    inner = registry.add("0", [BASE])
    for _ in range(6):
        inner = registry.add_index("1", (inner, OWN))


def _huge(registry: FakeRegistries) -> None:
    registry.add("0", [BASE])
    body = json.loads(registry.manifests["0"][1])
    body["layers"][0]["size"] = 2**60
    registry.add_manifest("1", DOCKER_MANIFEST, json.dumps(body).encode())


HOSTILE = {
    "more layers in the config than in the manifest": (_wrong_count, "lists 2 layers"),
    "a helm chart": (_chart, "is not a container image"),
    "a layer that the config does not name": (_lying_diff_id, "layer digest mismatch"),
    "one blob as two layers": (_one_blob_for_two_layers, "several layers for one blob"),
    "a decompression bomb": (_bomb, "contains more than 1000000 bytes"),
    "more layers than overlayfs takes": (_many_layers, "more than 127 layers"),
    "an image of windows": (_windows, "cannot be used on this platform"),
    "other bytes than the manifest names": (_lying_blobs, "returned the wrong content"),
    "nested too deeply": (_endless_index, "nested too deeply"),
    "a layer of an exabyte": (_huge, "larger than"),
}


@pytest.mark.parametrize("case", HOSTILE)
async def test_what_cannot_be_is_refused_and_leaves_nothing(node: Node, case: str) -> None:
    make, words = HOSTILE[case]
    make(node.registry)

    with pytest.raises(SwarmdError, match=words):
        await node.pull()

    assert node.left() == set()
    assert node.store.catalog.all() == []


async def test_a_layer_that_is_here_is_no_answer_for_a_blob_that_is_another(node: Node) -> None:
    """Else an image would be given the files of any other on this node, and could be pushed to nobody."""
    node.registry.add("private", [BASE])
    await node.pull("reg.example/web:private")
    _lying_diff_id_of(node.registry, [TOP], [digest(BASE)])

    with pytest.raises(InvalidInputError, match="layer digest mismatch"):
        await node.pull()


async def test_a_layer_that_is_packed_otherwise_is_the_same(node: Node) -> None:
    node.registry.add("1", [BASE])
    node.registry.add("2", [BASE], pack=zstandard.compress, config={"Cmd": ["false"]})
    await node.pull()

    await node.pull("reg.example/web:2")
    await node.store.pruner.remove("reg.example/web:1", force=False, is_running=lambda _: False)

    assert Path(node.store.catalog.resolve("reg.example/web:2").layers[0], "etc/greeting").exists()


async def test_a_missing_image_is_said_in_the_registrys_words(node: Node) -> None:
    with pytest.raises(NotFoundError, match="manifest unknown"):
        await node.pull("reg.example/nothing:1")
    node.registry.add_manifest(
        "2", "application/vnd.docker.distribution.manifest.v1+json", b'{"schemaVersion": 1}'
    )
    with pytest.raises(InvalidInputError, match="schema 1"):
        await node.pull("reg.example/web:2")


async def test_messages_are_dockers(node: Node) -> None:
    node.registry.add("1", [BASE])

    pulled = await node.pull()

    layer = next(message["id"] for message in node.heard if message["status"] == "Pull complete")
    reported = [(message["status"], message.get("id")) for message in node.heard]
    assert reported[0] == ("Pulling from web", "1")
    for status in ("Pulling fs layer", "Downloading", "Verifying Checksum", "Download complete"):
        assert (status, layer) in reported
    assert reported[-2:] == [
        (f"Digest: {pulled.digest}", None),
        ("Status: Downloaded newer image for reg.example/web:1", None),
    ]


TOO_MANY = {"more than 2000 manifests": 2001, "more than 30000 commas": 10_001}


@pytest.mark.parametrize("reason", TOO_MANY)
async def test_an_index_that_would_hold_up_the_daemon_is_refused(node: Node, reason: str) -> None:
    image = node.registry.add("one", [])
    node.registry.add_index("1", *[(image, {})] * TOO_MANY[reason])

    with pytest.raises(InvalidInputError, match=reason):
        await node.puller.pull(parse_reference("reg.example/web:1"), platform=own_platform())


async def test_a_stored_manifest_is_found_only_by_its_own_repository(node: Node) -> None:
    image = node.registry.add("one", [])
    index = node.registry.add_index("1", (image, {"os": "linux", "architecture": architecture()}))
    name, other = parse_reference("reg.example/web:1"), parse_reference("evil.example/web:1")
    await node.puller.pull(name, platform=own_platform())

    for key in (index, image):
        assert (
            await node.store.catalog.stored_manifest(name.with_digest(key))
            == node.registry.manifests[key][1]
        )
        assert await node.store.catalog.stored_manifest(other.with_digest(key)) == b""
