"""A swarm from a seed, in which a host really dies: a leader's loops, real liveness, and simulated agents.

It knows nothing of the drill. Raft is not simulated: a new leader takes over after a second, if a majority is left.
"""

import asyncio
import random
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

from common.features import SUPPORTED
from common.model.container_spec import ContainerSpec
from common.model.image_tag import ImageTag
from common.model.node import ManagerStatus, Reachability, Role
from common.model.placement import Placement
from common.model.protection import Protection
from common.model.resources import ResourceRequirements, Resources
from common.model.routes import ROUTING_ID, Routing
from common.model.service import Global, Replicated, ReplicatedJob, ServiceSpec
from common.model.stack import STACK_LABEL, Stack
from common.model.task import TaskSpec, TaskState
from common.protocol.image_messages import HeldImage, HeldImages
from common.services.disconnect import enforced_lease
from manager.dispatcher.liveness import Liveness
from manager.dispatcher.status_reports import registration
from manager.dispatcher.status_writer import StatusWriter
from manager.images.catalog import Catalog
from manager.store.changes import Create
from tests.simulation.drilled_links import drilled_links
from tests.stories.volume_commands import mount_of
from tests.support.builders import node
from tests.support.fake_standbys import with_standbys
from tests.support.host_clocks import HostClocks
from tests.support.routes import SERVING
from tests.support.world import steady, world

GB = 2**30
HEARTBEAT_SECONDS = 5
LABELS = {
    "swarmd.volume.standby": "10s",
    "swarmd.disconnect.stop-after": "20s",
    "swarmd.volume.failover-max-loss": "5m",
}
BUILT = HeldImage(
    id="sha256:" + "1" * 64,
    manifest="sha256:" + "2" * 64,
    names=("docker.io/library/built:1",),
    is_local=True,
)


@dataclass
class Planned:
    name: str
    mode: object = field(default_factory=lambda: Replicated(replicas=1))
    mounts: tuple = ()
    labels: dict = field(default_factory=dict)
    constraints: tuple = ()
    gigabytes: int = 0
    image: str = "ok:1"
    is_protected: bool = False

    def spec(self):
        template = TaskSpec(
            container_spec=ContainerSpec(
                image=self.image, mounts=tuple(map(mount_of, self.mounts))
            ),
            placement=Placement(constraints=self.constraints),
            resources=ResourceRequirements(
                reservations=Resources(memory_bytes=self.gigabytes * GB)
            ),
        )
        return ServiceSpec(
            name=self.name, labels=self.labels, mode=self.mode, task_template=template
        )


class Scenario:
    """What the operator has set up."""

    def __init__(self, seed):
        self.seed = seed
        rng = self._rng = random.Random(f"drill {seed}")
        self.managers = [f"m{n + 1}" for n in range(rng.choice((1, 1, 2, 3, 3, 3, 3, 4, 5)))]
        workers = rng.randint(0, max(5 - len(self.managers), 1))
        self.hosts = self.managers + [f"w{n + 1}" for n in range(workers)]
        self.leader = rng.choice(self.managers)
        self.zones = {host: rng.choice("aab") for host in self.hosts}
        self.gigabytes = {host: rng.choice((3, 4, 8)) for host in self.hosts}
        self.router_zone = rng.choice(("", "", self.zones[self.leader]))
        self.image_holders = rng.sample(self.hosts, min(rng.choice((1, 2)), len(self.hosts)))
        self.protected_stacks, self.services = [], []
        for stack in ("shop", "blog")[: rng.choice((1, 1, 2))]:
            self._add_stack(stack)

    def _sometimes(self, share):
        return self._rng.random() < share

    def _constraints(self):
        rng = self._rng
        host = rng.choice(self.hosts)
        wanted = (f"node.labels.zone=={self.zones[host]}", f"node.hostname=={host}")
        return (rng.choice(wanted),) if self._sometimes(0.25) else ()

    def _add_stack(self, stack):
        rng, data = self._rng, f"{stack}_data"
        how = rng.choice(("protect", "protect", "protect", "labels", "labels", "tight", "none"))
        is_protected = how == "protect"
        if is_protected:
            self.protected_stacks.append(stack)

        def add(name, labels=None, **fields):
            fields.setdefault("is_protected", is_protected)
            labels = {STACK_LABEL: stack} | (labels or {})
            self.services.append(Planned(f"{stack}_{name}", labels=labels, **fields))

        tight = LABELS | {"swarmd.volume.failover-max-loss": "15s"}
        add(
            "db",
            {"labels": LABELS, "tight": tight}.get(how),
            mounts=(data,),
            constraints=self._constraints(),
            gigabytes=rng.choice((0, 2)),
            is_protected=how != "none",
        )
        web = {"swarmd.route": f"{stack}.test:80"} if self._sometimes(0.4) else {}
        web |= {"swarmd.depends-on": f"{stack}_db"} if self._sometimes(0.3) else {}
        add(
            "web",
            web,
            mode=Replicated(replicas=rng.randint(1, 3)),
            constraints=self._constraints(),
            gigabytes=rng.choice((0, 1, 2)),
            image="built:1" if self._sometimes(0.25) else "ok:1",
        )
        if self._sometimes(0.3):
            add("files", mounts=(f"{stack}_files",))
        if self._sometimes(0.3):
            job = ReplicatedJob(max_concurrent=1, total_completions=1)
            add("cron", {"swarmd.schedule": "* * * * *"}, mode=job, mounts=(data,), image="exit:1")
        if self._sometimes(0.3):
            add("reader", mounts=(f"{data}:ro",))
        if self._sometimes(0.3):
            add("agent", mode=Global(), constraints=self._constraints())

    def has_quorum_without(self, host):
        return 2 * len(set(self.managers) - {host}) > len(self.managers)

    def statuses(self):
        return {
            host: ManagerStatus(leader=host == self.leader, reachability=Reachability.REACHABLE)
            for host in self.managers
        }

    def catalog(self):
        catalog = Catalog()
        for host in self.image_holders:
            catalog.take(host, HeldImages(images=(BUILT,)))
        return catalog


