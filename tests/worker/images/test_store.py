"""Archives in, images out; and after anything hostile, nothing has changed."""

import asyncio
import errno
import gzip
import os
import tarfile
import threading
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from common.encoding.codec import decode, encode
from common.error_codes import ErrorCode
from common.errors import ConflictError, InvalidInputError, NotFoundError, SystemFailureError
from common.events import EventLog
from common.images.reference import parse_reference
from common.protocol.volume_messages import SleepingService
from common.system.clock import SystemClock
from tests.support.archives import (
    chunks,
    digest,
    directory,
    docker_archive,
    entry,
    file,
    hardlink,
    symlink,
    tar,
)
from tests.support.local_node import until
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore, Index, NewImage, StoredImage
from worker.images.limits import Limits
from worker.images.store import ARCHIVES_AT_A_TIME, ImageStore
from worker.images.unpacker.process import UnpackedLayer

pytestmark = needs_root

LIMITS = Limits(layer_bytes=1_000_000, layer_entries=50, archive_bytes=2_000_000)
LAYER = tar(directory("etc"), file("etc/greeting", b"hello"), hardlink("etc/again", "etc/greeting"))
TOP = tar(file("etc/greeting", b"good day"))


async def store_in(root: Path) -> ImageStore:
    clock = SystemClock()
    content = ContentStore(str(root), flush=lambda _path: None)
    store = ImageStore(str(root), clock, EventLog(clock), limits=LIMITS, content=content)
    await store.open()
    return store


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    return await store_in(tmp_path / "images")


def tree(root: Path) -> list[tuple[str, bytes]]:
    found = []
    for path in sorted(root.rglob("*")):
        content = os.fsencode(path.readlink()) if path.is_symlink() else b""
        name = str(path.relative_to(root))
        found.append((name, content or (path.read_bytes() if path.is_file() else b"")))
    return found


async def test_an_image_is_loaded_and_found_under_its_names_and_its_id(store: ImageStore) -> None:
    config = {"Cmd": ["serve"], "Env": ["A=1"], "WorkingDir": "/srv", "User": "web"}

    loaded = await store.load(chunks(docker_archive([LAYER, TOP], config=config)))

    image = store.catalog.resolve("hello:1")
    assert [(item.id, [name.familiar for name in item.names]) for item in loaded] == [
        (image.id, ["hello:1"])
    ]
    assert image == store.catalog.resolve(image.id)
    assert image == store.catalog.resolve(image.id[7:19])
    assert (image.cmd, image.env) == (("serve",), ("A=1",))
    assert (image.working_dir, image.user) == ("/srv", "web")
    assert [tree(Path(layer))[-1] for layer in image.layers] == [
        ("etc/greeting", b"good day"),
        ("etc/greeting", b"hello"),
    ]
    assert store.catalog.inspect("hello:1").stored.size_bytes == len("hello" + "good day")


async def test_archives_that_come_slowly_hold_up_no_other(store: ImageStore) -> None:
    waiting, may_end = [], asyncio.Event()

    async def slow() -> AsyncIterator[bytes]:
        waiting.append("")
        await may_end.wait()
        async for chunk in chunks(docker_archive([TOP], tags=["slow"])):
            yield chunk

    async with asyncio.TaskGroup() as group:
        for _ in range(ARCHIVES_AT_A_TIME):
            group.create_task(store.load(slow()))
        await until(lambda: len(waiting) == ARCHIVES_AT_A_TIME)

        async with asyncio.timeout(20):
            await store.load(chunks(docker_archive([LAYER])))
            await store.import_(chunks(LAYER), name=None)

        may_end.set()
    assert store.catalog.has_name("slow")


async def test_images_share_layers_and_survive_a_restart(store: ImageStore, tmp_path: Path) -> None:
    await store.load(chunks(docker_archive([LAYER], tags=["one"])))
    await store.load(chunks(docker_archive([LAYER, TOP], tags=["two"])))

    again = await store_in(tmp_path / "images")

    assert len(list((tmp_path / "images/layers").iterdir())) == 2
    assert again.catalog.resolve("one").layers == again.catalog.resolve("two").layers[1:]


