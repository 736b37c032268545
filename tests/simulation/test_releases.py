"""Pipelines in virtual time, from a seed: good and bad releases meet scaling, drains, rebalancing and lost nodes.

An observer checks each commit against the update policy. It knows tasks and their images, not what the orchestrator
thinks of them.
"""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import pytest

from common.errors import SwarmdError
from common.labels import table
from common.model.node import Availability, NodeState
from common.model.placement import Placement
from common.model.policies import FailureAction, UpdateConfig, UpdateOrder
from common.model.service import Outcome, Replicated, Service, ServiceSpec
from common.model.task import Task, TaskState
from common.services.revisions import awaits_promotion, current_revision, is_under_way
from common.services.rollout_labels import drain_deadline
from manager.services.rebalance.planner import plan
from tests.simulation.invariants import check_settled
from tests.simulation.test_seeds import SlowAgents, seeds
from tests.support.builders import template
from tests.support.world import World, world

S = TaskState
ACTIONS = 40
NODES = ("n1", "n2", "n3", "n4")
BAD = ("unhealthy:2", "missing", "hang")
"""None of them ever runs."""
NOWHERE = ("node.labels.zone==typo",)
DEADLINE = 60
SETTLE_SECONDS = 1500


def is_serving(task):
    return task.status.state is S.RUNNING and task.desired_state is S.RUNNING


class Observer:
    """Follows every commit."""

    def __init__(self, cluster: World, config: UpdateConfig):
        self._world, self._config = cluster, config
        self._tasks: dict[str, Task] = {}
        self._interrupted: set[int] = set()
        """Slots whose healthy task was stopped by choice, and in which none has run or been lost since."""
        self._images: dict[int, str] = {}
        self.faults: list[str] = []

    async def run(self):
        async with self._world.store.watch() as watch:
            async for committed in watch:
                pairs = [(one.old, one.new) for one in committed.changed]
                tasks = [pair for pair in pairs if isinstance(pair[0] or pair[1], Task)]
                for old, new in tasks:
                    self._tasks.pop((old or new).id, None)
                    self._tasks.update({new.id: new} if new else {})
                for old, new in tasks:
                    if new is not None:
                        self._check_task(old, new)
                for old, new in pairs:
                    if isinstance(old, Service) and isinstance(new, Service):
                        self._check_success(old, new)

    def _fault(self, text):
        self.faults.append(f"{self._world.clock.now():.1f} {text}")

    def _slot(self, number):
        return [task for task in self._tasks.values() if task.slot == number]

    def _check_task(self, old, new):
        if self._images.setdefault(new.revision, new.image_digest) != new.image_digest:
            self._fault(f"revision {new.revision} has two images")
        has_failed = new.status.state in (S.FAILED, S.REJECTED)
        if is_serving(new) or has_failed or new.desired_state is S.REMOVE:
            self._interrupted.discard(new.slot)
        if old is None or new.desired_state is not S.SHUTDOWN or old.desired_state > S.RUNNING:
            return
        if self._is_forced(new):
            self._interrupted.discard(new.slot)
        elif is_serving(old) and not any(map(is_serving, self._slot(new.slot))):
            self._check_stop(new)

    def _is_forced(self, task):
        node = self._world.state.nodes[task.node_id] if task.node_id else None
        if node is None:
            return False
        is_overdue = node.drained_at and self._world.clock.now() >= drain_deadline(node)
        return node.status.state is NodeState.DOWN or is_overdue or "down" in task.why_stopped

    def _check_stop(self, task):
        """A healthy task was stopped, and its slot has no other."""
        slot = self._slot(task.slot)
        has_canary = any(
            one.update_order is UpdateOrder.START_FIRST for one in slot if one is not task
        )
        if self._config.order is UpdateOrder.START_FIRST:
            self._fault(f"slot {task.slot} is interrupted despite start-first")
        elif not any(
            one.status.state >= S.READY and one.desired_state <= S.RUNNING for one in slot
        ):
            self._fault(
                f"slot {task.slot} was stopped before its successor had a node and an image"
            )
        self._interrupted.add(task.slot)
        if len(self._interrupted) > self._config.parallelism and not has_canary:
            self._fault(f"slots {sorted(self._interrupted)} are interrupted at once")

    def _check_success(self, old, new):
        revision = current_revision(new)
        if (
            revision.outcome is Outcome.SUCCEEDED
            and current_revision(old).outcome is Outcome.PENDING
        ):
            running = {task.image_digest for task in self._tasks.values() if is_serving(task)}
            if running - {revision.image.digest} or (
                new.spec.mode.replicas and revision.image.digest in BAD
            ):
                self._fault(f"revision {revision.number} has succeeded while {running} run")


