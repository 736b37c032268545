"""Databases on volumes in virtual time, from a seed: no acknowledged row is ever missing.

Each running task appends rows to its volumes, the last one while it stops. Whenever it writes, the volume must have
every row that was acknowledged before, unless the user has given up the node with the data.
"""

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

import pytest

from common.errors import SwarmdError
from common.model.container_spec import ContainerSpec
from common.model.node import Availability, NodeState
from common.model.placement import Placement
from common.model.policies import UpdateConfig, UpdateOrder
from common.model.service import Replicated, ReplicatedJob, Service, ServiceSpec
from common.model.task import Task, TaskSpec, TaskState
from common.model.volume import MovePhase
from common.services.jobs import pending_run
from common.services.volume_labels import DRAIN_VOLUMES, WAIT
from manager.data.moves import requests, transitions
from manager.store.changes import Delete
from tests.simulation.invariants import check_settled
from tests.simulation.test_seeds import SETTLE_SECONDS, SlowAgents, seeds
from tests.stories.volume_commands import mount_of
from tests.support.world import World, world

ACTIONS = 60
SERVICES = {
    "db": (1, ("data", "wal")),
    "backup": (1, ("data",)),
    "kv": (3, ("kv-SLOT",)),
}
"""The most replicas, and the volumes. ``backup`` has no constraints, so nothing separates it from ``db``."""


class Databases:
    """The behaviour of agents whose tasks write rows."""

    def __init__(self, seed: int) -> None:
        self.agents = SlowAgents(seed)
        self.world: World
        self.acknowledged: dict[str, list[str]] = {}
        self.losses: list[str] = []
        self._written = 0

    def __call__(self, task: Task, now: float) -> tuple[TaskState | None, float | None]:
        seen, again = self.agents(task, now)
        if task.status.state is TaskState.RUNNING:
            self.write(task, now)
        return seen, again

    def write(self, task: Task, now: float) -> None:
        for name, volume in self.world.disks.mount(task, now):
            rows = self.acknowledged.setdefault(name, [])
            if missing := set(rows) - set(volume.rows):
                self.losses.append(f"{now:.1f} {name} on {task.node_id} lacks {len(missing)} rows")
            self._written += 1
            volume.rows.append(str(self._written))
            rows.append(str(self._written))

    def write_everywhere(self) -> None:
        """Tasks on a node that is down write too: it may only be cut off."""
        state = self.world.state
        for task in state.tasks.values():
            node = state.nodes.get(task.node_id)
            is_given_up = node is None or node.has_abandoned_volumes
            if task.status.state is TaskState.RUNNING and not is_given_up:
                self.write(task, self.world.clock.now())


