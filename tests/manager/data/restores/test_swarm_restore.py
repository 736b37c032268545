"""A swarm that is restored onto new hosts: where its volumes go, and when its tasks start."""

from dataclasses import replace

import pytest

from common.errors import NotFoundError
from common.model.backup import ImageBackup
from common.model.node import NodeState, Role
from common.model.policies import RestartCondition, RestartPolicy
from common.model.service import Global, Outcome, ReplicatedJob
from common.model.task import TaskState
from common.services.jobs import last_run
from manager.data.restores.missing_images import missing_images
from manager.data.restores.problems import restore_problems
from manager.data.restores.queries import awaits_swarm_restore, swarm_restore
from manager.data.restores.requests import Decisions
from manager.data.restores.swarm_state import swarm_warnings
from manager.store.changes import Update
from tests.support.restoring import Saved, Swarm, restored, swarm


async def three_nodes(old: Swarm) -> None:
    await old.join("m1", Role.MANAGER)
    await old.join("w1", disk="ssd")
    await old.join("w2")


async def database(*, on: str = "node.hostname!=m1", **backup: object) -> Saved:
    async with swarm() as old:
        await three_nodes(old)
        await old.create("db", "data", "wal", on=on)
        await old.create("web")
        await old.write("a")
        return old.back_up(**backup)


ROWS = ["a data 1", "a wal 1"]


async def test_a_node_with_the_same_name_inherits_labels_and_volumes() -> None:
    saved = await database(on="node.labels.disk==ssd")
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.join("w2")
        await new.clock.advance(30)
        assert (new.running("db"), len(new.running("web"))) == ({}, 1)
        assert new.reasons("db") == {
            "volume data has not been restored yet: waiting for a node to join in place of w1"
        }
        await new.join("w1")
        await new.clock.advance(2)
        assert new.reasons("db") == {"volume data is being restored on node w1"}
        await new.clock.advance(30)
        assert new.running("db") == {"1@w1": ROWS}
        assert not awaits_swarm_restore(new.state)
        assert {one.source.key for one in new.state.volume_restores.values()} == {""}


async def test_volumes_go_to_the_first_manager_only_after_the_wait() -> None:
    async with restored(await database()) as new:
        await new.join("a", Role.MANAGER)
        await new.clock.advance(110)
        assert new.running("db") == {}
        await new.clock.advance(30)
        assert new.running("db") == {"1@a": ROWS}


async def test_nodes_with_new_names_each_get_the_volumes_of_one_lost_node() -> None:
    async with swarm() as old:
        await three_nodes(old)
        await old.create("kv", "kv-SLOT", mode=2, on="node.role==worker")
        await old.create("files", "shared", mode=3)
        await old.create("agent", "logs", mode=Global())
        await old.write("a")
        saved, before = old.back_up(), [old.running(name) for name in ("kv", "files", "agent")]
    async with restored(saved) as new:
        for name, role in (("a", Role.MANAGER), ("b", Role.WORKER), ("c", Role.WORKER)):
            await new.join(name, role)
            await new.clock.advance(40)
        after = [new.running(name) for name in ("kv", "files", "agent")]
        assert [sorted(one.values()) for one in after] == [sorted(one.values()) for one in before]
        assert after[2]["0@a"] == ["a logs m1"]
        for slot, rows in (*after[0].items(), *after[1].items()):
            assert rows[0].endswith(slot[0])
        await new.join("d")
        await new.clock.advance(10)
        assert new.running("agent")["0@d"] == []  # as on any new node


async def test_a_constraint_that_no_node_satisfies_is_named_and_can_be_met_later() -> None:
    async with restored(await database(on="node.labels.disk==ssd")) as new:
        await new.join("a", Role.MANAGER)
        await new.join("b")
        await new.clock.advance(200)
        [problem, _] = restore_problems(new.state)
        assert "no node satisfies the constraints of db (node.labels.disk==ssd)" in problem.reason
        await new.decide(successors={"w1": "b"})
        await new.clock.advance(30)
        assert new.running("db") == {"1@b": ROWS}
        assert not list(restore_problems(new.state))


async def test_a_constraint_on_a_node_id_is_warned_about() -> None:
    async with swarm() as old:
        node_id = await old.join("m1", Role.MANAGER)
        await old.create("db", "data", on=f"node.id=={node_id}")
        await old.write("a")
        saved = old.back_up()
    [warning] = swarm_warnings(saved.state)
    assert f"service db has the constraint node.id=={node_id}" in warning
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(30)
        assert new.running("db") == {}
        template = replace(new.state.services["db"].spec.task_template, placement=None)
        await new.world.change_spec("db", task_template=template)
        await new.clock.advance(30)
        assert new.running("db") == {"1@m1": ["a data 1"]}


@pytest.mark.parametrize("how", ["failed", "omitted"])
async def test_a_volume_that_the_backup_lacks_waits_for_a_decision(how: str) -> None:
    async with restored(await database(on="node.hostname==w1", **{how: ["wal"]})) as new:
        await three_nodes(new)
        await new.clock.advance(300)
        [reason] = new.reasons("db")
        assert "`swarmctl backup restore --resume --skip wal@w1`" in reason
        with pytest.raises(NotFoundError, match="no volume wal@w2"):
            await new.decide(skip=["wal@w2"])
        await new.decide(skip=["wal@w1"])
        await new.clock.advance(10)
        assert new.running("db") == {"1@w1": ["a data 1"]}


