"""A database with automatic failover in virtual time, from a seed, amid power cuts, partitions, full disks and moves.

Two copies never accept writes at once. After a failover both volumes are from one instant, and have an unbroken prefix
of the acknowledged rows, with all that are older than the reported time. The reported loss covers the real one, and is
within the accepted one. No row disappears from the disks. Once the faults end, the service runs and has a standby.
"""

import asyncio
import math
import random
from contextlib import suppress

import pytest

from common.errors import SwarmdError
from common.ids import id_source
from common.model.node import Availability, NodeState
from common.model.recovery import Recovery
from common.model.service import Replicated, ServiceSpec
from common.model.task import TaskState
from common.services.disconnect import DEFAULT_STOP_GRACE_SECONDS
from manager.data.moves import requests
from manager.data.recovery import switch
from manager.data.standbys import failover, lost_volumes
from tests.simulation.test_recovery import server
from tests.simulation.test_seeds import seeds
from tests.support.fake_standbys import with_standbys
from tests.support.world import steady, world

ACTIONS = 20
NODES = ("n1", "n2", "n3", "n4")
VOLUMES = ("data", "wal")
INTERVAL, LEASE, LOSS_MAX, DOWN_AFTER = 8, 15, 70, 6
LABELS = {
    "swarmd.volume.standby": f"{INTERVAL}s",
    "swarmd.volume.failover-max-loss": f"{LOSS_MAX}s",
    "swarmd.disconnect.stop-after": f"{LEASE}s",
}


class Database:
    """The containers that really run, whatever the managers think, and what they have acknowledged."""

    def __init__(self):
        self.world = None
        self.containers = {}
        self.silent_since = {}
        """By node: since when it has had no answer from a manager."""
        self.acknowledged, self.written_at = [], {}
        self.log, self.faults, self.failovers = [], [], set()

    def note(self, text):
        self.log.append(f"{self.world.clock.now():.1f} {text}")

    def require(self, condition, fault):
        if not condition:
            self.note(f"FAULT {fault}")
            self.faults.append(fault)

    def __call__(self, task, now):
        seen, again = steady(task, now)
        if task.status.state is TaskState.RUNNING and task.id not in self.containers:
            return TaskState.FAILED, None
        if seen is TaskState.SHUTDOWN:
            self.write()
            self.containers.pop(task.id, None)
        elif seen is TaskState.RUNNING:
            self.note(f"  it starts on {task.node_id}")
            self.containers[task.id] = task
            self.write()
        return seen, again

    def stop_on(self, node_id):
        self.containers = {
            key: one for key, one in self.containers.items() if one.node_id != node_id
        }

    def write(self):
        now = self.world.clock.now()
        for node_id, since in self.silent_since.items():
            if now > since + LEASE + DEFAULT_STOP_GRACE_SECONDS:
                self.stop_on(node_id)
        self.require(len(self.containers) <= 1, "two writers")
        for task in self.containers.values():
            row = len(self.written_at)
            for name, volume in self.world.disks.mount(task, now):
                self.require(volume.rows == self.acknowledged, f"other data in {name}")
                volume.rows.append(row)
            self.acknowledged.append(row)
            self.written_at[row] = now

    async def watch(self):
        async with self.world.store.watch(Recovery) as watch:
            async for committed in watch:
                recoveries = (one.new for one in committed.changed if isinstance(one.new, Recovery))
                for group in (group for one in recoveries for group in one.groups):
                    if group.switched_at and group.standby_id not in self.failovers:
                        self.failovers.add(group.standby_id)
                        self._check_failover(group)

    def _check_failover(self, group):
        self.note(f"  failover to {group.target_id}: {group.failover}")
        disk, said = self.world.disks.of(switch.node_of_switch(group)), group.failover
        rows, other = (list(disk[name].rows) for name in VOLUMES)
        lost = [self.written_at[row] for row in self.acknowledged[len(rows) :]]
        self.require(not self.containers, "two writers")
        self.require(rows == other == self.acknowledged[: len(rows)], "a state that never existed")
        self.require(all(said.data_at <= at <= said.fenced_at for at in lost), "an unreported loss")
        self.require(said.fenced_at - said.data_at <= LOSS_MAX, "a loss that was not accepted")
        self.acknowledged = rows

    def check_disks(self):
        volumes = (one for disk in self.world.disks.disks.values() for one in disk.values())
        found = {row for one in volumes for row in one.rows}
        self.require(found == self.written_at.keys(), "a last copy was deleted")