@pytest.mark.parametrize("pack", [gzip.compress, lambda data: data])
async def test_compressed_layers_and_archives_are_the_same_image(
    store: ImageStore, pack: Callable[[bytes], bytes]
) -> None:
    plain_id = (await store.load(chunks(docker_archive([LAYER]))))[0].id

    packed = docker_archive([LAYER], compressed=[pack(LAYER)])

    assert (await store.load(chunks(pack(packed))))[0].id == plain_id


async def test_importing_a_tar_makes_a_one_layer_image_with_these_settings(
    store: ImageStore,
) -> None:
    settings = {"Cmd": ["httpd", "-f"], "Env": ["A=1"], "ExposedPorts": {"80/tcp": {}}}

    image_id = await store.import_(chunks(LAYER), name=parse_reference("site"), settings=settings)

    image = store.catalog.inspect("site:latest")
    assert (image.id, image.config.diff_ids) == (image_id, (digest(LAYER),))
    assert image.config.settings == {
        "Cmd": ["httpd", "-f"],
        "Env": ["A=1"],
        "ExposedPorts": {"80/tcp": {}},
    }


async def test_devices_are_left_out_and_names_may_begin_at_the_root(store: ImageStore) -> None:
    """As in images of databases and of Go programs that many people run."""
    layer = tar(
        file("/app/server", b"serve"),
        hardlink("app/again", "/app/server"),
        entry("dev/console", kind=tarfile.CHRTYPE, devmajor=5, devminor=1),
        entry("dev/disk", kind=tarfile.BLKTYPE, devmajor=8),
        directory("dev/shm"),
    )

    await store.load(chunks(docker_archive([layer])))

    (unpacked,) = store.catalog.resolve("hello:1").layers
    found = {name: data for name, data in tree(Path(unpacked)) if data}
    assert found == {"app/server": b"serve", "app/again": b"serve"}
    assert [name for name, _ in tree(Path(unpacked)) if name.startswith("dev")] == [
        "dev",
        "dev/shm",
    ]


async def _import(store: ImageStore, layer: bytes) -> None:
    await store.import_(chunks(layer), name=parse_reference("evil"))


async def _load(store: ImageStore, layer: bytes) -> None:
    await store.load(chunks(docker_archive([TOP, layer], tags=["good", "evil"])))


async def _load_compressed(store: ImageStore, layer: bytes) -> None:
    await store.load(chunks(docker_archive([layer], compressed=[gzip.compress(layer)])))


WAYS = {"import": _import, "load": _load, "load compressed": _load_compressed}
HOSTILE_LAYERS = {
    "a hard link above the root": ([hardlink("a", "../../etc/passwd")], "escapes|not in this layer"),
    "an absolute hard link": ([hardlink("a", "/etc/passwd")], "not in this layer"),
    "a hard link to what is not in the layer": ([hardlink("a", "etc/passwd")], "not in this layer"),
    "a loop of symlinks": ([symlink("a", "b"), symlink("b", "a"), file("a/f")], "Too many levels"),
    "a symlink that grows": ([symlink("a", "a/" * 2000), file("a/f")], "Too many levels"),
    "a hard link through a symlink": ([symlink("a", "/outside"), hardlink("b", "a/secret")], "not in this layer"),
    "a file below a file": ([file("a"), file("a/b")], "a/b"),
    "a whiteout of the parent": ([file(".wh...", b"")], "not a valid whiteout"),
    "too many entries": ([file(f"f{number}") for number in range(51)], "more than 50 entries"),
    "too many directories without entries": ([file(f"{n}/" + "d/" * 25 + "f") for n in range(2)], "more than 50"),
    "too many bytes": ([file("zeros", bytes(1_000_001))], "more than 1000000 bytes"),
    "an owner beyond 32 bits": ([entry("a", uid=2**40)], "has an invalid owner"),
    "a path of 5,000 bytes": ([file("/".join(["d" * 99] * 50))], "too long"),
}  # fmt: skip


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("name", HOSTILE_LAYERS)
async def test_a_hostile_layer_is_refused_and_nothing_changes(
    store: ImageStore, tmp_path: Path, name: str, way: str
) -> None:
    entries, reason = HOSTILE_LAYERS[name]
    await store.load(chunks(docker_archive([LAYER], tags=["good"])))
    before, layer = tree(tmp_path), tar(*entries)

    with pytest.raises(InvalidInputError, match=reason):
        await WAYS[way](store, layer)

    assert tree(tmp_path) == before
    assert tree(Path("/outside")) == []


