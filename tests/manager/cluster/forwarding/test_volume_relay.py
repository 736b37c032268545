"""The leader relays volume streams only for the target of an active move or sync."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.errors import ForbiddenError, UnavailableError
from common.model.standby import Standby
from common.model.volume import MovePhase, VolumeMove
from manager.cluster.forwarding.volume_relay import STREAMS_PER_SOURCE_MAX, VolumeRelay

MOVE = VolumeMove(id="m1", volumes=("db",), source_id="a", target_id="b")
MOVES = {"m1": MOVE, "m2": replace(MOVE, id="m2", phase=MovePhase.DONE)}
STANDBY = Standby(id="s1", volumes=(), source_id="a", target_id="b", sync_id="p")
STATE = SimpleNamespace(
    moves=MOVES,
    archives={"a1": SimpleNamespace(successor_id="s1", node_id="c")},
    standbys={"s1": STANDBY, "s2": replace(STANDBY, sync_id="")},
)


class Leader:
    def __init__(self):
        self.asked, self.endings = [], []
        self.relay = VolumeRelay(self, lambda: STATE, lambda *ids: self.asked.append(ids))

    async def open(self, node_id, ask):
        ask(node_id, "request")
        return SimpleNamespace(on_end=self.endings.append)


@pytest.mark.parametrize(
    ("node_id", "move_id"),
    [("c", "m1"), ("a", "m1"), ("b", "m2"), ("b", "m9"), ("c", "s1"), ("b", "s2"), ("a", "a1")],
)
async def test_other_nodes_and_other_moves_are_refused(node_id, move_id):
    leader = Leader()
    with pytest.raises(ForbiddenError):
        await leader.relay.open(node_id, move_id)
    assert leader.asked == []


async def test_the_streams_of_a_source_are_limited():
    leader = Leader()
    for _ in range(STREAMS_PER_SOURCE_MAX):
        await leader.relay.open("b", "m1")
    with pytest.raises(UnavailableError):
        await leader.relay.open("b", "m1")

    leader.endings[0]("closed")
    await leader.relay.open("b", "m1")
    assert set(leader.asked) == {("a", "request", "m1")}


async def test_the_target_of_a_standby_reaches_its_source_during_a_sync():
    leader = Leader()
    await leader.relay.open("b", "s1")
    assert leader.asked == [("a", "request", "s1")]
