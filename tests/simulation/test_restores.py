"""Restores in virtual time, from a seed: nodes join, fail and are replaced, and no task ever lacks its data."""

import random
from contextlib import suppress

import pytest

from common.errors import SwarmdError
from common.model.node import NodeState, Role
from common.model.service import Global
from common.model.task import Task, TaskState
from manager.data.restores import requests
from manager.data.restores.queries import awaits_swarm_restore, is_restoring
from tests.simulation.test_seeds import SETTLE_SECONDS, SlowAgents, seeds
from tests.support.restoring import Saved, Swarm, restored, swarm

ACTIONS = 30
HOSTS = ("m1", "w1", "w2")
COUNTS = {"db": 1, "reader": 1, "kv": 3, "files": 2, "agent": 3}


async def saved_swarm(seed: int) -> Saved:
    async with swarm(seed=seed) as old:
        await old.join("m1", Role.MANAGER)
        await old.join("w1", disk="ssd")
        await old.join("w2")
        await old.create("db", "data", "wal", on="node.labels.disk==ssd")
        await old.create("reader", "data:ro")
        await old.create("kv", "kv-SLOT", mode=3)
        await old.create("files", "files", mode=2)
        await old.create("agent", "logs", mode=Global())
        await old.write("a")
        return old.back_up()


class Witness:
    """The behaviour of agents that look at the volumes of each task whose container they create or start."""

    def __init__(self, seed: int) -> None:
        self.agents = SlowAgents(seed)
        self.swarm: Swarm
        self.faults: list[str] = []

    def __call__(self, task: Task, now: float) -> tuple[TaskState | None, float | None]:
        seen, again = self.agents(task, now)
        if seen in (TaskState.READY, TaskState.RUNNING):
            rows = {name: one.rows for name, one in self.swarm.world.disks.mount(task, now)}
            if not all(rows.values()) or len(rows.get("wal", rows.get("data", ()))) != len(
                rows.get("data", ())
            ):
                self.faults.append(f"{now:.1f} {task.service_name}.{task.slot} starts with {rows}")
            if task.service_name in ("kv", "files") and not all(
                one and one[0].endswith(str(task.slot)) for one in rows.values()
            ):
                self.faults.append(f"{now:.1f} {task.service_name}.{task.slot} has {rows}")
        return seen, again


async def disturb(made: Swarm, rng: random.Random) -> None:
    nodes = list(made.state.nodes.values())
    node = rng.choice(nodes)
    match rng.choice(("leader", "power", "power", "errors", "restart", "nothing")):
        case "leader":
            await made.world.lead()
        case "power":
            is_down = node.status.state is NodeState.READY and rng.random() < 0.4
            await made.world.change_node(
                node.id, state=NodeState.DOWN if is_down else NodeState.READY
            )
        case "errors":
            made.agents.errors = rng.choice(({}, {}, {node.id: "unreachable"}, {"wal": "damaged"}))
            made.agents.install_errors = rng.choice(({}, {}, {"wal": "disk full"}))
        case "restart":
            made.agents.restart()


async def heal(made: Swarm, witness: Witness) -> None:
    witness.agents.is_calm, made.agents.errors, made.agents.install_errors = True, {}, {}
    for node_id in list(made.state.nodes):
        await made.world.change_node(node_id, state=NodeState.READY)
    await made.clock.advance(SETTLE_SECONDS)


@pytest.mark.parametrize("seed", seeds())
async def test_no_task_of_a_restored_swarm_starts_without_its_data(seed: int) -> None:
    rng, witness = random.Random(seed), Witness(seed)
    names = dict(zip(HOSTS, rng.choice((HOSTS, ("a", "b", "c"), ("m1", "w2", "w1"))), strict=True))
    decisions = requests.Decisions(successors={"w1": "b"} if "b" in names.values() else {})
    async with restored(
        await saved_swarm(seed), decisions, seed=seed + 1, behaviour=witness
    ) as new:
        witness.swarm, absent = new, rng.sample([names["w1"], names["w2"]], 2)
        await new.join(names["m1"], Role.MANAGER)
        for _ in range(ACTIONS):
            await new.clock.advance(rng.choice((0.0, 0.3, 1.0, 3.0, 6.0)))
            if absent and rng.random() < 0.2:
                await new.join(absent.pop())
            await disturb(new, rng)
        for name in absent:
            await new.join(name)
        await heal(new, witness)
        assert not witness.faults
        assert not awaits_swarm_restore(new.state)
        assert {name: len(new.running(name)) for name in COUNTS} == COUNTS
        assert len(new.agents.installs) == len(new.state.volume_restores)


@pytest.mark.parametrize("seed", seeds())
async def test_volumes_that_are_replaced_together_are_never_used_half_restored(seed: int) -> None:
    rng, witness = random.Random(seed), Witness(seed)
    async with swarm(seed=seed, behaviour=witness) as made:
        witness.swarm, witness.agents.is_calm = made, True
        await made.join("m1", Role.MANAGER)
        await made.join("w1")
        await made.create("db", "data", "wal")
        await made.write("a")
        saved, witness.faults, witness.agents.is_calm = made.back_up(), [], False
        for _ in range(ACTIONS):
            await made.clock.advance(rng.choice((0.0, 0.3, 1.0, 3.0, 6.0)))
            with suppress(SwarmdError):
                if rng.random() < 0.3:
                    await made.write("b")
                    await made.restore(saved, "data", "wal", replaces=True)
                await disturb(made, rng)
        await heal(made, witness)
        assert not is_restoring(made.state)
        await made.restore(saved, "data", "wal", replaces=True)
        await made.clock.advance(60)
        assert not witness.faults
        assert list(made.running("db").values()) == [["a data 1", "a wal 1"]]