HUGE_HEADER = entry("pax", kind=tarfile.XHDTYPE)[0]
HUGE_HEADER.size = 2**32
LAYERS_MISSING = tar(file("c", b"{}"), file("manifest.json", b'[{"Config": "c", "Layers": ["l"]}]'))
GZIP_BOMB = gzip.compress(LAYER + bytes(2_000_000))
ARCHIVES = {
    "is empty": (b"", "invalid archive"),
    "is not a tar": (b"hello" * 1000, "invalid archive"),
    "has no manifest": (tar(file("readme")), "neither manifest.json nor index.json"),
    "is truncated in a layer": (docker_archive([LAYER])[:4000], "unexpected end of data"),
    "is truncated after an entry": (tar(file("manifest.json", b"[]"))[:1024], "unexpected end of data"),
    "is a truncated gzip": (gzip.compress(docker_archive([LAYER]))[:-20], "invalid archive"),
    "has a damaged gzip": (gzip.compress(docker_archive([LAYER]))[:200] + b"x" * 300, "invalid archive"),
    "names a layer it does not have": (LAYERS_MISSING, "'l' is missing"),
    "has a layer of another digest": (docker_archive([LAYER], diff_ids=[digest(b"x")]), "layer digest mismatch"),
    "has a truncated layer": (docker_archive([LAYER], compressed=[LAYER[:2000]]), "invalid archive"),
    "has a layer that is no tar": (docker_archive([LAYER], compressed=[b"x" * 3000]), "invalid archive"),
    "has a config that is none": (docker_archive([LAYER], config={"Env": "A"}), "Env is not a list of strings"),
    "has other layers": (docker_archive([LAYER], diff_ids=[digest(LAYER)] * 2), "2 layers, but the manifest lists 1"),
    "has a name that is no name": (docker_archive([LAYER], tags=["Hello:1"]), "must be lowercase"),
    "climbs out": (tar(file("../manifest.json")), "escapes the image root"),
    "has a device": (tar(entry("d", kind=tarfile.CHRTYPE)), "is a device node"),
    "has a link that climbs out": (tar(symlink("manifest.json", "../passwd")), "escapes the image root"),
    "has a manifest that is its own link": (tar(symlink("manifest.json", "manifest.json")), "neither"),
    "has a pax header of 4 GiB": (HUGE_HEADER.tobuf(tarfile.GNU_FORMAT) + bytes(2048), "header size .4294967296 bytes"),
    "is a gzip bomb": (gzip.compress(bytes(3_000_000)), "more than 2000000 bytes"),
    "has a gzip bomb for a layer": (docker_archive([LAYER], compressed=[GZIP_BOMB]), "more than 1000000 bytes"),
    "has JSON too deep": (tar(file("manifest.json", b"[" * 100_000)), "not JSON"),
}  # fmt: skip


@pytest.mark.parametrize("name", ARCHIVES)
async def test_an_archive_is_refused_and_nothing_changes_when_it(
    store: ImageStore, tmp_path: Path, name: str
) -> None:
    data, reason = ARCHIVES[name]
    before = tree(tmp_path)

    with pytest.raises(InvalidInputError, match=reason):
        await store.load(chunks(data))

    assert tree(tmp_path) == before


