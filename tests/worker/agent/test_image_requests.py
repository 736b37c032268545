"""An agent asks the managers about images, and tells them what it has."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress

import pytest

from common.errors import SystemFailureError, UnavailableError
from common.ids import id_source
from common.protocol.channel import LocalChannel, local_channel
from common.protocol.image_messages import (
    LAYERS_PER_MESSAGE_MAX,
    MANIFEST_BYTES_MAX,
    REQUESTS_AT_ONCE_MAX,
    BlobFound,
    FindBlob,
    FindImage,
    HeldImage,
    HeldImages,
    ImageFound,
    KeepImages,
    ManifestSent,
    MayServe,
    PullEnded,
    SendBlob,
    SendManifest,
    ServeDecision,
    pack_keys,
    unpack_keys,
)
from tests.support.fake_clock import FakeClock, settle
from worker.agent.image_requests import (
    AGAIN_SECONDS,
    ANSWER_SECONDS_MAX,
    FIND_SECONDS_MAX,
    GATHER_SECONDS,
    MANIFESTS_AT_ONCE_MAX,
    SESSION_SECONDS_MAX,
    TELL_SECONDS_MAX,
    ImageRequests,
    changes,
)
from worker.images.held import Held

pytestmark = pytest.mark.usefixtures("idle_time")

WEB = HeldImage(id="sha256:1", manifest="sha256:2", names=("docker.io/library/web:1",))


class Images:
    """``NodeImages``."""

    def __init__(self) -> None:
        self.on_look: Callable[[], None] = lambda: None
        """Called after each look at what is here, before that is told."""
        self.now = Held()
        self.manifests: dict[str, bytes] = {}
        self.kept: Sequence[str] = ()
        self.is_disk_broken = False

    async def held(self) -> Held:
        self._check_disk()
        found = self.now
        self.on_look()
        return found

    async def manifest(self, digest: str) -> bytes:
        self._check_disk()
        return self.manifests.get(digest, b"")

    def _check_disk(self) -> None:
        if self.is_disk_broken:
            raise SystemFailureError("the disk of images: Input/output error")

    def keep(self, images: Sequence[str], registry_auth: object) -> None:
        self.kept = images


class Agent:
    def __init__(self) -> None:
        self.clock, self.images = FakeClock(), Images()
        self.requests = ImageRequests(self.images, self.clock, id_source(random.Random(1)))

    @asynccontextmanager
    async def session(self) -> AsyncIterator[LocalChannel]:
        manager, ours = local_channel()
        async with asyncio.TaskGroup() as group:
            serving = group.create_task(self.requests.serve(ours))
            await settle()
            yield manager
            serving.cancel()

    async def ring(self) -> None:
        self.requests.changed.ring()
        await self.clock.advance(GATHER_SECONDS)


@pytest.fixture
def agent() -> Agent:
    return Agent()


async def nothing_comes(channel: LocalChannel) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(0.01):
            await channel.receive()
            return False
    return True


# ------------------------------------------------------------------------------------- questions


async def test_a_question_gets_its_own_answer(agent: Agent) -> None:
    async with agent.session() as manager:
        image = asyncio.ensure_future(agent.requests.find_image("t1"))
        blob = asyncio.ensure_future(agent.requests.find_blob("t1", "sha256:a", {"n2", "n1"}))
        serve = asyncio.ensure_future(agent.requests.may_serve("n3", "sha256:b"))
        asked = [await manager.receive() for _ in range(3)]
        ids = [one.request_id for one in asked]
        assert asked == [
            FindImage(request_id=ids[0], task_id="t1"),
            FindBlob(request_id=ids[1], task_id="t1", digest="sha256:a", avoid=("n1", "n2")),
            MayServe(request_id=ids[2], node_id="n3", digest="sha256:b"),
        ]

        for answer in (
            ServeDecision(request_id=ids[2], may=True),
            BlobFound(request_id=ids[1], error="x"),
            ImageFound(request_id=ids[0], digest="sha256:c"),
        ):
            agent.requests.handle(answer)

        assert (await image).digest == "sha256:c"
        assert (await blob).error == "x"
        assert await serve


async def test_an_image_may_be_pulled_by_name_until_the_pull_is_over(agent: Agent) -> None:
    async with agent.session() as manager:
        lookup = asyncio.ensure_future(
            agent.requests.find_named("web:1", "secret", pull_id="p1", manifest="sha256:b")
        )
        asked = await manager.receive()
        expected = FindImage(
            request_id=asked.request_id,
            task_id="p1",
            image="web:1",
            registry_auth="secret",
            manifest="sha256:b",
        )
        assert asked == expected
        agent.requests.handle(ImageFound(request_id=asked.request_id, digest="sha256:b"))
        assert (await lookup).digest == "sha256:b"
        agent.requests.end_pull("p1")
        assert await manager.receive() == PullEnded(pull_id="p1")


async def test_without_a_manager_a_name_is_not_waited_for(agent: Agent) -> None:
    """Not even where it was not told of the last change."""
    async with agent.session():
        agent.requests.changed.ring()
        await settle()
    await agent.clock.advance(SESSION_SECONDS_MAX)
    began = asyncio.get_running_loop().time()

    with pytest.raises(UnavailableError, match="no manager is reachable"):
        await agent.requests.find_named("web:1", "")

    assert asyncio.get_running_loop().time() - began < TELL_SECONDS_MAX / 2


async def test_a_manager_that_does_not_answer_is_given_up(agent: Agent) -> None:
    async with agent.session():
        lookup = asyncio.ensure_future(agent.requests.find_image("t1"))
        serving = asyncio.ensure_future(agent.requests.may_serve("n3", "sha256:b"))
        await agent.clock.advance(ANSWER_SECONDS_MAX)
        assert await serving is False
        assert not lookup.done()

        await agent.clock.advance(FIND_SECONDS_MAX)

        with pytest.raises(UnavailableError, match="timed out waiting"):
            await lookup


async def test_a_question_goes_on_to_the_next_leader(agent: Agent) -> None:
    async with agent.session() as former:
        lookup = asyncio.ensure_future(agent.requests.find_image("t1"))
        asked = await former.receive()
    await agent.clock.advance(SESSION_SECONDS_MAX - 1)

    async with agent.session() as manager:
        assert await manager.receive() == asked
        agent.requests.handle(ImageFound(request_id=asked.request_id, digest="sha256:c"))
        assert (await lookup).digest == "sha256:c"


async def test_without_a_manager_nothing_waits_for_long(agent: Agent) -> None:
    early = asyncio.ensure_future(agent.requests.find_image("t1"))
    await agent.clock.advance(SESSION_SECONDS_MAX)

    with pytest.raises(UnavailableError, match="no manager is reachable"):
        await early
    with pytest.raises(UnavailableError, match="no manager is reachable"):
        await agent.requests.find_image("t1")
    assert await agent.requests.may_serve("n3", "sha256:b") is False


async def test_a_manager_of_the_former_release_is_not_waited_for(agent: Agent) -> None:
    agent.requests.expect_nothing()

    with pytest.raises(UnavailableError, match="no manager is reachable"):
        await agent.requests.find_image("t1")


async def test_questions_without_an_answer_are_few(agent: Agent) -> None:
    async with agent.session():
        asking = [
            asyncio.ensure_future(agent.requests.find_image("t1"))
            for _ in range(REQUESTS_AT_ONCE_MAX)
        ]
        await settle()

        with pytest.raises(UnavailableError, match="too many pending"):
            await agent.requests.find_image("t1")

        for one in asking:
            one.cancel()
        await asyncio.wait(asking)


async def test_answers_that_nobody_waits_for_are_dropped(agent: Agent) -> None:
    async with agent.session() as manager:
        lookup = asyncio.ensure_future(agent.requests.find_image("t1"))
        asked = await manager.receive()

        for number in range(1000):
            agent.requests.handle(ImageFound(request_id=f"unknown{number}", body=b"x"))
        for digest in ("sha256:first", "sha256:second"):
            agent.requests.handle(ImageFound(request_id=asked.request_id, digest=digest))

        assert (await lookup).digest == "sha256:first"


async def test_an_answer_of_another_kind_is_refused(agent: Agent) -> None:
    async with agent.session() as manager:
        lookup = asyncio.ensure_future(agent.requests.find_image("t1"))
        asked = await manager.receive()

        agent.requests.handle(ServeDecision(request_id=asked.request_id, may=True))

        with pytest.raises(UnavailableError, match="unexpected response"):
            await lookup


# ------------------------------------------------------------------------------- what is told


async def test_a_session_begins_with_everything_and_goes_on_with_changes(agent: Agent) -> None:
    agent.images.now = Held(images={WEB.id: WEB}, layers=frozenset({1, 2}))
    for _ in range(2):
        async with agent.session() as manager:
            told = [await manager.receive() for _ in range(2)]
            assert [unpack_keys(one.layers) for one in told] == [[1, 2], []]
            assert told[1].images == (WEB,)

    async with agent.session() as manager:
        for _ in range(2):
            await manager.receive()
        agent.images.now = Held(images={WEB.id: WEB}, layers=frozenset({2, 3}))
        await agent.ring()
        told = [await manager.receive() for _ in range(2)]
        assert unpack_keys(told[0].removed_layers) == [1]
        assert unpack_keys(told[1].layers) == [3]
        await agent.ring()
        assert await nothing_comes(manager)


async def test_the_first_change_after_a_pause_is_told_at_once(agent: Agent) -> None:
    """Further ones are collected."""
    async with agent.session() as manager:
        await agent.clock.advance(GATHER_SECONDS)
        agent.images.now = Held(layers=frozenset({1}))
        agent.requests.changed.ring()
        assert await manager.receive() == HeldImages(layers=pack_keys([1]))
        agent.images.now = Held(layers=frozenset({1, 2}))
        agent.requests.changed.ring()
        assert await nothing_comes(manager)
        await agent.clock.advance(GATHER_SECONDS)
        assert await manager.receive() == HeldImages(layers=pack_keys([2]))


async def test_what_is_here_is_told_before_a_name_is_asked_for(agent: Agent) -> None:
    """Also what has come since the last look."""
    api = HeldImage(id="sha256:3", manifest="sha256:4", names=("docker.io/library/api:1",))

    def load_another() -> None:
        agent.images.now = Held(images={WEB.id: WEB, api.id: api})
        agent.images.on_look = lambda: None
        agent.requests.changed.ring()

    agent.images.now, agent.images.on_look = Held(images={WEB.id: WEB}), load_another
    early = asyncio.ensure_future(agent.requests.find_image("t1"))
    await settle()
    async with agent.session() as manager:
        asking = asyncio.ensure_future(agent.requests.find_named("api:1", ""))
        assert await manager.receive() == HeldImages(images=(WEB,))
        assert isinstance(await manager.receive(), FindImage)
        await agent.clock.advance(GATHER_SECONDS)
        assert await manager.receive() == HeldImages(images=(api,))
        assert (await manager.receive()).image == "api:1"
        for one in (early, asking):
            one.cancel()


async def test_nothing_waits_for_what_a_session_that_has_ended_did_not_tell(agent: Agent) -> None:
    agent.images.is_disk_broken = True
    async with agent.session():
        pass
    asking = asyncio.ensure_future(agent.requests.find_named("web:1", ""))
    await settle()
    async with agent.session() as manager, asyncio.timeout(TELL_SECONDS_MAX / 2):
        assert isinstance(await manager.receive(), FindImage)
        asking.cancel()


async def test_blobs_that_are_given_up_are_told_before_the_next_question(agent: Agent) -> None:
    digest = "sha256:" + "0" * 15 + "7" + "0" * 48
    async with agent.session() as manager:
        agent.requests.drop_blobs([digest])
        asking = asyncio.ensure_future(agent.requests.find_blob("t1", digest, ()))

        assert unpack_keys((await manager.receive()).removed_layers) == [7]
        assert isinstance(await manager.receive(), FindBlob)
        asking.cancel()


def test_many_layers_are_told_in_messages_of_a_bounded_size() -> None:
    layers = frozenset(range(2 * LAYERS_PER_MESSAGE_MAX + 1))

    told = changes(Held(), Held(layers=layers))

    assert [len(unpack_keys(one.layers)) for one in told] == [
        LAYERS_PER_MESSAGE_MAX,
        LAYERS_PER_MESSAGE_MAX,
        1,
    ]
    assert changes(Held(layers=layers), Held(layers=layers)) == []


def test_an_image_that_has_changed_is_told_anew() -> None:
    renamed = HeldImage(id=WEB.id, manifest=WEB.manifest)

    told = changes(Held(images={WEB.id: WEB}), Held(images={WEB.id: renamed}))

    assert told == [HeldImages(removed_images=(WEB.id,), images=(renamed,))]


async def test_a_broken_disk_does_not_end_the_session(agent: Agent) -> None:
    agent.images.is_disk_broken = True
    async with agent.session() as manager:
        agent.requests.handle(SendManifest(digest="sha256:a"))
        assert await manager.receive() == ManifestSent(digest="sha256:a")

        agent.images.is_disk_broken = False
        agent.images.now = Held(layers=frozenset({1}))
        await agent.clock.advance(AGAIN_SECONDS)

        assert unpack_keys((await manager.receive()).layers) == [1]


# ------------------------------------------------------------------------ what managers ask for


async def test_a_manager_gets_manifests_but_none_that_is_too_large(agent: Agent) -> None:
    agent.images.manifests = {"sha256:a": b"{}", "sha256:b": bytes(MANIFEST_BYTES_MAX + 1)}
    async with agent.session() as manager:
        for digest in ("sha256:a", "sha256:b", "sha256:c"):
            agent.requests.handle(SendManifest(digest=digest))

        assert [await manager.receive() for _ in range(3)] == [
            ManifestSent(digest="sha256:a", body=b"{}"),
            ManifestSent(digest="sha256:b"),
            ManifestSent(digest="sha256:c"),
        ]


async def test_a_flood_of_requests_for_manifests_takes_no_memory(agent: Agent) -> None:
    async with agent.session() as manager:
        for _ in range(10 * MANIFESTS_AT_ONCE_MAX):
            agent.requests.handle(SendManifest(digest="sha256:a"))

        for _ in range(MANIFESTS_AT_ONCE_MAX):
            await manager.receive()
        assert await nothing_comes(manager)


async def test_images_to_keep_and_blobs_to_send_are_passed_on(agent: Agent) -> None:
    sent: list[SendBlob] = []
    agent.requests.on_send_blob = sent.append
    wanted = SendBlob(request_id="r", digest="sha256:a", offset=5)

    agent.requests.handle(wanted)
    agent.requests.handle(KeepImages(images=("web@sha256:a",)))

    assert (sent, agent.images.kept) == ([wanted], ("web@sha256:a",))
