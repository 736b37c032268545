"""After a swarm restore, stateless tasks spread over the nodes that join."""

from collections import Counter
from dataclasses import replace

from common.model.node import Role
from common.model.task import ContainerStatus
from manager.services.rebalance.loop import AFTER_RESTORE_SECONDS
from manager.store.changes import Update
from tests.support.restoring import Saved, Swarm, restored, swarm

SINGLES = [f"single{number}" for number in range(7)]


async def backup() -> Saved:
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.create("web", mode=6)
        await old.create("db", "data")
        await old.create("manual", labels={"swarmd.rebalance": "manual"})
        for name in SINGLES:
            await old.create(name)
        return old.back_up()


def hosts(new: Swarm, *services: str) -> Counter[str]:
    return Counter(place.split("@")[1] for name in services for place in new.running(name))


async def test_replicas_and_single_tasks_spread_and_each_moves_at_most_once() -> None:
    async with restored(await backup()) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(60)
        for name in ("w1", "w2"):
            await new.join(name)
            await new.clock.advance(20)
        await new.clock.advance(120)
        assert hosts(new, "web") == {"m1": 2, "w1": 2, "w2": 2}
        assert hosts(new, "db", "manual") == {"m1": 2}
        assert hosts(new, *new.state.services) == {"m1": 5, "w1": 5, "w2": 5}
        assert len(new.state.tasks) == 15 + 10


async def test_later_services_and_much_later_nodes_are_left_alone() -> None:
    async with restored(await backup()) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(60)
        await new.create("later", mode=2)
        await new.join("w1")
        await new.clock.advance(AFTER_RESTORE_SECONDS)
        await new.join("w2")
        await new.clock.advance(120)
        assert hosts(new, "later") == {"m1": 2}
        assert set(hosts(new, *new.state.services)) == {"m1", "w1"}


async def test_tasks_with_a_volume_of_their_image_stay() -> None:
    async with restored(await backup()) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(60)
        container = ContainerStatus(image_volumes=("/data",))
        for task in list(new.state.tasks_of_service("web")):
            status = replace(task.status, container_status=container)
            await new.world.store.propose([Update(object=replace(task, status=status))])
        await new.join("w1")
        await new.clock.advance(120)
        assert hosts(new, "web") == {"m1": 6}