@pytest.mark.parametrize("cut", [600, 1024, 1300, 2048])
async def test_a_truncated_tar_is_not_imported(store: ImageStore, tmp_path: Path, cut: int) -> None:
    before = tree(tmp_path)

    with pytest.raises(InvalidInputError, match="invalid archive"):
        await store.import_(chunks(LAYER[:cut]), name=None)

    assert tree(tmp_path) == before


async def test_the_last_name_takes_the_image_and_the_layers_that_only_it_needs(
    store: ImageStore, tmp_path: Path
) -> None:
    await store.load(chunks(docker_archive([LAYER], tags=["one:1"])))
    await store.load(chunks(docker_archive([LAYER, TOP], tags=["two:1"])))
    await store.tagger.tag("two:1", parse_reference("alias"))

    first = await store.pruner.remove("two:1", force=False, is_running=lambda _id: False)
    second = await store.pruner.remove("alias", force=False, is_running=lambda _id: False)

    assert [item.untagged for item in first] == ["two:1"]
    assert [bool(item.deleted) for item in second] == [False, True]
    left = [path.name for path in (tmp_path / "images/layers").iterdir()]
    assert left == [digest(LAYER)[7:]]
    with pytest.raises(
        NotFoundError,
        match="No such image: two:1",
        check=lambda error: error.code is ErrorCode.NO_SUCH_IMAGE,
    ):
        store.catalog.resolve("two:1")


async def test_an_image_in_use_stays(store: ImageStore) -> None:
    await store.load(chunks(docker_archive([LAYER])))
    image_id = store.catalog.resolve("hello:1").id
    store.catalog.hold(image_id, "c" * 64)

    with pytest.raises(ConflictError, match="cccccccccccc is using its referenced image"):
        await store.pruner.remove("hello:1", force=False, is_running=lambda _id: True)
    with pytest.raises(ConflictError, match=r"cannot be forced.*running container"):
        await store.pruner.remove(image_id, force=True, is_running=lambda _id: True)

    store.catalog.release("c" * 64)
    await store.pruner.remove("hello:1", force=False, is_running=lambda _id: True)


@pytest.mark.parametrize("is_pinned", [False, True])
async def test_the_image_of_a_sleeping_service_stays(store: ImageStore, is_pinned: bool) -> None:
    (image,) = await store.load(chunks(docker_archive([LAYER], tags=["hello:1", "hello:2"])))
    name = f"hello:1@{image.id}" if is_pinned else "hello:1"
    elsewhere = SleepingService(service_id="s2", name="moved")
    store.pruner.sleeping_services = lambda: (
        elsewhere,
        SleepingService(service_id="s1", name="web", image=name),
    )

    async def remove(reference: str) -> None:
        await store.pruner.remove(reference, force=True, is_running=lambda _id: False)

    await remove("hello:2")
    for reference in ("hello:1", image.id):
        with pytest.raises(ConflictError, match="used by the sleeping service web"):
            await remove(reference)
    assert store.pruner.sleeping_ids() == {image.id}
    store.pruner.sleeping_services = lambda: (elsewhere,)
    await remove("hello:1")


async def test_no_container_is_made_from_an_image_while_it_is_removed(store: ImageStore) -> None:
    await store.load(chunks(docker_archive([LAYER])))
    is_writing, may_go_on = threading.Event(), threading.Event()

    def write_index(index: Index) -> None:
        is_writing.set()
        assert may_go_on.wait(10)
        ContentStore.write_index(store.content, index)

    store.content.write_index = write_index
    removal = asyncio.ensure_future(
        store.pruner.remove("hello:1", force=False, is_running=lambda _id: False)
    )
    await until(is_writing.is_set)

    with pytest.raises(NotFoundError):
        store.catalog.resolve("hello:1")

    may_go_on.set()
    assert len(await removal) == 2


