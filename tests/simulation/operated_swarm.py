"""The site of the careless operator in virtual time: a leader's loops and API, and simulated hosts.

A host that fails tells nobody. Its node stays ``Ready`` until its heartbeats have been missed.
"""

import asyncio
import contextlib
import itertools
import random
from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest
from aiohttp import web

from common.engine_api.application import engine_application
from common.events import EventLog
from common.model import task_errors
from common.model.engine_json import CALENDAR
from common.model.node import NodeState, Role
from common.model.task import Task, TaskState, TaskStatus
from common.model.volume import MoveProgress
from common.protocol.load_messages import REPORT_SECONDS, LoadReport, ServiceTraffic
from common.services.disconnect import is_leased
from manager.api.interfaces import LocalState
from manager.data.standbys.assignments import standby_assignments
from manager.store.changes import ObserveTask, Update
from tests.simulation.virtual_swarmctl import VirtualSwarmctl
from tests.support.api_swarm import ApiSwarm
from tests.support.careless_operator import LEASE_SECONDS, LOSS_SECONDS, MANAGER, STACK, WEB_NAMES
from tests.support.fake_standbys import with_standbys
from tests.support.fake_swarm import FakeEngine, FakeManager, FakeNode
from tests.support.host_clocks import HostClocks
from tests.support.operator_oracle import Oracle
from tests.support.routes import SERVING
from tests.support.world import container_of, steady, world
from worker.agent import task_machine
from worker.agent.last_sync import await_last_writes
from worker.volumes.local import LocalVolumes
from worker.volumes.volume import Volume

S = TaskState
DOWN_AFTER_SECONDS, STEP_SECONDS = 15, 3
DATABASE, MIGRATION = "database:1", "migration:1"
LOST_WITH_HOST = TaskStatus(
    state=S.SHUTDOWN, message=task_machine.HOST_SHUT_DOWN, err=task_machine.LOST_WITH_NODE
)
STOPPED_FOR_SHUTDOWN = replace(LOST_WITH_HOST, err=task_machine.STOPPED_FOR_SHUTDOWN)
CUT_OFF = TaskStatus(state=S.SHUTDOWN, err=task_errors.CUT_OFF, cut_off_in=S.RUNNING)


@dataclass
class Migration:
    """It reads the schema once, and reconnects for each step that is missing."""

    version: int
    todo: list[int] | None = None
    due_at: float = 0.0


