"""A rollback to a local snapshot does not send services back to old copies of their volumes."""

from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.node import Role
from common.model.service import Replicated
from manager.data.moves import requests as moves
from manager.data.restores.rolled_back_state import rolled_back_objects
from manager.volumes.claims import is_outdated
from manager.volumes.problems import volume_problems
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
        assert not any(map(is_outdated, objects["volume"]))
        [copy] = rolled_back_objects(saved, None, now)["volume"]
        assert copy.facts.is_unconfirmed


async def test_the_old_copy_is_outdated_if_the_volume_is_on_a_node_that_joined_later() -> None:
    async with swarm() as made:
        await made.join("m1", Role.MANAGER)
        await made.create("db", "data")
        await made.create("other", "kept")
        await made.write("a")
        saved, now = made.back_up().state, made.clock.now()
        await moved(made, await made.join("later"))
        objects = rolled_back_objects(saved, made.state, now)
        assert claimed_on(made, objects) == ["m1", "m1"]
        assert [one.name for one in objects["volume"] if is_outdated(one)] == ["data"]


async def test_a_service_waits_for_an_outdated_copy_until_the_user_chooses_one() -> None:
    async with swarm() as made:
        old = await made.join("m1", Role.MANAGER)
        await made.create("db", "data", "wal")
        await made.write("a")
        await made.world.change_spec("db", mode=Replicated(replicas=0))
        await made.clock.advance(30)
        new = await made.join("w1")
        for name, volume in made.world.disks.of(old).items():
            made.world.disks.of(new)[name] = replace(volume, rows=[*volume.rows, f"b {name}"])
            volume.is_outdated = True
        await made.world.change_spec("db", labels={"reported": "yes"})
        await made.clock.advance(1)
        await made.world.change_spec("db", mode=Replicated(replicas=1))
        await made.clock.advance(60)

        assert made.running("db") == {}
        assert "`swarmctl volume use data NODE`" in "".join(made.reasons("db"))
        assert [one.kind for one in volume_problems(made.state, 0.0)] == ["volume-outdated"] * 2
        with pytest.raises(ConflictError, match="is not on node m1"):
            await moved(made, new)

        node, now = made.state.nodes[new], made.clock.now()
        await made.world.store.propose(
            moves.use(made.state, "data", node, now, may_be_empty=False)[0]
        )
        await made.clock.advance(60)
        assert made.running("db") == {"1@w1": ["a data 1", "b data", "a wal 1", "b wal"]}
        assert not list(volume_problems(made.state, 0.0))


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
