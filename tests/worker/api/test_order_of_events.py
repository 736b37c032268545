"""When a stream ends or a response arrives, the state that it implies is there."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from common.errors import ConflictError, SystemFailureError
from tests.support.fake_clock import settle
from tests.support.local_node import local_node, until
from tests.support.machine import Machine, plain
from tests.support.privileges import needs_root
from worker.containers.engine import LocalEngine
from worker.containers.record import ContainerState, PortBinding
from worker.containers.wait import WaitCondition
from worker.network.attachment import Join

PUBLISHED = (PortBinding(port=80, host_port=8080),)


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.fixture
async def engine(machine: Machine) -> AsyncIterator[LocalEngine]:
    async with machine.engine() as engine:
        yield engine


async def started(engine: LocalEngine) -> str:
    return (await engine.start((await engine.create(plain(port_bindings=PUBLISHED))).id)).id


async def test_attach_ends_after_the_exit_is_recorded(
    machine: Machine, engine: LocalEngine
) -> None:
    one = await started(engine)
    reading = asyncio.ensure_future((await engine.attach(one)).read())
    machine.runtime.attached[0][1].output.put_nowait(None)
    await settle()
    assert not reading.done()

    await machine.runtime.end(one, 7)

    assert await reading is None
    assert engine.find(one).exit_code == 7


async def test_attach_to_a_process_that_has_just_exited_ends_with_its_exit(
    machine: Machine, engine: LocalEngine
) -> None:
    one = await started(engine)
    await machine.runtime.end(one, 7)
    assert engine.find(one).has_process

    assert await (await engine.attach(one)).read() is None
    assert engine.find(one).exit_code == 7


@pytest.mark.parametrize("ending", ["failed start", "removal"])
async def test_attach_ends_if_the_container_never_runs(
    machine: Machine, engine: LocalEngine, ending: str
) -> None:
    one = (await engine.create(plain())).id
    await engine.attach(one)
    if ending == "removal":
        await engine.remove(one)
    else:
        machine.runtime.refusal = SystemFailureError("no")
        with pytest.raises(SystemFailureError):
            await engine.start(one)
    await settle()

    assert machine.runtime.attached[0][1].closed


async def test_the_exit_is_visible_only_after_ports_and_networks_are_released(
    machine: Machine, engine: LocalEngine
) -> None:
    one = await started(engine)
    machine.networks.may_detach.clear()
    waits = [
        asyncio.ensure_future(engine.wait(one, WaitCondition.NOT_RUNNING)),
        asyncio.ensure_future(engine.stop(one)),
    ]
    await until(lambda: one in machine.runtime.exits)
    await settle()
    assert [wait.done() for wait in waits] == [False, False]
    assert (engine.find(one).state, "die" in machine.told()) == (ContainerState.RUNNING, False)

    machine.networks.may_detach.set()
    await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)

    assert machine.networks.attached == set()
    await engine.start((await engine.create(plain("next", port_bindings=PUBLISHED))).id)
    with pytest.raises(ConflictError):
        await engine.start(one)


async def test_a_network_connect_does_not_undo_an_exit(
    machine: Machine, engine: LocalEngine
) -> None:
    one = await started(engine)
    machine.networks.may_attach.clear()
    connecting = asyncio.ensure_future(
        engine.connect(one, Join(network_id="n", network_name="app"))
    )
    await settle()
    await machine.runtime.end(one, 7)
    await engine.wait(one, WaitCondition.NOT_RUNNING)
    machine.networks.may_attach.set()

    container = await connecting

    assert (container.state, container.exit_code) == (ContainerState.EXITED, 7)
    assert [join.network_name for join in container.config.joins] == ["bridge", "app"]
    assert machine.networks.attached == set()


@needs_root
async def test_exec_ends_after_its_exit_is_recorded(tmp_path: Path) -> None:
    async with local_node(tmp_path) as node:
        await node.load()
        body = {"Cmd": ["x"], "AttachStdout": True}
        async with node.client.post(f"/containers/{await node.run()}/exec", json=body) as answer:
            exec_id = (await answer.json())["Id"]
        async with node.client.post(f"/exec/{exec_id}/start", json={}) as answer:
            await until(lambda: node.runtime.spawned)
            (spawned,) = node.runtime.spawned
            spawned.streams.output.put_nowait(None)
            await until(spawned.streams.output.empty)
            await settle()
            assert not spawned.streams.closed
            spawned.end(7)
            await answer.read()
        assert (await node.get(f"/exec/{exec_id}/json"))["ExitCode"] == 7
