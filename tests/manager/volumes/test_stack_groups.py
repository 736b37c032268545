"""Which services of a protected stack keep their volumes together."""

from dataclasses import replace

from common.model.node import NodeState
from common.model.placement import Placement
from common.model.service import Global
from manager.store.changes import Update
from tests.support.protected import SHOP, protect
from tests.support.restoring import swarm


def groups(made):
    found = {}
    for one in made.state.services.values():
        found.setdefault(one.protection.group if one.protection else "", set()).add(one.spec.name)
    spread = found.pop("", set())
    return sorted(map(sorted, found.values())), sorted(spread)


async def constrain(made, name, constraint):
    template = made.state.services[name].spec.task_template
    placement = Placement(constraints=(constraint,))
    await made.world.change_spec(name, task_template=replace(template, placement=placement))
    await made.clock.advance(2)


async def test_only_volumes_with_one_copy_are_kept_together():
    async with swarm() as made:
        await made.join("w1")
        await made.join("w2")
        await made.create("db", "data", labels=SHOP)
        await made.create("both", "files", "own{{.Task.Slot}}", labels=SHOP)
        await made.create("shards", "shard{{.Task.Slot}}", mode=2, labels=SHOP)
        await made.create("caches", "cache", mode=2, labels=SHOP)
        await made.create("agent", "spool", mode=Global(), labels=SHOP)
        await made.create("reader", "data:ro", on="node.hostname==w1", labels=SHOP)
        await protect(made.world)
        assert groups(made) == ([["both", "db", "reader"]], ["agent", "caches", "shards"])


async def test_a_deploy_splits_a_group_and_a_lost_node_does_not():
    async with swarm() as made:
        ids = [
            await made.join(name, ssd=ssd) for name, ssd in (("w1", "1"), ("w2", "1"), ("w3", "0"))
        ]
        await made.create("db", "data", labels=SHOP)
        await made.create("app", "files", labels=SHOP)
        await protect(made.world)
        await constrain(made, "db", "node.hostname==w1")
        assert groups(made)[0] == [["app"], ["db"]]
        await constrain(made, "db", "node.labels.ssd==1")
        assert groups(made)[0] == [["app", "db"]]

        await made.world.change_node(ids[1], state=NodeState.DOWN)
        cluster = made.state.cluster()
        removed = replace(cluster, removed_node_names={ids[1]: "w2"})
        await made.world.store.propose([Update(object=removed)])
        await made.world.remove_node(ids[1])
        await made.create("other", "more", on="node.labels.ssd==1", labels=SHOP)
        assert ["app", "db"] in [
            [one for one in group if one != "other"] for group in groups(made)[0]
        ]
