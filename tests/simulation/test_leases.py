"""Whatever is cut off, killed or set wrong: two copies of a task with a lease never run, a volume has one writer.

No task runs after its fence, however its lease has changed meanwhile. In the end all run.

``SWARMD_SEEDS=1000:2000 pytest tests/simulation/test_leases.py`` runs more seeds than the usual few.
"""

import os
import random
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from common.model.cluster import DEFAULT_HEARTBEAT_SECONDS, DispatcherConfig
from common.model.container_spec import ContainerSpec, Mount
from common.model.node import Availability
from common.model.placement import Placement
from common.model.policies import RestartPolicy
from common.model.protection import Protection
from common.model.service import Replicated, Service, ServiceSpec
from common.model.stack import STACK_LABEL, Stack
from common.model.task import Task, TaskSpec, TaskState
from common.services.disconnect import REPLACE_LABEL, STOP_AFTER_LABEL, certain_lease, is_leased
from common.system.lag import ALLOWANCE_SECONDS_MAX
from integration.support.exhaustive import IS_EXHAUSTIVE
from manager.dispatcher.fence_times import ELECTION_SECONDS_MAX, time_to_fence
from manager.store.changes import Create, Update
from tests.simulation.leases import LeasedCluster, leased_cluster
from tests.support.fake_clock import settle

SEEDS = "0:4" if IS_EXHAUSTIVE else "0:2"
ACTIONS = 30
STOP_AFTER_SECONDS, GRACE_SECONDS = 4.0, 2.0
REPLICAS = 2
SERVICES = ("one", "web", "db", "pinned", "guarded")
DATA = Mount(source="data", target="/data")
HEAL_SECONDS = 150.0


def seeds() -> range:
    first, _, end = os.environ.get("SWARMD_SEEDS", SEEDS).partition(":")
    return range(int(first), int(end))


def service(name: str, *mounts: Mount, node: str = "", **labels: str) -> Service:
    template = TaskSpec(
        container_spec=ContainerSpec(
            image="hello:1", stop_grace_period_seconds=GRACE_SECONDS, mounts=mounts
        ),
        restart_policy=RestartPolicy(delay_seconds=0.0),
        placement=Placement(constraints=(f"node.hostname=={node}",)) if node else None,
    )
    spec = ServiceSpec(
        name=name, labels=labels, mode=Replicated(replicas=REPLICAS), task_template=template
    )
    return Service(id=name, spec=spec)


def guarded() -> Service:
    """Of the stack "shop", with the default stop grace period."""
    made = service("guarded", Mount(source="own", target="/data"), **{STACK_LABEL: "shop"})
    template = made.spec.task_template
    container = replace(template.container_spec, stop_grace_period_seconds=None)
    spec = replace(made.spec, task_template=replace(template, container_spec=container))
    return replace(made, spec=spec)


async def toggle_protection(cluster: LeasedCluster) -> None:
    stack = cluster.store.state.stacks["shop"]
    changed = replace(stack, protection=None if stack.protection else Protection())
    await cluster.store.propose([Update(object=changed)])


