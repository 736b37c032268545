"""One manager and one node in one process: store, dispatcher, channel, agent, and an engine that the test plays."""

import asyncio
import random
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from common.aio.doorbell import Doorbell
from common.model.container_spec import ContainerSpec, Mount
from common.model.endpoint import PortConfig
from common.model.node import Node, NodeDescription, NodeState
from common.model.task import (
    NetworkAttachment,
    NetworkAttachmentConfig,
    Task,
    TaskSpec,
    TaskState,
    TaskStatus,
)
from common.protocol.channel import Channel, ChannelClosedError, LocalChannel, local_channel
from common.protocol.network_records import Record
from manager.dispatcher.dispatcher import Dispatcher
from manager.dispatcher.logbroker.broker import LogBroker
from manager.store.changes import AllocateTask, AssignTask, Create, SetDesiredState
from manager.store.store import memory_store
from tests.support.fake_clock import FakeBootClock, FakeClock, settle
from tests.support.fake_containers import FakeContainers
from tests.support.fake_images import FakeImages
from tests.support.fake_ports import FakePorts
from worker.agent.agent import Agent, AgentDependencies

NODE = "node1"


class FakePlane:
    def __init__(self, calls: list[str]) -> None:
        self._calls = calls
        self.gate = asyncio.Event()
        self.gate.set()

    async def apply(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        await self.gate.wait()
        if changed:
            self._calls.append("know " + " ".join(sorted(changed)))


class FakeConnections:
    def __init__(self, calls: list[str]) -> None:
        self._calls = calls
        self.closed_ports: set[int] = set()
        self.listening: dict[int, set[int]] = {}

    async def listening_ports(self, pid: int) -> set[int]:
        self._calls.append(f"listeners {pid}")
        return self.listening.get(pid, set())

    async def accepts(self, address: str, port: int) -> bool:
        return port not in self.closed_ports

    async def requests_ended(self, pid: int, *, limit_seconds: float) -> bool:
        self._calls.append(f"requests {pid} {limit_seconds:g}")
        return True

    async def drained(self, pid: int, *, limit_seconds: float) -> bool:
        self._calls.append(f"drain {pid} {limit_seconds:g}")
        return True


class World:
    """One manager and one node; the agent can be killed and begun again."""

    def __init__(self, directory: Path) -> None:
        self.clock = FakeClock()
        rng = random.Random(1)
        self.store = memory_store(self.clock, rng)
        self.dispatcher = Dispatcher(self.store, self.clock, rng)
        self.broker = LogBroker(self.store, self.dispatcher, self.clock, rng)
        self.calls: list[str] = []
        self.containers = FakeContainers(self.calls)
        self.images = FakeImages()
        self.ports = FakePorts(self.calls)
        self.dataplane = FakePlane(self.calls)
        self.machine = AgentDependencies(
            dataplane=self.dataplane,
            connections=FakeConnections(self.calls),
            containers=self.containers,
            images=self.images,
            ports=self.ports,
            identify=lambda: NodeDescription(hostname="host1"),
            describe=lambda: NodeDescription(hostname="host1"),
            description_changed=Doorbell(self.clock),
            state_path=directory / "assignments",
            clock=self.clock,
            rng=rng,
            boot_clock=FakeBootClock(self.clock),
        )
        self.channels: list[LocalChannel] = []
        self.reachable = True
        self._group: asyncio.TaskGroup | None = None

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await self.store.propose([Create(object=Node(id=NODE))])
        async with asyncio.TaskGroup() as self._group:
            dispatching = self._group.create_task(self.dispatcher.run())
            await settle()
            yield
            dispatching.cancel()

    @asynccontextmanager
    async def agent(self) -> AsyncIterator[Agent]:
        """An agent until it is killed."""
        async with asyncio.TaskGroup() as group:
            agent = Agent(NODE, self.connect, self.machine)
            task = group.create_task(agent.run())
            await settle()
            try:
                yield agent
            finally:
                task.cancel()
        for channel in self.channels:
            channel.close()
        await settle()

    async def connect(self) -> Channel:
        if not self.reachable:
            raise ChannelClosedError
        manager, agent = local_channel()
        self.channels.append(manager)
        assert self._group is not None
        self._group.create_task(self.dispatcher.serve(manager))
        return agent

    async def assign_on(
        self, task_id: str, network_id: str, labels: Mapping[str, str] | None = None
    ) -> None:
        """A task that has a place on a network of the cluster."""
        spec = TaskSpec(container_spec=ContainerSpec(image="hello:1"))
        task = Task(id=task_id, service_name="web", slot=1, spec=spec, service_labels=labels or {})
        await self.store.propose([Create(object=task)])
        place = NetworkAttachment(network_id=network_id, addresses=("10.9.0.5/24",))
        version = self.store.state.tasks[task_id].version
        await self.store.propose([AllocateTask(task_id=task_id, basis=version, networks=(place,))])
        version = self.store.state.tasks[task_id].version
        await self.store.propose([AssignTask(task_id=task_id, basis=version, node_id=NODE)])
        await settle()

    async def assign(
        self,
        task_id: str,
        image: str = "hello:1",
        ports: Sequence[PortConfig] = (),
        networks: Sequence[str] = (),
        labels: Mapping[str, str] | None = None,
        auth: str = "",
        *,
        mounts: Sequence[Mount] = (),
        **fields: Any,
    ) -> None:
        spec = TaskSpec(
            container_spec=ContainerSpec(image=image, registry_auth=auth, mounts=tuple(mounts)),
            networks=tuple(NetworkAttachmentConfig(target=name) for name in networks),
        )
        task = Task(
            id=task_id, service_id="s1", service_name="web", slot=1, spec=spec, ports=tuple(ports),
            service_labels=labels or {}, **fields,
        )  # fmt: skip
        await self.store.propose([Create(object=task)])
        await self._assign(task_id)

    async def _assign(self, task_id: str) -> None:
        task = self.store.state.tasks[task_id]
        await self.store.propose(
            [AllocateTask(task_id=task_id, basis=task.version, ports=task.ports)]
        )
        task = self.store.state.tasks[task_id]
        await self.store.propose([AssignTask(task_id=task_id, basis=task.version, node_id=NODE)])
        await settle()

    async def want(self, task_id: str, state: TaskState) -> None:
        await self.store.propose([SetDesiredState(task_id=task_id, state=state)])
        await settle()

    def state(self, task_id: str) -> TaskState:
        return self.store.state.tasks[task_id].status.state

    def status(self, task_id: str) -> TaskStatus:
        return self.store.state.tasks[task_id].status

    def err(self, task_id: str) -> str:
        return self.store.state.tasks[task_id].status.err

    def node_state(self) -> NodeState:
        return self.store.state.nodes[NODE].status.state
