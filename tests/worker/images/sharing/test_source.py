"""A task's image comes from the nodes of the swarm; from its registry what no node has, or gives right."""

import random
from contextlib import aclosing
from pathlib import Path

import pytest

from common.errors import NotFoundError, SwarmdError, UnavailableError
from common.events import EventLog
from common.images.oci import Descriptor, ImageManifest, parse_manifest
from common.images.reference import parse_reference
from common.protocol.image_messages import ImageFound
from common.system.clock import SystemClock
from tests.support.archives import digest, file, tar
from tests.support.fake_nodes import FakeManagers, FakeNode, FakeNodes
from tests.support.fake_registries import FakeRegistries
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore
from worker.images.manifest import own_platform
from worker.images.pull import Puller, WrongDigestError
from worker.images.sharing.reader import ReadAhead
from worker.images.sharing.source import SwarmSource
from worker.images.store import ImageStore

pytestmark = needs_root

NOISE = random.Random(1).randbytes(3_000_000)
LAYERS = [tar(file("base")), tar(file("noise", NOISE))]
NAME = "reg.example/web:1"


class Swarm:
    """A registry with an image, nodes that have (some of) it, and the node that pulls it."""

    def __init__(self, root: Path, *, is_local: bool = False, **nodes: FakeNode) -> None:
        clock = SystemClock()
        content = ContentStore(str(root), flush=lambda _path: None)
        self.store = ImageStore(str(root), clock, EventLog(clock), content=content)
        self.registry = FakeRegistries()
        self.digest = self.registry.add("1", LAYERS)
        body = self.registry.manifests["1"][1]
        manifest = parse_manifest(body)
        assert isinstance(manifest, ImageManifest)
        self.layer = manifest.layers[-1].digest
        self.nodes = FakeNodes(**nodes)
        found = ImageFound(request_id="", digest=self.digest, body=body, is_local=is_local)
        self.managers = FakeManagers(self.nodes, found)
        self.ahead = ReadAhead()
        if is_local:
            self.blobs, self.registry.blobs = self.registry.blobs, {}
            self.registry.manifests = {}
        else:
            self.blobs = self.registry.blobs.copy()
        for node in nodes.values():
            node.blobs = {**self.blobs, **node.blobs}

    async def pull(self) -> SwarmSource:
        await self.store.open()
        puller = Puller(self.store, self.registry)
        source = SwarmSource("task", self.registry, self.managers, self.nodes, self.ahead)
        try:
            await puller.pull(parse_reference(NAME), platform=own_platform(), registries=source)
        finally:
            source.end(puller.readable.has)
        assert self.store.catalog.inspect(NAME).config.diff_ids == tuple(map(digest, LAYERS))
        assert self.ahead.pieces == 0
        return source

    @property
    def asked_of_registry(self) -> set[str]:
        """Blobs and "manifest"."""
        return set(self.registry.asked)


async def test_what_nodes_have_is_not_asked_of_the_registry(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, a=FakeNode(), b=FakeNode())

    source = await swarm.pull()

    assert swarm.asked_of_registry == set()
    assert set(source.origin.split(", ")) == {"name of a", "name of b"}
    assert not swarm.store.catalog.inspect(NAME).stored.is_local
    assert swarm.managers.dropped == []


async def test_what_no_node_has_comes_from_the_registry(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path)

    source = await swarm.pull()

    assert swarm.asked_of_registry == set(swarm.blobs)  # the manifest is the managers'
    assert source.origin == "reg.example"


async def test_a_blob_may_begin_at_a_node_and_end_at_the_registry(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, a=FakeNode(dies_after=3))

    source = await swarm.pull()

    assert source.origin == "name of a, reg.example"
    assert any(swarm.registry.offsets)


async def test_an_image_without_a_registry_comes_from_nodes(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, is_local=True, a=FakeNode())

    await swarm.pull()

    assert swarm.asked_of_registry == set()
    assert swarm.store.catalog.inspect(NAME).stored.is_local


async def test_it_fails_clearly_where_no_node_can_give_it(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, is_local=True, a=FakeNode(is_unreachable=True))
    swarm.nodes.through_managers = _away

    with pytest.raises(UnavailableError, match="no node that has it can be reached"):
        await swarm.pull()

    assert swarm.asked_of_registry == set()
    assert swarm.managers.dropped  # other nodes must not wait for it here


async def _away(source, digest, offset):
    raise UnavailableError("the managers pass on too many images already")
    yield


async def test_nodes_to_which_there_is_no_way_are_reached_through_the_managers(
    tmp_path: Path,
) -> None:
    swarm = Swarm(tmp_path, is_local=True, a=FakeNode(is_unreachable=True), b=FakeNode())
    del swarm.nodes.nodes["b"]

    source = await swarm.pull()

    assert swarm.nodes.relayed["a"] == len(swarm.blobs)
    assert source.origin == "name of a"


