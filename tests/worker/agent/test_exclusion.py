"""Two writers on one node: the second starts when the first has ended, in whatever order they are told."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from common.model.container_spec import ContainerSpec, Mount, MountType
from common.model.endpoint import PortConfig, PublishMode
from common.model.policies import UpdateOrder
from common.model.task import NetworkAttachment, Task, TaskSpec, TaskState
from manager.store.changes import AllocateTask, AssignTask, Create, Delete
from tests.support.agent_world import NODE, World
from tests.support.builders import network, service
from tests.support.fake_clock import settle
from worker.agent.exclusion import ExclusiveResource, exclusive_resources
from worker.containers.record import ContainerConfig, ContainerState, HostOptions, PortBinding
from worker.network.attachment import Join

DATA = Mount(type=MountType.VOLUME, source="data", target="/data")
SRV = Mount(type=MountType.BIND, source="/srv/data/", target="/data")
PORT = PortConfig(target_port=5432, published_port=5432, publish_mode=PublishMode.HOST)
STOP_FIRST, START_FIRST = UpdateOrder.STOP_FIRST, UpdateOrder.START_FIRST


@pytest.fixture
def world(tmp_path: Path) -> World:
    world = World(tmp_path)
    world.containers.stop_gate.clear()  # what is to stop takes its time
    return world


async def assign(
    world: World,
    task_id: str,
    *mounts: Mount,
    slot: int = 1,
    order: UpdateOrder | None = STOP_FIRST,
    ports: Sequence[PortConfig] = (),
    address: str = "",
    of: str = "db",
    desired: TaskState = TaskState.RUNNING,
) -> None:
    spec = TaskSpec(container_spec=ContainerSpec(image="hello:1", mounts=mounts))
    if of not in world.store.state.services:
        await world.store.propose([Create(object=service(name=of))])
    task = Task(id=task_id, service_id=of, service_name=of, slot=slot, spec=spec)
    task = replace(task, update_order=order, desired_state=desired)
    await world.store.propose([Create(object=task)])
    places = (NetworkAttachment(network_id="net", addresses=(address,)),) if address else ()
    basis = world.store.state.tasks[task_id].version
    allocated = AllocateTask(task_id=task_id, basis=basis, ports=tuple(ports), networks=places)
    await world.store.propose([allocated])
    basis = world.store.state.tasks[task_id].version
    await world.store.propose([AssignTask(task_id=task_id, basis=basis, node_id=NODE)])
    await settle()


def running(world: World) -> list[str]:
    return [
        container.config.task_id
        for container in world.containers.all()
        if container.state is ContainerState.RUNNING
    ]


async def let_stop(world: World) -> None:
    world.containers.stop_gate.set()
    await settle()
    await world.clock.advance(1)


@pytest.mark.parametrize("mount", [DATA, SRV], ids=["volume", "bind"])
async def test_the_second_writer_starts_when_the_first_has_ended(
    world: World, mount: Mount
) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", mount)
        await world.want("old", TaskState.SHUTDOWN)
        await assign(world, "new", mount)
        await world.clock.advance(60)
        assert running(world) == ["old"]
        assert world.state("new") is TaskState.READY
        assert world.err("new").startswith("waiting for task old to stop and release ")
        await let_stop(world)
        assert running(world) == ["new"]
        assert (world.state("new"), world.err("new")) == (TaskState.RUNNING, "")


async def test_it_waits_also_while_the_first_was_not_told_to_stop_yet(world: World) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", DATA)
        await assign(world, "new", DATA)
        await world.clock.advance(5)
        assert running(world) == ["old"]
        await world.want("old", TaskState.SHUTDOWN)
        await let_stop(world)
        assert running(world) == ["new"]


async def test_of_two_that_come_at_once_one_starts(world: World) -> None:
    async with world.running():
        await assign(world, "one", DATA)
        await assign(world, "two", DATA)
        async with world.agent():
            await world.clock.advance(5)
            assert len(running(world)) == 1


async def test_it_waits_for_a_task_that_no_manager_knows_any_more(world: World) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", DATA)
        await world.store.propose([Delete(table="task", id="old")])
        await assign(world, "new", DATA)
        await world.clock.advance(5)
        assert running(world) == ["old"]
        await let_stop(world)
        assert running(world) == ["new"]


async def test_it_waits_after_a_restart_of_the_agent(world: World) -> None:
    async with world.running():
        async with world.agent():
            await assign(world, "old", DATA)
        await world.want("old", TaskState.SHUTDOWN)
        await assign(world, "new", DATA)
        async with world.agent():
            await world.clock.advance(5)
            assert running(world) == ["old"]
            await let_stop(world)
            assert running(world) == ["new"]


async def test_a_task_whose_container_does_not_start_is_in_nobodys_way(world: World) -> None:
    async with world.running(), world.agent():
        world.containers.errors["start"] = [OSError("exec format error")]
        await assign(world, "old", DATA)
        assert world.state("old") is TaskState.FAILED
        await assign(world, "new", DATA)
        assert running(world) == ["new"]


async def test_services_that_start_first_have_both_as_they_ask(world: World) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", DATA)
        await assign(world, "new", DATA, order=START_FIRST)
        assert running(world) == ["old", "new"]


async def test_a_task_of_an_older_manager_waits_only_for_one_that_is_to_stop(world: World) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", DATA)
        await assign(world, "beside", DATA, order=None)
        assert running(world) == ["old", "beside"]
        await world.want("old", TaskState.SHUTDOWN)
        await assign(world, "after", DATA, order=None)
        assert running(world) == ["old", "beside"]


SHARED = {
    "replicas share a volume": ((DATA,), (DATA,), 2),
    "it only reads": ((DATA,), (replace(DATA, read_only=True),), 1),
    "another volume": ((DATA,), (replace(DATA, source="other"),), 1),
    "a volume without a name": ((replace(DATA, source=""),), (replace(DATA, source=""),), 1),
}


@pytest.mark.parametrize(("before", "after", "slot"), SHARED.values(), ids=SHARED)
async def test_others_do_not_wait(
    world: World, before: Sequence[Mount], after: Sequence[Mount], slot: int
) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", *before)
        await assign(world, "new", *after, slot=slot)
        assert running(world) == ["old", "new"]


async def test_a_port_of_the_host_and_an_address_are_one_tasks_at_a_time_whatever_its_slot(
    world: World,
) -> None:
    async with world.running(), world.agent():
        await world.store.propose([Create(object=network("net"))])
        await assign(world, "old", ports=[PORT], address="10.0.1.5/24")
        await assign(world, "port", slot=2, ports=[PORT], order=START_FIRST)
        await assign(world, "address", slot=3, address="10.0.1.5/24")
        assert running(world) == ["old"]
        assert world.err("port").endswith("release host port 5432/tcp")
        assert world.err("address").endswith("release address 10.0.1.5 of network net")


def test_what_a_container_uses() -> None:
    config = ContainerConfig(
        name="db.1.t1",
        task_id="t1",
        spec=ContainerSpec(mounts=(DATA, replace(SRV, target="/srv"))),
        host=HostOptions(port_bindings=(PortBinding(port=80, host_port=8080),)),
        joins=(Join(network_id="n1", network_name="back", address="10.0.1.5", address6="fd00::5"),),
    )
    assert set(exclusive_resources(config)) == {
        ExclusiveResource(what="volume data", slot="db.1"),
        ExclusiveResource(what="directory /srv/data", slot="db.1"),
        ExclusiveResource(what="host port 8080/tcp"),
        ExclusiveResource(what="address 10.0.1.5 of network back"),
        ExclusiveResource(what="address fd00::5 of network back"),
    }


WAITS = "waiting for task old to stop and release volume data (in use by postgres.1)"
NEW_WRITERS = {
    "volume": (DATA, {}),
    "bind": (SRV, {}),
    "template": (replace(DATA, source="data-{{.Task.Slot}}"), {}),
    "start-first": (DATA, {"order": START_FIRST}),
    "job": (DATA, {"desired": TaskState.COMPLETE}),
}


@pytest.mark.parametrize(("mount", "options"), NEW_WRITERS.values(), ids=NEW_WRITERS)
async def test_a_task_waits_for_a_removed_service_before_and_after_the_stop_request(
    world: World, mount: Mount, options: dict
) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", mount, of="postgres")
        await world.store.propose([Delete(table="service", id="postgres")])
        await assign(world, "new", mount, **options)
        await world.clock.advance(5)
        await world.want("old", TaskState.REMOVE)
        await world.clock.advance(5)
        assert running(world) == ["old"]
        await let_stop(world)
        assert running(world) == ["new"]


@pytest.mark.parametrize("gone", [("service", "postgres"), ("task", "old")])
async def test_the_wait_for_another_service_survives_a_restart(
    world: World, gone: tuple[str, str]
) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", DATA, of="postgres")
        await world.store.propose([Delete(table=gone[0], id=gone[1])])
        await assign(world, "new", DATA)
        assert world.err("new") == WAITS
    world.reachable = False
    async with world.agent():
        await world.clock.advance(5)
        assert running(world) == ["old"]


async def test_a_task_is_rejected_if_the_other_service_never_stops(world: World) -> None:
    async with world.running(), world.agent():
        await assign(world, "old", DATA, of="postgres")
        await world.want("old", TaskState.SHUTDOWN)
        await assign(world, "new", DATA)
        await world.clock.advance(79)
        assert (world.state("new"), world.err("new")) == (TaskState.READY, WAITS)
        await world.clock.advance(2)
        assert (world.state("new"), running(world)) == (TaskState.REJECTED, ["old"])
        assert world.err("new") == f"timed out after 80 seconds {WAITS}"


async def test_services_that_share_a_volume_do_not_wait_for_each_other(world: World) -> None:
    async with world.running():
        async with world.agent():
            await assign(world, "worker", DATA, of="worker")
            await assign(world, "web1", DATA, of="web")
            await world.want("worker", TaskState.SHUTDOWN)
            await assign(world, "web2", DATA, of="web", slot=2)
            assert running(world) == ["worker", "web1", "web2"]
        async with world.agent():
            await assign(world, "web3", DATA, of="web", slot=3)
            await assign(world, "reader", replace(DATA, read_only=True), of="reader")
            await world.clock.advance(5)
            assert running(world) == ["worker", "web1", "web2", "web3", "reader"]