class Pipeline:
    """Draws what happens next and does it."""

    def __init__(self, cluster: World, rng: random.Random):
        self._world, self._rng = cluster, rng
        self._builds = 0
        self.log: list[str] = []

    @property
    def service(self) -> Service:
        return self._world.state.services["web"]

    def build(self, image):
        """Every build reuses the tag."""
        self._builds += 1
        self._world.tags["app"] = image if image in BAD else f"{image}:{self._builds / 1000 + 1}"

    async def act(self):
        actions = [
            *(
                self.deploy,
                self.deploy,
                self.deploy,
                self.retry,
                self.scale,
                self.scale,
                self.command,
            ),
            *(self.command, self.rebalance, self.node, self.node, self.kill, self.leader),
        ]
        with suppress(SwarmdError):
            what = await self._rng.choice(actions)()
            self.log.append(f"{self._world.clock.now():.1f} {what}")

    async def deploy(self, *, is_good=False):
        image = (
            "starts" if is_good else self._rng.choice(("starts", "starts", "late", "slow", *BAD))
        )
        constraints = NOWHERE if not is_good and self._rng.random() < 0.15 else ()
        canaries = 0 if is_good else self._rng.choice((0, 0, 0, 1, 2))
        self.build(image)
        spec = self.service.spec
        labels = {**spec.labels, table.CANARY.name: str(canaries)}
        task = replace(spec.task_template, placement=Placement(constraints=constraints))
        task = replace(task, force_update=task.force_update + 1)
        await self._world.change_spec("web", task_template=task, labels=labels)
        return f"deploy {self._world.tags['app']} {constraints} canaries={canaries}"

    async def retry(self):
        await self._world.change_spec("web")
        return "retry"

    async def scale(self):
        replicas = self._rng.randint(1, 6)
        await self._world.change_spec("web", mode=Replicated(replicas=replicas))
        return f"scale {replicas}"

    async def command(self):
        action = self._rng.choice(("pause", "resume", "promote", "promote", "restart", "rollback"))
        await self._world.act("web", action)
        return action

    async def rebalance(self):
        changes = plan(self._world.state, self.service).changes
        if changes:
            await self._world.store.propose(changes)
        return f"rebalance {len(changes)}"

    async def node(self):
        name = self._rng.choice(NODES[1:])
        state = self._rng.choice((*[NodeState.READY] * 4, NodeState.DOWN))
        availability = self._rng.choice((Availability.ACTIVE, Availability.DRAIN, *Availability))
        await self._world.change_node(name, state=state, availability=availability)
        return f"{name} {state} {availability}"

    async def kill(self):
        running = [task for task in self._world.state.tasks.values() if is_serving(task)]
        if not running:
            return "nothing"
        task = self._rng.choice(running)
        await self._world.end(task, S.FAILED)
        return f"kill {task.slot} {task.image_digest}"

    async def leader(self):
        await self._world.lead()
        return "leader changes"

    def unevenness(self):
        counts = Counter(
            task.node_id for task in self._world.state.tasks.values() if is_serving(task)
        )
        return sum(count * count for count in counts.values())


def drawn_spec(rng):
    config = UpdateConfig(
        parallelism=rng.randint(1, 2),
        delay_seconds=rng.choice((0.0, 0.0, 3.0)),
        failure_action=rng.choice((FailureAction.PAUSE, FailureAction.ROLLBACK)),
        order=rng.choice(list(UpdateOrder)),
    )
    labels = {table.UPDATE_DEADLINE.name: f"{DEADLINE}s"}
    labels |= rng.choice(({}, {table.REBALANCE.name: "auto"}, {table.PROMOTE_AFTER.name: "20s"}))
    return ServiceSpec(
        name="web",
        labels=labels,
        task_template=template("app"),
        mode=Replicated(replicas=rng.randint(1, 5)),
        update_config=config,
        rollback_config=config,
    )