@dataclass
class Hosts:
    """What really runs, whatever the managers think. Rows are positive numbers, and steps of the schema negative."""

    world: object = None
    agents: object = None
    endpoints: object = None
    oracle: Oracle = None
    databases: dict[str, Task] = field(default_factory=dict)
    """By node."""
    migrations: dict[str, Migration] = field(default_factory=dict)
    silent_since: dict[str, float] = field(default_factory=dict)
    has_manager: bool = True
    _unreported: dict[str, TaskStatus] = field(default_factory=dict)
    _rows: itertools.count = field(default_factory=lambda: itertools.count(1))

    def new_oracle(self):
        return Oracle(self.world.clock.now, LEASE_SECONDS, LOSS_SECONDS)

    def __call__(self, task, now):
        """The agents' behaviour."""
        if task.node_id in self.silent_since:
            return None, None
        container, (seen, again) = container_of(task), steady(task, now)
        if container.image == MIGRATION and task.status.state is S.RUNNING and seen is None:
            migration = self.migrations.setdefault(task.id, Migration(int(container.args[0])))
            return (S.COMPLETE, None) if self._migrate(migration, now) else (None, now + 1)
        if container.image == DATABASE:
            running = self.databases.get(task.node_id)
            if seen is S.RUNNING and running and running.id != task.id:
                return None, now + 1  # the agent waits for the host port
            if seen is S.RUNNING and not running:
                self.databases[task.node_id] = task
                self.oracle.started(task.node_id, {row for row in self._data(task) if row > 0})
                self._write(task)
            elif seen is S.SHUTDOWN and running and running.id == task.id:
                self._write(self.databases.pop(task.node_id))
        return seen, again

    def _data(self, task):
        [(_, volume)] = self.world.disks.mount(task, self.world.clock.now())
        return volume.rows

    def _write(self, task):
        self._data(task).append(row := next(self._rows))
        self.oracle.acknowledged(task.node_id, row, self.world.clock.now())

    def reachable_data(self):
        tasks = (task for node, task in self.databases.items() if node not in self.silent_since)
        return next(map(self._data, tasks), None)

    def _migrate(self, migration, now):
        if (data := self.reachable_data()) is None or now < migration.due_at:
            return False
        if migration.todo is None:
            migration.todo = [one for one in range(1, migration.version + 1) if -one not in data]
        if migration.todo:
            data.append(-migration.todo.pop(0))
            self.oracle.note(f"  the migration applies step {-data[-1]}")
            migration.due_at = now + STEP_SECONDS
        return not migration.todo

    def _work(self, now):
        for node, task in list(self.databases.items()):
            self._write(task)
            if now > self.silent_since.get(node, now) + LEASE_SECONDS and is_leased(task):
                self.oracle.note(f"  its lease stops the database on {node}")
                self.stop(node, CUT_OFF)

    def tasks_on(self, node):
        return [self.databases[node]] if node in self.databases else []

    def _forget(self, task):
        del self.databases[task.node_id]

    async def run(self):
        clock, state = self.world.clock, self.world.state
        while True:
            await clock.sleep(1)
            self._work(clock.now())
            for node, since in list(self.silent_since.items()):
                is_up = node in state.nodes and state.nodes[node].status.state is NodeState.READY
                if is_up and self.has_manager and clock.now() >= since + DOWN_AFTER_SECONDS:
                    self.oracle.note(f"  {node} is marked down")
                    old = state.nodes[node]
                    silence = clock.now() - since
                    status = replace(old.status, state=NodeState.DOWN, silent_seconds=silence)
                    await self.world.store.propose([Update(object=replace(old, status=status))])

    async def report_requests(self):
        """Every node is a router without requests. An update with an error limit waits for all their reports."""
        made = self.world
        while True:
            await made.clock.sleep(REPORT_SECONDS)
            found = (made.state.service_named(f"{STACK}_{name}") for name in WEB_NAMES)
            traffic = tuple(ServiceTraffic(service_id=one.id) for one in found if one)
            report = LoadReport(traffic=traffic, counts_attempts=True)
            for node in made.state.nodes:
                if node not in self.silent_since:
                    made.measurements.take(made.state, node, report)

    def stop(self, node, status):
        for task in self.tasks_on(node):
            self._forget(task)
            self._unreported[task.id] = status

    def disconnect(self, node):
        self.silent_since.setdefault(node, self.world.clock.now())
        self.world.disks.silent.add(node)
        self.agents.unreachable.add(node)

    async def _report(self, node):
        state, now = self.world.state, self.world.clock.now()
        ended = [
            ObserveTask(task_id=task.id, node_id=node, status=replace(status, timestamp=now))
            for task in state.tasks_of_node(node)
            if (status := self._unreported.pop(task.id, None)) and task.status.state <= S.RUNNING
        ]
        if ended:
            await self.world.store.propose(ended)

    async def connect(self, node):
        """The agent reports what has happened meanwhile, and stops what is no longer assigned."""
        await self._report(node)
        for running in self.tasks_on(node):
            task = self.world.state.tasks.get(running.id)
            if task is None or task.status.state > S.RUNNING:
                self._forget(running)
        del self.silent_since[node]
        self.world.disks.silent.discard(node)
        self.agents.unreachable.discard(node)
        await self.describe(node, is_shutting_down=False)
        await self.world.change_node(node, state=NodeState.READY)

    def hold_moves(self):
        """A move makes no progress while its source is silent."""
        disks = self.world.disks
        disks._step = lambda state, move, now, step=disks._step: (
            MoveProgress()
            if move.source_id in disks.silent and move.phase.is_active
            else step(state, move, now)
        )

    async def describe(self, node_id, *, is_shutting_down):
        node = self.world.state.nodes[node_id]
        description = replace(node.description, is_shutting_down=is_shutting_down)
        await self.world.store.propose([Update(object=replace(node, description=description))])

    async def shut_down(self, node):
        """As the agent does before swarmd exits."""

        def source_of(assigned):
            is_syncing = bool(assigned.sync_id) and self.agents.is_connected(assigned)
            # These hosts have a leader, which requests the sync.
            unpaired = replace(assigned, pair=None)
            return SimpleNamespace(assigned=unpaired, is_syncing=is_syncing)

        def own_standbys():
            found = standby_assignments(self.world.state, node)
            return [source_of(standby) for standby in found if standby.source_id == node]

        if own_standbys():
            await self.describe(node, is_shutting_down=True)
            for task in self.tasks_on(node):
                self._write(task)
            self.stop(node, STOPPED_FOR_SHUTDOWN)
            await self._report(node)
            await await_last_writes(own_standbys, lambda: False, lambda: True, self.world.clock)


