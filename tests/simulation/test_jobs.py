"""Jobs and migrations under random deploys, node failures and leader changes."""

import asyncio
import random
from collections import Counter
from dataclasses import replace

import pytest

from common.labels.table import DEPENDS_ON, MIGRATION
from common.model.node import Availability, NodeState
from common.model.policies import RestartPolicy
from common.model.service import GlobalJob, Outcome, ReplicatedJob, Service, ServiceSpec
from common.model.task import Task, TaskState
from common.services.jobs import is_of_run, last_run, pending_run
from common.services.revisions import current_revision
from tests.simulation.test_seeds import seeds
from tests.support.builders import template
from tests.support.world import container_of, world

NODES = ("n1", "n2", "n3")
TOTAL, CONCURRENT = 7, 3


class Witness:
    """Checks every commit."""

    def __init__(self, cluster):
        self.state = cluster.state
        self.started = Counter()
        """Containers of the migration, by release."""
        self.migrated = set()
        self.completions = Counter()

    async def watch(self, store):
        async with store.watch() as watch:
            async for committed in watch:
                for change in committed.changed:
                    match change.old, change.new:
                        case Task() as old, Task() as new if old.status.state != new.status.state:
                            self._task(new)
                        case Service() as old, Service(id="work") as new if pending_run(old):
                            self._run(last_run(new))
                self._limits()

    def _task(self, task):
        release, state = task.spec.force_update, task.status.state
        if state is TaskState.COMPLETE:
            self.completions[task.service_id, task.run, task.slot or task.node_id] += 1
            if task.service_id == "migrate":
                self.migrated.add(release)
        if state is TaskState.STARTING and task.service_id == "migrate":
            self.started[release] += 1
            assert self.started[release] == 1, f"migration {release} ran twice"
        if state is TaskState.STARTING and task.service_id == "app":
            latest = max(self.migrated, default=-1)
            assert latest >= release, f"{container_of(task).image} started before its migration"

    def _run(self, run):
        if run.outcome is Outcome.SUCCEEDED:
            slots = range(1, TOTAL + 1)
            assert all(self.completions["work", run.number, slot] for slot in slots)

    def _limits(self):
        if (work := self.state.services.get("work")) is not None:
            tasks = [t for t in self.state.tasks_of_service("work") if is_of_run(t, last_run(work))]
            live = [t for t in tasks if max(t.desired_state, t.status.state) <= TaskState.RUNNING]
            assert len({task.slot for task in live}) == len(live) <= CONCURRENT


def of_release(image, release):
    return replace(template(image), force_update=release)


async def step(cluster, rng, release):
    name = rng.choice(NODES)
    match rng.choice(
        ("deploy", "label", "work", "down", "drain", "heal", "heal", "leader", "kill")
    ):
        case "deploy":
            image = rng.choice(("exit:1", "exit:20", "crash:3", "missing"))
            await cluster.change_spec("migrate", task_template=of_release(image, release))
            await cluster.change_spec("app", task_template=of_release(f"ok:{release}", release))
        case "label":
            labels = {MIGRATION.name: "true", "step": str(release)}
            await cluster.change_spec("migrate", labels=labels)
        case "work":
            policy = RestartPolicy(max_attempts=rng.choice((1, 3)))
            image = rng.choice(("exit:2", "exit:9", "crash:1"))
            spec = replace(template(image), restart_policy=policy)
            await cluster.change_spec(rng.choice(("work", "each")), task_template=spec)
        case "down":
            await cluster.change_node(name, state=NodeState.DOWN)
        case "drain":
            await cluster.change_node(name, availability=Availability.DRAIN)
        case "heal":
            await cluster.change_node(name, state=NodeState.READY, availability=Availability.ACTIVE)
        case "leader":
            await cluster.lead()
        case "kill":
            running = [
                t for t in cluster.state.tasks.values() if t.status.state is TaskState.RUNNING
            ]
            if running:
                await cluster.end(rng.choice(running), TaskState.FAILED)
    await cluster.clock.advance(rng.choice((0, 0.5, 3, 15)))


async def simulate(seed):
    rng = random.Random(seed)
    async with world(seed=seed, nodes=NODES) as cluster, asyncio.TaskGroup() as group:
        witness = Witness(cluster)
        watching = group.create_task(witness.watch(cluster.store))
        await cluster.upgrade()
        job = ReplicatedJob(max_concurrent=CONCURRENT, total_completions=TOTAL)
        for name, image, more in (
            ("migrate", "exit:1", {"labels": {MIGRATION.name: "true"}}),
            ("app", "ok:0", {"labels": {DEPENDS_ON.name: "migrate:completed"}}),
            ("work", "exit:2", {"mode": job}),
            ("each", "exit:2", {"mode": GlobalJob()}),
        ):
            await cluster.create(
                name, ServiceSpec(name=name, task_template=template(image), **more)
            )
        await cluster.clock.advance(10)
        for release in range(1, 40):
            await step(cluster, rng, release)
        for name in NODES:
            await cluster.change_node(name, state=NodeState.READY, availability=Availability.ACTIVE)
        await cluster.clock.advance(200)
        watching.cancel()
        services = cluster.state.services
        assert not any(map(pending_run, services.values())), "a run did not end"
        assert set(witness.completions.values()) == {1}, "a slot completed twice"
        if current_revision(services["migrate"]).outcome is Outcome.SUCCEEDED:
            assert services["migrate"].spec.task_template.force_update in witness.migrated
        tasks = cluster.state.tasks_of_service("app")
        assert any(task.status.state is TaskState.RUNNING for task in tasks), "it did not heal"


@pytest.mark.parametrize("seed", seeds())
def test_runs_end_and_nothing_runs_twice_or_too_early(seed):
    asyncio.run(simulate(seed))
