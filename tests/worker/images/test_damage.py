"""The image store after a power failure, and with damaged files."""

import os
from pathlib import Path

import pytest

from common.errors import NotFoundError
from common.events import EventLog
from common.system.clock import SystemClock
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore
from worker.images.store import ImageStore

pytestmark = needs_root

ARCHIVE = docker_archive([tar(file("data", b"content"))], tags=["app:1"])
BUILT = "sha256:" + "b" * 64


async def opened(root: Path) -> ImageStore:
    clock, content = SystemClock(), ContentStore(str(root / "images"), flush=lambda _path: None)
    kept = frozenset({BUILT})
    store = ImageStore("", clock, EventLog(clock), content=content, kept=lambda: kept)
    await store.open()
    return store


async def loaded(root: Path) -> tuple[str, Path]:
    """The id of a stored image, and the file in its layer."""
    store = await opened(root)
    (image,) = await store.load(chunks(ARCHIVE))
    return image.id, Path(store.catalog.resolve("app:1").layers[0], "data")


@pytest.mark.parametrize("is_reboot", [False, True])
@pytest.mark.parametrize("is_flushed", [False, True])
async def test_a_cached_layer_outlasts_a_reboot_only_if_it_was_flushed(
    tmp_path: Path, is_flushed: bool, is_reboot: bool
) -> None:
    store = await opened(tmp_path)
    (tmp_path / "files").mkdir()
    (tmp_path / "blob").write_bytes(b"blob")
    store.content.adopt_files(BUILT, tmp_path / "files", 0)
    store.content.adopt_blob(BUILT, tmp_path / "blob")
    if is_flushed:
        await store.flush()
    if is_reboot:
        (tmp_path / "images" / "boot-id").write_text("another")

    content = (await opened(tmp_path)).content

    is_kept = is_flushed or not is_reboot
    assert content.has_layer(BUILT) == (content.blobs.size(BUILT) is not None) == is_kept
    assert content.quarantine.summary() == ""


async def test_an_unreferenced_layer_with_an_empty_size_is_garbage(tmp_path: Path) -> None:
    leftover = tmp_path / "images" / "layers" / ("a" * 64)
    leftover.mkdir(parents=True)
    (leftover / "size").touch()

    store = await opened(tmp_path)

    assert not leftover.exists()
    assert store.content.quarantine.summary() == ""


async def test_a_layer_is_unpacked_again_and_the_damaged_one_is_kept(tmp_path: Path) -> None:
    image_id, data = await loaded(tmp_path)
    os.truncate(data, 3)
    store = await opened(tmp_path)

    await store.repair.check_image(image_id)

    assert data.read_bytes() == b"content"
    assert [path.read_bytes() for path in tmp_path.glob("damaged/**/data")] == [b"con"]


async def test_an_image_with_a_damaged_layer_and_blob_is_removed_until_it_is_loaded_again(
    tmp_path: Path,
) -> None:
    image_id, data = await loaded(tmp_path)
    data.unlink()
    store = await opened(tmp_path)
    _, manifest = await store.catalog.manifest_of(image_id)
    store.content.blobs.path(manifest.layers[0].digest).write_bytes(b"x" * manifest.layers[0].size)

    with pytest.raises(NotFoundError, match="damaged layer"):
        await store.repair.check_image(image_id)

    assert "pull, load or build app:1 again" in store.content.quarantine.summary()
    assert (await opened(tmp_path)).catalog.all() == []
    await store.load(chunks(ARCHIVE))
    assert data.read_bytes() == b"content"


async def test_a_layer_of_an_earlier_release_is_used_without_a_summary(tmp_path: Path) -> None:
    image_id, data = await loaded(tmp_path)
    for name in ("summary", "implicit"):
        (data.parents[1] / name).unlink()
    store = await opened(tmp_path)

    await store.repair.check_image(image_id)

    assert store.content.quarantine.summary() == ""


async def test_a_lost_index_is_rebuilt_with_the_manifests(tmp_path: Path) -> None:
    image_id, _ = await loaded(tmp_path)
    before = await (await opened(tmp_path)).catalog.manifest_of(image_id)
    (tmp_path / "images" / "index").unlink()

    store = await opened(tmp_path)

    assert await store.catalog.manifest_of(image_id) == before


async def test_storing_an_image_again_replaces_no_flushed_file(tmp_path: Path) -> None:
    await loaded(tmp_path)
    before = {path: path.stat().st_ino for path in tmp_path.glob("images/blobs/*")}

    await loaded(tmp_path)

    assert {path: path.stat().st_ino for path in before} == before
