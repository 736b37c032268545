"""Where the image comes from that a user pulls by name, in a swarm."""

from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from common.error_codes import ErrorCode
from common.errors import NotFoundError, SwarmdError, UnauthorizedError, UnavailableError
from common.events import EventLog
from common.images.reference import parse_reference
from common.images.registry_auth import ANONYMOUS, Credentials, encode_credentials
from common.model.placement import Platform
from common.protocol.image_messages import NOT_FOR_WORKERS, ImageFound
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

NAME = "reg.example/web:1"
IMAGE, OTHER = tar(file("the image")), tar(file("what the registry calls so now"))
USER = Credentials(username="anna", password="geheim")


class Registry(FakeRegistries):
    """For one user, if it has a password."""

    async def manifest(self, name, credentials=ANONYMOUS):
        if credentials.password != self.password:
            self.asked["refused"] += 1
            raise UnauthorizedError("pull access denied for reg.example/web")
        return await super().manifest(name, credentials)


class World:
    """This node, w1, which has the image, managers, and the registry of the name."""

    def __init__(self, root: Path) -> None:
        clock = SystemClock()
        content = ContentStore(str(root), flush=lambda _path: None)
        self.store = ImageStore(str(root), clock, EventLog(clock), content=content)
        self.registry = Registry()
        puller = Puller(self.store, self.registry)
        self.supply = ImageSupply(self.store.catalog, self.registry, puller)
        self.images = NamedImages(self.store, self.registry, puller, self.supply)
        self.digest = self.registry.add("1", [IMAGE])
        self.body = self.registry.manifests["1"][1]
        nodes = FakeNodes(w1=FakeNode(self.registry.blobs.copy()))
        self.managers = FakeManagers(nodes)
        self.supply.swarm = Swarm(managers=self.managers, nodes=nodes)

    def know(self, *, is_local: bool, is_on_manager: bool = True) -> None:
        self.managers.image = ImageFound(
            request_id="1",
            digest=self.digest,
            body=self.body,
            is_local=is_local,
            is_on_manager=is_on_manager,
        )

    async def pull(self, credentials: Credentials = ANONYMOUS, name: str = NAME) -> bytes:
        """Gives the layer that it brings."""
        await self.images.pull(
            parse_reference(name), platform=own_platform(), credentials=credentials
        )
        (layer,) = self.store.catalog.inspect(name).config.diff_ids
        return {digest(IMAGE): IMAGE, digest(OTHER): OTHER}[layer]

    @property
    def blobs_asked(self) -> int:
        """Of the registry."""
        return sum(count for what, count in self.registry.asked.items() if ":" in what)


@pytest.fixture
async def world(tmp_path: Path) -> World:
    made = World(tmp_path)
    await made.store.open()
    return made


async def test_an_image_of_no_registry_comes_from_the_nodes_that_have_it(world: World) -> None:
    world.know(is_local=True)
    world.registry.add("1", [OTHER])
    assert await world.pull() == IMAGE
    assert world.registry.asked.total() == 0
    assert world.supply.received_bytes > 0
    assert world.managers.pulls == set()


@pytest.mark.parametrize("name", ["reg.example/web:1", "team/web:1"])
async def test_workers_alone_do_not_say_what_the_name_of_a_registrys_user_means(
    world: World, name: str
) -> None:
    """Who may not have an image, or mistypes its name, must not run a worker's image instead."""
    world.know(is_local=True, is_on_manager=False)
    world.registry.password = USER.password
    with pytest.raises(UnauthorizedError, match=r"denied .* \(only workers have it: load it on a"):
        await world.pull(name=name)
    assert await world.pull(name=f"{name.partition(':')[0]}@{world.digest}") == IMAGE


async def test_workers_say_what_a_plain_name_means(world: World) -> None:
    """No user of the hub can have such a name."""
    world.know(is_local=True, is_on_manager=False)
    assert await world.pull(name="web:1") == IMAGE


async def test_one_of_a_registry_comes_from_them_if_it_shows_the_user_the_manifest(
    world: World,
) -> None:
    world.know(is_local=False)
    world.registry.password = USER.password
    with pytest.raises(UnauthorizedError, match="pull access denied"):
        await world.pull()
    assert world.managers.asked.total() == 1
    assert await world.pull(USER) == IMAGE
    assert world.blobs_asked == 0
    assert {auth for _, auth in world.managers.named} == {"", encode_credentials(USER)}


@dataclass(frozen=True)
class Case:
    """What the managers and the registry say."""

    managers: ImageFound | None
    """None: they do not answer."""
    expected: str
    """The error; "": the image is pulled from the registry."""
    registry: str = "has it"
    knows: bool = field(default=False)
    """Whether nodes have the registry's image."""


