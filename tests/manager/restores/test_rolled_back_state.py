"""A rollback to a local snapshot does not send services back to old copies of their volumes."""

from common.model.node import Role
from manager.restores.rolled_back_state import rolled_back_objects
from manager.volume_moves import requests as moves
from tests.support.restoring import Swarm, swarm


async def moved(made: Swarm, node_id: str) -> None:
    source = moves.source_of_move(made.state, "data", None)
    target = made.state.nodes[node_id]
    await made.world.store.propose(moves.move(made.state, source, target, made.new_id()))
    await made.clock.advance(60)


def claimed_on(made: Swarm, objects: dict) -> list[str]:
    return [made.host(copy.node_id) for copy in objects["volume"] if copy.users]


async def test_a_volume_stays_on_the_node_that_it_has_moved_to() -> None:
    async with swarm() as made:
        await made.join("m1", Role.MANAGER)
        await made.create("db", "data")
        known = await made.join("w1")
        await made.write("a")
        saved, now = made.back_up().state, made.clock.now()
        await moved(made, known)
        objects = rolled_back_objects(saved, made.state, now)
        assert claimed_on(made, objects) == ["w1"]
        assert [made.host(one.node_id) for one in objects["volume"] if one.stale] == ["m1"]
        assert {one.version for one in objects["volume"]} == {saved.index}
        assert claimed_on(made, rolled_back_objects(saved, None, now)) == ["m1"]
        await moved(made, await made.join("later"))
        assert claimed_on(made, rolled_back_objects(saved, made.state, now)) == ["m1"]


async def test_a_restore_that_was_running_is_not_repeated() -> None:
    async with swarm() as made:
        await made.join("m1", Role.MANAGER)
        await made.create("db", "data")
        await made.restore(made.back_up(), "data", replaces=True)
        saved = made.back_up().state
        await made.clock.advance(30)
        objects = rolled_back_objects(saved, made.state, made.clock.now())
        assert [one.is_active for one in (*saved.restores.values(), *objects["restore"])] == [
            True,
            False,
        ]