class Faults:
    """Draws what happens next and does it."""

    def __init__(self, database, agents, rng):
        self._database, self._agents, self._rng = database, agents, rng
        self._world, self._state = database.world, database.world.state

    async def act(self):
        actions = (self.cut_power, self.cut_off, self.heal, self.heal) * 2
        actions += (self.block_streams, self.fill, self.elect, self.move, self.drain)
        sources = [task.node_id for task in self._database.containers.values()]
        targets = [one.target_id for one in self._state.standbys.values()]
        action = self._rng.choice(actions)
        node_id = self._rng.choice([*sources * 3, *targets, self._rng.choice(NODES)])
        self._database.note(f"{action.__name__} {node_id}")
        await action(node_id)
        await self.wait(self._rng.choice((0.3, 1.1, 4, 12, 41, 42, 50)))

    async def wait(self, seconds):
        """A failover is interrupted now and then, since it is much shorter than the waits."""
        steps, clock = math.ceil(seconds / 2), self._world.clock
        for _ in range(steps):
            await clock.advance(seconds / steps)
            self._database.write()
            for node_id, since in self._database.silent_since.items():
                is_down = self._state.nodes[node_id].status.state is NodeState.DOWN
                if clock.now() >= since + DOWN_AFTER and not is_down:
                    await self._world.change_node(node_id, state=NodeState.DOWN)
            groups = (group for one in self._state.recoveries.values() for group in one.groups)
            if any(group.is_open for group in groups) and self._rng.random() < 0.5:
                return

    async def cut_off(self, node_id):
        if node_id not in self._database.silent_since:
            self._database.silent_since[node_id] = self._world.clock.now()
            await self._world.change_node(node_id, state=NodeState.DISCONNECTED)

    async def cut_power(self, node_id):
        self._database.stop_on(node_id)
        self._agents.restart(node_id)
        await self.cut_off(node_id)

    async def heal(self, _):
        self._agents.full.clear()
        self._agents.unreachable.clear()
        if silent := sorted(self._database.silent_since):
            node_id = self._rng.choice(silent)
            self._database.note(f"  {node_id} returns")
            if self._world.clock.now() > self._database.silent_since.pop(node_id) + LEASE:
                self._database.stop_on(node_id)
            await self._world.change_node(node_id, state=NodeState.READY)

    async def block_streams(self, node_id):
        self._agents.unreachable.add(node_id)

    async def fill(self, _):
        self._agents.full.update(one.target_id for one in self._state.standbys.values())

    async def elect(self, _):
        await self._world.lead()

    async def move(self, _):
        state, target = self._state, self._state.nodes[self._rng.choice(NODES)]
        with suppress(SwarmdError):  # a refusal changes nothing
            copy = requests.source_of_move(state, "data", None)
            changes = requests.move(state, copy, target, id_source(self._rng)())
            await self._world.store.propose(changes)

    async def drain(self, drained):
        for node_id in NODES:
            availability = Availability.DRAIN if node_id == drained else Availability.ACTIVE
            await self._world.change_node(node_id, availability=availability)

    async def finish(self):
        await self.drain("")
        for _ in NODES:
            await self.heal("")
        for _ in range(20):
            await self.wait(10)
            ages = [self._world.clock.now() - one.data_at for one in self._state.standbys.values()]
            if self._database.containers and len(ages) == 1 and ages[0] < 2 * INTERVAL:
                return
        self._database.require(condition=False, fault=f"it does not settle: {self._state.standbys}")


async def run(seed):
    database = Database()
    async with (
        world(seed=seed, nodes=NODES, behaviour=database) as made,
        with_standbys(made) as agents,
        asyncio.TaskGroup() as group,
    ):
        database.world, made.disks.copy_seconds = made, 2.0
        watching = group.create_task(database.watch())
        await made.upgrade()
        template, mode = server(*VOLUMES), Replicated(replicas=1)
        await made.create(
            "db", ServiceSpec(name="db", labels=LABELS, mode=mode, task_template=template)
        )
        faults = Faults(database, agents, random.Random(f"faults {seed}"))
        await faults.wait(INTERVAL)
        for _ in range(ACTIONS):
            if not database.faults:
                await faults.act()
                database.check_disks()
        if not database.faults:
            await faults.finish()
        watching.cancel()
    return database


@pytest.mark.parametrize("seed", seeds("SWARMD_STANDBY_SEEDS"))
async def test_a_failover_loses_only_what_it_reports(seed, caplog):
    database = await run(seed)
    assert not database.faults, "\n".join(database.log)
    assert not [record for record in caplog.records if record.exc_info], "a loop has failed"


@pytest.mark.exhaustive
async def test_the_model_notices_a_failover_without_a_fence(monkeypatch):
    for module in (failover, lost_volumes, switch):
        monkeypatch.setattr(module, "running_writers", lambda *_: [])
    for seed in range(10):
        if "two writers" in (await run(seed)).faults:
            return
    pytest.fail("no seed notices it")
