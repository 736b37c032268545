"""Updates without a healthcheck, with the real control loops, dispatcher and agent.

The variable PORTS of a container lists the ports that it listens on.
"""

import random
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count

import pytest

from common.features import RELEASES, SUPPORTED
from common.model.cluster import Cluster
from common.model.container_spec import ContainerSpec
from common.model.endpoint import PortConfig, Protocol, PublishMode
from common.model.node import NodeDescription
from common.model.policies import UpdateConfig, UpdateOrder
from common.model.service import UpdateState
from common.model.task import AWAITED_PORTS_MAX, ListeningPorts, TaskSpec, TaskState, keeps_running
from common.protocol.messages import TaskReport
from manager.dispatcher.status_reports import observations
from manager.orchestrator.readiness import REPORT_SECONDS_MAX
from manager.orchestrator.slots import is_wanted
from manager.store.changes import Create
from tests.support import agent_world, world
from tests.support.builders import service, task
from worker.agent.readiness import awaited_targets, listening_report
from worker.containers.record import Health

OLD = tuple(feature for feature in SUPPORTED if feature != RELEASES)
DEADLINE_SECONDS = 30


def listening_on(ports):
    return TaskSpec(container_spec=ContainerSpec(image="hello:1", env=(f"PORTS={ports}",)))


class Swarm(agent_world.World):
    def __init__(self, directory, features):
        super().__init__(directory)
        description = NodeDescription(hostname="host1", features=features)
        self.machine = replace(self.machine, describe=lambda: description)
        self.leader = world.World(self.store, self.clock, random.Random(2))
        self.listening = self.machine.connections.listening
        start, pids = self.containers.start, count(1)

        async def start_and_listen(*arguments):
            container = replace(await start(*arguments), pid=next(pids))
            variables = dict(item.split("=", 1) for item in container.config.spec.env)
            self.listening[container.pid] = set(map(int, variables["PORTS"].split()))
            return self.containers.set(container)

        self.containers.start = start_and_listen

    async def update(self, ports, seconds=DEADLINE_SECONDS + 10):
        await self.leader.change_spec("web", task_template=listening_on(ports))
        await self.clock.advance(seconds)

    @property
    def result(self):
        return self.store.state.services["web"].update_status

    def running_revisions(self):
        return sorted(replica.revision for replica in self.wanted() if keeps_running(replica))

    def wanted(self):
        return list(filter(is_wanted, self.store.state.tasks.values()))

    def starting(self):
        (found,) = (new.id for new in self.wanted() if new.status.state is TaskState.STARTING)
        return found


@pytest.fixture
def deployed(tmp_path):
    @asynccontextmanager
    async def deploy(
        ports="80", order=UpdateOrder.START_FIRST, replicas=2, managers=SUPPORTED, agent=SUPPORTED
    ):
        swarm = Swarm(tmp_path, agent)
        published = [
            PortConfig(target_port=port, publish_mode=PublishMode.HOST) for port in (80, 90)
        ]
        web = service(
            replicas,
            spec=listening_on(ports),
            ports=published,
            update=UpdateConfig(order=order, parallelism=1),
        )
        labels = {"swarmd.update.deadline": f"{DEADLINE_SECONDS}s"}
        await swarm.store.propose([Create(object=Cluster(id="cluster", features=managers))])
        async with swarm.running(), swarm.agent():
            await swarm.leader.lead()
            await swarm.leader.create("web", replace(web.spec, labels=labels))
            await swarm.clock.advance(10)
            yield swarm
            await swarm.leader.abdicate()

    return deploy


@pytest.mark.parametrize(
    ("order", "replicas", "kept"),
    [
        (UpdateOrder.START_FIRST, 2, [1, 1]),
        (UpdateOrder.STOP_FIRST, 2, [1]),
        (UpdateOrder.START_FIRST, None, [1]),
        (UpdateOrder.STOP_FIRST, None, []),
    ],
)
async def test_releases_that_never_listen_fail_and_keep_the_other_replicas(
    deployed, order, replicas, kept
):
    async with deployed(order=order, replicas=replicas) as swarm:
        for ports in ("1", "1", "2"):
            await swarm.update(ports)
            assert swarm.result.state is UpdateState.PAUSED
            assert "0.0.0.0:80, the target of a published port" in swarm.result.message
            assert swarm.running_revisions() == kept
        await swarm.update("80 3")
        assert swarm.result.state is UpdateState.COMPLETED


