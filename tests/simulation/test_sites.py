"""Sites, from round trips to the tasks that each node prefers, with all loops of the leader."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import permutations

import pytest

from common.labels.table import CANARY, MAX_ERROR_RATE
from common.model.container_spec import ContainerSpec, Mount, MountType
from common.model.node import Distances, NodeState, OverlayReport
from common.model.service import Replicated
from common.model.stack import STACK_LABEL
from common.model.task import NetworkAttachmentConfig, TaskSpec, is_serving
from common.model.traffic import Traffic
from common.protocol.network_records import EVERYWHERE
from manager.dispatcher.assignments.network_records import RecordTable
from manager.services.rebalance.planner import plan
from manager.store.changes import Create, Update
from tests.support.builders import network, service
from tests.support.world import world
from worker.balancer.nearby import NearbyTasks
from worker.balancer.nearby_service import nearby_of
from worker.network.overlay.distances import SiteSurvey
from worker.network.overlay.reachability import probed_peers

NODES = ("a1", "b1", "c1", "a2", "b2")
SITES = ["a1 a2", "b1 b2", "c1"]


class Swarm:
    """Nodes with the same letter are on one LAN. Half of all probes wait for a busy daemon."""

    def __init__(self, made):
        self.world, self.state, self.table = made, made.state, RecordTable(made.state)
        self.places = {name: name[0] for name in made.state.nodes}
        self.surveys, self.lies = {}, {}

    async def follow(self):
        async with self.world.store.watch() as watch:
            async for committed in watch:
                self.table.see(committed.changed)

    async def prefer(self, *, is_on):
        cluster = replace(self.state.cluster(), traffic=Traffic(prefers_nearby=is_on))
        await self.world.store.propose([Update(object=cluster)])

    async def describe(self, name, **fields):
        node = self.state.nodes[name]
        if (description := replace(node.description, **fields)) != node.description:
            await self.world.store.propose([Update(object=replace(node, description=description))])

    async def run(self, seconds):
        rng, clock = self.world.rng, self.world.clock
        for _ in range(seconds):
            await clock.advance(1)
            nodes = list(self.table.of(EVERYWHERE).values())
            for own in nodes:
                survey = self.surveys.setdefault(name := own.node_id, SiteSurvey())
                survey.follow(own, nodes, probed_peers(own, nodes))
                survey.round()
                for other, place in [*self.places.items()] * 5:
                    busy = rng.choice((0, rng.random()))
                    delay = 0.001 if place == self.places[name] else 0.08
                    survey.add(other, delay + busy, busy, clock.now())
                report = OverlayReport(distances=self.lies.get(name, survey.report()))
                await self.describe(name, overlay=report)
        assert self.table.of("net") == RecordTable(self.state).of("net")

    def sites(self, without=""):
        found = {}
        for name, node in sorted(self.state.nodes.items()):
            if node.site and name != without:
                found.setdefault(node.site, []).append(name)
        return sorted(map(" ".join, found.values()))

    async def create(self, name, replicas=1, labels=(), volume=""):
        """All but ``web`` have a volume."""
        mounts = (Mount(type=MountType.VOLUME, source=volume or name, target="/data"),) * (
            name != "web"
        )
        template = TaskSpec(
            container_spec=ContainerSpec(image=name.partition("-")[0], mounts=mounts),
            networks=(NetworkAttachmentConfig(target="net"),),
        )
        spec = service(replicas, name=name, spec=template).spec
        await self.world.create(name, replace(spec, labels={STACK_LABEL: "shop", **dict(labels)}))

    def hosts(self, name):
        tasks = self.state.tasks_of_service(name)
        return sorted(task.node_id for task in tasks if is_serving(task, self.state.nodes))

    def preferred(self, node_id, *, can_count=True):
        """The nodes whose tasks of ``web`` it prefers, and for how many connections."""
        records = {**self.table.of(EVERYWHERE), **self.table.of("net")}
        NearbyTasks(node_id, lambda: can_count).update(records, list(records))
        nearby = nearby_of(records["service/net/web"])
        tasks = (record for key, record in records.items() if key.startswith("endpoint/"))
        chosen = (task for task in tasks if task.addresses[0].split("/")[0] in nearby.addresses)
        return " ".join(sorted(task.node_id for task in chosen)), nearby.connections_max


@asynccontextmanager
async def swarm_of(nodes=NODES, seed=0):
    async with world(seed=seed, nodes=nodes) as made, asyncio.TaskGroup() as group:
        await made.clock.advance(1)
        await made.upgrade()
        following = group.create_task((swarm := Swarm(made)).follow())
        await made.clock.advance(1)
        await made.store.propose([Create(object=network())])
        for number, name in enumerate(nodes, 1):
            await swarm.describe(name, data_path_address=f"192.0.2.{number}")
        await swarm.prefer(is_on=True)
        await swarm.run(7)
        yield swarm
        following.cancel()


@pytest.mark.parametrize(
    ("letters", "size"), [("a", 5), ("ab", 1), ("abc", 2), ("abcd", 3), ("ab", 20)]
)
async def test_sites_form_and_then_nothing_is_written(letters, size):
    lans = [[f"{letter}{number:02}" for number in range(size)] for letter in letters]
    async with swarm_of([name for lan in lans for name in lan]) as swarm:
        assert swarm.sites() == [" ".join(lan) for lan in lans if len(lans) > 1]
        index = swarm.state.index
        swarm.surveys.clear()  # all daemons restart
        await swarm.world.lead()
        await swarm.run(12)
        assert swarm.state.index == index


async def test_sites_follow_moved_and_lost_nodes_and_the_setting():
    async with swarm_of() as swarm:
        swarm.places |= {"a1": "b", "c1": "a"}
        await swarm.run(20)
        assert swarm.sites() == ["a1 b1 b2", "a2 c1"]
        await swarm.world.change_node("a1", state=NodeState.DOWN)
        swarm.places["a2"] = "b"
        await swarm.run(20)
        assert swarm.sites() == ["a1 a2 b1 b2", "c1"]
        await swarm.prefer(is_on=False)
        await swarm.run(2)
        assert swarm.sites() == []


@pytest.mark.parametrize("liar", ["b2", "c1"])
async def test_false_reports_affect_only_their_sender(liar):
    async with swarm_of() as swarm:
        honest, rng = swarm.sites(without=liar), swarm.world.rng
        for _ in range(60):
            near, far = (tuple(rng.sample(NODES, rng.randint(0, 5))) for _ in range(2))
            swarm.lies[liar] = Distances(near=near, far=far)
            await swarm.run(1)
            assert swarm.sites(without=liar) == honest
            assert "a1 a2" in swarm.sites()


@pytest.mark.parametrize("order", list(permutations(("web", "db", "cache"))))
async def test_a_first_deploy_gathers_in_one_site_in_any_order(order):
    async with swarm_of() as swarm:
        for name in order:
            await swarm.create(name)
        await swarm.run(3)
        assert len({swarm.hosts(name)[0][0] for name in order}) == 1


async def test_a_primary_and_its_replica_do_not_gather():
    async with swarm_of(("a1", "b1")) as swarm:
        await swarm.create("db-primary")
        await swarm.create("db-replica", labels={"swarmd.depends-on": "db-primary"})
        await swarm.run(5)
        assert sorted(swarm.hosts("db-primary") + swarm.hosts("db-replica")) == ["a1", "b1"]


async def test_an_application_and_its_worker_share_a_volume_near_their_database():
    async with swarm_of(("a1", "b1")) as swarm:
        await swarm.create("db")
        await swarm.run(2)
        for name in ("app-server", "app-cron"):
            await swarm.create(name, volume="files")
        await swarm.run(5)
        assert swarm.hosts("app-server") == swarm.hosts("app-cron") == swarm.hosts("db") == ["a1"]


async def test_replicas_spread_and_follow_their_data():
    async with swarm_of() as swarm:
        await swarm.create("db")
        await swarm.create("web", 5, {"swarmd.depends-on": "db", STACK_LABEL: "other"})
        await swarm.run(5)
        assert (swarm.hosts("db"), swarm.hosts("web")) == (["a1"], sorted(NODES))
        assert {swarm.preferred(name) for name in NODES} == {("a1 a2", 128)}
        swarm.places["a1"] = "c"
        await swarm.run(20)
        assert swarm.preferred("b1") == ("a1 c1", 128)
        await swarm.world.change_spec("web", mode=Replicated(replicas=2))
        await swarm.run(5)
        assert swarm.hosts("web") == ["a1", "c1"]
        assert not plan(swarm.state, swarm.state.services["web"]).moves
        swarm.places["a1"] = "b"
        await swarm.run(45)
        (move,) = plan(swarm.state, swarm.state.services["web"]).moves
        assert (move.task.node_id, move.node_id[0]) == ("c1", "b")


async def test_without_data_each_node_prefers_its_own_site():
    async with swarm_of() as swarm:
        await swarm.create("web", 5)
        await swarm.run(3)
        assert [swarm.preferred(name)[0] for name in NODES[:3]] == SITES
        assert swarm.preferred("c1", can_count=False) == ("c1", 0)
        await swarm.world.change_spec("web", labels={"swarmd.balance.sticky": "true"})
        await swarm.run(1)
        assert swarm.preferred("c1") == ("c1", 0)


@pytest.mark.parametrize("labels", [{CANARY.name: "1"}, {MAX_ERROR_RATE.name: "5%"}])
async def test_tasks_under_a_check_keep_their_share(labels):
    async with swarm_of() as swarm:
        await swarm.create("web", 5, labels)
        await swarm.run(15)
        assert swarm.preferred("c1") == ("c1", 64)
        template = swarm.state.services["web"].spec.task_template
        await swarm.world.change_spec("web", task_template=replace(template, force_update=1))
        await swarm.run(2)
        assert swarm.preferred("c1") == ("", 0)