class Chaos:
    def __init__(self, cluster: LeasedCluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self.log: list[str] = []

    async def act(self) -> None:
        name = self._rng.choice(sorted(self._cluster.workers))
        actions = (
            "cut", "cut", "heal", "heal", "lead", "lead_behind", "lead_behind", "forget",
            "kill", "start", "start", "power", "drain", "activate", "update", "protect", "announce",
        )  # fmt: skip
        what = self._rng.choice(actions)
        self.log.append(f"{self._cluster.clock.now():.2f} {what} {name}")
        await getattr(self, f"_{what}")(name)

    async def _cut(self, name: str) -> None:
        self._cluster.workers[name].cut()

    async def _heal(self, name: str) -> None:
        self._cluster.workers[name].heal()

    async def _lead(self, _name: str) -> None:
        await self._cluster.lead()
        self._cluster.forget_old()

    async def _lead_behind(self, name: str) -> None:
        """The leader is cut off from the other managers, together with a worker that it goes on answering."""
        worker, former = self._cluster.workers[name], self._cluster.leader
        worker.heal()
        await settle()
        await self._cluster.lead()
        worker.old_manager = former

    async def _forget(self, _name: str) -> None:
        self._cluster.forget_old()

    async def _kill(self, name: str) -> None:
        await self._cluster.workers[name].kill()

    async def _start(self, name: str) -> None:
        assert self._cluster.group is not None
        self._cluster.workers[name].start(self._cluster.group)

    async def _protect(self, _name: str) -> None:
        await toggle_protection(self._cluster)

    async def _announce(self, name: str) -> None:
        self._cluster.workers[name].announce_exit()

    async def _power(self, name: str) -> None:
        await self._cluster.workers[name].power_cut()

    async def _drain(self, name: str) -> None:
        await self._set(name, Availability.DRAIN)

    async def _activate(self, name: str) -> None:
        await self._set(name, Availability.ACTIVE)

    async def _set(self, name: str, availability: Availability) -> None:
        node = self._cluster.store.state.nodes[name]
        spec = replace(node.spec, availability=availability)
        await self._cluster.store.propose([Update(object=replace(node, spec=spec))])

    async def _update(self, _name: str) -> None:
        old = self._cluster.store.state.services[self._rng.choice(SERVICES)]
        template = replace(
            old.spec.task_template, force_update=old.spec.task_template.force_update + 1
        )
        spec = replace(old.spec, task_template=template)
        new = replace(old, spec=spec, previous_spec=old.spec, update_status=None)
        await self._cluster.store.propose([Update(object=new)])

    async def heal(self) -> None:
        for name, worker in self._cluster.workers.items():
            worker.heal()
            await self._start(name)
            await self._activate(name)


def _shown(task: Task) -> str:
    return (
        f"{task.service_name}.{task.slot} {task.node_id or '-'} {task.desired_state.name} "
        f"{task.status.state.name} made {task.created_at:.0f} {task.status.err}"
    )


async def run(seed: int, directory: Path) -> LeasedCluster:
    rng = random.Random(seed)
    async with leased_cluster(seed, directory) as cluster:
        cluster.checked = {"one"}
        leased = service("one", **{STOP_AFTER_LABEL: f"{STOP_AFTER_SECONDS:g}s"})
        await cluster.store.propose([Create(object=leased)])
        await cluster.store.propose([Create(object=service("web"))])
        await cluster.store.propose([Create(object=service("db", DATA))])
        pinned = service("pinned", DATA, node="w1", **{REPLACE_LABEL: "true"})
        await cluster.store.propose([Create(object=pinned)])
        shop = Stack(id="shop", protection=Protection())
        await cluster.store.propose([Create(object=shop), Create(object=guarded())])
        await cluster.clock.advance(5)
        chaos = Chaos(cluster, rng)
        for _ in range(ACTIONS):
            await cluster.clock.advance(rng.choice((0.1, 1.0, 3.0, 6.0, 15.0)))
            await chaos.act()
            if cluster.worst:
                break
        if not cluster.worst:
            await chaos.heal()
            await cluster.clock.advance(HEAL_SECONDS)
            expected = {(name, str(slot)) for name in SERVICES for slot in (1, 2)}
            copies = cluster.copies()
            told = "\n".join([*chaos.log, *map(_shown, cluster.store.state.tasks.values())])
            assert set(copies) == expected, f"seed {seed}: {copies}\n{told}"
            assert all(len(names) == 1 for names in copies.values()), (
                f"seed {seed}: {copies}\n{told}"
            )
        cluster.worst = cluster.worst and f"seed {seed}: {cluster.worst}\n" + "\n".join(chaos.log)
    return cluster


@pytest.mark.parametrize("seed", seeds())
async def test_no_slot_has_two_writers_nor_two_tasks_with_a_lease(
    seed: int, tmp_path: Path
) -> None:
    cluster = await run(seed, tmp_path)
    assert not cluster.worst, cluster.worst


@asynccontextmanager
async def protected_writer(directory):
    """One task that got its lease while it ran, at the default heartbeat."""
    async with leased_cluster(1, directory, ("w1",), DEFAULT_HEARTBEAT_SECONDS) as cluster:
        made = guarded()
        made = replace(made, spec=replace(made.spec, mode=Replicated(replicas=1)))
        await cluster.store.propose([Create(object=Stack(id="shop")), Create(object=made)])
        await cluster.clock.advance(4)
        (first,) = cluster.store.state.tasks.values()
        assert (first.status.state, is_leased(first)) == (TaskState.RUNNING, False)
        await toggle_protection(cluster)
        await cluster.clock.advance(4)
        assert [*cluster.store.state.tasks] == [first.id]
        assert is_leased(cluster.store.state.tasks[first.id])
        yield cluster, cluster.workers["w1"], lambda: cluster.store.state.tasks[first.id]
        assert not cluster.worst, cluster.worst


async def seconds_until_fence(cluster, task):
    began = cluster.clock.now()
    while task().status.state is not TaskState.ORPHANED:
        assert cluster.clock.now() < began + 100
        await cluster.clock.advance(0.5)
    return cluster.clock.now() - began


@pytest.mark.parametrize(("leader_died", "longest"), [(False, 28), (True, 32)])
@pytest.mark.parametrize("has_agent", [False, True])
async def test_a_protected_task_is_fenced_in_the_predicted_time(
    tmp_path, leader_died, longest, has_agent
):
    async with protected_writer(tmp_path) as (cluster, worker, task):
        worker.cut()
        if not has_agent:
            await worker.kill()
        if leader_died:
            await cluster.lead()
        seconds = await seconds_until_fence(cluster, task)
        predicted = time_to_fence(None, 20.0, leader_died=leader_died)
        assert predicted.expected - 3.5 <= seconds <= min(predicted.worst, longest)


async def test_a_lease_that_the_node_has_not_received_fences_nothing(tmp_path):
    async with protected_writer(tmp_path) as (cluster, worker, task):
        await toggle_protection(cluster)
        await cluster.clock.advance(3)
        worker.cut()
        await toggle_protection(cluster)
        await cluster.clock.advance(90)
        assert (task().lease.seconds, is_leased(task())) == (20.0, False)
        assert task().status.state is TaskState.RUNNING
        assert worker.containers.running(), "neither agent nor supervisor has kept the old lease"


async def test_an_announced_restart_may_take_long_and_then_the_lease_is_short_again(tmp_path):
    async with protected_writer(tmp_path) as (cluster, worker, task):
        worker.announce_exit()
        await cluster.clock.advance(3)
        await worker.kill()
        await cluster.clock.advance(50)
        worker.start(cluster.group)
        await cluster.clock.advance(5)
        assert task().status.state is task().desired_state is TaskState.RUNNING
        assert worker.containers.running()
        worker.cut()
        assert await seconds_until_fence(cluster, task) <= 28


async def test_an_extension_counts_until_the_node_has_acknowledged_its_end(tmp_path):
    async with protected_writer(tmp_path) as (cluster, worker, task):
        worker.announce_exit()
        await cluster.clock.advance(3)
        worker.cut()
        node = cluster.store.state.nodes["w1"]
        back = replace(node, description=replace(node.description, is_exiting=False))
        await cluster.store.propose([Update(object=back)])
        await cluster.clock.advance(1)
        assert not task().lease.is_extended
        assert await seconds_until_fence(cluster, task) > 60


async def test_the_silent_loss_of_the_leader_stops_nothing_however_old_the_contact_is(tmp_path):
    async with protected_writer(tmp_path) as (cluster, worker, task):
        for pause in (0.1, 1.5, 3.0, 4.5, 5.4):
            await cluster.clock.advance(pause)
            worker.cut()
            await cluster.clock.advance(ELECTION_SECONDS_MAX)
            await cluster.lead()
            worker.heal()
            await cluster.clock.advance(12)
        assert task().status.state is TaskState.RUNNING
        assert worker.containers.running()


async def test_the_wait_for_a_leader_that_has_lagged_leaves_time_to_find_the_next(tmp_path):
    async with protected_writer(tmp_path) as (cluster, worker, task):
        for pause in (6.0, 8.5):
            cluster.leader.dispatcher.allowance = lambda: ALLOWANCE_SECONDS_MAX
            await cluster.clock.advance(pause)
            worker.cut()
            await cluster.clock.advance(ELECTION_SECONDS_MAX)
            await cluster.lead()
            worker.heal()
            await cluster.clock.advance(20)
            assert task().status.state is TaskState.RUNNING


async def set_heartbeat(cluster, seconds):
    stored = cluster.store.state.cluster()
    spec = replace(stored.spec, dispatcher=DispatcherConfig(heartbeat_period_seconds=seconds))
    await cluster.store.propose([Update(object=replace(stored, spec=spec))])


async def test_a_lease_that_shrinks_with_the_heartbeat_period_does_not_expire(tmp_path):
    async with protected_writer(tmp_path) as (cluster, _, task):
        await set_heartbeat(cluster, 40.0)
        await cluster.clock.advance(26)
        assert task().lease.seconds == 160
        await set_heartbeat(cluster, DEFAULT_HEARTBEAT_SECONDS)
        await cluster.clock.advance(22)
        assert (task().status.state, certain_lease(task())) == (TaskState.RUNNING, 20)