class Operator:
    """Draws what happens next and does it."""

    def __init__(self, cluster: World, databases: Databases, rng: random.Random) -> None:
        self._world, self._state, self._databases, self._rng = (
            cluster,
            cluster.state,
            databases,
            rng,
        )
        self._count = 0
        self.log: list[str] = []

    async def act(self) -> None:
        actions: list[Callable[[], Awaitable[str]]] = [
            *(self.update, self.update, self.scale, self.constrain, self.recreate, self.crash),
            *(self.move, self.move, self.cancel, self.fault, self.leader),
            *(self.drain, self.activate, self.activate, self.power, self.power, self.give_up),
        ]
        with suppress(SwarmdError):
            what = await self._rng.choice(actions)()
            self.log.append(f"{self._world.clock.now():.1f} {what}")

    async def create(self, name: str) -> None:
        replicas, volumes = SERVICES[name]
        container = ContainerSpec(image="ok:1", mounts=tuple(map(mount_of, volumes)))
        spec = ServiceSpec(
            name=name,
            mode=Replicated(replicas=replicas),
            task_template=TaskSpec(container_spec=container),
        )
        self._count += 1
        await self._world.create(f"{name}{self._count}", spec)

    async def run_job(self) -> None:
        """Starts a job whose slots write to the volume of ``db``, unless it is running."""
        job = self._state.services.get("dump")
        if job is None:
            container = ContainerSpec(image="exit:4", mounts=(mount_of("data"),))
            mode = ReplicatedJob(max_concurrent=3, total_completions=7)
            task = TaskSpec(container_spec=container)
            await self._world.create(
                "dump", ServiceSpec(name="dump", mode=mode, task_template=task)
            )
        elif pending_run(job) is None:
            await self._world.change_spec("dump")

    async def update(self) -> str:
        service, order = self._service(), self._rng.choice(list(UpdateOrder))
        image = self._rng.choice(("ok:1", "ok:2", "slow:3", "crash:8", "missing"))
        await self._change(service, image=image, update_config=UpdateConfig(order=order))
        return f"update {service.id} {image} {order}"

    async def scale(self) -> str:
        service = self._service()
        replicas = self._rng.randint(0, SERVICES[service.spec.name][0])
        await self._world.change_spec(service.id, mode=Replicated(replicas=replicas))
        return f"scale {service.id} {replicas}"

    async def constrain(self) -> str:
        service = self._state.service_named(self._rng.choice(("db", "kv")))
        constraints = self._rng.choice(
            ((), (f"node.id=={self._node()}",), (f"node.id!={self._node()}",))
        )
        await self._change(service, constraints=constraints)
        return f"constrain {service.id} {constraints}"

    async def recreate(self) -> str:
        service = self._service()
        await self._world.store.propose([Delete(table="service", id=service.id)])
        await self._world.clock.advance(self._rng.choice((0.0, 0.0, 5.0)))
        await self.create(service.spec.name)
        return f"recreate {service.id}"

    async def crash(self) -> str:
        for task in list(self._state.tasks_of_service(self._service().id)):
            is_up = task.node_id in self._up()
            if task.status.state is TaskState.RUNNING and is_up:
                await self._world.end(task, TaskState.FAILED)
        return "crash"

    async def move(self) -> str:
        name, target = self._rng.choice(("data", "kv-1", "kv-2")), self._node()
        copy = requests.source_of_move(self._state, name, None)
        self._count += 1
        changes = requests.move(self._state, copy, self._state.nodes[target], f"move{self._count}")
        await self._world.store.propose(changes)
        return f"move {name} {copy.node_id} {target}"

    async def cancel(self) -> str:
        for move in [move for move in self._state.moves.values() if move.is_active][:1]:
            now = self._world.clock.now()
            await self._world.store.propose(transitions.fail(self._state, move, "cancelled", now))
        return "cancel"

    async def fault(self) -> str:
        phase = self._rng.choice((MovePhase.COPYING, MovePhase.STOPPING, MovePhase.SYNCING))
        errors = self._rng.choice(({}, {self._node(): (phase, "no space left on device")}))
        self._world.disks.errors = errors
        return f"faults {errors}"

    async def leader(self) -> str:
        await self._world.lead()
        return "leader changes"

    async def drain(self) -> str:
        name = self._rng.choice(self._up() or [""])
        labels = self._rng.choice(({}, {}, {DRAIN_VOLUMES: WAIT}))
        if name:
            await self._world.change_node(name, availability=Availability.DRAIN, labels=labels)
        return f"drain {name} {labels}"

    async def activate(self) -> str:
        name = self._node()
        availability = self._rng.choice((*[Availability.ACTIVE] * 5, Availability.PAUSE))
        await self._world.change_node(name, availability=availability)
        return f"{name} {availability}"

    async def power(self) -> str:
        name = self._node()
        state = (
            NodeState.DOWN if name in self._up() and self._rng.random() < 0.5 else NodeState.READY
        )
        await self._world.change_node(name, state=state)
        return f"{name} {state}"

    async def give_up(self) -> str:
        """Replaces a node that is down. Only the rows of the volumes that are current there may be lost."""
        name = self._node()
        if name in self._up() or self._rng.random() < 0.5:
            return "nothing"
        for copy in self._state.volumes.on_node(name):
            if copy.users:
                self._databases.acknowledged.pop(copy.name, None)
        await self._world.remove_node(name)
        self._count += 1
        await self._world.add_node(f"m{self._count}")
        return f"remove {name}"

    async def heal(self) -> None:
        self._world.disks.errors = {}
        for name in list(self._state.nodes):
            await self._world.change_node(
                name, state=NodeState.READY, availability=Availability.ACTIVE
            )
        for service in self._servers():
            mode = Replicated(replicas=SERVICES[service.spec.name][0])
            await self._change(service, image="ok:9", constraints=(), mode=mode, update_config=None)

    async def _change(self, service: Service, image="", constraints=None, **fields) -> None:
        spec = service.spec.task_template
        if image:
            spec = replace(spec, container_spec=replace(spec.container_spec, image=image))
        if constraints is not None:
            spec = replace(spec, placement=Placement(constraints=constraints))
        await self._world.change_spec(service.id, task_template=spec, **fields)

    def _service(self) -> Service:
        return self._rng.choice(self._servers())

    def _servers(self) -> list[Service]:
        return [one for one in self._state.services.values() if one.job_status is None]

    def _node(self) -> str:
        return self._rng.choice(list(self._state.nodes))

    def _up(self) -> list[str]:
        nodes = self._state.nodes.values()
        return [node.id for node in nodes if node.status.state is NodeState.READY]


async def run(seed: int, *, tracks_volumes: bool = True) -> tuple[Databases, Operator]:
    rng, databases = random.Random(seed), Databases(seed)
    async with world(seed=seed, nodes=("n1", "n2", "n3", "n4"), behaviour=databases) as cluster:
        databases.world, cluster.disks.copy_seconds = cluster, 3.0
        if tracks_volumes:
            await cluster.upgrade()
        operator = Operator(cluster, databases, rng)
        for name in SERVICES:
            await operator.create(name)
        for _ in range(ACTIONS):
            await cluster.clock.advance(rng.choice((0.0, 0.3, 1.0, 3.0, 11.0)))
            databases.write_everywhere()
            await operator.act()
            if tracks_volumes and seed % 2 and rng.random() < 0.2:
                await operator.run_job()
            for name in databases.acknowledged if tracks_volumes else ():
                current = [copy.id for copy in cluster.state.volumes.named(name) if copy.users]
                assert len(current) <= 1, "\n".join([*operator.log, f"current: {current}"])
        databases.agents.is_calm = True
        await operator.heal()
        await cluster.clock.advance(SETTLE_SECONDS)
        databases.write_everywhere()
        try:
            assert not any(map(pending_run, cluster.state.services.values())), "a run did not end"
            if "dump" in cluster.state.services:
                await cluster.store.propose([Delete(table="service", id="dump")])
                await cluster.clock.advance(10)
            check_settled(cluster)
            assert not [move for move in cluster.state.moves.values() if move.is_active]
        except AssertionError as error:
            raise AssertionError("\n".join([*operator.log, str(error)])) from error
    return databases, operator


@pytest.mark.parametrize("seed", seeds())
async def test_no_acknowledged_row_is_ever_missing(seed: int) -> None:
    databases, operator = await run(seed)
    assert not databases.losses, "\n".join([*operator.log, *databases.losses[:5]])
    assert set(databases.acknowledged) == {"data", "wal", "kv-1", "kv-2", "kv-3"}


async def test_rows_are_lost_while_the_swarm_does_not_track_volumes() -> None:
    databases, _ = await run(0, tracks_volumes=False)
    assert databases.losses
