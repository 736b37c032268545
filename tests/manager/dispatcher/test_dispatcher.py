"""The dispatcher as an agent sees it: over a channel, with a test in the agent's place."""

import asyncio
import random
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import NoLeaderError
from common.model.cluster import Cluster, ClusterSpec, DispatcherConfig
from common.model.endpoint import Endpoint, VirtualIp
from common.model.network import IpamConfig, Network, NetworkSpec
from common.model.node import Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role
from common.model.service import Service
from common.model.task import (
    ATTACHMENT,
    NetworkAttachment,
    Replacement,
    ReplaceReason,
    Task,
    TaskSpec,
    TaskState,
    TaskStatus,
)
from common.protocol.channel import (
    CHANNEL_QUEUE_MAX,
    ChannelClosedError,
    LocalChannel,
    local_channel,
)
from common.protocol.messages import (
    Applied,
    Assignments,
    DetachNetwork,
    Heartbeat,
    HeartbeatTaken,
    LogLines,
    Message,
    NodeTold,
    Register,
    Report,
    ReportTaken,
    SessionOpened,
    SessionRefused,
    TaskReport,
)
from common.protocol.network_records import EndpointRecord, Record, ServiceRecord, record_key
from manager.dispatcher.assignments.network_records import RecordTable
from manager.dispatcher.assignments.record_batches import (
    LATER_SECONDS,
    PAUSE_SECONDS_MAX,
    pause_seconds,
)
from manager.dispatcher.dispatcher import DESCRIPTION_BYTES_MAX, Dispatcher
from manager.dispatcher.drain_rounds import DRAIN_SECONDS_MAX
from manager.dispatcher.session import STATUSES_BURST, UNASKED_BURST
from manager.dispatcher.status_reports import TEXT_CHARS_MAX
from manager.store.changes import Change, Create, Delete, ObserveTask, SetDesiredState, Update
from manager.store.replica import ReignOverError
from manager.store.store import Store, memory_store
from tests.support.builders import service
from tests.support.fake_clock import FakeClock, settle