@pytest.mark.parametrize("way", ["import", "load"])
async def test_an_image_that_the_disk_refuses_to_record_leaves_nothing(
    store: ImageStore, tmp_path: Path, way: str
) -> None:
    before = tree(tmp_path)

    def write_index(_index: Index) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    store.content.write_index = write_index

    with pytest.raises(SystemFailureError, match="No space left"):
        await WAYS[way](store, LAYER)

    assert tree(tmp_path) == before


async def test_an_image_whose_removal_the_disk_refuses_stays(store: ImageStore) -> None:
    await store.load(chunks(docker_archive([LAYER])))

    def write_index(_index: Index) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    store.content.write_index = write_index

    with pytest.raises(SystemFailureError, match="No space left"):
        await store.pruner.remove("hello:1", force=False, is_running=lambda _id: False)

    assert Path(store.catalog.resolve("hello:1").layers[0], "etc/greeting").exists()


async def test_an_image_is_whole_though_another_with_its_layers_is_removed_meanwhile(
    store: ImageStore,
) -> None:
    await store.load(chunks(docker_archive([LAYER], tags=["below:1"])))
    is_known, may_go_on = threading.Event(), threading.Event()

    def known_blobs() -> dict:
        found = ImageStore.known_blobs(store)
        is_known.set()
        assert may_go_on.wait(10)
        return found

    store.known_blobs = known_blobs
    load = asyncio.ensure_future(store.load(chunks(docker_archive([LAYER, TOP], tags=["web:1"]))))
    await until(is_known.is_set)

    await store.pruner.remove("below:1", force=False, is_running=lambda _id: False)
    may_go_on.set()

    (loaded,) = await load
    _, manifest = await store.catalog.manifest_of(loaded.id)
    assert len(manifest.layers) == 2


async def test_leftovers_of_a_crash_are_removed_at_the_start(
    store: ImageStore, tmp_path: Path
) -> None:
    await store.load(chunks(docker_archive([LAYER])))
    before = tree(tmp_path)
    root = tmp_path / "images"
    (root / "tmp/abandoned/x").mkdir(parents=True)
    (root / "tmp/index").write_bytes(b"half")
    (root / "layers" / ("a" * 64) / "fs").mkdir(parents=True)
    (root / "configs" / ("b" * 64)).write_bytes(b"{}")

    again = await store_in(root)

    assert tree(tmp_path) == before
    assert again.catalog.resolve("hello:1") == store.catalog.resolve("hello:1")


async def test_one_damaged_config_keeps_no_other_image_away(
    store: ImageStore, tmp_path: Path
) -> None:
    (damaged,) = await store.load(chunks(docker_archive([LAYER], tags=["damaged"])))
    await store.load(chunks(docker_archive([TOP], tags=["good"])))
    config = tmp_path / "images/configs" / damaged.id.removeprefix("sha256:")
    config.write_bytes(bytes(config.stat().st_size))

    again = await store_in(tmp_path / "images")

    assert [image.names[0].familiar for image in again.catalog.all()] == ["good:latest"]


async def test_one_config_that_cannot_be_read_any_more_keeps_no_other_image_away(
    store: ImageStore, tmp_path: Path
) -> None:
    """One that is nested as deeply as can be read is too deep for a longer stack, or another Python."""
    await store.load(chunks(docker_archive([TOP], tags=["good"])))
    (good,) = store.catalog.all()
    config = b"[" * 100_000
    odd = StoredImage(id=digest(config), layers=(), size_bytes=0, added_at=0.0)
    (tmp_path / "images/configs" / odd.id.removeprefix("sha256:")).write_bytes(config)
    images, names = {good.id: good.stored, odd.id: odd}, {good.names[0].key: good.id, "a:1": odd.id}
    store.content.write_index(Index(images=images, names=names))

    again = await store_in(tmp_path / "images")

    assert [image.names[0].familiar for image in again.catalog.all()] == ["good:latest"]
    assert not again.catalog.has_name("a:1")


