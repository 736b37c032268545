"""What the leader answers to agents, honest and hostile ones, and after a change of leader."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.images.oci import digest_of
from common.model.placement import Platform
from common.model.task import Task, TaskState
from common.protocol.image_messages import (
    REQUESTS_AT_ONCE_MAX,
    BlobFound,
    FindBlob,
    FindImage,
    HeldImages,
    ImageFound,
    KeepImages,
    MayServe,
    ServeDecision,
    layer_key,
    pack_keys,
)
from manager.images.keeping import LOOK_SECONDS
from manager.images.sharing import ABSENT_SECONDS_MAX, AVOIDED_MAX
from manager.images.take_over import TOLD_SECONDS_MAX
from manager.store.kinds import StoredObject
from manager.store.watch import Changed
from tests.support.builders import service, state_of, task
from tests.support.image_agents import FakeAgent, ImageLeader, node_of
from tests.support.known_images import blob_digest, index_body, made, manifest_body, pulled
from tests.support.virtual_time import run_virtually

BODY = manifest_body("l1", "l2")
L1, L2 = blob_digest("l1"), blob_digest("l2")
WEB_NAMES = ("reg.test/web:1",)
WEB = service(3, image="reg.test/web:1")
APP_BODY = manifest_body("app:1")
APP = service(3, name="app", image=f"app:1@{digest_of(APP_BODY)}")
APP_LAYER = blob_digest("app:1")


def preparing(node_id: str, of: object = WEB, state: TaskState = TaskState.PREPARING) -> Task:
    return task(state=state, of=of, node_id=node_id, name=f"{of.id}.{node_id}")


def leader_of(*objects: StoredObject, nodes: Iterable[str] = ("m1", "w1", "w2")) -> ImageLeader:
    registry = {"1": BODY, digest_of(BODY): BODY}
    return ImageLeader(state_of([*map(node_of, nodes), *objects]), registry)


def virtually(leader: ImageLeader, test: Callable[[ImageLeader], Awaitable[None]]) -> None:
    async def run() -> None:
        async with leader.leading():
            await test(leader)

    run_virtually(run)


async def find(agent: FakeAgent, of: object = WEB, manifest: str = "") -> ImageFound:
    request = FindImage(request_id="r", task_id=f"{of.id}.{agent.node_id}", manifest=manifest)
    return await agent.ask(request, ImageFound)


async def blob(
    agent: FakeAgent, digest: str = L1, of: object = WEB, avoid: tuple[str, ...] = ()
) -> BlobFound:
    task_id = f"{of.id}.{agent.node_id}"
    request = FindBlob(request_id="r", task_id=task_id, digest=digest, avoid=avoid)
    return await agent.ask(request, BlobFound)


def names(found: BlobFound) -> list[str]:
    return [source.node_id for source in found.sources]


def test_the_first_node_fetches_a_layer_and_the_others_get_it_there() -> None:
    async def run(leader: ImageLeader) -> None:
        one, two = leader.connect("w1"), leader.connect("w2")
        leader.connect("m1").tell()
        for agent in (one, two):
            found = await find(agent)
            assert (found.digest, found.body, found.is_local) == (digest_of(BODY), BODY, False)
        assert leader.asked == {"1": 1}
        assert names(await blob(one)) == []
        (source,) = (await blob(two)).sources
        assert (source.node_id, source.address) == ("w1", "192.0.2.1:7946")
        one.tell(blobs=[L1])
        assert names(await blob(two, avoid=("w1",))) == []

    virtually(leader_of(WEB, preparing("w1"), preparing("w2")), run)


def test_a_node_with_several_platforms_gets_the_manifest_that_it_chooses() -> None:
    async def run(leader: ImageLeader) -> None:
        index = index_body(BODY)
        leader.registry["1"] = index
        agent = leader.connect("w1")
        found = await find(agent)
        assert found.body == index
        assert (await find(agent, manifest=digest_of(BODY))).body == BODY
        assert not (await blob(agent)).error
        refused = await find(agent, manifest=digest_of(APP_BODY))
        assert "is not a manifest of reg.test/web:1" in refused.error

    virtually(leader_of(WEB, preparing("w1")), run)


# -------------------------------------------------------------------------------- who may have what


def test_a_node_gets_images_of_its_own_tasks_only_and_while_they_are_to_run() -> None:
    async def run(leader: ImageLeader) -> None:
        agent = leader.connect("w1")
        for task_id in ("web.w2", "over", "none", ""):
            request = FindImage(request_id="r", task_id=task_id)
            assert "is not assigned to this node" in (await agent.ask(request, ImageFound)).error
        by_name = FindImage(request_id="r", image="reg.test/secret:1")
        assert await agent.ask(by_name, ImageFound) == ImageFound(request_id="r")
        assert not leader.asked

    over = replace(preparing("w1", state=TaskState.SHUTDOWN), id="over")
    virtually(leader_of(WEB, preparing("w2"), over), run)


def test_a_blob_is_given_only_to_nodes_that_need_it() -> None:
    async def run(leader: ImageLeader) -> None:
        giver, reader = leader.connect("w1"), leader.connect("w2")

        async def may(node_id: str, digest: str) -> bool:
            asked = MayServe(request_id="r", node_id=node_id, digest=digest)
            return (await giver.ask(asked, ServeDecision)).may

        assert await may("w2", L1)  # it may have asked the last leader for the image of its task
        assert await may("w2", L2)
        await find(reader)
        assert not await may("w2", APP_LAYER)
        assert not await may("m1", L1)
        assert "is not part of an image" in (await blob(reader, APP_LAYER)).error
        assert "is not part of an image" in (await blob(giver)).error
        leader.state.put(101, [Changed(leader.state.nodes["w2"], None)])
        assert not await may("w2", L1)
        leader.sharing.close(reader)
        assert not leader.sharing.grants._of

    virtually(leader_of(WEB, preparing("w2")), run)


def test_a_managers_node_may_ask_for_any_image_by_name() -> None:
    async def run(leader: ImageLeader) -> None:
        request = FindImage(request_id="r", image="reg.test/web:1")
        found = await leader.connect("m1").ask(request, ImageFound)
        assert found.digest == digest_of(BODY)
        assert not leader.sharing.grants.allows("m1", L1)

    virtually(leader_of(), run)


# ------------------------------------------------------------------------------------ hostile agents


@pytest.mark.parametrize(
    "message",
    [
        HeldImages(removed_images=("x",) * 201),
        FindBlob(request_id="r", task_id="t", digest=L1, avoid=("n",) * (AVOIDED_MAX + 1)),
    ],
)
def test_a_message_that_is_too_long_ends_the_session(message: HeldImages | FindBlob) -> None:
    async def run(leader: ImageLeader) -> None:
        with pytest.raises(InvalidInputError, match="too long"):
            leader.sharing.handle(leader.connect("w1"), message)

    virtually(leader_of(), run)


def test_a_flood_of_requests_is_answered_at_once_and_does_no_work() -> None:
    async def run(leader: ImageLeader) -> None:
        agent = leader.connect("w1")
        for _ in range(4 * REQUESTS_AT_ONCE_MAX):
            leader.sharing.handle(agent, FindImage(request_id="r", task_id="web.w1"))
        assert agent.answers.qsize() == 3 * REQUESTS_AT_ONCE_MAX
        for _ in range(4 * REQUESTS_AT_ONCE_MAX):
            await agent.answers.get()
        assert leader.asked == {"1": 1}
        assert not leader.sharing._under_way

    virtually(leader_of(WEB, preparing("w1")), run)


def test_a_session_that_was_replaced_changes_nothing() -> None:
    async def run(leader: ImageLeader) -> None:
        old = leader.connect("w1")
        leader.connect("w1").tell(made("app:1"), blobs=[L1])
        leader.sharing.handle(old, HeldImages(removed_layers=pack_keys([layer_key(L1)])))
        leader.sharing.close(old)
        assert leader.sharing.catalog.layers.holders(layer_key(L1)) == ["w1"]
        assert leader.sharing.connected() == {"w1"}

    virtually(leader_of(), run)


def test_an_agent_of_the_former_release_is_left_alone() -> None:
    """Its session is never opened: it pulls from registries, and no copies are made there."""

    async def run(leader: ImageLeader) -> None:
        old = FakeAgent("m1", leader.sharing)
        leader.connect("w1").tell(made("app:1"))
        leader.sharing.handle(old, FindImage(request_id="r", task_id="web.w1"))
        await asyncio.sleep(LOOK_SECONDS + 1)
        leader.sharing.close(old)
        assert old.answers.empty()
        assert leader.sharing.connected() == {"w1"}

    virtually(leader_of(APP), run)


# ------------------------------------------------------------------------------- images of no registry


def test_an_image_that_was_loaded_on_one_node_is_had_by_all() -> None:
    async def run(leader: ImageLeader) -> None:
        agent = leader.connect("w1")
        leader.connect("m1", APP_BODY).tell(made("app:1"), blobs=[APP_LAYER])
        found = await find(agent, APP)
        assert (found.digest, found.is_local) == (digest_of(APP_BODY), True)
        assert names(await blob(agent, APP_LAYER, APP)) == ["m1"]
        assert not leader.asked

    virtually(leader_of(APP, preparing("w1", APP)), run)


@pytest.mark.parametrize("comes_back", [True, False])
def test_the_only_node_that_has_it_may_be_away_for_a_moment(*, comes_back: bool) -> None:
    async def run(leader: ImageLeader) -> None:
        agent, holder = leader.connect("w1"), leader.connect("m1", APP_BODY)
        holder.tell(made("app:1"), blobs=[APP_LAYER])
        await find(agent, APP)
        leader.sharing.close(holder)
        began = leader.clock.monotonic()
        async with asyncio.TaskGroup() as group:
            asked = group.create_task(blob(agent, APP_LAYER, APP))
            await asyncio.sleep(ABSENT_SECONDS_MAX / 2)
            if comes_back:
                leader.connect("m1").tell(blobs=[APP_LAYER])
        assert names(asked.result()) == ["m1"] * comes_back
        assert bool(asked.result().error) is not comes_back
        assert leader.clock.monotonic() - began < ABSENT_SECONDS_MAX + 1

    virtually(leader_of(APP, preparing("w1", APP)), run)


def test_a_node_that_waits_and_is_lost_is_waited_for_by_none() -> None:
    async def run(leader: ImageLeader) -> None:
        agent, holder = leader.connect("w1"), leader.connect("m1", APP_BODY)
        holder.tell(made("app:1"), blobs=[APP_LAYER])
        await find(agent, APP)
        leader.sharing.close(holder)
        request = FindBlob(request_id="r", task_id="app.w1", digest=APP_LAYER)
        leader.sharing.handle(agent, request)
        leader.sharing.close(agent)
        await asyncio.sleep(ABSENT_SECONDS_MAX + 1)
        assert not leader.sharing._downloads._lines

    virtually(leader_of(APP, preparing("w1", APP)), run)


# ---------------------------------------------------------------------------------- a change of leader


def test_a_new_leader_waits_for_what_the_nodes_have() -> None:
    """Else it would say that there is no such image, or have a second node fetch it."""

    async def run(leader: ImageLeader) -> None:
        agent = leader.connect("w1")
        async with asyncio.TaskGroup() as group:
            local = group.create_task(find(agent, APP))
            await asyncio.sleep(1.5)
            leader.connect("m1", APP_BODY).tell(
                made("app:1"), replace(pulled("x"), names=WEB_NAMES)
            )
        assert (local.result().error, local.result().is_local) == ("", True)
        await find(agent)
        async with asyncio.TaskGroup() as group:
            layer = group.create_task(blob(agent))
            await asyncio.sleep(1.5)
            leader.connect("w2").tell(blobs=[L1])
        assert names(layer.result()) == ["w2"]

    virtually(leader_of(WEB, APP, preparing("w1"), preparing("w1", APP)), run)


def test_a_new_leader_finds_out_which_images_nodes_prepare() -> None:
    """So those that give them layers go on. Of an image for several platforms it is the node's own."""

    async def run(leader: ImageLeader) -> None:
        arm = manifest_body("arm")
        leader.registry = {"1": index_body(BODY, arm), digest_of(BODY): BODY, digest_of(arm): arm}
        giver = leader.connect("w1")
        leader.connect("w2")

        async def may(digest: str) -> bool:
            asked = MayServe(request_id="r", node_id="w2", digest=digest)
            return (await giver.ask(asked, ServeDecision)).may

        assert await may(L1)
        assert not await may(blob_digest("arm"))
        assert leader.asked == {"1": 1, digest_of(BODY): 1}

    leader = leader_of(WEB, preparing("w2"))
    node = node_of("w2", platform=Platform(architecture="x86_64", os="linux"))
    leader.state.put(101, [Changed(leader.state.nodes["w2"], node)])
    virtually(leader, run)


