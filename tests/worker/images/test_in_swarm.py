"""What a node asks the managers of images, and what it says if they know none."""

import ssl
from collections.abc import Collection
from pathlib import Path

import pytest

from common.errors import NotFoundError, SwarmdError, UnavailableError
from common.events import EventLog
from common.images.oci import Descriptor
from common.images.reference import Reference
from common.images.registry_auth import ANONYMOUS, Credentials
from common.protocol.byte_stream import ByteStream
from common.protocol.image_messages import IS_NOWHERE, BlobFound, ImageFound
from common.system.clock import SystemClock
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.fake_registries import FakeRegistries
from tests.support.privileges import needs_root
from worker.images.named_images import NamedImages
from worker.images.pull import Puller
from worker.images.pull_policy import ImageSupply, Swarm
from worker.images.sharing.client import NodeBlobsClient
from worker.images.store import ImageStore

NAME = "reg.example/web:1"


class Managers:
    """They say of each image what they are told to; None: they do not answer."""

    def __init__(self, found: ImageFound | None) -> None:
        self.found = found
        self.asked: list[str] = []

    async def find_image(self, task_id: str, manifest: str = "") -> ImageFound:
        if self.found is None:
            raise UnavailableError("no manager can be asked for images")
        return self.found

    async def find_named(
        self, image: str, registry_auth: str, *, pull_id: str = "", manifest: str = ""
    ) -> ImageFound:
        self.asked.append(image)
        return await self.find_image("")

    def end_pull(self, pull_id: str) -> None:
        raise AssertionError("nothing is pulled by name")

    async def find_blob(self, task_id: str, digest: str, avoid: Collection[str]) -> BlobFound:
        return BlobFound(request_id="1")

    async def may_serve(self, node_id: str, digest: str) -> bool:
        return False

    def drop_blobs(self, digests: Collection[str]) -> None:
        pass


CASES = {
    "no node has it, and the registry is away": (
        ImageFound(request_id="1", hint=IS_NOWHERE),
        UnavailableError("cannot reach registry reg.example: Connection refused"),
        f"cannot reach registry reg.example: Connection refused ({IS_NOWHERE})",
    ),
    "no manager answers: a node may have it": (
        None,
        UnavailableError("cannot reach registry reg.example: Connection refused"),
        "cannot reach registry reg.example: Connection refused",
    ),
    "the managers know why": (
        ImageFound(request_id="1", error=f"manifest unknown ({IS_NOWHERE})"),
        None,
        f"No such image: {NAME}: manifest unknown ({IS_NOWHERE})",
    ),
    "nodes have different images": (
        ImageFound(request_id="1", error=f"{NAME} is image 1 on node w1, but 2 on node w2"),
        None,
        f"{NAME} is image 1 on node w1, but 2 on node w2",
    ),
    "no node has it, nor the registry": (
        ImageFound(request_id="1", hint=IS_NOWHERE),
        NotFoundError("manifest unknown"),
        f"No such image: {NAME}: manifest unknown ({IS_NOWHERE})",
    ),
    "the registry has a better hint": (
        ImageFound(request_id="1", hint=IS_NOWHERE),
        UnavailableError("reg.example: no HTTPS", hint="use insecure-registries"),
        "reg.example: no HTTPS (use insecure-registries)",
    ),
}


class Registry(FakeRegistries):
    """It answers every question with an error."""

    def __init__(self, fault: SwarmdError | None) -> None:
        super().__init__()
        self.fault = fault

    async def resolve(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Descriptor:
        assert self.fault is not None, "the registry is not asked"
        raise self.fault


@pytest.mark.parametrize(("found", "fault", "expected"), CASES.values(), ids=CASES)
async def test_the_error_says_who_was_asked_and_what_to_do(
    tmp_path: Path, found: ImageFound | None, fault: SwarmdError | None, expected: str
) -> None:
    _, supply = await _node(tmp_path, Registry(fault), Managers(found))
    with pytest.raises(SwarmdError) as raised:
        await supply.ensure(NAME, policy=None, auth="", task_id="t1")
    assert str(raised.value) == expected


async def _no_stream(_node_id: str, _digest: str, _offset: int) -> ByteStream:
    raise AssertionError("no node has anything")


async def _node(
    root: Path, registry: FakeRegistries, managers: Managers
) -> tuple[ImageStore, ImageSupply]:
    clock = SystemClock()
    store = ImageStore(str(root), clock, EventLog(clock))
    await store.open()
    supply = ImageSupply(store.catalog, registry, Puller(store, registry))
    nodes = NodeBlobsClient(ssl.create_default_context, _no_stream, clock)  # never asked
    supply.swarm = Swarm(managers=managers, nodes=nodes)
    return store, supply


@needs_root
async def test_a_name_means_the_image_that_was_made_here_until_a_manager_has_stored_the_tag(
    tmp_path: Path,
) -> None:
    managers = Managers(ImageFound(request_id="1", error="not found"))
    store, supply = await _node(tmp_path, FakeRegistries(), managers)
    [loaded] = await store.load(chunks(docker_archive([tar(file("a"))], tags=["web:1"])))
    names = NamedImages(store, FakeRegistries(), Puller(store, FakeRegistries()), supply)
    await names.resolve_image("web:1", "")
    await store.tagger.forget_pending(store.tagger.pending_tags)
    await names.resolve_image("web:1", "")
    assert managers.asked == [f"web@{store.catalog.inspect(loaded.id).stored.manifest}", "web:1"]