async def test_a_volume_that_the_backup_lacks_can_come_from_an_earlier_one() -> None:
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.create("db", "data")
        await old.write("a")
        earlier = old.back_up()
        await old.write("b")
        saved = old.back_up(failed=["data"])
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(30)
        started = await new.restore(earlier, "data", replaces=True)
        assert started.restore_id == swarm_restore(new.state).id
        await new.clock.advance(30)
        assert new.running("db") == {"1@m1": ["a data 1"]}


async def test_only_caches_and_external_volumes_start_without_a_backup() -> None:
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.create("cache", "tmp:cache", "remote:nfs")
        await old.create("agent", "logs", mode=Global())
        await old.create("exporter", "state-{{.Node.Hostname}}", mode=Global())
        await old.write("a")
        saved = old.back_up(omitted=["tmp", "remote", "logs", "state-m1"])
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(30)
        assert [len(new.running(name)) for name in ("cache", "agent", "exporter")] == [1, 0, 0]
        await new.decide(skip=["logs", "state-m1"])
        await new.clock.advance(10)
        assert [len(new.running(name)) for name in ("agent", "exporter")] == [1, 1]


@pytest.mark.parametrize(("host", "seed"), [("m1", 1), ("n1", 1), ("n1", 2), ("n1", 3), ("n1", 4)])
async def test_with_fewer_nodes_the_surplus_copy_of_a_name_waits(host: str, seed: int) -> None:
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.join("w1")
        await old.create("agent", "logs", mode=Global())
        await old.write("a")
        saved = old.back_up()
    async with restored(saved, Decisions(node_wait_seconds=0.0), seed=seed) as new:
        await new.join(host, Role.MANAGER)
        await new.clock.advance(30)
        assert new.running("agent") == {f"0@{host}": ["a logs m1"]}
        [problem] = restore_problems(new.state)
        assert "every suitable node has another copy" in problem.reason
        await new.join("x")
        await new.clock.advance(30)
        assert new.running("agent")["0@x"] == ["a logs w1"]


async def test_errors_are_retried_and_a_removed_node_is_replaced() -> None:
    async with restored(await database(on="node.role==worker")) as new:
        new.agents.errors["data"] = "the repository is unreachable"
        await new.join("m1", Role.MANAGER)
        first = await new.join("x")
        await new.clock.advance(3)
        await new.world.change_node(first, state=NodeState.DOWN)
        await new.clock.advance(3)
        assert "node x is down" in new.reasons("db").pop()
        await new.world.remove_node(first)
        await new.join("y")
        await new.clock.advance(60)
        assert "y: the repository is unreachable; it will be retried" in new.reasons("db").pop()
        new.agents.errors.clear()
        await new.clock.advance(400)
        assert new.running("db") == {"1@y": ROWS}


async def test_a_node_that_is_lost_with_half_of_a_group_does_not_leave_a_volume_empty() -> None:
    async with restored(await database(on="node.role==worker")) as new:
        new.agents.errors["data"] = "the repository is unreachable"
        await new.join("m1", Role.MANAGER)
        first = await new.join("x")
        await new.clock.advance(30)
        assert new.world.disks.of(first)["wal"].rows
        await new.world.remove_node(first)
        new.agents.errors.clear()
        await new.join("y")
        await new.clock.advance(400)
        assert new.running("db") == {"1@y": ROWS}


async def test_completed_work_is_not_repeated() -> None:
    once = RestartPolicy(condition=RestartCondition.ON_FAILURE)
    migration = {"swarmd.migration": "true"}
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.create("job", "data", mode=ReplicatedJob(total_completions=2), image="exit:1")
        await old.create("seed", image="exit:1", restart_policy=once)
        await old.create("migrate", image="exit:1", labels=migration, restart_policy=once)
        await old.create("cut", image="exit:999", labels=migration, restart_policy=once)
        await old.create("nightly", mode=ReplicatedJob(), labels={"swarmd.schedule": "@daily"})
        await old.create("web", labels={"swarmd.depends-on": "migrate:completed"})
        await old.clock.advance(10)
        saved = old.back_up()
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(60)
        started = {
            task.service_name
            for task in new.state.tasks.values()
            if task.node_id in new.state.nodes
        }
        assert started == {"web"}
        assert len(new.running("web")) == 1
        run = last_run(new.state.services["cut"])
        assert (run.outcome, "its node was lost" in run.reason) == (Outcome.FAILED, True)


async def test_slots_keep_their_numbers() -> None:
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.create("kv", "kv-SLOT", mode=3)
        await old.write("a")
        await old.world.abdicate()
        service = old.state.services["kv"]
        [first] = (task for task in old.state.tasks.values() if task.slot == 1)
        smaller = replace(service.spec, mode=replace(service.spec.mode, replicas=2))
        await old.world.store.propose(
            [
                Update(object=replace(first, desired_state=TaskState.REMOVE)),
                Update(object=replace(service, spec=smaller)),
            ]
        )
        saved = old.back_up()
    async with restored(saved) as new:
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(60)
        assert new.running("kv") == {"2@m1": ["a kv-2 2"], "3@m1": ["a kv-3 3"]}


async def test_an_image_is_missing_until_a_task_has_run_with_it() -> None:
    async with swarm() as old:
        await old.join("m1", Role.MANAGER)
        await old.create("web")
        saved = old.back_up()
    needed, unused = (ImageBackup(name="", digest="", id=name) for name in ("ok:1", "ok:0"))
    async with restored(saved) as new:
        restore = replace(swarm_restore(new.state), missing_images=(needed, unused))
        assert missing_images(new.state, restore) == [needed]
        await new.join("m1", Role.MANAGER)
        await new.clock.advance(30)
        assert missing_images(new.state, restore) == []
