"""A node whose data root has failed is down, although it keeps connecting."""

import pytest

from common.model.node import NodeDescription, NodeState
from common.protocol.channel import ChannelClosedError, local_channel
from common.protocol.messages import Register, SessionRefused
from tests.manager.dispatcher.test_dispatcher import Agent, world  # noqa: F401 - a fixture

FAILED = Register(node_id="n1", description=NodeDescription(disk_failure="/data:\nI/O error"))


async def register_as_failed(world, certificate):  # noqa: F811
    manager, agent = local_channel()
    world.group.create_task(world.dispatcher.serve(manager, "10.0.0.7", certificate))
    await agent.send(FAILED)
    (answer,) = await Agent(agent).hear()
    assert isinstance(answer, SessionRefused)
    assert not answer.is_final


async def test_it_has_no_session_until_its_disk_works_again(world):  # noqa: F811
    async with world.leading():
        agent = await world.open()
        await agent.channel.send(FAILED)
        with pytest.raises(ChannelClosedError):
            await agent.hear()
        await register_as_failed(world, "n1")
        await world.clock.advance(40)
        assert (world.node().status.state, world.node().status.message) == (
            NodeState.DOWN,
            "disk failure (/data: I/O error): repair or replace the disk",
        )
        assert world.node().description.disk_failure == ""
        await world.open()
        assert world.node().status.state is NodeState.READY


async def test_the_report_ends_an_earlier_session_but_not_that_of_another_node(world):  # noqa: F811
    async with world.leading():
        agent = await world.open()
        await register_as_failed(world, "n2")
        assert (await agent.hear(), world.node().status.state) == ([], NodeState.READY)
        await register_as_failed(world, "n1")
        with pytest.raises(ChannelClosedError):
            await agent.hear()
        assert world.node().status.state is NodeState.DOWN
