"""Pulls by name: which node may have an image's blobs for one, and until when."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest

from common.images.oci import digest_of
from common.model.node import Role
from common.protocol.image_messages import (
    NOT_FOR_WORKERS,
    BlobFound,
    FindBlob,
    FindImage,
    HeldImage,
    ImageFound,
    MayServe,
    PullEnded,
    ServeDecision,
)
from manager.images.pulls import PULLS_PER_NODE_MAX, Pulls
from manager.store.watch import Changed
from tests.support.builders import state_of
from tests.support.image_agents import FakeAgent, ImageLeader, node_of
from tests.support.known_images import blob_digest, made, manifest_body, pulled
from tests.support.virtual_time import run_virtually

BODY = manifest_body("app:1")
LAYER = blob_digest("app:1")
PULL = "of a user"


class Swarm:
    """w1 has the image; m1, which does not lead, and w2 want it."""

    def __init__(self, held: HeldImage) -> None:
        nodes = ("m1", "m2", "w1", "w2")
        self.leader = ImageLeader(state_of([*map(node_of, nodes)]))
        self.held = held

    def connect(self) -> None:
        self.giver = self.leader.connect("w1", BODY)
        self.giver.tell(self.held, blobs=[LAYER])
        self.nodes = {name: self.leader.connect(name) for name in ("m1", "w2")}

    async def find(self, name: str = "m1", image: str = "app:1") -> ImageFound:
        asked = FindImage(request_id="r", task_id=PULL, image=image)
        return await self.nodes[name].ask(asked, ImageFound)

    async def may_have(self, name: str = "m1") -> bool:
        """Both the leader and the node that has it must let it."""
        asked = FindBlob(request_id="r", task_id=PULL, digest=LAYER)
        found = await self.nodes[name].ask(asked, BlobFound)
        may = MayServe(request_id="r", node_id=name, digest=LAYER)
        decision = await self.giver.ask(may, ServeDecision)
        assert decision.may is bool(found.sources)
        return decision.may


def in_swarm(
    test: Callable[[Swarm], Awaitable[None]],
    held: HeldImage = made("app:1"),  # noqa: B008 - it is frozen
) -> None:
    async def run() -> None:
        swarm = Swarm(held)
        async with swarm.leader.leading():
            swarm.connect()
            await test(swarm)

    run_virtually(run)


def test_a_manager_gets_an_image_by_name_and_a_worker_is_told_what_to_do() -> None:
    async def run(swarm: Swarm) -> None:
        found = await swarm.find("m1")
        assert (found.digest, found.is_local, found.is_on_manager) == (digest_of(BODY), True, False)
        assert await swarm.may_have("m1")
        assert await swarm.find("w2") == ImageFound(request_id="r", hint=NOT_FOR_WORKERS)
        assert await swarm.find("w2", "other:1") == ImageFound(request_id="r")
        assert not await swarm.may_have("w2")

    in_swarm(run)


def test_a_manager_may_have_it_as_well() -> None:
    async def run(swarm: Swarm) -> None:
        swarm.leader.connect("m2", BODY).tell(swarm.held)
        await asyncio.sleep(0)
        assert (await swarm.find("m1")).is_on_manager

    in_swarm(run)


async def end(swarm: Swarm) -> None:
    swarm.leader.sharing.handle(swarm.nodes["m1"], PullEnded(pull_id=PULL))


async def lose_the_session(swarm: Swarm) -> None:
    swarm.leader.sharing.close(swarm.nodes["m1"])
    swarm.nodes["m1"] = swarm.leader.connect("m1")


async def demote(swarm: Swarm) -> None:
    node = swarm.leader.state.nodes["m1"]
    worker = replace(node, spec=replace(node.spec, role=Role.WORKER))
    swarm.leader.state.put(101, [Changed(node, worker)])


async def remove(swarm: Swarm) -> None:
    swarm.leader.state.put(101, [Changed(swarm.leader.state.nodes["m1"], None)])


async def change_the_leader(swarm: Swarm) -> None:
    await swarm.leader.lead()
    swarm.connect()


ENDS = {end: True, lose_the_session: True, change_the_leader: True, demote: False, remove: False}
"""What ends a grant: whether the node gets it again by asking for the image again."""


@pytest.mark.parametrize("event", ENDS)
def test_a_node_may_have_it_no_longer_after(event: Callable[[Swarm], Awaitable[None]]) -> None:
    async def run(swarm: Swarm) -> None:
        await swarm.find()
        assert await swarm.may_have()
        await event(swarm)
        assert not await swarm.may_have()
        await swarm.find()
        assert await swarm.may_have() is ENDS[event]

    in_swarm(run)


def test_a_pull_that_ends_before_its_question_is_answered_leaves_nothing() -> None:
    async def run(swarm: Swarm) -> None:
        asked = FindImage(request_id="r", task_id=PULL, image="app:1")
        agent: FakeAgent = swarm.nodes["m1"]
        swarm.leader.sharing.handle(agent, asked)
        swarm.leader.sharing.handle(agent, PullEnded(pull_id=PULL))
        assert (await agent.answers.get()).digest
        assert not swarm.leader.sharing.grants.allows("m1", LAYER)
        assert not swarm.leader.sharing.grants._of

    in_swarm(run)


BY_DIGEST = {
    # what w1 has, and the name that a user gives to its digest: whether it is free
    "an image of no registry": (made("app:1"), "other", True),
    "a name that it was given there": (
        replace(pulled("reg.test/app:1", "app:1"), names=("docker.io/library/app:1",)),
        "app",
        True,
    ),
    "another name than that of its registry": (pulled("reg.test/app:1", "app:1"), "other", False),
}


@pytest.mark.parametrize("case", BY_DIGEST)
def test_a_digest_alone_does_not_free_a_user_from_asking_the_registry(case: str) -> None:
    held, name, is_free = BY_DIGEST[case]

    async def run(swarm: Swarm) -> None:
        found = await swarm.find(image=f"{name}@{digest_of(BODY)}")
        assert (found.digest, found.is_local) == (digest_of(BODY), is_free)

    in_swarm(run, held)


def test_the_pulls_of_a_node_are_bounded() -> None:
    pulls = Pulls()
    for number in range(PULLS_PER_NODE_MAX + 1):
        pulls.begin("m1", f"{number}")
    assert [pulls.has("m1", one) for one in ("0", "1", f"{PULLS_PER_NODE_MAX}")] == [
        False,
        True,
        True,
    ]
    for number in range(PULLS_PER_NODE_MAX + 1):
        pulls.end("m1", f"{number}")
    assert not pulls._of