class OperatedSwarm:
    """``tests.support.careless_operator.Site``."""

    def __init__(self, loop, hosts, swarmctl, directory):
        self._run, self._hosts, self._world = loop.run_until_complete, hosts, hosts.world
        self.swarmctl, self.directory, self.oracle = swarmctl, directory, hosts.oracle
        self.now, self.true_time = hosts.world.clock.now, hosts.world.host_clocks.true_time
        self.workers = [one for one in hosts.world.state.nodes if one != MANAGER]
        self._names = (f"w{number}" for number in itertools.count(len(self.workers) + 1))

    def wait(self, seconds):
        self._run(self._world.clock.advance(seconds))

    def containers(self, version, *, is_broken):
        return (
            {"image": DATABASE, "ports": [{"target": 5432, "published": 5432, "mode": "host"}]},
            {"image": MIGRATION, "command": [str(version)]},
            {"image": "unhealthy:1" if is_broken else "web:1", "command": [str(version)]},
        )

    def disks(self):
        """Nothing is ever recovered from a clone, so its volumes do not count."""

        def copies(node):
            yield from (one.rows for one in self._world.disks.of(node).values() if not one.clone_id)
            for standby in self._hosts.agents.stored[node].values():
                yield from standby.values()

        return {node: set().union(*copies(node)) for node in self.workers}

    def schema(self):
        return {-one for one in self._hosts.reachable_data() or () if one < 0}

    def prune(self, node):
        """The worker's own rule decides; the simulated hosts have no API."""
        disks, tasks = self._world.disks, self._hosts.tasks_on(node)
        held = dict(one for task in tasks for one in disks.mount(task, self.now()))
        volumes = SimpleNamespace(_held=held, assigned=disks.assigned[node])
        for name, one in list(disks.of(node).items()):
            volume = Volume(name=name, created_at=one.created_at, move_id=one.move_id)
            if LocalVolumes.is_dangling(volumes, volume):
                self.oracle.note(f"  {node} prunes {name}")
                disks.remove(node, name)
        self._run(self._world.poke_disks(node))

    def cut_off(self, node):
        self._hosts.disconnect(node)

    def cut_power(self, node):
        self._hosts.stop(node, LOST_WITH_HOST)
        self._hosts.agents.restart(node, has_rebooted=True)
        self._hosts.disconnect(node)

    def shut_down(self, node):
        async def shut_down():
            async with asyncio.TaskGroup() as group:
                exiting = group.create_task(self._hosts.shut_down(node))
                while not exiting.done():
                    await self._world.clock.advance(0.5)

        self._run(shut_down())
        self.cut_power(node)
        return True

    def bring_back(self, node):
        self._run(self._hosts.connect(node))

    def replace(self, node):
        self.workers[self.workers.index(node)] = name = next(self._names)
        self._run(self._world.add_node(name))

    def stop_manager(self, seconds):
        hosts = self._hosts
        self._run(self._world.abdicate())
        hosts.has_manager = False
        for node in self.workers:
            hosts.disconnect(node)
        self.wait(seconds)
        self._run(self._world.lead())
        for node in self.workers:
            self.bring_back(node)
        hosts.has_manager = True


async def _serve(seed, hosts, started, ended):
    async with (
        world(seed=seed, nodes=(MANAGER, "w1", "w2", "w3"), behaviour=hosts) as made,
        with_standbys(made) as agents,
        asyncio.TaskGroup() as group,
    ):
        clock, manager = made.clock, made.state.nodes[MANAGER]
        hosts.world, hosts.agents, made.disks.copy_seconds = made, agents, 2.0
        hosts.oracle = hosts.new_oracle()
        hosts.hold_moves()
        spec = replace(manager.spec, role=Role.MANAGER)
        manager = replace(
            manager, spec=spec, description=replace(manager.description, router=SERVING)
        )
        await made.store.propose([Update(object=manager)])
        await made.upgrade()
        clocks = HostClocks(made, MANAGER)
        await made.lead()
        node = FakeNode(clock)
        node.node_id, node.state, node.manager = MANAGER, LocalState.ACTIVE, FakeManager(made.store)
        hosts.endpoints = ApiSwarm(
            clocks.wall(MANAGER), node, FakeEngine(), EventLog(clock)
        ).endpoints(seed)
        application = engine_application(hosts.endpoints, server="swarmd/test")
        runner = web.AppRunner(application, access_log=None, handler_cancellation=True)
        await runner.setup()
        running = [group.create_task(hosts.run()), group.create_task(hosts.report_requests())]
        stepping = clocks.keep_stepping(random.Random(f"clocks {seed}"), hosts.oracle.note)
        running.append(group.create_task(stepping))
        started.set_result(runner.server)
        await ended.wait()
        for task in running:
            task.cancel()
        await runner.cleanup()


async def _without_thread(function, *arguments, **keywords):
    """Virtual time would pass while a thread works, and more of it on a busy machine."""
    return function(*arguments, **keywords)


@contextlib.contextmanager
def operated_swarm(seed, directory, new_hosts=Hosts, new_site=OperatedSwarm):
    with asyncio.Runner() as runner, pytest.MonkeyPatch.context() as monkeypatch:
        loop, hosts, ended = runner.get_loop(), new_hosts(), asyncio.Event()
        started = loop.create_future()
        serving = loop.create_task(_serve(seed, hosts, started, ended))
        loop.run_until_complete(asyncio.wait((started, serving), return_when="FIRST_COMPLETED"))
        calendar = CALENDAR.set(lambda at: hosts.world.state.time.to_calendar(at))  # noqa: PLW0108 - it changes
        try:
            clock = hosts.world.clock
            monkeypatch.setattr(loop, "time", clock.now)  # for the handlers' timeouts
            monkeypatch.setattr(asyncio, "to_thread", _without_thread)
            swarmctl = VirtualSwarmctl(loop, clock, started.result(), monkeypatch)
            yield new_site(loop, hosts, swarmctl, directory)
        finally:
            CALENDAR.reset(calendar)
            ended.set()
            loop.run_until_complete(serving)
