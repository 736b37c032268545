"""A follower asks the leader for the nodes' confirmations."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from common.errors import NotLeaderError, UnavailableError
from common.protocol.byte_stream import ByteStream
from common.protocol.upgrade import UpgradeRefusedError
from manager.cluster.forwarding.confirmations import CACHE_SECONDS, ClusterConfirmations
from manager.store.confirmation import Unconfirmed
from tests.support.fake_clock import FakeClock
from tests.support.fake_swarm import FakeConfirmations
from tests.support.stream_pairs import stream_pair

SILENT = Unconfirmed(count=1, names=("w1",))


class Managers:
    def __init__(self, group):
        self.group, self.clock, self.local = group, FakeClock(), FakeConfirmations()
        self.calls, self.refusal = [], None
        store = SimpleNamespace(up_to_date=self._up_to_date)
        self.leader = ClusterConfirmations(lambda: None, self.local, None, store, self.clock)
        self.follower = ClusterConfirmations(lambda: "m1:2377", None, self._dial, store, self.clock)

    async def _up_to_date(self):
        self.calls.append("up to date")

    async def _dial(self, _target, bounds):
        self.calls.append("dial")
        if self.refusal is not None:
            raise self.refusal
        ours, theirs = await stream_pair(bounds)
        self.group.create_task(self._answer(ByteStream(theirs)))
        return ours

    async def _answer(self, stream):
        with suppress(NotLeaderError):
            await self.leader.answer(stream)


@pytest.fixture
async def managers():
    async with asyncio.TaskGroup() as group:
        yield Managers(group)


@pytest.mark.parametrize("nodes", [SILENT, Unconfirmed()])
async def test_a_follower_gets_the_answer_and_then_the_reports_before_it(managers, nodes):
    managers.local.nodes = nodes
    assert await managers.follower.unconfirmed(["web"], 7, seconds=1) == nodes
    assert (managers.local.asked, managers.calls) == ([(("web",), 7)], ["dial", "up to date"])


async def test_late_nodes_are_cached_briefly(managers):
    async def late():
        return await managers.follower.unconfirmed(["web"], 0, seconds=0, asks=False)

    assert not await late()
    managers.local.nodes = SILENT
    assert not await late()
    await managers.clock.advance(CACHE_SECONDS + 0.1)
    assert (await late(), managers.calls, managers.local.asked) == (SILENT, ["dial"] * 2, [])


async def test_a_leader_of_an_earlier_release_waits_for_no_node(managers):
    managers.refusal = UpgradeRefusedError(404, '{"message": "page not found"}')
    assert not await managers.follower.unconfirmed(["web"], 7, seconds=1)


@pytest.mark.parametrize("refusal", [UpgradeRefusedError(421, ""), ConnectionRefusedError(), None])
async def test_a_leader_change_is_no_confirmation(managers, refusal):
    async def deposed(*_, **__):
        raise NotLeaderError("this manager is not the leader")

    managers.refusal, managers.local.unconfirmed = refusal, deposed
    with pytest.raises(UnavailableError, match="cannot query the leader at m1:2377"):
        await managers.follower.unconfirmed(["web"], 7, seconds=1)
