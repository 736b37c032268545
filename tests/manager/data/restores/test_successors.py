"""A node chooses its own host name, and can change it."""

from dataclasses import replace

import pytest

from common.features import SUPPORTED
from manager.data.restores.queries import swarm_restore
from manager.data.restores.requests import Decisions, decided
from manager.store.changes import Create, Update
from tests.support.builders import node
from tests.support.connectivity import NO_MODULE, described, with_overlay
from tests.support.restoring import restored, swarm


async def test_a_renamed_node_inherits_from_a_second_lost_node_only_if_it_is_mapped() -> None:
    async with swarm() as old:
        await old.join("w1", zone="public")
        await old.join("w2", payments="true")
        await old.create("db", "data", on="node.labels.payments==true")
        await old.write("a")
        saved = old.back_up()
    async with restored(saved) as new:
        node_id = await new.join("w1")

        async def rename(name: str) -> None:
            node = new.state.nodes[node_id]
            description = replace(node.description, hostname=name)
            renamed = replace(node, description=description, spec=replace(node.spec, name=""))
            await new.world.store.propose([Update(object=renamed)])
            await new.clock.advance(30)

        await new.clock.advance(5)
        await rename("w2")
        assert (new.state.nodes[node_id].spec.labels, new.running("db")) == ({"zone": "public"}, {})

        await rename("w1")
        mapped, _ = decided(swarm_restore(new.state), (), Decisions(successors={"w2": "w1"}))
        await new.world.store.propose([Update(object=mapped)])
        await new.clock.advance(30)
        assert new.running("db") == {"1@w1": ["a data 1"]}


@pytest.mark.parametrize(("broken", "healthy"), ["xy", "yx"])
async def test_a_volume_without_a_successor_avoids_a_node_that_cannot_serve(broken, healthy):
    async with swarm() as old:
        await old.join("w1")
        await old.create("db", "data", **await with_overlay(old.world.store))
        await old.write("a")
        saved = old.back_up()
    async with restored(saved) as new:
        nodes = {name: node(name, features=SUPPORTED, has_restic=True) for name in "xy"}
        nodes[broken] = described(nodes[broken], host=NO_MODULE)
        await new.world.store.propose([Create(object=joined) for joined in nodes.values()])
        await new.clock.advance(60)
        assert new.running("db") == {f"1@{healthy}": ["a data 1"]}