async def test_a_node_without_a_port_is_reached_through_the_managers(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, is_local=True, a=FakeNode())
    swarm.managers.addresses["a"] = ""

    await swarm.pull()

    assert swarm.nodes.relayed["a"] == len(swarm.blobs)


LIES = {
    "the first of two": ["liar", "other"],
    "the second of two": ["a", "liar"],
    "the only one": ["liar"],
}


@pytest.mark.parametrize("case", LIES)
async def test_a_node_that_lies_is_found_and_left_out(tmp_path: Path, case: str) -> None:
    swarm = Swarm(tmp_path, **{name: FakeNode() for name in LIES[case]})
    swarm.nodes.nodes["liar"].blobs[swarm.layer] = bytes(len(swarm.blobs[swarm.layer]))

    source = await swarm.pull()

    assert ("reg.example" in source.origin) == (case == "the only one")


async def test_a_lie_that_only_its_node_tells_is_named_in_the_log(tmp_path: Path, caplog) -> None:
    swarm = Swarm(tmp_path, liar=FakeNode())
    swarm.nodes.nodes["liar"].blobs[swarm.layer] = bytes(len(swarm.blobs[swarm.layer]))

    await swarm.pull()

    (said,) = [one for one in caplog.records if one.message == "nodes sent a corrupt blob"]
    assert (said.nodes, said.blob) == ("liar", swarm.layer)


async def test_an_image_that_only_liars_have_is_not_taken(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, is_local=True, liar=FakeNode())
    swarm.nodes.nodes["liar"].blobs[swarm.layer] = bytes(len(swarm.blobs[swarm.layer]))

    with pytest.raises((WrongDigestError, UnavailableError)):
        await swarm.pull()

    assert swarm.store.catalog.all() == []


async def test_a_manifest_that_is_not_what_its_digest_says_is_not_used(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, a=FakeNode())
    found = swarm.managers.image
    swarm.managers.image = ImageFound(request_id="", digest=found.digest, body=found.body + b" ")

    await swarm.pull()

    assert "manifest" in swarm.asked_of_registry


async def test_a_new_leader_is_told_again_what_this_node_needs(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, is_local=True, a=FakeNode())
    swarm.managers.is_new = True
    swarm.managers.find_image = _forgetting(swarm.managers)

    await swarm.pull()

    assert swarm.managers.asked["image"] > 1


def _forgetting(managers: FakeManagers):
    """The leader changes right after it has found the image."""
    find_image = managers.find_image

    async def find(task_id: str, manifest: str = "") -> ImageFound:
        is_first = not managers.asked["image"]
        found = await find_image(task_id, manifest)
        managers.is_new = is_first
        return found

    return find


async def test_leaders_may_change_again_while_bytes_of_one_blob_come(tmp_path: Path) -> None:
    giver = FakeNode(dies_after=1)
    swarm = Swarm(tmp_path, is_local=True, a=giver)
    find_blob, asked = swarm.managers.find_blob, []

    async def find(task_id, digest, avoid):
        asked.append(digest)
        swarm.managers.is_new = len(asked) in (1, 3)
        if len(asked) > 2:
            giver.dies_after = None
        return await find_blob(task_id, digest, avoid)

    swarm.managers.find_blob = find
    source = SwarmSource("task", swarm.registry, swarm.managers, swarm.nodes, swarm.ahead)
    blob = Descriptor(media_type="", digest=swarm.layer, size=len(swarm.blobs[swarm.layer]))
    await source.resolve(parse_reference(NAME))

    async with aclosing(source.blob(parse_reference(NAME), blob)) as pieces:
        assert digest(b"".join([piece async for piece in pieces])) == swarm.layer

    assert len(asked) == 4


async def test_without_managers_the_registry_is_asked(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path, a=FakeNode())
    swarm.managers.is_away = True

    source = await swarm.pull()

    assert source.origin == "reg.example"
    assert "manifest" in swarm.asked_of_registry


async def test_managers_that_know_of_no_such_image_are_believed(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path)
    swarm.managers.image = ImageFound(request_id="", error="manifest unknown")

    with pytest.raises(NotFoundError, match="manifest unknown"):
        await swarm.pull()

    assert swarm.asked_of_registry == set()


async def test_a_pull_that_fails_is_no_download_for_others_any_more(tmp_path: Path) -> None:
    swarm = Swarm(tmp_path)
    swarm.registry.breaks_after = {swarm.layer: 700}

    with pytest.raises(SwarmdError, match="broke off"):
        await swarm.pull()

    assert swarm.layer in swarm.managers.dropped