async def run_pipeline(cluster, pipeline, rng):
    for _ in range(ACTIONS):
        await cluster.clock.advance(rng.choice((0.0, 0.3, 2.0, 7.0, 30.0)))
        await pipeline.act()
    await cluster.clock.advance(SETTLE_SECONDS)
    service = pipeline.service
    is_canary = awaits_promotion(service) and service.rollout.canaries_ready_at
    assert is_canary or not is_under_way(service), f"it never ends: {service.update_status}"
    for name in NODES:
        await cluster.change_node(name, state=NodeState.READY, availability=Availability.ACTIVE)
    await pipeline.deploy(is_good=True)
    await cluster.clock.advance(SETTLE_SECONDS)
    before = pipeline.unevenness()
    await pipeline.deploy(is_good=True)
    await cluster.clock.advance(SETTLE_SECONDS)
    check_settled(cluster)
    running = {task.image_digest for task in cluster.state.tasks.values() if is_serving(task)}
    assert running == {cluster.tags["app"]}
    assert pipeline.unevenness() <= before, "the update has made the spread worse"
    index = cluster.state.index
    await cluster.clock.advance(SETTLE_SECONDS)
    assert cluster.state.index == index, "the loops never rest"


@pytest.mark.parametrize("seed", seeds())
async def test_a_pipeline_gets_what_the_update_policy_promises(seed):
    rng, agents = random.Random(seed), SlowAgents(seed)
    agents.is_calm = True
    async with world(seed=seed, nodes=NODES, behaviour=agents) as cluster:
        await cluster.upgrade()
        pipeline, spec = Pipeline(cluster, rng), drawn_spec(rng)
        observer = Observer(cluster, spec.update_config)
        observing = asyncio.get_running_loop().create_task(observer.run())
        await cluster.clock.advance(0)
        pipeline.build("starts")
        await cluster.create("web", spec)
        await cluster.clock.advance(15)
        try:
            await run_pipeline(cluster, pipeline, rng)
            assert not observing.done()
            assert not observer.faults, observer.faults[:3]
        except AssertionError as error:
            raise AssertionError(
                "\n".join([str(spec.update_config), *pipeline.log, str(error)])
            ) from error
        finally:
            observing.cancel()


def check_old_release_serves(cluster, service, old):
    """Each replica has a running task of the old release, and only the canaries have another."""
    serving = [task for task in cluster.state.tasks.values() if is_serving(task)]
    slots = {task.slot for task in serving if task.image_digest == old}
    assert len(slots) == service.spec.mode.replicas
    assert len(serving) - len(slots) == min(service.rollout.canaries, len(slots))


@pytest.mark.parametrize("seed", seeds())
async def test_the_old_release_keeps_its_replicas_until_the_promotion(seed):
    rng, agents = random.Random(seed), SlowAgents(seed)
    agents.is_calm = True
    async with world(seed=seed, nodes=NODES, behaviour=agents) as cluster:
        await cluster.upgrade()
        pipeline, spec = Pipeline(cluster, rng), drawn_spec(rng)
        labels = {table.UPDATE_DEADLINE.name: f"{DEADLINE}s", table.CANARY.name: rng.choice("12")}
        pipeline.build("starts")
        old = cluster.tags["app"]
        await cluster.change_node(NODES[0], availability=Availability.PAUSE)
        await cluster.create("web", replace(spec, labels=labels))
        await cluster.clock.advance(30)
        pipeline.build(rng.choice(("starts", "slow", "late")))
        await cluster.change_spec("web")
        await cluster.clock.advance(rng.choice((0.0, 1.0, 30.0)))
        await cluster.change_node(NODES[0], availability=Availability.ACTIVE)
        actions = (pipeline.node, pipeline.node, pipeline.node, pipeline.scale, pipeline.leader)
        for _ in range(8):
            for _ in range(rng.randint(1, 4)):
                pipeline.log.append(await rng.choice(actions)())
                await cluster.clock.advance(rng.choice((0.0, 0.3, 2.0, 7.0)))
            await cluster.clock.advance(3 * DEADLINE)
            assert awaits_promotion(pipeline.service), pipeline.log
            assert pipeline.service.rollout.canaries_ready_at, pipeline.log
            check_old_release_serves(cluster, pipeline.service, old)
        await cluster.act("web", "promote")
        await cluster.clock.advance(SETTLE_SECONDS)
        running = {task.image_digest for task in cluster.state.tasks.values() if is_serving(task)}
        assert running == {cluster.tags["app"]}
