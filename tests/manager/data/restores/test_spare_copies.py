"""In a swarm restore, an unclaimed or empty copy gives way to the claimed one."""

from dataclasses import replace

import pytest

from common.model.node import Role
from common.model.restore import RestorePhase
from common.model.service import Global
from manager.data.restores.queries import awaits_swarm_restore
from manager.data.restores.requests import Decisions
from tests.support.restoring import Saved, Swarm, restored, swarm


async def two_databases_and_an_agent() -> Saved:
    """Each node has one claimed and one unclaimed copy, and the agent uses them together."""
    async with swarm() as old:
        await old.join("m1", Role.MANAGER, a="yes")
        await old.join("w1", b="yes")
        await old.create("a", "aa", on="node.labels.a==yes")
        await old.create("b", "bb", on="node.labels.b==yes")
        await old.write("row")
        await old.create("agent", "aa:ro", "bb:ro", mode=Global())
        return old.back_up()


def skipped(new: Swarm) -> list[str]:
    volumes = new.state.volume_restores.values()
    return sorted(
        f"{one.name}@{one.lost_node_id[:2]}" for one in volumes if one.phase is RestorePhase.SKIPPED
    )


@pytest.mark.parametrize("host", ["m1", "w1", "other"])
@pytest.mark.parametrize("wait", [0.0, 60.0])
async def test_on_one_host_the_claimed_copies_get_the_names(host: str, wait: float) -> None:
    async with restored(
        await two_databases_and_an_agent(), Decisions(node_wait_seconds=wait)
    ) as new:
        await new.join(host, Role.MANAGER, a="yes", b="yes")
        await new.clock.advance(wait + 30)
        assert new.running("a") == {f"1@{host}": ["row aa 1"]}
        assert new.running("b") == {f"1@{host}": ["row bb 1"]}
        assert new.running("agent") == {f"0@{host}": ["row aa 1", "row bb 1"]}
        assert skipped(new) == ["aa@w1", "bb@m1"]
        assert not awaits_swarm_restore(new.state)


async def test_with_enough_nodes_no_copy_is_skipped() -> None:
    async with restored(await two_databases_and_an_agent()) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(60)
        await new.join("w1")
        await new.clock.advance(30)
        assert new.running("agent") == {"0@m1": ["row aa 1"], "0@w1": ["row bb 1"]}
        assert not skipped(new)
        assert not awaits_swarm_restore(new.state)


async def test_the_name_stays_free_while_the_claimed_copy_has_no_suitable_node() -> None:
    async with restored(await two_databases_and_an_agent()) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(300)
        await new.decide(successors={"w1": "m1"})
        await new.clock.advance(30)
        assert new.running("b") == {"1@m1": ["row bb 1"]}
        assert not awaits_swarm_restore(new.state)


async def test_an_empty_claimed_copy_gives_way_to_one_with_data() -> None:
    async with swarm() as old:
        first = await old.join("m1", Role.MANAGER)
        await old.join("w1")
        await old.create("files", "shared", mode=2)
        saved = old.back_up()
    volumes = (replace(one, size_bytes=int(one.node_id != first)) for one in saved.manifest.volumes)
    saved.manifest = replace(saved.manifest, volumes=tuple(volumes))
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(200)
        assert skipped(new) == ["shared@m1"]
        assert len(new.running("files")) == 2


async def test_the_own_volume_of_a_global_service_does_not_hold_a_database_back() -> None:
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.join("w1", disk="ssd")
        await old.create("db", "data", on="node.labels.disk==ssd")
        await old.create("agent", "data:ro", "logs", mode=Global())
        await old.write("row")
        saved = old.back_up()
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER, disk="ssd")
        await new.clock.advance(200)
        assert new.running("db") == {"1@m1": ["row data 1"]}
        assert skipped(new) == ["data@m1"]  # the user decides about the logs of w1
