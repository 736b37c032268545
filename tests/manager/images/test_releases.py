"""One revision, one image: stored tags, late pins, prunes and a change of leader, as agents see them."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

from common.features import ROLLOUTS
from common.images.oci import digest_of
from common.model.cluster import Cluster
from common.model.service import Outcome, PinnedImage, Revision, Service
from common.model.stack import Member, Release, Stack
from common.model.task import TaskState
from common.protocol.image_messages import (
    ChangeTags,
    FindImage,
    FindNeeded,
    HeldImage,
    HeldImages,
    ImageAnswer,
    ImageFound,
    ImagesReported,
    KeepImages,
    TagChange,
)
from common.services.service_labels import PULL
from manager.images.finder import UNHEARD_SECONDS_MAX
from manager.images.keeping import PAUSE_SECONDS
from manager.store.changes import Create
from manager.store.kinds import StoredObject
from tests.support.builders import service, state_of, task
from tests.support.image_agents import FakeAgent, ImageLeader, node_of
from tests.support.known_images import made, manifest_body, pulled
from tests.support.virtual_time import run_virtually

NODES = ("m1", "m2", "w1", "w2")
BUILDS = ("v1", "v2", "v3", "v4")
V1, V2, V3, V4 = (made("app:1", build) for build in BUILDS)
IN_REGISTRY = manifest_body("of the registry")


class Swarm:
    """A leader, and agents that say when they have reported everything."""

    def __init__(self, *objects: StoredObject) -> None:
        cluster = Cluster(id="c", features=(ROLLOUTS,))
        self.leader = ImageLeader(state_of([cluster, *map(node_of, NODES), *objects]))
        self.agents: dict[str, FakeAgent] = {}
        self.kept: dict[str, tuple[str, ...]] = {}

    def connect(self, node: str, *images: HeldImage) -> None:
        sharing = self.leader.sharing
        bodies = {digest_of(body): body for body in map(manifest_body, BUILDS)}
        agent = self.agents[node] = FakeAgent(node, sharing, bodies)
        sharing.open(agent, reports_end=True)
        agent.tell(*images)
        sharing.handle(agent, ImagesReported())

    async def ask(self, node: str, request: FindImage | ChangeTags | FindNeeded) -> ImageAnswer:
        self.leader.sharing.handle(self.agents[node], request)
        while isinstance(answer := await self.agents[node].answers.get(), KeepImages):
            self.kept[node] = answer.images
        return answer

    async def build(self, node: str, image: HeldImage, *, is_pushed: bool = False) -> None:
        self.agents[node].tell(image)
        await self._report(
            node, TagChange(name=image.names[0], digest=image.manifest, is_pushed=is_pushed)
        )

    async def remove(self, node: str, image: HeldImage) -> None:
        self.leader.sharing.handle(self.agents[node], HeldImages(removed_images=(image.id,)))
        await self._report(node, TagChange(name=image.names[0]))

    async def _report(self, node: str, change: TagChange) -> None:
        assert (await self.ask(node, ChangeTags(request_id="r", changes=(change,)))).is_stored

    async def find(self, node: str = "m1", image: str = "app:1") -> ImageFound:
        return await self.ask(node, FindImage(request_id="r", image=image))

    async def find_for_task(self, node: str) -> ImageFound:
        return await self.ask(node, FindImage(request_id="r", task_id=f"task of {node}"))

    def run(self, test: Callable[["Swarm"], Awaitable[None]]) -> None:
        async def leading() -> None:
            async with self.leader.leading():
                for node in NODES:
                    self.connect(node)
                await test(self)

        run_virtually(leading)


def with_tasks(app: Service) -> list[StoredObject]:
    fields = {"state": TaskState.PREPARING, "of": app}
    tasks = (task(node_id=node, name=f"task of {node}", **fields) for node in NODES)
    return [app, *(replace(one, service_labels=app.spec.labels) for one in tasks)]


# ------------------------------------------------------------------------------------------- tags


def test_a_tag_means_its_newest_build_through_every_manager_and_leader() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.build("m1", V1)
        await swarm.build("m2", V2)
        await swarm.build("w1", V3)
        assert {(await swarm.find(node)).digest for node in ("m1", "m2")} == {V2.manifest}
        await swarm.leader.lead()
        swarm.connect("m1", V1)
        swarm.connect("w2", replace(V2, names=()))
        assert (await swarm.find()).digest == V2.manifest
        assert not swarm.leader.asked

    Swarm().run(test)


def test_an_older_build_does_not_stand_in_for_a_lost_or_removed_one() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.build("m1", V1)
        await swarm.build("m2", V2)
        swarm.leader.sharing.close(swarm.agents["m2"])
        lost = await swarm.find()
        assert (lost.digest, lost.is_conflict) == ("", True)
        assert "last tagged on node m2" in lost.error
        swarm.connect("m2", V2)
        await swarm.remove("m2", V2)
        assert (await swarm.find()).is_missing
        swarm.leader.registry["1"] = IN_REGISTRY
        assert (await swarm.find()).digest == digest_of(IN_REGISTRY)

    Swarm().run(test)


def test_the_newest_build_of_workers_counts_until_the_registry_has_the_tag() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.build("w2", V1)
        await swarm.build("w1", V2)
        found = await swarm.find()
        assert (found.digest, found.warning) == (V2.manifest, "")
        swarm.leader.registry["1"] = IN_REGISTRY
        found = await swarm.find()
        assert found.digest == digest_of(IN_REGISTRY)
        assert "tagged on node w1 but not pushed" in found.warning

    Swarm().run(test)


def test_a_workers_build_that_does_not_replace_a_managers_tag_is_reported() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.build("m1", V1)
        await swarm.build("w1", V2)
        found = await swarm.find()
        assert found.digest == V1.manifest
        assert "tagged on worker w1, which does not replace a manager's tag" in found.warning
        await swarm.build("m1", V2)
        assert (await swarm.find()).warning == ""

    Swarm().run(test)


def test_a_worker_does_not_replace_a_deployed_image_while_its_registry_is_away() -> None:
    async def test(swarm: Swarm) -> None:
        swarm.leader.is_registry_away = True
        await swarm.build("w1", V2)
        found = await swarm.find()
        assert (found.digest, found.warning) == (V2.manifest, "")
        by_digest = pulled("app:1", "v1")
        swarm.agents["w2"].tell(replace(by_digest, names=by_digest.names[1:]))
        found = await swarm.find()
        assert (found.digest, found.is_cached) == (V1.manifest, True)

    Swarm(with_history(Outcome.SUCCEEDED)).run(test)


def test_after_a_push_the_registry_says_what_a_tag_means() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.build("m1", V1, is_pushed=True)
        swarm.leader.registry["1"] = IN_REGISTRY
        swarm.leader.sharing.handle(swarm.agents["m1"], HeldImages(removed_images=(V1.id,)))
        swarm.agents["m1"].tell(pulled("app:1", "v1"))
        found = await swarm.find()
        assert (found.digest, found.warning) == (digest_of(IN_REGISTRY), "")

    Swarm().run(test)


def test_a_worker_cannot_tag_an_image_whose_manifest_it_does_not_have() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.build("w1", made("app:1", "a secret image"))
        assert not swarm.leader.state.image_tags

    Swarm().run(test)


def test_no_tag_is_stored_while_a_manager_cannot_read_it() -> None:
    async def test(swarm: Swarm) -> None:
        change = TagChange(name=V1.names[0], digest=V1.manifest)
        answer = await swarm.ask("m1", ChangeTags(request_id="r", changes=(change,)))
        assert (answer.is_stored, answer.is_supported) == (False, False)
        assert not swarm.leader.state.image_tags

    swarm = Swarm()
    swarm.leader.state = state_of(map(node_of, NODES))
    swarm.run(test)


# ------------------------------------------------------------------------------------------- pins


def test_the_first_task_pins_the_image_for_all_tasks_and_leaders() -> None:
    async def test(swarm: Swarm) -> None:
        swarm.leader.registry |= {"1": IN_REGISTRY, digest_of(IN_REGISTRY): IN_REGISTRY}
        found = await asyncio.gather(swarm.find_for_task("w1"), swarm.find_for_task("w2"))
        assert {one.digest for one in found} == {digest_of(IN_REGISTRY)}
        assert swarm.leader.asked == {"1": 1}
        pinned = swarm.leader.state.services["web"].revisions[-1].image
        assert pinned == PinnedImage(digest=digest_of(IN_REGISTRY), is_late=True)
        swarm.leader.registry["1"] = manifest_body("newer")
        await swarm.leader.lead()
        swarm.connect("m1")
        assert (await swarm.find_for_task("m1")).digest == digest_of(IN_REGISTRY)

    Swarm(*with_tasks(service(image="reg.test/app:1"))).run(test)


def test_nothing_is_pinned_with_a_pull_policy() -> None:
    async def test(swarm: Swarm) -> None:
        swarm.leader.registry["1"] = IN_REGISTRY
        for node in ("w1", "w2"):
            assert (await swarm.find_for_task(node)).digest == digest_of(IN_REGISTRY)
        assert swarm.leader.asked == {"1": 1}
        assert swarm.leader.state.services["web"].revisions == ()

    app = service(image="reg.test/app:1")
    Swarm(*with_tasks(replace(app, spec=replace(app.spec, labels={PULL: "missing"})))).run(test)


# ------------------------------------------------------------------------------- a change of leader


def test_a_new_leader_waits_for_the_node_that_has_the_image() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.leader.lead()
        swarm.connect("m1")
        lookup = asyncio.ensure_future(swarm.find_for_task("m1"))
        await asyncio.sleep(UNHEARD_SECONDS_MAX - 1)
        swarm.connect("w1", V1)
        assert (await lookup).digest == V1.manifest

    for image in ("app:1", f"app:1@{V1.manifest}"):
        Swarm(*with_tasks(service(image=image))).run(test)


def test_it_does_not_say_that_no_node_has_an_image_until_all_have_reported() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.leader.lead()
        for node in ("m1", "m2", "w2"):
            swarm.connect(node)
        found = await swarm.find_for_task("m1")
        assert (found.error, found.is_missing) == ("", False)
        assert found.hint == "node w1 has not reported its images yet"
        swarm.connect("w1")
        began = swarm.leader.clock.monotonic()
        assert "no other node in the swarm has it" in (await swarm.find_for_task("m1")).error
        assert swarm.leader.clock.monotonic() == began

    Swarm(*with_tasks(service(image="app:1"))).run(test)


# ------------------------------------------------------------------------------ prunes and copies


def with_history(*outcomes: Outcome) -> Service:
    """A service without replicas, with a revision for each build."""
    app = service(0, image="app:1")
    revisions = [
        Revision(
            number=number,
            version=number,
            spec=app.spec if number < len(outcomes) else None,
            image=PinnedImage(digest=image.manifest),
            outcome=outcome,
        )
        for number, (image, outcome) in enumerate(zip((V1, V2, V3, V4), outcomes, strict=False), 1)
    ]
    return replace(app, revisions=tuple(revisions))


async def needed(
    swarm: Swarm, *images: HeldImage, node: str = "w1", is_automatic: bool = False
) -> tuple[str, ...]:
    request = FindNeeded(request_id="r", images=images, is_automatic=is_automatic)
    return (await swarm.ask(node, request)).image_ids


LOCAL = [replace(image, names=()) for image in (V1, V2, V3, V4)]
PULLED = [replace(image, is_local=False) for image in LOCAL]


def test_a_prune_leaves_the_current_the_last_good_and_running_revisions() -> None:
    async def test(swarm: Swarm) -> None:
        assert await needed(swarm, *LOCAL) == ()
        app = with_history(Outcome.SUCCEEDED, Outcome.SUCCEEDED, Outcome.FAILED, Outcome.PENDING)
        await swarm.leader.propose([Create(object=app)])
        assert await needed(swarm, *PULLED) == (V2.id, V4.id)
        await swarm.leader.propose([Create(object=replace(task(of=app), spec_version=3))])
        assert await needed(swarm, *PULLED) == (V2.id, V3.id, V4.id)
        every = V1.id, V2.id, V3.id, V4.id
        assert await needed(swarm, *LOCAL) == every
        assert await needed(swarm, *PULLED, is_automatic=True) == every

    Swarm().run(test)


def test_a_prune_leaves_the_images_that_a_stack_rollback_needs() -> None:
    async def test(swarm: Swarm) -> None:
        spec = service(0, image="app:1").spec
        releases = [
            Release(
                id=f"r{number}",
                stack="shop",
                number=number,
                outcome=Outcome.SUCCEEDED,
                members=(
                    Member(
                        name="app",
                        service_id="removed",
                        revision=number,
                        spec=spec,
                        image=PinnedImage(digest=image.manifest),
                    ),
                ),
            )
            for number, image in enumerate((V1, V2, V3), 1)
        ]
        stack = Stack(id="shop", release_ids=tuple(one.id for one in releases))
        await swarm.leader.propose([Create(object=one) for one in (stack, *releases)])
        assert await needed(swarm, *PULLED) == (V2.id, V3.id)
        assert await needed(swarm, *LOCAL) == (V1.id, V2.id, V3.id)
        assert await needed(swarm, *PULLED, is_automatic=True) == (V1.id, V2.id, V3.id)

    Swarm().run(test)


def test_garbage_collection_leaves_the_last_copy_of_a_tagged_image() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.build("m1", V1)
        assert await needed(swarm, V1, node="m1", is_automatic=True) == (V1.id,)
        assert await needed(swarm, LOCAL[0], is_automatic=True) == ()
        swarm.leader.sharing.close(swarm.agents["m1"])
        assert await needed(swarm, LOCAL[0], is_automatic=True) == (V1.id,)
        await swarm.build("m2", V1, is_pushed=True)
        assert await needed(swarm, V1, node="m2", is_automatic=True) == ()

    Swarm().run(test)


def test_a_prune_leaves_the_tag_of_an_unpinned_service_and_the_build_for_the_next_deploy() -> None:
    async def test(swarm: Swarm) -> None:
        older, newest, other = made("app:2", "v2"), made("app:3", "v3"), made("other:1", "v4")
        for image in (older, newest, other):
            await swarm.build("m1", image)
            await asyncio.sleep(1)
        assert await needed(swarm, V1, older, newest, other) == (V1.id, newest.id)

    Swarm(service(0, image="app:1")).run(test)


def test_a_new_build_of_a_service_is_copied_to_a_second_node_at_once() -> None:
    async def test(swarm: Swarm) -> None:
        await swarm.build("m1", V2)
        swarm.leader.sharing.note_written(swarm.leader.state.image_tags[V2.names[0]])
        await asyncio.sleep(PAUSE_SECONDS + 0.1)
        await swarm.find("m2")
        assert f"docker.io/library/app@{V2.manifest}" in swarm.kept["m2"]

    Swarm(with_history(Outcome.SUCCEEDED)).run(test)
