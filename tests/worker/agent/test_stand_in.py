"""The data path and the published ports of a node whose agent does not run yet."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from common.errors import SystemFailureError
from common.model.endpoint import PortConfig, Protocol, PublishMode
from common.model.network import Network, NetworkSpec
from common.model.task import Task, TaskState, TaskStatus
from common.protocol.network_records import NetworkRecord, NodeRecord, ServiceRecord, record_key
from tests.support.fake_clock import FakeClock
from tests.support.fake_ports import FakePorts
from worker.agent.stand_in import DELAY_SECONDS, StandIn
from worker.agent.state_file import StateFile
from worker.balancer.port_owners import FIRST_SYNC_SECONDS_MAX, PortOwners
from worker.balancer.routing_mesh import RoutingMesh
from worker.balancer.table import PublishedPort
from worker.containers.record import ContainerState

RECORDS = {
    record_key(record): record
    for record in (
        NodeRecord(node_id="n1", number=1, address="192.0.2.1"),
        NetworkRecord(network=Network(id="in", spec=NetworkSpec(ingress=True))),
        ServiceRecord(
            network_id="in",
            service_id="s",
            name="web",
            ports=(PortConfig(target_port=80, published_port=8080),),
        ),
    )
}
HOST_PORT = PortConfig(target_port=80, published_port=8081, publish_mode=PublishMode.HOST)
CONTAINER = SimpleNamespace(
    config=SimpleNamespace(task_id="t"),
    state=ContainerState.RUNNING,
    attachment=SimpleNamespace(address="10.0.0.9"),
)


class Node:
    """A restarted node; it is also its cluster networks and their data path."""

    def __init__(self, state_path, *, fails=False, is_rebooted=False):
        self.steps, self.applied, self._fails = [], asyncio.Event(), fails
        segments = {} if is_rebooted else {"in": state_path}
        self.overlays = SimpleNamespace(segments=lambda: segments, namespace=segments.get)
        self.clock, self.kernel = FakeClock(), FakePorts()
        owners = PortOwners(self.kernel, self.clock)
        self.tasks, mesh, self.containers = (owners.owner(str) for _ in range(3))
        self._mesh = RoutingMesh(mesh.sync, None)
        running = [] if is_rebooted else [CONTAINER]
        self.stand_in = StandIn(
            state_path, lambda: running, self, (self.tasks, mesh), owners, self.clock
        )

    async def publish_after(self, seconds):
        """All published ports, once a standalone container has got its own within that time."""
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            group.create_task(
                self.containers.sync([PublishedPort(protocol=Protocol.TCP, port=8082)])
            )
            await self.clock.advance(seconds)
        return sorted(port.port for port in self.kernel.table)

    @asynccontextmanager
    async def dataplane(self, node_id):
        self.steps.append(f"start {node_id}")
        try:
            yield self
        finally:
            self.steps.append("stop")

    async def apply(self, records, changed):
        self.steps.append((records, set(changed)))
        await self._mesh.sync(records, changed)
        self.applied.set()
        if self._fails:
            raise SystemFailureError("refused")


@pytest.fixture
def state_path(tmp_path):
    file = StateFile(tmp_path / "assignments")
    list(file.load())
    file.note_records(RECORDS)
    list(file.save_records(RECORDS))
    file.save(Task(id="t", ports=(HOST_PORT,)), TaskStatus(state=TaskState.RUNNING))
    file.close()
    return tmp_path / "assignments"


@pytest.fixture
def reads(monkeypatch):
    paths, read = [], StateFile.read
    monkeypatch.setattr(StateFile, "read", lambda path: paths.append(path) or read(path))
    return paths


@pytest.mark.parametrize("fails", [False, True])
async def test_it_runs_with_the_saved_records_until_it_is_stopped(state_path, fails):
    node = Node(state_path, fails=fails)
    async with node.stand_in.opened():
        node.stand_in.run_dataplane("n1")
        await node.clock.advance(DELAY_SECONDS + 1)
        await node.applied.wait()
        assert node.steps == ["start n1", (RECORDS, set(RECORDS))]
        await node.stand_in.stop()
        assert node.steps[2:] == ["stop"]


async def test_it_does_nothing_if_the_agent_starts_soon(state_path, reads):
    node = Node(state_path)
    async with node.stand_in.opened():
        node.stand_in.run_dataplane("n1")
        await node.clock.advance(DELAY_SECONDS / 2)
        await node.stand_in.stop()
        await node.clock.advance(DELAY_SECONDS)
    assert node.steps == reads == []


async def test_with_the_data_path_all_ports_are_restored_early_from_one_read(state_path, reads):
    node = Node(state_path)
    async with node.stand_in.opened():
        node.stand_in.run_dataplane("n1")
        assert await node.publish_after(DELAY_SECONDS + 1) == [8080, 8081, 8082]
        await node.clock.advance(FIRST_SYNC_SECONDS_MAX)
    assert reads == [state_path]


async def test_without_the_data_path_all_ports_are_restored_after_the_wait(state_path, reads):
    node = Node(state_path)
    async with node.stand_in.opened():
        assert await node.publish_after(FIRST_SYNC_SECONDS_MAX + 1) == [8080, 8081, 8082]
    assert (node.steps, reads) == ([], [state_path])


async def test_saved_ports_do_not_replace_those_that_the_agent_has_synced(state_path):
    node = Node(state_path)
    async with node.stand_in.opened(), asyncio.TaskGroup() as group:
        group.create_task(node.tasks.sync([]))
        assert await node.publish_after(FIRST_SYNC_SECONDS_MAX + 1) == [8080, 8082]


async def test_nothing_is_restored_after_a_reboot(state_path):
    node = Node(state_path, is_rebooted=True)
    async with node.stand_in.opened():
        node.stand_in.run_dataplane("n1")
        assert await node.publish_after(FIRST_SYNC_SECONDS_MAX + 1) == [8082]
    assert node.steps == []


async def test_an_unreadable_state_file_does_not_block_other_ports(tmp_path):
    node = Node(tmp_path)
    async with node.stand_in.opened():
        assert await node.publish_after(FIRST_SYNC_SECONDS_MAX + 1) == [8082]