async def test_the_wait_outlasts_a_crash_and_a_leader_change(deployed):
    async with deployed(order=UpdateOrder.STOP_FIRST) as swarm:
        await swarm.update("", seconds=2)
        await swarm.leader.lead()
        swarm.containers.exit(swarm.starting(), 1)
        await swarm.clock.advance(15)
        restarted = swarm.containers.of(swarm.starting())
        swarm.listening[restarted.pid] = {80}
        await swarm.clock.advance(2)
        assert swarm.running_revisions() == [1, 2]


async def test_a_late_listener_counts_although_nothing_is_checked_at_rest(deployed):
    async with deployed("") as swarm:
        await swarm.clock.advance(300)
        assert not [call for call in swarm.calls if call.startswith("listeners")]
        swarm.listening.update({1: {90}, 2: {90}})
        await swarm.update("80", seconds=90)
        assert "0.0.0.0:90" in swarm.result.message
        before = len(swarm.calls), swarm.store.state.index
        await swarm.clock.advance(300)
        assert (len(swarm.calls), swarm.store.state.index) == before


async def test_an_old_task_that_begins_to_listen_during_the_update_counts(deployed):
    async with deployed() as swarm:
        await swarm.update("", seconds=1)
        swarm.listening.update({1: {80, 90}, 2: {80, 90}})
        await swarm.clock.advance(3)
        swarm.listening.update({3: {80}})
        await swarm.clock.advance(3)
        assert awaited_targets(swarm.store.state.tasks[swarm.starting()]) == {80, 90}


@pytest.mark.parametrize("setup", [{"ports": ""}, {"ports": "90"}, {"managers": OLD}])
async def test_an_update_with_nothing_to_wait_for_is_not_delayed(deployed, setup):
    async with deployed(**setup) as swarm:
        await swarm.update("1 90", seconds=1)
        assert swarm.running_revisions() == [2, 2]


@pytest.mark.parametrize(("agent", "is_awaited"), [(SUPPORTED, True), (OLD, False)])
async def test_a_missing_report_does_not_block_the_update(deployed, monkeypatch, agent, is_awaited):
    monkeypatch.setattr("manager.dispatcher.assignments.assignment_set.port_query", lambda *_: 0)
    async with deployed(agent=agent) as swarm:
        await swarm.update("", seconds=1)
        assert swarm.running_revisions() == ([1, 1] if is_awaited else [2, 2])
        await swarm.clock.advance(REPORT_SECONDS_MAX)
        assert swarm.running_revisions() == [2, 2]


async def test_the_healthcheck_of_an_image_decides_alone(deployed):
    async with deployed(replicas=1) as swarm:
        swarm.containers.checked = True
        await swarm.update("", seconds=1)
        swarm.containers.judge(swarm.starting(), Health.HEALTHY)
        await swarm.clock.advance(1)
        assert swarm.running_revisions() == [2]


async def test_a_rollback_awaits_only_the_ports_of_the_restored_revision(deployed):
    async with deployed() as swarm:
        await swarm.update("80 90")
        await swarm.leader.act("web", "rollback")
        await swarm.clock.advance(10)
        assert swarm.result.state is UpdateState.ROLLBACK_COMPLETED
        assert [awaited_targets(replica) for replica in swarm.wanted()] == [{80}, {80}]


@pytest.mark.parametrize(("managers", "size"), [(SUPPORTED, AWAITED_PORTS_MAX + 1), (OLD, 1)])
async def test_a_report_is_dropped_if_too_large_or_unknown_to_a_manager(deployed, managers, size):
    async with deployed(managers=managers) as swarm:
        old = swarm.wanted()[0]
        status = replace(old.status, listening=ListeningPorts(query=1, ports=((1, 1),) * size))
        (update,) = observations(old.node_id, [TaskReport(task_id=old.id, status=status)])
        assert update.change(swarm.store.state) is None


def port(published, target, protocol=Protocol.TCP):
    return PortConfig(published_port=published, target_port=target, protocol=protocol)


CASES = {
    "an added port": ([port(8080, 80), port(9090, 90)], {80}),
    "a changed target": ([port(8080, 81), port(9090, 80)], {81}),
    "a changed published port": ([port(8081, 80)], {80}),
    "a removed port": ([port(9090, 90)], set()),
    "a change to UDP": ([port(8080, 80, Protocol.UDP)], set()),
}


@pytest.mark.parametrize("case", CASES)
def test_awaited_targets(case):
    ports, expected = CASES[case]
    assert (
        awaited_targets(replace(task(), ports=tuple(ports), awaited_ports=((8080, 80),)))
        == expected
    )


def test_the_lowest_ports_of_a_large_range_are_reported():
    old = replace(task(), ports=tuple(port(number, number) for number in range(5000, 0, -1)))
    report = listening_report(old, range(100, 5000))
    assert [target for _, target in report.ports] == list(range(100, 164))
