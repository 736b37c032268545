"""Which images a backup has, and how the leader reads them from nodes that it does not trust."""

import io
import json
import tarfile
from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.errors import UnavailableError
from common.images.oci import OCI_LAYER_GZIP, Descriptor, digest_of, layout_path, manifest_of
from common.model.backup import ImageBackup
from common.model.image_tag import ImageTag
from common.model.service import PinnedImage, ServiceSpec
from common.protocol.image_messages import HeldImage, HeldImages
from manager.data.backups.images import UNNAMED, local_images
from manager.data.backups.interfaces import ImageUnavailableError
from manager.data.backups.sources import LeaderSources
from manager.images.catalog import Catalog
from manager.images.needs import needs_of
from manager.orchestrator.transitions import created
from manager.store.state import State
from manager.store.watch import Changed
from tests.support.builders import node, template
from tests.support.fake_clock import FakeClock

CONFIG, LAYER = b"{}", bytes(range(256)) * 3
BODY = manifest_of(
    CONFIG, [Descriptor(media_type=OCI_LAYER_GZIP, digest=digest_of(LAYER), size=len(LAYER))]
)
NAME, DIGEST = "docker.io/library/web", digest_of(BODY)
IMAGE = ImageBackup(name=NAME, digest=DIGEST, tags=(f"{NAME}:1",))
SAVED = replace(IMAGE, snapshot_id="a" * 64)
TAG = ImageTag(id=f"{NAME}:1", digest=DIGEST)


def swarm(*objects, holders=(), image="web:1") -> tuple[State, Catalog]:
    state, catalog = State(), Catalog()
    service = created(
        "web",
        ServiceSpec(name="web", task_template=template(image)),
        0.0,
        PinnedImage(digest=DIGEST if image == "web:1" else ""),
    )
    state.put(1, [Changed(None, one) for one in (service, node("w1"), node("w2"), *objects)])
    held = HeldImage(
        id=digest_of(CONFIG), manifest=DIGEST, names=("docker.io/library/postgres:17",)
    )
    for holder in holders:
        catalog.take(holder, HeldImages(images=(held,)))
    return state, catalog


CASES = {
    "a local image": ((), ("w1",), True, (), [replace(IMAGE, tags=())]),
    "one from a registry": ((), ("w1",), False, (), []),
    "one from a registry that no node has pulled": ((), (), False, (), []),
    "one that was pushed": ((replace(TAG, is_released=True),), ("w1",), False, (), []),
    "a build that a worker claims to have pulled": ((TAG,), ("w1",), False, (), [IMAGE]),
    "a build whose nodes are down, so that it is reported": ((TAG,), (), False, (), [IMAGE]),
    "the same, if an earlier backup has it": ((TAG,), (), False, (SAVED,), [SAVED]),
}


@pytest.mark.parametrize(
    ("tags", "holders", "is_local", "saved", "expected"), CASES.values(), ids=CASES
)
async def test_the_selection(tags, holders, is_local, saved, expected) -> None:
    state, catalog = swarm(*tags, holders=holders)
    needs = await needs_of(state, lambda *_: "")
    assert local_images(state, needs, catalog, lambda _: is_local, saved) == expected


ID = digest_of(CONFIG)
BY_ID = ImageBackup(name=UNNAMED, digest=DIGEST, id=ID)
SAVED_BY_ID = replace(BY_ID, snapshot_id="a" * 64)
ID_CASES = {
    "a full ID": (ID, ("w1",), (), [BY_ID]),
    "a short ID": (ID[7:19], ("w1",), (), [replace(BY_ID, id=ID[7:19])]),
    "no node has it": (ID, (), (), [replace(BY_ID, digest="", error="no connected node has it")]),
    "only an earlier backup has it": (ID, (), (SAVED_BY_ID,), [SAVED_BY_ID]),
    "a name that consists of hexadecimal digits": ("cafe", (), (), []),
}


@pytest.mark.parametrize(("image", "holders", "saved", "expected"), ID_CASES.values(), ids=ID_CASES)
async def test_an_image_that_is_named_by_id(image, holders, saved, expected) -> None:
    state, catalog = swarm(holders=holders, image=image)
    needs = await needs_of(state, lambda *_: "")
    assert local_images(state, needs, catalog, lambda _: False, saved) == expected


async def test_a_node_cannot_pass_off_another_image_under_an_id() -> None:
    assert layout_path(ID) in await Sources(w1=LAYER).files(BY_ID)
    with pytest.raises(ImageUnavailableError, match="a different image under this ID"):
        await Sources(w1=LAYER).files(replace(BY_ID, id=digest_of(b"other")))


class Stream:
    def __init__(self, data: bytes) -> None:
        self._pieces = [data[start : start + 100] for start in range(0, len(data), 100)]

    async def read(self) -> bytes:
        return self._pieces.pop(0) if self._pieces else b""

    def close(self) -> None:
        self._pieces.clear()


class Sources(LeaderSources):
    """Each worker has the config, and sends what it likes as the layer."""

    def __init__(self, **layers: bytes | None) -> None:
        state, catalog = swarm(holders=layers)

        async def manifest(*_):
            return SimpleNamespace(body=BODY)

        sharing = SimpleNamespace(catalog=catalog, resolver=SimpleNamespace(manifest=manifest))
        super().__init__(SimpleNamespace(state=state), lambda: sharing, None, FakeClock())
        self._layers = layers

    async def _open(self, node_id: str, digest: str, offset: int) -> Stream:
        if (layer := self._layers[node_id]) is None:
            raise UnavailableError(f"node {node_id} is not connected")
        return Stream((CONFIG if digest == digest_of(CONFIG) else layer)[offset:])

    async def files(self, image: ImageBackup = IMAGE) -> dict[str, bytes]:
        data = b"".join([piece async for piece in self.image_file(image)])
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            return {one.name: archive.extractfile(one).read() for one in archive}


@pytest.mark.parametrize("first", [LAYER, None, LAYER[:300], LAYER + b"more"])
async def test_an_image_that_only_workers_have_is_read_with_the_names_of_the_store(first) -> None:
    files = await Sources(w1=first, w2=LAYER).files()
    assert [files[layout_path(digest_of(blob))] for blob in (BODY, CONFIG, LAYER)] == [
        BODY,
        CONFIG,
        LAYER,
    ]
    [entry] = json.loads(files["index.json"])["manifests"]
    assert (entry["digest"], [*entry["annotations"].values()]) == (DIGEST, [f"{NAME}:1"])


@pytest.mark.parametrize(
    ("layer", "message"),
    [(LAYER[::-1], "checksum mismatch"), (LAYER[:5], "stopped sending"), (None, "not connected")],
)
async def test_a_wrong_or_incomplete_layer_fails_the_image(layer, message) -> None:
    with pytest.raises(ImageUnavailableError, match=message):
        await Sources(w1=layer).files()