class World:
    def __init__(self) -> None:
        self.clock = FakeClock()
        self.store: Store = memory_store(self.clock, random.Random(1))
        self.told = told_of("old")
        self.allowance_seconds = 0.0
        self.dispatcher = Dispatcher(
            self.store,
            self.clock,
            random.Random(2),
            node_told=lambda node, managers: self.told and replace(self.told, managers=managers),
            allowance=lambda: self.allowance_seconds,
        )
        self.group: asyncio.TaskGroup | None = None

    @asynccontextmanager
    async def leading(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as self.group:
            leading = self.group.create_task(self.dispatcher.run())
            await settle()
            yield
            leading.cancel()

    async def open(self, node_id: str = "n1") -> "Agent":
        agent = await self.knock(node_id)
        opened, assignments = await agent.hear()
        assert isinstance(opened, SessionOpened)
        assert isinstance(assignments, Assignments)
        assert assignments.applies_to == 0
        agent.tasks = assignments.tasks
        agent.opened = opened
        return agent

    async def knock(self, node_id: str, *, certificate: str = "", protocol: int = 1) -> "Agent":
        manager, agent = local_channel()
        assert self.group is not None
        self.group.create_task(self.dispatcher.serve(manager, "10.0.0.7", certificate))
        description = NodeDescription(hostname=f"host-{node_id}")
        register = Register(node_id=node_id, description=description, protocol=protocol)
        await agent.send(register)
        return Agent(agent)

    def node(self, node_id: str = "n1") -> Node:
        return self.store.state.nodes[node_id]

    def task(self, task_id: str) -> Task:
        return self.store.state.tasks[task_id]

    async def beat_every(self, seconds: float) -> None:
        cluster = self.store.state.cluster()
        assert cluster is not None
        spec = ClusterSpec(dispatcher=DispatcherConfig(heartbeat_period_seconds=seconds))
        await self.store.propose([Update(object=replace(cluster, spec=spec))])

    async def want(self, task_id: str, state: TaskState) -> None:
        await self.store.propose([SetDesiredState(task_id=task_id, state=state)])


class Agent:
    def __init__(self, channel: LocalChannel) -> None:
        self.channel = channel
        self.tasks: tuple[Task, ...] = ()
        self.opened: SessionOpened | None = None

    async def hear(self) -> list[Message]:
        """What came until now; raises when the channel ended and nothing came."""
        await settle()
        heard: list[Message] = []
        async with asyncio.TaskGroup() as group:
            listening = group.create_task(self._listen(heard))
            await settle()
            listening.cancel()
        if not heard and listening.done() and not listening.cancelled():
            raise ChannelClosedError
        return heard

    async def _listen(self, heard: list[Message]) -> None:
        try:
            while True:
                heard.append(await self.channel.receive())
        except ChannelClosedError:
            return

    async def report(self, number: int, *reports: tuple[str, TaskState]) -> None:
        statuses = [(task_id, TaskStatus(state=state)) for task_id, state in reports]
        await self.report_statuses(number, statuses)

    async def report_statuses(
        self, number: int, statuses: Iterable[tuple[str, TaskStatus]]
    ) -> None:
        told = tuple(TaskReport(task_id=key, status=status) for key, status in statuses)
        await self.channel.send(Report(number=number, reports=told))


def told_of(root: str) -> NodeTold:
    return NodeTold(role=Role.WORKER, trust=root.encode(), issuer=b"key")


def assigned(task_id: str, node_id: str = "n1") -> Create:
    status = TaskStatus(state=TaskState.ASSIGNED)
    return Create(object=Task(id=task_id, node_id=node_id, status=status))


@pytest.fixture
async def world() -> World:
    world = World()
    await world.store.propose(
        [
            Create(object=Cluster(id="c")),
            Create(object=Node(id="n1")),
            Create(object=Node(id="n2")),
            assigned("a"),
            assigned("b"),
            assigned("other", "n2"),
        ]
    )
    return world


async def test_a_node_that_registers_is_ready_and_described_when_its_session_opens(
    world: World,
) -> None:
    async with world.leading():
        agent = await world.open()
        assert world.node().status == NodeStatus(state=NodeState.READY, addr="10.0.0.7")
        assert world.node().description == NodeDescription(hostname="host-n1")
        assert [task.id for task in agent.tasks] == ["a", "b"]
        assert agent.opened is not None
        assert 4.5 <= agent.opened.heartbeat_period_seconds <= 5.5
        agent.channel.close()


async def test_an_unknown_node_is_refused(world: World) -> None:
    async with world.leading():
        agent = await world.knock("n9")
        refusal = SessionRefused(reason="node n9 is not part of this swarm", is_final=True)
        assert await agent.hear() == [refusal]
        with pytest.raises(ChannelClosedError):
            await agent.hear()
        assert "n9" not in world.store.state.nodes


async def test_a_node_that_the_next_leader_let_in_is_not_sent_away_for_good(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One who has led, and does not know yet that it no longer does, does not know that node."""

    async def never() -> None:
        raise NoLeaderError

    async def catch_up() -> None:
        await world.store.propose([Create(object=Node(id="n9"))])

    async with world.leading():
        monkeypatch.setattr(world.store, "up_to_date", never)
        agent = await world.knock("n9")
        (refusal,) = await agent.hear()
        assert isinstance(refusal, SessionRefused)
        assert not refusal.is_final
        monkeypatch.setattr(world.store, "up_to_date", catch_up)
        agent = await world.knock("n9")
        assert isinstance((await agent.hear())[0], SessionOpened)
        agent.channel.close()


async def test_a_node_with_the_certificate_of_another_is_refused(world: World) -> None:
    async with world.leading():
        agent = await world.knock("n1", certificate="n2")
        assert await agent.hear() == [SessionRefused(reason="the certificate belongs to node n2")]
        agent = await world.knock("n1", certificate="n1")
        assert isinstance((await agent.hear())[0], SessionOpened)
        agent.channel.close()


async def test_a_silent_node_is_marked_as_down_once_the_log_takes_it(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unavailable(_changes: object) -> int:
        raise NoLeaderError

    async with world.leading():
        agent = await world.open()
        with monkeypatch.context() as patch:
            patch.setattr(world.store, "propose", unavailable)
            await world.clock.advance(15.1)
            assert world.node().status.state is NodeState.READY
        await world.clock.advance(1.1)
        assert world.node().status.state is NodeState.DOWN
        agent.channel.close()


async def test_a_manager_that_does_not_lead_refuses(world: World) -> None:
    async with asyncio.TaskGroup() as world.group:
        agent = await world.knock("n1")
        assert await agent.hear() == [SessionRefused(reason="this manager is not the leader")]


async def test_who_does_not_say_who_it_is_is_sent_away(world: World) -> None:
    async with world.leading():
        manager, agent = local_channel()
        assert world.group is not None
        serving = world.group.create_task(world.dispatcher.serve(manager))
        await world.clock.advance(10.0)
        assert serving.done()
        with pytest.raises(ChannelClosedError):
            await agent.receive()


async def test_differences_come_in_order_and_only_for_what_matters(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await world.want("a", TaskState.SHUTDOWN)
        await world.store.propose([Delete(table="task", id="b"), assigned("c")])
        first, *more = await agent.hear()
        assert isinstance(first, Assignments)
        heard = [first, *more]
        told = [task for m in heard if isinstance(m, Assignments) for task in m.tasks]
        assert {task.id: task.desired_state for task in told} == {
            "a": TaskState.SHUTDOWN,
            "c": TaskState.RUNNING,
        }
        numbers = [(m.applies_to, m.results_in) for m in heard if isinstance(m, Assignments)]
        assert numbers == [(n, n + 1) for n in range(1, len(numbers) + 1)]
        await agent.report(1, ("c", TaskState.RUNNING))
        assert await agent.hear() == [ReportTaken(number=1)]
        agent.channel.close()


async def test_what_is_committed_in_one_turn_is_told_in_one_message(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await world.store.propose([assigned(f"t{n}") for n in range(50)])
        (message,) = await agent.hear()
        assert isinstance(message, Assignments)
        assert len(message.tasks) == 50
        agent.channel.close()


async def test_a_report_is_acknowledged_once_it_is_committed(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await agent.report(1, ("a", TaskState.ACCEPTED), ("b", TaskState.RUNNING))
        assert await agent.hear() == [ReportTaken(number=1)]
        assert world.task("a").status.state is TaskState.ACCEPTED
        assert world.task("b").status.state is TaskState.RUNNING
        agent.channel.close()


async def test_a_node_reports_only_its_own_tasks_and_only_forward(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        index = world.store.state.index
        await agent.report(
            1,
            ("other", TaskState.FAILED),
            ("nobody", TaskState.FAILED),
            ("a", TaskState.PENDING),
            ("b", TaskState.ORPHANED),
        )
        assert await agent.hear() == [ReportTaken(number=1)]
        assert world.store.state.index == index
        agent.channel.close()


async def test_what_is_known_already_is_not_written_again(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await agent.report(1, ("a", TaskState.RUNNING))
        await agent.hear()
        index = world.store.state.index
        await agent.report(2, ("a", TaskState.RUNNING))
        assert await agent.hear() == [ReportTaken(number=2)]
        assert world.store.state.index == index
        agent.channel.close()


async def test_an_endless_error_is_cut(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        status = TaskStatus(state=TaskState.FAILED, err="x" * 10_000_000)
        await agent.report_statuses(1, [("a", status)])
        assert await agent.hear() == [ReportTaken(number=1)]
        assert world.task("a").status.err == "x" * TEXT_CHARS_MAX
        agent.channel.close()


async def test_an_agent_that_does_not_wait_for_the_acknowledgement_is_cut_off(
    world: World,
) -> None:
    async with world.leading():
        agent = await world.open()
        await agent.report(1, ("a", TaskState.RUNNING))
        await agent.report(2, ("b", TaskState.RUNNING))
        with pytest.raises(ChannelClosedError):
            await agent.hear()


async def test_a_decision_of_a_manager_is_told(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await agent.report(1, ("a", TaskState.RUNNING))
        await agent.hear()
        task = world.task("a")
        rejected = replace(task, status=TaskStatus(state=TaskState.REJECTED))
        await world.store.propose([Update(object=rejected)])
        (message,) = await agent.hear()
        assert isinstance(message, Assignments)
        assert message.tasks == (world.task("a"),)
        agent.channel.close()


async def test_a_node_is_told_what_concerns_it_when_that_changes_and_only_then(
    world: World,
) -> None:
    async with world.leading():
        agent = await world.knock("n1", protocol=2)
        opened, told, assignments = await agent.hear()
        assert isinstance(opened, SessionOpened)
        assert told == told_of("old")
        assert isinstance(assignments, Assignments)
        await world.store.propose(
            [Update(object=replace(world.node(), spec=NodeSpec(name="named")))]
        )
        world.dispatcher.notify_nodes(["n1", "n2"])
        assert await agent.hear() == []
        world.told = told_of("new")
        world.dispatcher.notify_nodes(["n1"])
        assert await agent.hear() == [told_of("new")]
        world.told = told_of("newest")
        await agent.channel.send(Heartbeat())
        told, taken = await agent.hear()
        assert told == told_of("newest")
        assert isinstance(taken, HeartbeatTaken)
        agent.channel.close()


async def test_a_change_of_the_cluster_is_told_at_once(world: World) -> None:
    async with world.leading():
        agent = await world.knock("n1", protocol=2)
        await agent.hear()
        world.told = told_of("new")
        await world.beat_every(1.0)
        assert await agent.hear() == [told_of("new")]
        agent.channel.close()


async def test_an_agent_of_the_first_protocol_is_not_told_of_its_node(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        world.told = told_of("new")
        world.dispatcher.notify_nodes(["n1"])
        await agent.channel.send(Heartbeat())
        (taken,) = await agent.hear()
        assert isinstance(taken, HeartbeatTaken)
        agent.channel.close()


# --------------------------------------------------------------------------------- heartbeats


async def test_a_node_that_beats_stays_ready(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        for _ in range(10):
            await world.clock.advance(5.0)
            await agent.channel.send(Heartbeat())
            (taken,) = await agent.hear()
            assert isinstance(taken, HeartbeatTaken)
            assert 4.5 <= taken.heartbeat_period_seconds <= 5.5
        assert world.node().status.state is NodeState.READY
        agent.channel.close()


async def test_three_periods_of_silence_are_down(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await world.clock.advance(14.9)
        assert world.node().status.state is NodeState.READY
        await world.clock.advance(0.2)
        assert world.node().status == NodeStatus(
            state=NodeState.DOWN, message="heartbeat failure", addr="10.0.0.7"
        )
        with pytest.raises(ChannelClosedError):
            await agent.hear()
        await world.open()
        assert world.node().status.state is NodeState.READY


async def test_the_period_is_the_clusters(world: World) -> None:
    async with world.leading():
        await world.beat_every(1.0)
        agent = await world.open()
        assert agent.opened is not None
        assert 0.9 <= agent.opened.heartbeat_period_seconds <= 1.1
        await world.clock.advance(4.0)
        assert world.node().status.state is NodeState.DOWN


async def test_an_agent_that_knows_only_the_longer_period_yet_is_not_down(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await world.beat_every(1.0)
        await agent.report(1)
        await world.clock.advance(5.4)
        assert world.node().status.state is NodeState.READY
        await agent.channel.send(Heartbeat())
        await settle()
        await agent.report(2)
        await world.clock.advance(3.4)
        assert world.node().status.state is NodeState.DOWN


async def test_a_channel_that_ends_is_disconnected_and_down_after_the_grace(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        agent.channel.close()
        await settle()
        assert world.node().status.state is NodeState.DISCONNECTED
        await world.clock.advance(15.1)
        assert world.node().status.state is NodeState.DOWN


async def test_a_node_that_comes_back_within_the_grace_is_ready(world: World) -> None:
    async with world.leading():
        (await world.open()).channel.close()
        await world.clock.advance(10.0)
        agent = await world.open()
        await world.clock.advance(10.0)
        assert world.node().status.state is NodeState.READY
        agent.channel.close()


async def test_a_second_session_of_a_node_replaces_the_first(world: World) -> None:
    async with world.leading():
        first = await world.open()
        second = await world.open()
        with pytest.raises(ChannelClosedError):
            await first.hear()
        assert world.node().status.state is NodeState.READY
        await world.want("a", TaskState.SHUTDOWN)
        assert len(await second.hear()) == 1
        second.channel.close()


async def test_after_a_change_of_leader_nodes_have_twice_the_time(world: World) -> None:
    async with world.leading():
        one, two = await world.open("n1"), await world.open("n2")
    for agent in (one, two):
        with pytest.raises(ChannelClosedError):
            await agent.hear()
    assert world.node("n1").status.state is NodeState.READY
    async with world.leading():
        assert world.node("n1").status.state is NodeState.UNKNOWN
        agent = await world.open("n1")
        assert world.node("n1").status.state is NodeState.READY
        await world.clock.advance(14.0)
        await agent.channel.send(Heartbeat())
        await world.clock.advance(14.0)
        await agent.channel.send(Heartbeat())
        assert world.node("n2").status.state is NodeState.UNKNOWN
        await world.clock.advance(2.1)
        assert world.node("n2").status.state is NodeState.DOWN
        assert world.node("n1").status.state is NodeState.READY
        agent.channel.close()


async def test_a_leader_that_was_replaced_finds_no_node_down_any_more(world: World) -> None:
    """It may have been stopped for so long that all of them seem silent to it."""
    epoch_store = await world.store.begin_epoch()
    with pytest.RaisesGroup(ReignOverError, flatten_subgroups=True):
        async with asyncio.TaskGroup() as world.group:
            world.group.create_task(world.dispatcher.run(epoch_store))
            await settle()
            await world.open()
            await world.store.begin_epoch()
            await world.clock.advance(16)
    assert world.node().status.state is NodeState.READY


async def test_a_node_that_was_about_to_register_when_the_leader_changed_is_found_to_be_silent(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never() -> None:
        raise NoLeaderError

    async with asyncio.timeout(10.0), world.leading():
        await world.open()
        monkeypatch.setattr(world.store, "up_to_date", never)
        agent = await world.knock("n1")
        assert await agent.hear() == []
    async with world.leading():
        await world.clock.advance(31.0)
        assert world.node().status.state is NodeState.DOWN


async def test_the_commit_of_an_earlier_registration_confirms_no_leadership_for_a_later_one(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never() -> None:
        raise NoLeaderError

    async def late(changes):
        await acknowledged.wait()
        return await propose(changes)

    acknowledged, propose = asyncio.Event(), world.store.propose
    async with world.leading():
        await settle()
        monkeypatch.setattr(world.store, "propose", late)
        monkeypatch.setattr(world.store, "up_to_date", never)
        await world.knock("n1")
        await settle()
        agent = await world.knock("n1")
        await settle()
        acknowledged.set()
        assert await agent.hear() == []


async def test_a_node_that_is_removed_while_changes_are_missed_loses_its_session(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world.leading():
        gone, other = await world.open("n1"), await world.open("n2")
        monkeypatch.setattr("manager.store.watch.WATCH_BACKLOG_MAX", 0)
        await world.store.propose([Delete(table="node", id="n1"), assigned("new", "n2")])
        with pytest.raises(ChannelClosedError):
            await gone.hear()
        assert tasks(await other.hear()) == [("new", TaskState.RUNNING)]
        other.channel.close()


async def test_a_node_that_is_removed_loses_its_session(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await world.store.propose([Delete(table="node", id="n1")])
        with pytest.raises(ChannelClosedError):
            await agent.hear()
        await world.clock.advance(100.0)
        assert "n1" not in world.store.state.nodes


async def test_tasks_of_a_node_that_is_down_for_a_day_are_given_up(world: World) -> None:
    async with world.leading():
        agent = await world.open()
        await agent.report(1, ("a", TaskState.RUNNING), ("b", TaskState.COMPLETE))
        await agent.hear()
        agent.channel.close()
        await world.clock.advance(16.0)
        assert world.node("n1").status.state is NodeState.DOWN
        world.clock.skip(24 * 3600.0 - 10.0)
        await world.clock.advance(5.0)
        assert world.task("a").status.state is TaskState.RUNNING
        await world.clock.advance(10.0)
        assert world.task("a").status.state is TaskState.ORPHANED
        assert world.task("b").status.state is TaskState.COMPLETE


async def test_a_leader_that_was_halted_reads_what_has_come_before_it_calls_nodes_down(
    world: World,
) -> None:
    async with world.leading():
        agent = await world.open("n1")
        world.clock.skip(60.0)
        await world.clock.advance(1.0)
        assert world.node("n1").status.state is NodeState.READY
        await agent.channel.send(Heartbeat())
        await world.clock.advance(14.5)
        assert world.node("n1").status.state is NodeState.READY
        await world.clock.advance(1.0)
        assert world.node("n1").status.state is NodeState.DOWN
        agent.channel.close()


async def test_agents_are_told_the_allowance_of_the_managers(world: World) -> None:
    async with world.leading():
        world.allowance_seconds = 2.0
        agent = await world.open("n1")
        assert agent.opened is not None
        assert agent.opened.allowance_seconds == 2.0
        world.allowance_seconds = 4.0
        await agent.channel.send(Heartbeat())
        (taken,) = await agent.hear()
        assert isinstance(taken, HeartbeatTaken)
        assert taken.allowance_seconds == 4.0
        agent.channel.close()


async def test_a_node_keeps_the_allowance_that_it_was_told_until_the_next_answer(
    world: World,
) -> None:
    async with world.leading():
        world.allowance_seconds = 4.0
        agent = await world.open("n1")
        world.allowance_seconds = 0.0
        await agent.channel.send(Report(number=1, reports=()))
        await world.clock.advance(15.0 + 7.5)
        assert world.node("n1").status.state is NodeState.READY
        await world.clock.advance(2.0)
        assert world.node("n1").status.state is NodeState.DOWN
        agent.channel.close()


async def test_the_answer_to_a_heartbeat_overtakes_waiting_assignments(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("common.protocol.channel.CHANNEL_QUEUE_MAX", 1)
    async with world.leading():
        for part in range(4):
            names = (f"t{part}-{number}" for number in range(200))
            status = TaskStatus(state=TaskState.ASSIGNED)
            await world.store.propose(
                [Create(object=Task(id=name, node_id="n1", status=status)) for name in names]
            )
        agent = await world.knock("n1")
        assert isinstance(await agent.channel.receive(), SessionOpened)
        await agent.channel.send(Heartbeat())
        await world.clock.advance(0.1)
        kinds = [type(message) for message in await agent.hear()]
        assert Assignments in kinds[kinds.index(HeartbeatTaken) :]
        agent.channel.close()


async def test_a_leader_that_is_always_late_finds_the_nodes_that_are_down(world: World) -> None:
    async with world.leading():
        agent = await world.open("n1")
        for _ in range(5):
            world.clock.skip(16.0)
            await world.clock.advance(0.1)
        assert world.node("n1").status.state is NodeState.DOWN
        agent.channel.close()


async def test_a_node_that_had_gone_before_the_leader_changed_is_down_after_the_usual_time(
    world: World,
) -> None:
    async with world.leading():
        (await world.open("n1")).channel.close()
        await settle()
    async with world.leading():
        assert world.node("n1").status.state is NodeState.DISCONNECTED
        await world.clock.advance(15.1)
        assert world.node("n1").status.state is NodeState.DOWN
        assert world.node("n2").status.state is NodeState.UNKNOWN


# ------------------------------------------------------------------------- agents out of order


TOO_MANY = SessionRefused(reason="the node is opening too many sessions: try again later")


async def test_a_node_opens_three_sessions_within_eight_seconds_and_no_more(world: World) -> None:
    async with world.leading():
        agents = []
        for _ in range(3):
            agents.append(await world.open("n1"))
            await world.clock.advance(0.1)
        refused = await world.knock("n1")
        assert await refused.hear() == [TOO_MANY]
        other = await world.open("n2")
        assert world.node("n1").status.state is NodeState.READY
        await world.clock.advance(8.0)
        agents.append(await world.open("n1"))
        for agent in (*agents, other):
            agent.channel.close()


async def test_a_node_that_was_out_of_order_waits_before_it_is_heard_again(world: World) -> None:
    async with world.leading():
        agent = await world.open("n1")
        await agent.channel.send(ReportTaken(number=1))
        await settle()
        refused = await world.knock("n1")
        assert await refused.hear() == [TOO_MANY]
        await world.clock.advance(8.0)
        (await world.open("n1")).channel.close()


async def test_a_flood_of_what_nobody_asked_for_ends_the_session(world: World) -> None:
    lines = LogLines(request_id="none", lines=())
    async with world.leading():
        agent = await world.open("n1")
        for _ in range(UNASKED_BURST + 1):
            await agent.channel.send(lines)
        await settle()
        assert world.node("n1").status.state is NodeState.DISCONNECTED


async def test_that_something_is_in_force_is_said_once(world: World) -> None:
    async with world.leading():
        agent = await world.knock("n1", protocol=4)
        number = last_number(await agent.hear())
        for _ in range(UNASKED_BURST + 2):
            await agent.channel.send(Applied(number=number))
        await settle()
        assert world.node("n1").status.state is NodeState.DISCONNECTED


async def test_reports_are_written_no_faster_than_they_may_come(world: World) -> None:
    """What is too much waits, and with it the acknowledgement, which the agent must wait for."""
    async with world.leading():
        agent = await world.open("n1")
        number = 0
        while True:
            number += 1
            reports = tuple(
                TaskReport(task_id=f"x{n}", status=TaskStatus(state=TaskState.RUNNING))
                for n in range(200)
            )
            await agent.channel.send(Report(number=number, reports=reports))
            if await agent.hear() != [ReportTaken(number=number)]:
                break
        assert number == STATUSES_BURST // 200 + 1
        await world.clock.advance(1.0)
        assert await agent.hear() == [ReportTaken(number=number)]
        agent.channel.close()


async def test_an_agent_that_reads_nothing_holds_nobody_up(world: World) -> None:
    async with world.leading():
        deaf, other = await world.open("n1"), await world.open("n2")
        for turn in range(CHANNEL_QUEUE_MAX + 10):
            await world.store.propose([assigned(f"t{turn}", "n1")])
            await settle(5)
        await world.store.propose([assigned("mine", "n2")])
        (message,) = await other.hear()
        assert isinstance(message, Assignments)
        deaf.channel.close()
        other.channel.close()


async def test_an_agent_that_acknowledgements_wait_for_keeps_one_of_them(world: World) -> None:
    async with world.leading():
        agent = await world.open("n1")
        session = world.dispatcher._sessions["n1"]
        for turn in range(CHANNEL_QUEUE_MAX + 50):
            await agent.report(turn + 1, ("a", TaskState.RUNNING))
            await settle(8)
        assert len(session._outbox) == 0
        agent.channel.close()


async def test_a_description_without_end_is_refused(world: World) -> None:
    async with world.leading():
        manager, channel = local_channel()
        assert world.group is not None
        world.group.create_task(world.dispatcher.serve(manager, "10.0.0.7", "n1"))
        huge = NodeDescription(hostname="x" * (DESCRIPTION_BYTES_MAX + 1))
        await channel.send(Register(node_id="n1", description=huge))
        refusal = SessionRefused(reason="the node description is too large")
        assert await Agent(channel).hear() == [refusal]


# ------------------------------------------------------------------------------------- networks


def placed(task_id: str, node_id: str, state: TaskState = TaskState.RUNNING) -> Create:
    place = NetworkAttachment(network_id="net", addresses=(f"10.0.1.{task_id[1:]}/24",))
    status = TaskStatus(state=state)
    return Create(object=Task(id=task_id, node_id=node_id, status=status, networks=(place,)))


async def with_network(world: World) -> None:
    subnets = (IpamConfig(subnet="10.0.1.0/24"),)
    network = Network(id="net", spec=NetworkSpec(name="app"), subnets=subnets, vni=4097)
    await world.store.propose([Create(object=network), placed("t1", "n1"), placed("t2", "n2")])


def records(messages: Iterable[Message]) -> dict[str, Record]:
    return {
        record_key(record): record
        for message in messages
        if isinstance(message, Assignments)
        for record in message.records
    }


def tasks(messages: Iterable[Message]) -> list[tuple[str, TaskState]]:
    return [
        (task.id, task.desired_state)
        for message in messages
        if isinstance(message, Assignments)
        for task in message.tasks
    ]


async def test_an_agent_hears_of_the_networks_of_its_tasks_and_an_old_one_of_none(
    world: World,
) -> None:
    await with_network(world)
    async with world.leading():
        heard = await (await world.knock("n1", protocol=4)).hear()
        assert {"network/net", "endpoint/net/t1", "endpoint/net/t2"} <= records(heard).keys()
        assert records(await (await world.knock("n2", protocol=3)).hear()) == {}


async def test_a_task_is_told_of_its_end_once_every_node_leads_no_connection_to_it(
    world: World,
) -> None:
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        await own.hear(), await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        news_own, news_other = await own.hear(), await other.hear()
        for news in (news_own, news_other):
            leaving = records(news)["endpoint/net/t1"]
            assert isinstance(leaving, EndpointRecord)
            assert not leaving.is_serving
        assert tasks(news_own) == []
        await own.channel.send(Applied(number=last_number(news_own)))
        assert tasks(await own.hear()) == []
        await other.channel.send(Applied(number=last_number(news_other)))
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


def waiting(task_id: str, node_id: str, err: str = "") -> Task:
    """A task that has yet to get its addresses."""
    return Task(id=task_id, node_id=node_id, status=TaskStatus(state=TaskState.NEW, err=err))


def on(task: Task, network_id: str, address: str) -> Update:
    """The task as it is given an address and assigned."""
    place = NetworkAttachment(network_id=network_id, addresses=(address,))
    status = TaskStatus(state=TaskState.ASSIGNED)
    return Update(object=replace(task, networks=(place,), status=status))


def with_address(service_id: str, *addresses: str) -> Service:
    """A service with these virtual addresses."""
    virtual_ips = tuple(VirtualIp(network_id="net", addr=one) for one in addresses)
    return service(name=service_id, version=0, endpoint=Endpoint(virtual_ips=virtual_ips))


MADE = Network(
    id="made",
    spec=NetworkSpec(name="made"),
    subnets=(IpamConfig(subnet="10.0.2.0/24"),),
    vni=4098,
)
OTHERS: list[Change] = [assigned(f"x{number}", "n2") for number in range(20)]
HAND_OVER: list[list[Change]] = [
    OTHERS,
    [ObserveTask(task_id="t1", node_id="n1", status=TaskStatus(state=TaskState.FAILED))],
    [on(waiting("t4", "n2"), "net", "10.0.1.1/24")],
]
COMMITTED: dict[str, list[list[Change]]] = {
    "of a task after the network that it waited for": [
        [Update(object=waiting("t3", "n1", "no subnet yet"))],
        OTHERS,
        [Create(object=MADE)],
        [on(waiting("t3", "n1"), "made", "10.0.2.3/24")],
    ],
    "of who waited for an address after who had it": [
        [Update(object=waiting("t4", "n2", "no free address"))],
        *HAND_OVER,
    ],
    "of the same when their node has changed": [
        [Update(object=Node(id="n2", spec=NodeSpec(name="other")))],
        *HAND_OVER,
    ],
    "of a service's address after who had it": [
        [Create(object=with_address("s2"))],
        OTHERS,
        [Delete(table="service", id="s1")],
        [Update(object=with_address("s2", "10.0.1.9/24"))],
    ],
    "of a task's end after all others": [
        OTHERS,
        [SetDesiredState(task_id="t1", state=TaskState.SHUTDOWN)],
    ],
}


@pytest.mark.parametrize("case", COMMITTED)
async def test_a_leader_that_lags_behind_the_store_tells_in_order(
    case: str, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("manager.dispatcher.dispatcher.TURN_SECONDS", 0.0)
    await with_network(world)
    new = Create(object=waiting("t3", "n1")), Create(object=waiting("t4", "n2"))
    had = Create(object=with_address("s1", "10.0.1.9/24"))
    await world.store.propose([*new, placed("t5", "n1"), had])
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        known = records(await own.hear())
        await other.hear()
        async with asyncio.TaskGroup() as group:
            for changes in COMMITTED[case]:
                group.create_task(world.store.propose(changes))
        world.dispatcher._sessions["n1"].touch(["t1"])
        heard = await own.hear()
        assert heard
        for message in heard:
            assert isinstance(message, Assignments)
            known = {**known, **records([message])}
            for key in message.removed_records:
                del known[key]
            check_order(message, known)
        own.channel.close()
        other.channel.close()


def check_order(message: Assignments, known: Mapping[str, Record]) -> None:
    networks = {place.network_id for task in message.tasks for place in task.networks}
    assert {f"network/{network_id}" for network_id in networks} <= known.keys()
    addresses = [address for record in known.values() for address in addresses_of(record)]
    assert len(set(addresses)) == len(addresses)
    assert ("t1", TaskState.SHUTDOWN) not in tasks([message])


def addresses_of(record: Record) -> Sequence[str]:
    match record:
        case EndpointRecord(addresses=addresses) | ServiceRecord(virtual_ips=addresses):
            return addresses
        case _:
            return ()


async def test_a_node_that_does_not_answer_delays_no_task_for_long(world: World) -> None:
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        await own.hear(), await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        assert tasks(await own.hear()) == []
        await world.clock.advance(DRAIN_SECONDS_MAX)
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_a_node_that_lags_delays_a_task_for_two_allowances_longer(world: World) -> None:
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        await other.channel.send(Heartbeat(allowance_seconds=3.0))
        await own.hear(), await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        await world.clock.advance(DRAIN_SECONDS_MAX + 5.5)
        assert tasks(await own.hear()) == []
        await world.clock.advance(1.0)
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_a_node_that_is_gone_delays_no_task(world: World) -> None:
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        await own.hear(), await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        news = await own.hear()
        await own.channel.send(Applied(number=last_number(news)))
        other.channel.close()
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


@pytest.mark.parametrize("has_left", [True, False], ids=["its session ends", "a new leader"])
async def test_a_task_with_a_route_outlasts_the_restart_of_a_router(world, monkeypatch, has_left):
    monkeypatch.setattr(RecordTable, "is_router", lambda _, node_id: node_id == "n2")
    await with_network(world)
    routed = replace(placed("t3", "n1").object, service_labels={"swarmd.route": "shop.test:80"})
    await world.store.propose([Create(object=routed)])
    async with world.leading():
        own = await world.knock("n1", protocol=4)
        await own.hear()
        if has_left:
            router = await world.knock("n2", protocol=4)
            await router.channel.send(Applied(number=last_number(await router.hear())))
            router.channel.close()
        await world.want("t3", TaskState.SHUTDOWN)
        await own.channel.send(Applied(number=last_number(await own.hear())))
        await world.clock.advance(DRAIN_SECONDS_MAX + 5)
        assert tasks(await own.hear()) == []
        router = await world.knock("n2", protocol=4)
        await router.channel.send(Applied(number=last_number(await router.hear())))
        assert tasks(await own.hear()) == [("t3", TaskState.SHUTDOWN)]


async def test_every_node_hears_at_once_of_an_ingress_network_that_is_made(world: World) -> None:
    await with_network(world)
    async with world.leading():
        agent = await world.knock("n2", protocol=4)
        await agent.hear()
        subnets = (IpamConfig(subnet="10.0.0.0/24"),)
        spec = NetworkSpec(name="ingress", ingress=True)
        made = Network(id="mesh", spec=spec, subnets=subnets, vni=4096)
        await world.store.propose([Create(object=made)])
        assert "network/mesh" in records(await agent.hear())
        await world.store.propose([Delete(table="network", id="mesh")])
        news = [message for message in await agent.hear() if isinstance(message, Assignments)]
        assert news[-1].removed_records == ("network/mesh",)


async def test_a_leader_that_is_new_waits_until_nodes_have_in_force_what_it_told_them(
    world: World,
) -> None:
    await with_network(world)
    await world.want("t1", TaskState.SHUTDOWN)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        news_own, news_other = await own.hear(), await other.hear()
        assert ("t1", TaskState.RUNNING) in tasks(news_own)
        assert not records(news_other)["endpoint/net/t1"].is_serving  # type: ignore[union-attr]
        await own.channel.send(Applied(number=last_number(news_own)))
        assert tasks(await own.hear()) == []
        await other.channel.send(Applied(number=last_number(news_other)))
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_a_leader_that_is_new_waits_for_nodes_that_have_not_come_back_yet(
    world: World,
) -> None:
    await with_network(world)
    async with world.leading():
        own = await world.knock("n1", protocol=4)
        await own.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        await own.channel.send(Applied(number=last_number(await own.hear())))
        assert tasks(await own.hear()) == []
        other = await world.knock("n2", protocol=4)
        await other.channel.send(Applied(number=last_number(await other.hear())))
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_a_leader_that_is_new_waits_for_no_node_that_is_removed(world: World) -> None:
    await with_network(world)
    async with world.leading():
        own = await world.knock("n1", protocol=4)
        await own.hear()
        await world.store.propose([Delete(table="node", id="n2")])
        await world.want("t1", TaskState.SHUTDOWN)
        await own.channel.send(Applied(number=last_number(await own.hear())))
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_a_leader_that_is_new_waits_no_longer_than_the_bound(world: World) -> None:
    await with_network(world)
    await world.want("t1", TaskState.SHUTDOWN)
    async with world.leading():
        own = await world.knock("n1", protocol=4)
        assert ("t1", TaskState.RUNNING) in tasks(await own.hear())
        await world.clock.advance(DRAIN_SECONDS_MAX)
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_a_task_that_is_held_back_stays_so_when_its_agent_comes_anew(world: World) -> None:
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        await own.hear(), await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        again = await world.knock("n1", protocol=4)
        news = await again.hear()
        assert ("t1", TaskState.RUNNING) in tasks(news)
        await again.channel.send(Applied(number=last_number(news)))
        await other.channel.send(Applied(number=last_number(await other.hear())))
        assert tasks(await again.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_an_agent_of_an_older_release_delays_no_task(world: World) -> None:
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=3)
        await own.hear(), await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        await own.channel.send(Applied(number=last_number(await own.hear())))
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_a_task_that_the_managers_gave_up_is_told_at_once(world: World) -> None:
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        await own.hear(), await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        assert tasks(await own.hear()) == []
        await world.store.propose([Delete(table="task", id="t1")])
        removed = [message for message in await own.hear() if isinstance(message, Assignments)]
        assert removed[-1].removed_task_ids == ("t1",)


async def test_an_agent_that_has_applied_what_it_was_never_told_is_out_of_order(
    world: World,
) -> None:
    await with_network(world)
    async with world.leading():
        agent = await world.knock("n1", protocol=4)
        await agent.hear()
        await agent.channel.send(Applied(number=1000))
        with pytest.raises(ChannelClosedError):
            await agent.hear()


def last_number(messages: Iterable[Message]) -> int:
    return max(message.results_in for message in messages if isinstance(message, Assignments))


async def test_that_a_node_has_the_whole_in_force_says_nothing_of_what_it_was_told_since(
    world: World,
) -> None:
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        await own.hear()
        whole = await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        await own.channel.send(Applied(number=last_number(await own.hear())))
        news = await other.hear()
        await other.channel.send(Applied(number=last_number(whole)))
        assert tasks(await own.hear()) == []
        await other.channel.send(Applied(number=last_number(news)))
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]


async def test_what_a_node_has_not_confirmed_for_long_it_confirms_at_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("manager.dispatcher.drain_rounds.SENT_MAX", 1)
    await with_network(world)
    async with world.leading():
        own, other = await world.knock("n1", protocol=4), await world.knock("n2", protocol=4)
        await own.channel.send(Applied(number=last_number(await own.hear())))
        await other.channel.send(Applied(number=last_number(await other.hear())))
        await world.want("t1", TaskState.SHUTDOWN)
        first = last_number(await other.hear())
        await world.want("t2", TaskState.SHUTDOWN)
        await world.clock.advance(PAUSE_SECONDS_MAX)
        both = last_number(await other.hear())
        await own.channel.send(Applied(number=last_number(await own.hear())))
        await other.channel.send(Applied(number=first))
        assert tasks(await own.hear()) == []
        await other.channel.send(Applied(number=both))
        assert tasks(await own.hear()) == [("t1", TaskState.SHUTDOWN)]
        assert tasks(await other.hear()) == [("t2", TaskState.SHUTDOWN)]


async def test_changes_of_a_rollout_reach_other_nodes_in_batches_and_a_crash_at_once(
    world: World,
) -> None:
    await with_network(world)
    await world.store.propose([placed(f"t{number}", "n1") for number in (3, 4, 5)])
    async with world.leading():
        other = await world.knock("n2", protocol=4)
        await other.hear()
        await world.want("t1", TaskState.SHUTDOWN)
        assert records(await other.hear()).keys() == {"endpoint/net/t1"}
        for task_id in ("t3", "t4"):
            await world.want(task_id, TaskState.SHUTDOWN)
            assert await other.hear() == []
        await world.clock.advance(pause_seconds(len(world.store.state.nodes)))
        [batch] = await other.hear()
        assert records([batch]).keys() == {"endpoint/net/t3", "endpoint/net/t4"}
        await world.store.propose([Delete(table="task", id="t5")])
        [crash] = await other.hear()
        assert crash.removed_records == ("endpoint/net/t5",)
        await world.store.propose([Delete(table="task", id="t4")])
        await world.clock.advance(LATER_SECONDS / 2)
        assert await other.hear() == []
        await world.clock.advance(LATER_SECONDS / 2)
        [ended] = await other.hear()
        assert ended.removed_records == ("endpoint/net/t4",)


@pytest.mark.parametrize("is_replaced", [True, False])
async def test_a_successor_is_announced_with_the_removal_of_its_predecessor_or_a_second_later(
    world: World, is_replaced: bool
) -> None:
    await with_network(world)
    replacement = Replacement(task_id="t1", reason=ReplaceReason.UPDATE)
    new = placed("t3", "n1", TaskState.STARTING).object
    new = replace(new, service_id="web", replacement=replacement)
    await world.store.propose([Create(object=service()), Create(object=new)])
    async with world.leading():
        other = await world.knock("n2", protocol=4)
        await other.hear()
        running = TaskStatus(state=TaskState.RUNNING)
        await world.store.propose([ObserveTask(task_id="t3", node_id="n1", status=running)])
        await other.channel.send(Heartbeat())
        assert [type(one) for one in await other.hear()] == [HeartbeatTaken]
        expected = {"t3": True}
        if is_replaced:
            await world.want("t1", TaskState.SHUTDOWN)
            expected["t1"] = False
        else:
            await world.clock.advance(LATER_SECONDS)
        [batch] = await other.hear()
        assert {one.task_id: one.is_serving for one in batch.records} == expected


async def test_a_node_may_give_all_of_its_places_back_at_once(world: World) -> None:
    count = UNASKED_BURST + 100
    spec = TaskSpec(runtime=ATTACHMENT)
    places = [Task(id=f"p{each}", node_id="n1", spec=spec) for each in range(count)]
    for place in places:
        await world.store.propose([Create(object=place)])
    async with world.leading():
        agent = await world.knock("n1", protocol=4)
        await agent.hear()
        for place in places:
            await agent.channel.send(DetachNetwork(task_id=place.id))
        await agent.hear()
        assert world.node("n1").status.state is NodeState.READY
