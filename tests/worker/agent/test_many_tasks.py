"""An agent restores and applies many tasks in several turns of the event loop."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

from common.model.container_spec import ContainerSpec
from common.model.endpoint import PortConfig, PublishMode
from common.model.task import PortStatus, Task, TaskSpec, TaskState, TaskStatus
from tests.support.agent_world import NODE, World
from tests.support.fake_clock import settle
from tests.support.steps import steps
from worker.agent.agent import STEPS_PER_TURN_MAX, Agent
from worker.agent.assignments import AssignmentSet
from worker.agent.published import with_given_ports

MODEL = Task(
    id="",
    spec=TaskSpec(container_spec=ContainerSpec(image="hello:1")),
    status=TaskStatus(state=TaskState.ASSIGNED),
)
TASKS = {f"t{n}": replace(MODEL, id=f"t{n}", slot=n + 1) for n in range(2 * STEPS_PER_TURN_MAX + 5)}
FULL_SET = AssignmentSet(tasks=TASKS, is_complete=True)
LAST = [*TASKS][-1]


@asynccontextmanager
async def running(world: World) -> AsyncIterator[Agent]:
    world.reachable = False
    agent = Agent(NODE, world.connect, world.machine)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(agent.run())
        yield agent
        task.cancel()


async def largest_increase(count: Callable[[], int]) -> int:
    counts = [0]
    for _ in range(500):
        counts.append(count())
        await asyncio.sleep(0)
    return max(after - before for before, after in pairwise(counts))


async def test_many_tasks_are_started_and_adopted_in_turns(tmp_path: Path) -> None:
    world = World(tmp_path)
    async with running(world) as agent:
        await settle()
        agent.assign(FULL_SET)
        assert await largest_increase(lambda: len(agent._runners)) <= STEPS_PER_TURN_MAX
    calls = [*world.calls]
    async with running(world) as agent:
        assert await largest_increase(lambda: len(agent.statuses())) <= STEPS_PER_TURN_MAX
        states = {key: status.state for key, status in agent.statuses().items()}
    assert states == dict.fromkeys(TASKS, TaskState.RUNNING)
    assert world.calls[len(calls) :] == ["publish"]


async def test_a_newer_set_replaces_what_is_left_of_the_previous_one(tmp_path: Path) -> None:
    world = World(tmp_path)
    async with running(world) as agent:
        await settle()
        agent.assign(FULL_SET)
        agent.assign(replace(FULL_SET, tasks={LAST: TASKS[LAST]}))
        assert await agent.find_container(LAST, wait=True) == f"c-{LAST}"
        await settle(500)
        assert [one.config.task_id for one in world.containers.all()] == [LAST]


async def test_a_container_whose_task_waits_for_its_turn_is_no_stray(tmp_path: Path) -> None:
    world = World(tmp_path)
    async with running(world) as agent:
        await settle()
        agent.assign(replace(FULL_SET, tasks={LAST: TASKS[LAST]}))
        await settle()
    world.machine.state_path.unlink()
    async with running(world) as agent:
        await settle()
        agent.assign(FULL_SET)
        world.containers.set(world.containers.of(LAST))
        await settle(500)
        assert agent.statuses()[LAST].state is TaskState.RUNNING
    assert [call for call in world.calls if call.startswith(("stop", "remove"))] == []


def test_the_host_ports_of_an_adopted_task_are_matched_in_linear_time() -> None:
    asked = [PortConfig(target_port=1 + n // 2, publish_mode=PublishMode.HOST) for n in range(400)]
    given = tuple(replace(port, published_port=30_000 + n) for n, port in enumerate(asked))
    fixed = tuple(replace(port, published_port=1 + n) for n, port in enumerate(asked))
    assert with_given_ports(tuple(asked), PortStatus(ports=given)) == given
    assert steps(lambda: with_given_ports(fixed, PortStatus(ports=fixed))) < 1000 * len(fixed)