CONFLICT = f"{NAME} is image 1 on node w1, but 2 on node w2 (load the image that is meant)"
CASES = {
    "no managers": Case(None, ""),
    "no managers, and no registry": Case(None, "cannot reach registry", "is away"),
    "a worker": Case(ImageFound(request_id="1", hint=NOT_FOR_WORKERS), ""),
    "a worker, and the registry has no such image": Case(
        ImageFound(request_id="1", hint=NOT_FOR_WORKERS),
        f"manifest for {NAME} not found: manifest unknown ({NOT_FOR_WORKERS})",
        "has nothing",
    ),
    "nodes differ, but the registry is another one here": Case(
        ImageFound(request_id="1", error=CONFLICT), ""
    ),
    "nodes differ": Case(ImageFound(request_id="1", error=CONFLICT), CONFLICT, "has nothing"),
    "the registry cannot say who may have its image": Case(
        None,
        "cannot reach registry (services can still pull it from other nodes that have it)",
        "is away",
        knows=True,
    ),
    "the registry has forgotten it": Case(
        None, f"manifest for {NAME} not found: manifest unknown", "has nothing", knows=True
    ),
}


@pytest.mark.parametrize("case", CASES)
async def test_where_nodes_do_not_give_it_all_is_as_without_a_swarm(
    world: World, case: str
) -> None:
    said = CASES[case]
    world.managers.image = said.managers
    world.managers.is_away = said.managers is None and not said.knows
    if said.knows:
        world.know(is_local=False)
    world.registry.is_away = said.registry == "is away"
    if said.registry == "has nothing":
        world.registry.manifests.clear()

    if said.expected:
        with pytest.raises(SwarmdError) as raised:
            await world.pull()
        assert str(raised.value) == said.expected
    else:
        assert await world.pull() == IMAGE
        assert world.blobs_asked > 0
    assert world.managers.pulls == set()


async def test_the_managers_may_be_lost_once_they_have_said_what_the_name_means(
    world: World,
) -> None:
    """The registry means another image by it, which must not come in its place."""
    world.know(is_local=True)
    world.registry.manifests["1"] = world.registry.manifests[world.registry.add("2", [OTHER])]
    del world.registry.manifests[world.digest]
    find_named = world.managers.find_named

    async def once(image, auth, **more):
        found = await find_named(image, auth, **more)
        world.managers.is_away = True
        return found

    world.managers.find_named = once
    with pytest.raises(NotFoundError, match=f"web@{world.digest} not found"):
        await world.pull()


async def test_a_new_leader_is_asked_again_during_the_pull(world: World) -> None:
    """It knows nothing of pulls that are under way."""
    world.know(is_local=True)
    find_blob = world.managers.find_blob

    async def after_a_change(task_id, digest, avoid):
        if not world.managers.asked[digest]:
            world.managers.pulls.clear()
        return await find_blob(task_id, digest, avoid)

    world.managers.find_blob = after_a_change
    assert await world.pull() == IMAGE
    assert world.managers.pulls == set()


async def test_a_name_that_an_image_was_given_here_is_asked_of_its_registry_alone(
    world: World,
) -> None:
    """The user wants what is there: the image that is meant in the swarm is here already."""
    await world.store.load(chunks(docker_archive([OTHER], tags=["web:1"])))
    own = world.store.catalog.inspect("web:1").stored.manifest
    world.managers.image = ImageFound(request_id="1", digest=own, is_local=True)
    assert await world.pull(name="web:1") == IMAGE
    assert world.blobs_asked > 0


async def test_a_pull_replaces_an_older_build_by_the_newest_one_of_the_swarm(world: World) -> None:
    await world.store.load(chunks(docker_archive([OTHER], tags=["web:1"])))
    await world.store.tagger.forget_pending(world.store.tagger.pending_tags)
    world.know(is_local=True)
    assert await world.pull(name="web:1") == IMAGE
    assert world.registry.asked.total() == 0


async def test_a_pull_waits_for_the_registry_when_the_managers_have_only_a_cached_image(
    world: World,
) -> None:
    world.know(is_local=False)
    world.managers.image = replace(world.managers.image, is_cached=True, warning="no answer")
    world.registry.add("1", [OTHER])
    assert await world.pull() == OTHER


async def test_a_second_pull_finds_it_up_to_date(world: World) -> None:
    world.know(is_local=True)
    await world.pull()
    told: list[str] = []
    await world.images.pull(
        parse_reference(NAME),
        platform=own_platform(),
        tell=lambda message: told.append(message["status"]),
    )
    assert told[-1] == f"Status: Image is up to date for {NAME}"


async def test_an_image_that_only_another_node_has_reports_its_platform(world: World) -> None:
    world.know(is_local=True, is_on_manager=False)
    arm = Platform(os="linux", architecture="arm64")
    world.managers.image = replace(world.managers.image, platforms=(arm,))
    found = await world.images.distribution(parse_reference(NAME))
    assert [str(platform) for platform in found.platforms] == ["linux/arm64"]


@pytest.mark.parametrize(
    ("found", "code"),
    [
        ({}, ErrorCode.REGISTRY_UNAVAILABLE),
        ({"digest": digest(IMAGE), "is_cached": True}, ErrorCode.ONLY_CACHED),
        ({"digest": digest(IMAGE), "is_cached": True, "is_local": True}, ErrorCode.OTHER),
    ],
)
async def test_a_failed_lookup_says_whether_a_service_would_get_a_cached_image(
    world: World, found, code: ErrorCode
) -> None:
    world.managers.image = ImageFound(request_id="1", warning="no answer", **found)
    world.registry.is_away = True
    with pytest.raises(UnavailableError) as raised:
        await world.images.distribution(parse_reference(NAME))
    assert raised.value.code is code
