"""Images that cannot be had for a while, from a seed: tasks wait for them, and stop no task that runs."""

import asyncio
import random

import pytest

from common.model.policies import UpdateConfig, UpdateOrder
from common.model.service import Replicated, UpdateState
from common.model.task import Task, TaskState
from manager.store.changes import Create
from tests.simulation.actions import REPLICAS_MAX
from tests.simulation.invariants import check_settled
from tests.simulation.test_seeds import SlowAgents, seeds
from tests.support.builders import service, template
from tests.support.world import World, world

OUTAGE_SECONDS_MAX = 50
SETTLE_SECONDS = 600


async def watch_for_early_stops(cluster: World) -> None:
    """Fails as soon as a running task is to stop before the one that follows it in its slot runs."""
    async with cluster.store.watch() as watch:
        async for committed in watch:
            for change in committed.changed:
                match change.old, change.new:
                    case Task(status=status) as old, Task() as new if (
                        status.state is TaskState.RUNNING
                        and old.desired_state < TaskState.SHUTDOWN <= new.desired_state
                    ):
                        assert _runs_beside(new, cluster), f"{new.slot} stopped for nothing"
                    case _:
                        pass


def _runs_beside(stopped: Task, cluster: World) -> bool:
    return any(
        task.slot == stopped.slot
        and task.spec_version > stopped.spec_version
        and task.status.state is TaskState.RUNNING
        for task in cluster.state.tasks_of_service(stopped.service_id)
    )


@pytest.mark.parametrize("seed", seeds())
async def test_what_runs_goes_on_until_the_new_image_has_come(seed: int) -> None:
    rng = random.Random(seed)
    agents = SlowAgents(seed)
    agents.is_calm = True
    config = UpdateConfig(
        parallelism=rng.randint(0, 3),
        delay_seconds=rng.choice((0.0, 3.0)),
        order=UpdateOrder.START_FIRST,
    )
    replicas = rng.randint(1, REPLICAS_MAX)
    # They name the images, so equal ones would start no update.
    first_outage, outage = rng.sample(range(1, OUTAGE_SECONDS_MAX + 1), 2)
    async with world(seed=seed, nodes=("m1", "m2", "m3"), behaviour=agents) as cluster:
        web = service(replicas, image=f"late:{first_outage}", version=0)
        await cluster.store.propose([Create(object=web)])
        await cluster.clock.advance(OUTAGE_SECONDS_MAX + 10)
        check_settled(cluster)
        async with asyncio.TaskGroup() as group:
            watching = group.create_task(watch_for_early_stops(cluster))
            await cluster.change_spec(
                "web", task_template=template(f"late:{outage}"), update_config=config
            )
            await cluster.clock.advance(rng.uniform(0, outage))
            await cluster.lead()
            await cluster.clock.advance(SETTLE_SECONDS)
            watching.cancel()
        check_settled(cluster)
        done = cluster.state.services["web"]
        assert done.spec.mode == Replicated(replicas=replicas)
        assert done.update_status is not None
        assert done.update_status.state is UpdateState.COMPLETED
