"""How it is found that nodes are silent, without any agent."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from common.errors import NoLeaderError, OutcomeUnknownError, StaleVersionError, SwarmdError
from common.model.node import Node, NodeState, NodeStatus
from common.model.task import Task, TaskState, TaskStatus
from manager.dispatcher import liveness
from manager.dispatcher.liveness import WRITE_AGAIN_SECONDS, Liveness
from manager.dispatcher.status_writer import StatusWriter
from manager.store.changes import Create
from manager.store.store import memory_store
from tests.support.fake_clock import FakeClock, settle

GRACE = 15.0
"""Three periods of five seconds."""
DAY = 100.0
"""Instead of a whole one."""


@pytest.fixture(autouse=True)
def _short_days(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(liveness, "ORPHAN_SECONDS", DAY)


class World:
    """One node with a task that runs."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.store = memory_store(self.clock, random.Random(1))
        self.writer = StatusWriter(self.store)
        self.present: dict[str, None] = {}
        self.lost: list[str] = []
        self.liveness = Liveness(
            self.store, self.writer, self.clock, self.present, self.lost.append
        )

    @asynccontextmanager
    async def leading(self, state: NodeState) -> AsyncIterator[None]:
        node = Node(id="n", status=NodeStatus(state=state))
        task = Task(id="t", node_id="n", status=TaskStatus(state=TaskState.RUNNING))
        await self.store.propose([Create(object=node), Create(object=task)])
        async with asyncio.TaskGroup() as group:
            working = [group.create_task(self.writer.run())]
            await settle()
            await self.liveness.take_over()
            working.append(group.create_task(self.liveness.run()))
            await settle()
            yield
            for task_of_loop in working:
                task_of_loop.cancel()

    @property
    def node_state(self) -> NodeState:
        return self.store.state.nodes["n"].status.state

    @property
    def is_given_up(self) -> bool:
        return self.store.state.tasks["t"].status.state is TaskState.ORPHANED


TAKEN_OVER = {
    "nobody knows how it fares: twice the grace": (NodeState.READY, NodeState.UNKNOWN, 2 * GRACE),
    "its agent had gone before: the grace": (
        NodeState.DISCONNECTED,
        NodeState.DISCONNECTED,
        GRACE,
    ),
}


@pytest.mark.parametrize("case", TAKEN_OVER)
async def test_a_node_that_never_comes_to_a_new_leader_is_down(case: str) -> None:
    before, taken_over, seconds = TAKEN_OVER[case]
    world = World()
    async with world.leading(before):
        assert world.node_state is taken_over
        await world.clock.advance(seconds - 0.2)
        assert (world.node_state, world.lost) == (taken_over, [])
        await world.clock.advance(0.4)
        assert (world.node_state, world.lost) == (NodeState.DOWN, ["n"])


async def test_tasks_are_given_up_a_day_after_their_node_went_down_and_not_if_it_came_back() -> (
    None
):
    world = World()
    async with world.leading(NodeState.DOWN):
        await world.clock.advance(DAY - 2.0)
        world.present["n"] = None
        world.liveness.heartbeat("n", 0.0)
        await world.clock.advance(4.0)
        assert not world.is_given_up
        del world.present["n"]
        await world.clock.advance(DAY)
        assert not world.is_given_up
        await world.clock.advance(GRACE)
        assert world.is_given_up


async def test_a_node_that_lags_gets_two_of_its_allowances_until_it_has_recovered() -> None:
    world = World()
    async with world.leading(NodeState.READY):
        world.liveness.heartbeat("n", 0.0, 10.0)
        await world.clock.advance(GRACE + 19.5)
        assert world.lost == []
        world.liveness.heartbeat("n", 0.0)
        await world.clock.advance(GRACE + 0.2)
        assert world.lost == ["n"]


async def test_three_of_seven_nodes_are_down_one_by_one() -> None:
    world = World()
    nodes = ["n", *"abcdef"]
    ready = NodeStatus(state=NodeState.READY)
    await world.store.propose([Create(object=Node(id=one, status=ready)) for one in nodes[1:]])
    down_after = []
    async with world.leading(NodeState.READY):
        for second in range(45):
            for one in nodes[second:] if second < 3 else nodes[3:]:
                world.liveness.heartbeat(one, 0.0)
            await world.clock.advance(1.0)
            down_after += [second] * (len(world.lost) - len(down_after))
    assert world.lost == nodes[:3]
    assert [round(second, -1) for second in (one - GRACE for one in down_after)] == [0, 10, 20]


FAULTS: dict[str, tuple[SwarmdError, bool]] = {
    "nobody took it": (NoLeaderError(), False),
    "others wrote first, again and again": (StaleVersionError("update out of sequence"), False),
    "it was written all the same": (OutcomeUnknownError("the leader was lost"), True),
}


@pytest.mark.parametrize("case", FAULTS)
async def test_a_fault_of_the_log_puts_off_that_a_node_is_down_and_gives_no_task_up(
    case: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    error, is_written = FAULTS[case]
    world = World()
    propose = world.store.propose

    async def fail(changes: list[object]) -> int:
        if is_written:
            await propose(changes)  # type: ignore[arg-type]
        raise error

    async with world.leading(NodeState.DISCONNECTED):
        with monkeypatch.context() as patch:
            patch.setattr(world.store, "propose", fail)
            await world.clock.advance(GRACE + 0.2)
            assert (world.node_state is NodeState.DOWN) == is_written
        await world.clock.advance(10 * WRITE_AGAIN_SECONDS)
        assert world.node_state is NodeState.DOWN
        assert not world.is_given_up


async def test_a_node_that_is_down_and_comes_back_in_vain_keeps_its_tasks() -> None:
    """That it is here could not be written: then it is silent for longer than the grace."""
    world = World()
    async with world.leading(NodeState.DOWN):
        world.liveness.heartbeat("n", 0.0)
        await world.clock.advance(2 * GRACE)
        assert (world.node_state, world.is_given_up) == (NodeState.DOWN, False)
