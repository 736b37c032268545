"""When a node asks a registry for an image, and what it does when none answers."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from common.errors import NotFoundError, UnavailableError
from common.events import EventLog
from common.images.lookup import ImageLookup
from common.images.reference import parse_reference
from common.protocol.image_messages import ImageFound
from common.services.service_labels import PullPolicy
from common.system.clock import SystemClock
from tests.support.archives import chunks, digest, docker_archive, file, tar
from tests.support.fake_nodes import FakeManagers, FakeNode, FakeNodes
from tests.support.fake_registries import FakeRegistries
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore
from worker.images.manifest import own_platform
from worker.images.named_images import NamedImages
from worker.images.pull import Puller
from worker.images.pull_policy import ImageSupply, Swarm
from worker.images.store import ImageStore

pytestmark = needs_root

OLD, NEW = tar(file("old")), tar(file("new"))
NAME = "reg.example/web:1"


class Node:
    def __init__(self, root: Path) -> None:
        clock = SystemClock()
        content = ContentStore(str(root), flush=lambda _path: None)
        self.store = ImageStore(str(root), clock, EventLog(clock), content=content)
        self.registry = FakeRegistries()
        puller = Puller(self.store, self.registry)
        self.supply = ImageSupply(self.store.catalog, self.registry, puller)
        self.names = NamedImages(self.store, self.registry, puller, self.supply)

    def layers(self, name: str = NAME) -> tuple[str, ...]:
        return self.store.catalog.inspect(name).config.diff_ids


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    made = Node(tmp_path)
    await made.store.open()
    return made


HAD = {
    # what the registry does, the policy: what runs
    ("has a new one", None): NEW,
    ("has a new one", PullPolicy.ALWAYS): NEW,
    ("has a new one", PullPolicy.MISSING): OLD,
    ("has a new one", PullPolicy.NEVER): OLD,
    ("is away", None): OLD,
    ("is away", PullPolicy.ALWAYS): UnavailableError,
    ("is away", PullPolicy.MISSING): OLD,
    ("is away", PullPolicy.NEVER): OLD,
    ("has forgotten it", None): OLD,
    ("has forgotten it", PullPolicy.ALWAYS): NotFoundError,
}


@pytest.mark.parametrize(("registry", "policy"), HAD)
async def test_an_image_that_is_here(node: Node, registry: str, policy: PullPolicy | None) -> None:
    node.registry.add("1", [OLD])
    await node.supply.ensure(NAME, policy=None, auth="")
    match registry:
        case "has a new one":
            node.registry.add("1", [NEW])
        case "is away":
            node.registry.is_away = True
        case _:
            node.registry.manifests.clear()
    expected = HAD[registry, policy]

    if isinstance(expected, bytes):
        await node.supply.ensure(NAME, policy=policy, auth="")
        assert node.layers() == (digest(expected),)
    else:
        with pytest.raises(expected):
            await node.supply.ensure(NAME, policy=policy, auth="")
        assert node.layers() == (digest(OLD),)


@pytest.mark.parametrize("policy", [None, *PullPolicy])
async def test_an_image_that_is_not_here(node: Node, policy: PullPolicy | None) -> None:
    node.registry.add("1", [NEW])
    if policy is PullPolicy.NEVER:
        with pytest.raises(NotFoundError, match="No such image"):
            await node.supply.ensure(NAME, policy=policy, auth="")
        return
    await node.supply.ensure(NAME, policy=policy, auth="")
    assert node.layers() == (digest(NEW),)


async def test_nobody_is_asked_for_an_image_of_this_node_alone(node: Node) -> None:
    await node.store.load(chunks(docker_archive([OLD], tags=["hello:1"])))

    await node.supply.ensure("hello:1", policy=None, auth="")
    with pytest.raises(NotFoundError, match="hello:1 exists only on this node"):
        await node.names.distribution(parse_reference("hello:1"))

    assert node.registry.asked.total() == 0


async def test_nor_for_one_that_has_another_name_in_a_registry(node: Node) -> None:
    """The hub may have an image by the name that somebody has given to his own."""
    node.registry.add("1", [OLD])
    await node.supply.ensure(NAME, policy=None, auth="")
    await node.store.tagger.tag(NAME, parse_reference("hello:1"))
    node.registry.add("1", [NEW])
    asked = node.registry.asked.total()

    await node.supply.ensure("hello:1", policy=None, auth="")

    assert node.layers("hello:1") == (digest(OLD),)
    assert node.registry.asked.total() == asked


async def test_an_image_by_its_digest_is_not_asked_for_again(node: Node) -> None:
    known = node.registry.add("1", [OLD])
    await node.supply.ensure(f"{NAME}@{known}", policy=None, auth="")
    asked = node.registry.asked.total()
    await node.supply.ensure(f"{NAME}@{known}", policy=None, auth="")
    assert node.registry.asked.total() == asked
    node.registry.is_away = True

    await node.supply.ensure(f"{NAME}@{known}", policy=None, auth="")

    assert node.layers(f"reg.example/web@{known}") == (digest(OLD),)


async def test_a_missing_image_is_named_and_the_registrys_words_are_kept(node: Node) -> None:
    with pytest.raises(NotFoundError, match=f"No such image: {NAME}: .*manifest unknown"):
        await node.supply.ensure(NAME, policy=None, auth="")


async def test_distribution_never_answers_with_a_cached_image(node: Node) -> None:
    swarm = InSwarm(node)
    await node.supply.ensure(NAME, policy=None, auth="")
    swarm.managers.image = replace(swarm.managers.image, is_cached=True, warning="no answer")
    new = node.registry.add("1", [NEW])
    assert (await node.names.distribution(parse_reference(NAME))).descriptor.digest == new

    node.registry.is_away = True

    with pytest.raises(UnavailableError):
        await node.names.distribution(parse_reference(NAME))
    found = await node.names.resolve_image(NAME, "")
    assert (found.digest, found.is_cached, found.warning) == (swarm.digest, True, "no answer")


async def test_a_lookup_has_the_platform_of_an_image_that_only_its_registry_has(node: Node) -> None:
    InSwarm(node)
    (platform,) = (await node.names.resolve_image(NAME, "")).platforms
    assert (platform.os, platform.architecture) == ("linux", own_platform().architecture)


async def test_an_image_id_is_not_pinned(node: Node) -> None:
    swarm = InSwarm(node)
    [loaded] = await node.store.load(chunks(docker_archive([NEW], tags=["hello:1"])))
    for image in (loaded.id, loaded.id[7:19]):
        assert await node.supply.pinned(image, "t1") == image
        assert await node.names.resolve_image(image, "") == ImageLookup()
    assert await node.supply.pinned("hello:1", "t1") == f"hello:1@{swarm.digest}"


async def test_the_platforms_of_an_image_are_told(node: Node) -> None:
    one = node.registry.add("one", [OLD], architecture="arm64", variant="v8")
    unknown = {"os": "unknown", "architecture": "unknown"}
    node.registry.add_index("all", (one, {"os": "linux", "architecture": "arm64"}), (one, unknown))

    single = await node.names.distribution(parse_reference("reg.example/web:one"))
    several = await node.names.distribution(parse_reference("reg.example/web:all"))

    assert [str(platform) for platform in single.platforms] == ["linux/arm64/v8"]
    assert [str(platform) for platform in several.platforms] == ["linux/arm64"]


# --------------------------------------------------------------------------------- in a swarm


class InSwarm:
    """Another node has the image of the registry, or one that no registry has."""

    def __init__(self, node: Node, *, is_local: bool = False) -> None:
        self.digest = node.registry.add("1", [OLD])
        body = node.registry.manifests["1"][1]
        self.nodes = FakeNodes(w1=FakeNode(node.registry.blobs.copy()))
        found = ImageFound(request_id="", digest=self.digest, body=body, is_local=is_local)
        self.managers = FakeManagers(self.nodes, found)
        node.supply.swarm = Swarm(managers=self.managers, nodes=self.nodes)
        if is_local:
            node.registry.manifests, node.registry.blobs = {}, {}


FOR_TASKS = {
    # the task and its policy: where its image comes from
    ("t1", None): "name of w1",
    ("t1", PullPolicy.MISSING): "name of w1",
    ("t1", PullPolicy.ALWAYS): "reg.example",
    ("", None): "reg.example",
}


@pytest.mark.parametrize(("task_id", "policy"), FOR_TASKS)
async def test_other_nodes_are_asked_for_the_image_of_a_task(
    node: Node, task_id: str, policy: PullPolicy | None
) -> None:
    InSwarm(node)

    origin = await node.supply.ensure(NAME, policy=policy, auth="", task_id=task_id)

    assert origin == FOR_TASKS[task_id, policy]
    assert await node.supply.ensure(NAME, policy=PullPolicy.MISSING, auth="", task_id="t2") == ""


async def test_a_node_to_which_only_managers_have_a_connection_is_named(node: Node) -> None:
    swarm = InSwarm(node)
    w1 = swarm.nodes.nodes["w1"]

    w1.is_unreachable = True
    await node.supply.ensure(NAME, policy=None, auth="", task_id="t1")
    closed = node.supply.fault
    w1.is_unreachable = False
    await node.store.pruner.remove(NAME, force=True, is_running=lambda _: False)
    await node.supply.ensure(NAME, policy=None, auth="", task_id="t1")

    assert "no TCP connection to 10.0.0.1:7946. Open this port" in closed
    assert node.supply.fault == ""


async def test_an_image_of_the_swarm_alone_has_a_digest_and_runs_here(node: Node) -> None:
    swarm = InSwarm(node, is_local=True)

    resolved = f"hello:1@{(await node.names.resolve_image('hello:1', '')).digest}"
    before = await node.names.distribution(parse_reference("hello:1"))
    await node.supply.ensure(resolved, policy=None, auth="", task_id="t1")
    after = await node.names.distribution(parse_reference("hello:1"))

    assert resolved == f"hello:1@{swarm.digest}"
    assert before.descriptor == after.descriptor
    assert before.descriptor.digest == swarm.digest
    assert (before.platforms, after.platforms) == ((), (own_platform(),))
    assert node.layers(resolved) == (digest(OLD),)
    assert node.registry.asked.total() == 0


async def test_what_managers_say_of_a_missing_image_is_said_once(node: Node) -> None:
    swarm = InSwarm(node)
    swarm.managers.image = ImageFound(request_id="", error=f"No such image: {NAME}: no node has it")

    with pytest.raises(NotFoundError) as caught:
        await node.supply.ensure(NAME, policy=None, auth="", task_id="t1")

    assert str(caught.value) == f"No such image: {NAME}: no node has it"


async def test_a_node_without_a_way_to_the_registry_gets_the_image_from_one_that_has(
    node: Node,
) -> None:
    swarm = InSwarm(node)
    w1, swarm.nodes.nodes = swarm.nodes.nodes, {}

    async def blob(name, blob, credentials, *, offset=0, mirrors=True):
        swarm.nodes.nodes = w1  # it has got it meanwhile
        raise UnavailableError("the registry cannot be reached")
        yield

    node.registry.blob = blob

    assert await node.supply.ensure(NAME, policy=None, auth="", task_id="t1") == "name of w1"


async def test_a_registry_that_no_node_reaches_is_tried_once(node: Node) -> None:
    swarm = InSwarm(node)
    swarm.nodes.nodes, tried = {}, []

    async def blob(name, blob, credentials, *, offset=0, mirrors=True):
        tried.append(blob.digest)
        raise UnavailableError("the registry cannot be reached")
        yield

    node.registry.blob = blob

    with pytest.raises(UnavailableError, match="the registry cannot be reached"):
        await node.supply.ensure(NAME, policy=None, auth="", task_id="t1")
    assert len(tried) == 1


async def test_without_managers_the_registry_says_what_a_tag_is(node: Node) -> None:
    swarm = InSwarm(node)
    swarm.managers.is_away = True

    assert (await node.names.distribution(parse_reference(NAME))).descriptor.digest == swarm.digest
    with pytest.raises(UnavailableError, match="cannot reach the leader"):
        await node.names.resolve_image(NAME, "")


async def test_all_tasks_that_wait_for_one_pull_see_its_progress(node: Node) -> None:
    pinned = f"{NAME}@{node.registry.add('1', [OLD])}"
    first: list[str] = []
    second: list[str] = []
    await asyncio.gather(
        *(
            node.supply.ensure(pinned, policy=None, auth="", tell=to.append)
            for to in (first, second)
        )
    )
    assert first == second != []


async def test_a_pinned_image_is_found_after_its_tag_has_moved(node: Node) -> None:
    [old] = await node.store.load(chunks(docker_archive([OLD], tags=["hello:1"])))
    pinned = f"hello:1@{node.store.catalog.inspect(old.id).stored.manifest}"
    await node.store.load(chunks(docker_archive([NEW], tags=["hello:1"])))

    assert await node.supply.ensure(pinned, policy=None, auth="") == ""
    assert node.layers(pinned) == (digest(OLD),)


async def test_an_image_that_only_this_node_has_under_another_name_can_be_pulled(
    node: Node,
) -> None:
    swarm = InSwarm(node, is_local=True)
    await node.supply.ensure("hello:1", policy=None, auth="", task_id="t1")
    await node.store.tagger.tag("hello:1", parse_reference("other:1"))
    await node.store.pruner.remove("hello:1", force=False, is_running=lambda _: False)
    swarm.nodes.nodes = {}

    await node.supply.ensure(f"hello@{swarm.digest}", policy=None, auth="", task_id="t2")

    assert node.layers(f"hello@{swarm.digest}") == (digest(OLD),)


async def test_an_image_of_no_registry_stays_one_when_a_task_and_a_copy_pull_it_together(
    node: Node,
) -> None:
    digest = InSwarm(node, is_local=True).digest
    names = f"hello:1@{digest}", f"hello@{digest}"
    await asyncio.gather(
        *(node.supply.ensure(one, policy=None, auth="", task_id="t") for one in names)
    )
    assert node.store.catalog.inspect(names[0]).stored.is_local
