"""Restores of volumes that belong to a node: those named after it, and those of global jobs."""

import pytest

from common.model.node import Role
from common.model.service import Global, GlobalJob, Mode
from common.model.task import TaskState
from manager.data.restores.problems import restore_problems
from manager.data.restores.requests import Decisions
from tests.support.restoring import Saved, restored, swarm

OWN = "own-{{.Node.Hostname}}"


async def backed_up(
    volume: str = OWN, mode: Mode | int = 0, *, shared: str = ""
) -> tuple[Saved, dict]:
    async with swarm() as old:
        await old.join("w1")
        await old.create("agent", volume, mode=mode or Global())
        if shared:
            await old.create("reader", shared)
        await old.join("m1", Role.MANAGER)
        await old.clock.advance(10)
        await old.write("a")
        return old.back_up(), old.running("agent")


@pytest.mark.parametrize("volume", [OWN, "own-{{.Node.ID}}", "own-{{.Task.Slot}}"])
@pytest.mark.parametrize("host", ["w1", "other"])
async def test_a_global_task_waits_for_the_data_under_the_name_of_its_node(volume, host) -> None:
    saved, before = await backed_up(volume)
    assert all(before.values())
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(30)
        assert new.running("agent") == {"0@m1": before["0@m1"]}
        await new.join(host)
        for _ in range(30):
            await new.clock.advance(1)
            assert all(new.running("agent").values())
        assert new.running("agent") == {"0@m1": before["0@m1"], f"0@{host}": before["0@w1"]}


async def test_a_node_does_not_get_the_volumes_of_two_lost_nodes() -> None:
    saved, before = await backed_up()
    async with restored(saved, Decisions(node_wait_seconds=0.0)) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(30)
        assert new.running("agent") == {"0@m1": before["0@m1"]}
        assert [one.volume for one in restore_problems(new.state)] == ["own-w1"]


@pytest.mark.parametrize("seed", range(3))
async def test_a_replica_starts_on_the_node_that_gets_its_volume(seed) -> None:
    saved, before = await backed_up(mode=1)
    async with restored(saved, Decisions(successors={"w1": "z"}), seed=seed) as new:
        for host in ("a", "b", "z"):
            await new.join(host)
        await new.clock.advance(30)
        assert new.running("agent") == {"1@z": before["1@w1"]}


async def test_it_is_not_renamed_if_another_service_spells_its_name_out() -> None:
    saved, _ = await backed_up(mode=1, shared="own-w1")
    async with restored(saved, Decisions(node_wait_seconds=0.0)) as new:
        await new.join("other")
        await new.clock.advance(30)
        [problem] = restore_problems(new.state)
        assert "join one with the host name w1" in problem.reason
        assert new.running("agent") == new.running("reader") == {}


async def test_replacing_it_stops_only_the_task_on_its_node() -> None:
    async with swarm() as made:
        await made.join("m1", Role.MANAGER)
        await made.join("w1")
        await made.create("agent", OWN, mode=Global())
        await made.write("a")
        saved = made.back_up()
        await made.write("b")
        await made.restore(saved, "own-w1", replaces=True)
        await made.clock.advance(30)
        assert made.running("agent") == {
            "0@m1": ["a own-m1 m1", "b own-m1 m1"],
            "0@w1": ["a own-w1 w1"],
        }
        assert len(made.state.tasks) == 3


async def test_a_completed_global_job_does_not_run_again_on_its_restored_volumes() -> None:
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.create("seed", "data", OWN, mode=GlobalJob(), image="exit:1")
        assert [one.status.state for one in old.state.tasks.values()] == [TaskState.COMPLETE]
        saved = old.back_up()
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(30)
        await new.join("later")
        await new.clock.advance(30)
        tasks = new.state.tasks.values()
        assert [one.status.state for one in tasks] == [TaskState.COMPLETE] * 2
        assert [new.host(one.node_id) for one in tasks if one.running_at] == ["later"]
