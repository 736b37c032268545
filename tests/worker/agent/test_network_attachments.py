"""Places for containers that are nobody's tasks: agent, dispatcher, allocator and scheduler in one process."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

import pytest

from common.aio.doorbell import Doorbell
from common.aio.isolated_task import run_isolated
from common.errors import NotFoundError, SwarmdError, UnavailableError
from common.ids import id_source
from common.model.cluster import Cluster
from common.model.container_spec import ContainerSpec
from common.model.network import IpamConfig, IpamOptions, Network, NetworkSpec
from common.model.node import Engine, Node, NodeDescription, Plugin
from common.model.task import Task, TaskState
from common.protocol.channel import Channel, ChannelClosedError, LocalChannel, local_channel
from common.protocol.network_records import EndpointRecord, Record
from manager.dispatcher.dispatcher import Dispatcher
from manager.node import run_loops
from manager.store.changes import Create
from manager.store.store import memory_store
from tests.support.fake_clock import FakeBootClock, FakeClock, settle
from tests.support.fake_containers import FakeContainers
from tests.support.fake_images import FakeImages
from tests.support.fake_ports import FakePorts
from worker.agent.agent import Agent, AgentDependencies
from worker.agent.network_attachments import ATTACH_SECONDS_MAX, NetworkAttachments
from worker.containers.record import Container, ContainerConfig
from worker.network.attachment import Attachment, Join

T = TypeVar("T")


class FakePlane:
    def __init__(self) -> None:
        self.records: Mapping[str, Record] = {}

    async def apply(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        self.records = records


class World:
    def __init__(self, directory: Path) -> None:
        self.clock = FakeClock()
        rng = random.Random(1)
        self.store = memory_store(self.clock, rng)
        self.rng = rng
        self.dispatcher = Dispatcher(self.store, self.clock, rng)
        self.containers = FakeContainers()
        self.dataplane = FakePlane()
        self.places = NetworkAttachments(self.clock, id_source(random.Random(3)))
        plugins = (Plugin(type="Network", name="overlay"),)
        self.machine = AgentDependencies(
            containers=self.containers,
            images=FakeImages(),
            ports=FakePorts([]),
            identify=lambda: NodeDescription(hostname="host1"),
            describe=lambda: NodeDescription(hostname="host1", engine=Engine(plugins=plugins)),
            description_changed=Doorbell(self.clock),
            state_path=directory / "assignments",
            clock=self.clock,
            rng=rng,
            boot_clock=FakeBootClock(self.clock),
            dataplane=self.dataplane,
            attachments=self.places,
        )
        self.channel: LocalChannel | None = None
        self.reachable = True
        self.group: asyncio.TaskGroup | None = None

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await self.store.propose(
            [
                Create(object=Cluster(id="cluster")),
                Create(object=Node(id="n1")),
                Create(object=network("app", attachable=True)),
                Create(object=network("closed", attachable=False)),
                Create(object=network("small", attachable=True, subnet="10.9.0.0/30")),
            ]
        )
        async with asyncio.TaskGroup() as self.group:
            current = [
                self.group.create_task(self.dispatcher.run()),
                self.group.create_task(run_isolated(run_loops(self.store, self.clock, self.rng))),
            ]
            await settle()
            yield
            for task in current:
                task.cancel()

    @asynccontextmanager
    async def agent(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(Agent("n1", self.connect, self.machine).run())
            await self.clock.advance(1.0)
            try:
                yield
            finally:
                task.cancel()
        if self.channel is not None:
            self.channel.close()
        await settle()

    async def connect(self) -> Channel:
        if not self.reachable:
            raise ChannelClosedError
        self.channel, theirs = local_channel()
        assert self.group is not None
        self.group.create_task(self.dispatcher.serve(self.channel, "192.0.2.1"))
        return theirs

    async def attach(self, network: str, container_id: str = "c1", *addresses: str) -> Join:
        return await self.soon(self.places.attach(network, container_id, addresses, ("db",)))

    async def soon(self, doing: Awaitable[T], seconds: float = 1.0) -> T:
        waiting = asyncio.ensure_future(doing)
        await self.clock.advance(seconds)
        return await waiting

    def tasks(self) -> list[Task]:
        return list(self.store.state.tasks.values())


def network(name: str, *, attachable: bool, subnet: str = "") -> Network:
    ipam = IpamOptions(configs=(IpamConfig(subnet=subnet),) if subnet else ())
    spec = NetworkSpec(name=name, attachable=attachable, ipam=ipam)
    return Network(id=f"{name}-id", spec=spec)


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


def container_with(join: Join, container_id: str = "c1") -> Container:
    config = ContainerConfig(name=container_id, spec=ContainerSpec(), joins=(join,))
    return Container(id=container_id, config=config, image_id="sha256:1", created_at=1.0)


async def test_a_container_gets_a_place_and_its_node_knows_the_network_by_then(
    world: World,
) -> None:
    async with world.running(), world.agent():
        join = await world.attach("app")
        assert (join.network_id, join.network_name, join.aliases) == ("app-id", "app", ("db",))
        assert "network/app-id" in world.dataplane.records
        (task,) = world.tasks()
        assert join.task_id == task.id
        assert join.address == task.networks[0].addresses[0].partition("/")[0]
        assert task.status.state is TaskState.RUNNING
        assert task.status.container_status is not None
        assert task.status.container_status.container_id == "c1"
        record = world.dataplane.records[f"endpoint/app-id/{task.id}"]
        assert isinstance(record, EndpointRecord)
        assert record.is_serving
        assert record.names == ("db",)


async def test_a_container_gets_the_address_that_it_asks_for(world: World) -> None:
    async with world.running(), world.agent():
        assert (await world.attach("small", "c1", "10.9.0.2")).address == "10.9.0.2"


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("nothing", "network nothing not found"),
        ("closed", "network closed not manually attachable"),
    ],
)
async def test_what_no_container_can_join_is_refused(world: World, name: str, words: str) -> None:
    async with world.running(), world.agent():
        with pytest.raises(NotFoundError, match=words):
            await world.attach(name)
        assert world.tasks() == []


async def test_a_full_network_says_so_and_nothing_is_left_of_the_question(world: World) -> None:
    async with world.running(), world.agent():
        await world.attach("small")
        with pytest.raises(SwarmdError):
            await world.attach("small", "c2")
        await world.clock.advance(1.0)
        assert len(world.tasks()) == 1


async def test_a_place_that_is_given_back_is_gone_and_free(world: World) -> None:
    async with world.running(), world.agent():
        join = await world.attach("small")
        world.places.detach(join.task_id)
        world.places.detach("unknown")
        await world.clock.advance(1.0)
        assert world.tasks() == []
        assert (await world.attach("small", "c2")).address == join.address


async def test_without_a_manager_there_is_no_place_and_giving_back_waits_for_one(
    world: World,
) -> None:
    async with world.running(), world.agent():
        join = await world.attach("app")
        world.reachable = False
        assert world.channel is not None
        world.channel.close()
        await settle()
        with pytest.raises(UnavailableError):
            await world.attach("app", "c2")
        world.places.detach(join.task_id)
        await settle()
        assert len(world.tasks()) == 1
        world.reachable = True
        await world.clock.advance(10.0)
        assert world.tasks() == []


async def test_who_is_in_no_swarm_finds_no_network(world: World) -> None:
    with pytest.raises(NotFoundError):
        await world.places.attach("app", "c1", (), ())


async def test_a_new_agent_keeps_the_places_of_containers_and_gives_back_the_others(
    world: World,
) -> None:
    async with world.running():
        async with world.agent():
            kept, _ = await world.attach("app"), await world.attach("app", "c2")
            world.containers.set(container_with(kept))
        async with world.agent():
            await world.clock.advance(1.0)
            assert [task.id for task in world.tasks()] == [kept.task_id]
            assert world.tasks()[0].status.state is TaskState.RUNNING


async def test_others_find_a_renamed_container_by_its_new_name_alone(world: World) -> None:
    def named(join: Join, *names: str) -> Container:
        held = Attachment(network_id=join.network_id, task_id=join.task_id, names=names)
        return replace(container_with(join), attachments=(held,))

    def names(join: Join) -> tuple[str, ...]:
        record = world.dataplane.records[f"endpoint/app-id/{join.task_id}"]
        assert isinstance(record, EndpointRecord)
        return record.names

    async with world.running():
        async with world.agent():
            join = await world.attach("app")
            world.containers.set(named(join, "db"))
            await world.clock.advance(1.0)
            assert names(join) == ("db",)
            world.containers.set(named(join, "old-db"))
            await world.clock.advance(1.0)
            assert names(join) == ("old-db",)
        world.containers.set(named(join, "older-db"))  # while nobody could be told
        async with world.agent():
            await world.clock.advance(1.0)
            assert names(join) == ("older-db",)


async def test_an_answer_that_nobody_waits_for_any_more_is_given_back(world: World) -> None:
    async with world.running(), world.agent():
        asking = asyncio.ensure_future(world.places.attach("app", "c1", (), ()))
        await asyncio.sleep(0)
        asking.cancel()
        await world.clock.advance(2.0)
        assert asking.cancelled()
        assert world.tasks() == []


async def test_managers_that_do_not_answer_are_not_waited_for_for_ever(world: World) -> None:
    async with world.running(), world.agent():
        world.places.open(lambda _: None)
        with pytest.raises(UnavailableError):
            await world.soon(world.places.attach("app", "c1", (), ()), ATTACH_SECONDS_MAX + 1.0)


async def test_places_are_no_tasks_with_containers(world: World) -> None:
    async with world.running(), world.agent():
        await world.attach("app")
        await world.clock.advance(60.0)
        assert world.containers.calls == []
        assert [replace(task.status, timestamp=0).state for task in world.tasks()] == [512]