class Hosts:
    """The agents. A host that dies tells nobody."""

    def __init__(self, scenario):
        self.scenario, self.world, self.standbys, self.links = scenario, None, None, None
        self.dead, self.has_quorum = "", True

    def __call__(self, task, now):
        if task.node_id == self.dead:
            return None, None
        seen, again = steady(task, now)
        is_gone = self.scenario.image_holders == [self.dead]
        if is_gone and task.spec.container_spec.image == "built:1" and seen is TaskState.READY:
            return TaskState.REJECTED, None
        return seen, again

    async def dispatch(self):
        """What the leader's dispatcher does for heartbeats."""
        made = self.world
        writer = StatusWriter(made.store)
        liveness = Liveness(made.store, writer, made.leader_clock, (), lambda _: None)
        async with asyncio.TaskGroup() as group:
            group.create_task(writer.run())
            await asyncio.sleep(0)
            await liveness.take_over()
            group.create_task(liveness.run())
            while True:
                alive = [one for one in made.state.nodes.values() if one.id != self.dead]
                for one in alive:
                    liveness.heartbeat(one.id, HEARTBEAT_SECONDS)
                await writer.write([registration(one.id, one.description, "") for one in alive])
                await made.clock.sleep(HEARTBEAT_SECONDS)

    def running(self, name):
        """The tasks whose containers run. Without a quorum, those with a lease need their standby."""
        return [
            task
            for task in self.world.state.tasks_of_service(name)
            if task.status.state is TaskState.RUNNING
            and task.node_id != self.dead
            and (self.has_quorum or not enforced_lease(task) or self._gets_grants(task))
        ]

    def _gets_grants(self, task):
        standby_id = task.lease and task.lease.grantor and task.lease.grantor.standby_id
        pairs = (pairs.get(standby_id) for pairs in self.standbys.pairs.values())
        return any(pair and self.standbys.is_connected(pair.assigned) for pair in pairs)

    def volumes(self, task):
        return [volume for _, volume in self.world.disks.mount(task, self.world.clock.now())]

    async def write(self):
        """Each second, the writers append the time."""
        while True:
            await self.world.clock.sleep(1)
            for one in self.scenario.services:
                for task in self.running(one.name) if one.name.endswith(("db", "files")) else ():
                    self.volumes(task)[0].rows.append(self.world.clock.now())

    async def kill(self, host):
        made, managers = self.world, self.scenario.managers
        self.dead, rng = host, random.Random(f"clocks {self.scenario.seed} {host}")
        if not any(service.name.endswith("cron") for service in self.scenario.services):
            made.host_clocks.step_some(rng, self.scenario.hosts)  # it would make a job due
        made.disks.silent.add(host)
        self.standbys.unreachable.add(host)
        self.has_quorum = self.scenario.has_quorum_without(host)
        if host == self.scenario.leader or not self.has_quorum:
            await made.abdicate()
            await made.clock.advance(1)
            if self.has_quorum:
                made.host_clocks.leader = min(set(managers) - {host})
                await made.lead()


@asynccontextmanager
async def drilled_swarm(scenario):
    """The same swarm for the same seed, a few seconds before its scheduled jobs are due.

    Their runs end before a host that dies now is marked down: one that runs just then could tip a tie between nodes.
    """
    hosts = Hosts(scenario)
    async with (
        world(seed=scenario.seed, behaviour=hosts) as made,
        with_standbys(made) as standbys,
        drilled_links(scenario, made, standbys) as hosts.links,
    ):
        hosts.world, hosts.standbys = made, standbys
        made.clock.skip(40)
        made.disks.copy_seconds = 2.0
        await made.upgrade()
        await made.store.propose([Create(object=one) for one in _objects(scenario)])
        made.also_leads, clocks = hosts.dispatch, HostClocks(made, scenario.leader)
        await made.lead()
        await made.clock.advance(0)
        # By whole minutes, so that the jobs stay due at the same moment.
        clocks.step_some(random.Random(f"clocks {scenario.seed}"), scenario.hosts)
        for one in scenario.services:
            await made.create(one.name, hosts.links.attached(one.spec()))
            await made.clock.advance(0.25)
        writing = asyncio.create_task(hosts.write())
        await made.clock.advance(1075 - made.clock.now() - scenario.seed % 5)
        writing.cancel()
        yield hosts


def _objects(scenario):
    for host in scenario.hosts:
        plain = node(
            host,
            labels={"zone": scenario.zones[host]},
            features=SUPPORTED,
            router=SERVING,
            resources=Resources(memory_bytes=scenario.gigabytes[host] * GB),
        )
        role = Role.MANAGER if host in scenario.managers else Role.WORKER
        yield replace(plain, spec=replace(plain.spec, role=role))
    for stack in scenario.protected_stacks:
        yield Stack(id=stack, protection=Protection())
    if scenario.router_zone:
        yield Routing(id=ROUTING_ID, constraints=(f"node.labels.zone=={scenario.router_zone}",))
    yield ImageTag(id=BUILT.names[0], digest=BUILT.manifest, node_id=scenario.image_holders[0])