async def test_what_an_unpacker_gives_is_checked(store: ImageStore, tmp_path: Path) -> None:
    """One that was taken over by a layer could leave anything where its result is expected."""
    victim = tmp_path / "victim"
    victim.mkdir()
    found = UnpackedLayer(diff_id=digest(LAYER), size_bytes=1, blob=digest(b"good"), blob_size=4)
    async with store.staging.workspace() as workspace:
        seen = workspace.path / "unpackers"
        seen.mkdir()
        (seen / "layer0").symlink_to(victim)
        with pytest.raises(SystemFailureError, match="did not return a directory"):
            workspace._take_layer("layer0", found)
        (seen / "layer0.blob").write_bytes(b"evil")
        with pytest.raises(SystemFailureError, match="did not return the blob"):
            workspace._take_blob("layer0.blob", found.blob)
    assert list(victim.iterdir()) == []


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerImage:
    """``StoredImage`` as the release before the swarm's own images had it."""

    id: str
    layers: tuple[str, ...]
    size_bytes: int
    added_at: float
    tagged_at: float = 0.0
    manifest: str = ""
    parent: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerIndex:
    images: Mapping[str, FormerImage]
    names: Mapping[str, str]


async def test_a_store_of_the_former_release_opens_and_it_opens_ours(
    store: ImageStore, tmp_path: Path
) -> None:
    (loaded,) = await store.load(chunks(docker_archive([LAYER], tags=["hello:1"])))
    (path,) = tmp_path.rglob("index")
    expected = store.catalog.inspect("hello:1").stored

    former = decode(FormerIndex, path.read_bytes())
    path.write_bytes(encode(former))
    again = ImageStore(str(path.parent), SystemClock(), EventLog(SystemClock()))
    await again.open()

    assert former.images[loaded.id].manifest == expected.manifest
    assert again.catalog.inspect("hello:1").stored == expected


LOCAL = {
    # what the image was before, and whether the new one came from other nodes alone: whether it is local then
    ("of other nodes alone", None): True,
    ("of other nodes alone", True): True,
    ("of other nodes alone", False): False,
    ("of a registry", None): False,
    ("of a registry", True): False,
    ("of a registry", False): False,
    ("loaded", True): True,
    ("loaded", False): False,
}


@pytest.mark.parametrize(("before", "is_local"), LOCAL)
async def test_once_a_registry_has_an_image_no_node_calls_it_its_own(
    store: ImageStore, before: str, is_local: bool | None
) -> None:
    (loaded,) = await store.load(chunks(docker_archive([LAYER], tags=["hello:1"])))
    config = store.catalog.inspect(loaded.id).config
    new = NewImage(config=config, config_json=await store.catalog.config_json(loaded.id))
    names = {f"docker.io/library/hello@{loaded.id}": loaded.id}

    for came in (before == "of other nodes alone", is_local)[before == "loaded" :]:
        async with store.staging.workspace() as workspace:
            await store.writer.publish(workspace, {loaded.id: replace(new, is_local=came)}, names)

    assert store.catalog.inspect(loaded.id).stored.is_local is LOCAL[before, is_local]


async def test_an_image_that_the_swarm_needs_here_stays_until_somebody_removes_it(
    store: ImageStore,
) -> None:
    await store.load(chunks(docker_archive([LAYER], tags=["needed:1"])))
    await store.load(chunks(docker_archive([TOP], tags=["other:1"])))

    async def find_needed(images):
        return [image.id for image in images if image.tags[0].familiar == "needed:1"]

    store.pruner.find_needed = find_needed

    await store.pruner.prune(lambda _: True)
    assert [image.tags[0].familiar for image in store.catalog.all()] == ["needed:1"]

    await store.pruner.remove("needed:1", force=False, is_running=lambda _: False)
    assert store.catalog.all() == []


async def test_an_import_with_a_name_above_the_root_is_refused(store: ImageStore) -> None:
    with pytest.raises(InvalidInputError, match="escapes the image root"):
        await _import(store, tar(file("a/../../evil")))