def test_an_image_that_is_gone_does_not_keep_a_new_leader_from_the_others() -> None:
    async def run(leader: ImageLeader) -> None:
        giver = leader.connect("w1")
        leader.connect("w2")
        asked = MayServe(request_id="r", node_id="w2", digest=L1)
        assert (await giver.ask(asked, ServeDecision)).may

    tasks = preparing("w2", APP), preparing("w2")
    virtually(leader_of(APP, WEB, *tasks), run)


def test_but_not_for_ever() -> None:
    async def run(leader: ImageLeader) -> None:
        began = leader.clock.monotonic()
        agent = leader.connect("w1")
        await find(agent)
        assert names(await blob(agent)) == []
        assert leader.clock.monotonic() - began < TOLD_SECONDS_MAX + 1

    virtually(leader_of(WEB, preparing("w1")), run)


# ---------------------------------------------------------------------------------------- kept images


def test_nodes_are_told_which_images_to_keep_and_may_have_them() -> None:
    async def run(leader: ImageLeader) -> None:
        kept = f"docker.io/library/app@{digest_of(APP_BODY)}"
        one, manager = leader.connect("w1", APP_BODY), leader.connect("m1")
        one.tell(made("app:1"), blobs=[APP_LAYER])
        await asyncio.sleep(LOOK_SECONDS + 1)
        assert await one.answers.get() == KeepImages(images=(kept,))
        assert await manager.answers.get() == KeepImages(images=(kept,))
        found = await manager.ask(FindImage(request_id="r", task_id=kept), ImageFound)
        assert (found.digest, found.is_local) == (digest_of(APP_BODY), True)
        asked = FindBlob(request_id="r", task_id=kept, digest=APP_LAYER)
        assert names(await manager.ask(asked, BlobFound)) == ["w1"]

        again = leader.connect("m1")
        assert await again.answers.get() == KeepImages(images=(kept,))
        leader.state.put(101, [Changed(leader.state.services["app"], None)])
        await asyncio.sleep(LOOK_SECONDS + 1)
        assert await again.answers.get() == KeepImages()
        assert not leader.sharing.grants.allows("m1", APP_LAYER)

    virtually(leader_of(APP), run)
