"""The site of ``tests.support.rewind_operator``: a database, its migration, uploads and a web service."""

from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
from aiohttp import web

from common.access.permissions import CALLER
from common.engine_api.application import engine_application
from common.engine_api.endpoints import restricted
from common.model.protection import Protection
from common.model.service import Outcome
from common.model.stack import Release
from common.model.task import TaskState
from common.releases.latest import latest_release, pending_release
from common.routes.labels import LABEL
from common.services.revisions import is_under_way
from manager.orchestrator.dependencies import waits_for
from manager.orchestrator.gaps import expects_task
from tests.simulation.operated_routes import serve_routes
from tests.simulation.operated_stack import OperatedStack, StackHosts
from tests.simulation.operated_swarm import Hosts, operated_swarm
from tests.support.careless_operator import STACK, VOLUME
from tests.support.protected import protect
from tests.support.rewind_oracle import RewindOracle, Rule
from tests.support.world import container_of, steady

S = TaskState


def _version(task):
    return int(next(iter(container_of(task).args), 0))


def _is_migration(task):
    return task.service_name == f"{STACK}_migrate"


@dataclass
class RewoundHosts(StackHosts):
    migrated: list[int] = field(default_factory=list)
    """The version of each task of the migration."""
    is_idle: bool = False
    run = Hosts.run

    def new_oracle(self):
        return RewindOracle(self.world.clock.now)

    async def report_requests(self):
        """No service has an error limit, so no report is awaited."""

    def __call__(self, task, now):
        if task.node_id in self.silent_since:
            return None, None
        seen, again = steady(task, now)
        if task.id in self.running:
            self.running[task.id] = task
            if seen is S.COMPLETE and self.database() is None:
                return None, now + 1
            if seen is not None and seen > S.RUNNING:
                self._write(task)
                self._forget(task)
        elif seen is S.RUNNING:
            self.oracle.note(f"  {task.service_name} v{_version(task)} starts on {task.node_id}")
            self.running[task.id] = task
            if _is_migration(task):
                self.migrated.append(_version(task))
                self.oracle.migrating(_version(task))
            self._write(task)
        return seen, again

    def database(self):
        """The node of the running database."""
        tasks = (task for task in self.running.values() if task.node_id not in self.silent_since)
        names = (f"{STACK}_db", f"{STACK}_store")
        return next((task.node_id for task in tasks if task.service_name in names), None)

    def _write(self, task):
        for name, volume in self._mount(task).items() if container_of(task).mounts else ():
            self.oracle.found(name, task.node_id, volume.rows)
            volume.rows += [] if self.is_idle else [self.next_row()]
            self.oracle.wrote(name, task.node_id, volume.rows)
        if not (version := _version(task)) or task.node_id in self.silent_since:
            return
        if node := self.database():
            rows = self.world.disks.of(node)[VOLUME].rows
            if not _is_migration(task):
                self.oracle.served(task.service_name, version, rows)
            elif -version not in rows:
                rows.remove(max(rows))
                rows.append(-version)
                self.oracle.wrote(VOLUME, node, rows)


class Observer:
    """It is a watch of the store that is notified synchronously, so it sees the state after every entry."""

    kinds = ()

    def __init__(self, hosts):
        self._hosts, self._state, self._oracle = hosts, hosts.world.state, hosts.oracle
        self.expects_route = False

    def notify(self, committed):
        for change in committed.changed:
            match change.old, change.new:
                case Release(has_rewound=False), Release(has_rewound=True):
                    self._oracle.committed()
        if self._hosts.silent_since and not pending_release(self._state, STACK):
            self.expects_route = False  # this is an ordinary outage
        routed = (item for item in self._state.services.values() if LABEL in item.spec.labels)
        if self.expects_route and not any(expects_task(self._state, item) for item in routed):
            self.expects_route = False
            self._oracle.violated(Rule.QUEUED, "it answers 503")

    def wake(self):
        """It has no reader."""


class OperatedRewinds(OperatedStack):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.hosts, self.world, self.run = self._hosts, self._world, self._run
        self.state, self.agents = self.world.state, self.hosts.agents
        self.agents.send_seconds = 1.0
        self.world.host_clocks.step_some = lambda *_: {}  # a step makes `--at` ambiguous
        self.observer = Observer(self.hosts)
        self.world.store._replica.watchers.add(self.observer)
        self.run(serve_routes(self.world))
        self.change_leader()

    @property
    def release(self):
        return latest_release(self.state, STACK)

    @property
    def standby(self):
        """That of the database."""
        return next(iter(self.state.standbys_by_volume.of(VOLUME)))

    def protect(self, *, is_local):
        """The command would spend most of the CPU time of a run on its drill."""
        for node in self.workers if is_local else ():
            self.run(self.world.remove_node(node))
        wanted = Protection(
            points_seconds=86400.0, failover_after_seconds=None if is_local else 0.0
        )
        self.run(protect(self.world, STACK, wanted))

    @contextmanager
    def called_by(self, caller):
        """Meanwhile swarmctl has this credential."""

        @web.middleware
        async def identify(request, handler):
            request[CALLER] = caller
            return await handler(request)

        endpoints = restricted(self.hosts.endpoints)
        runner = web.AppRunner(
            engine_application(endpoints, server="swarmd/test", middlewares=[identify])
        )
        self.run(runner.setup())
        with pytest.MonkeyPatch.context() as monkeypatch:
            monkeypatch.setattr(self.swarmctl, "_server", runner.server)
            yield
        self.run(runner.cleanup())

    def versions(self):
        """Of the running services."""
        tasks = self.hosts.running.values()
        return {task.service_name.removeprefix(f"{STACK}_"): _version(task) for task in tasks}

    def schema(self):
        return {-row for row in self.rows_in_use(VOLUME) if row < 0}

    def change_leader(self, election_seconds=0):
        self.run(self.world.abdicate())
        self.wait(election_seconds)
        self.run(self.world.lead())

    def is_at_rest(self):
        """A release that has ended halfway may leave services that wait for its migration."""
        services = [
            item for item in self.state.services.values() if not waits_for(item, self.state)
        ]
        running = {task.service_id for task in self.hosts.running.values()}
        return (
            self.release.outcome is not Outcome.PENDING
            and not any(map(is_under_way, services))
            and running >= {service.id for service in services if service.job_status is None}
            and not any(map(_is_migration, self.hosts.running.values()))
            and any(self.versions().values())
            and not any(recovery.is_active for recovery in self.state.recoveries.values())
        )

    def is_synced(self, since):
        """Whether each volume has one standby, which has the data of that time."""
        standbys = self.state.standbys.values()
        names = sorted(name for standby in standbys for name in standby.names)
        return names == self.volumes_in_use() and all(
            standby.target.points and standby.data_at >= since for standby in standbys
        )


def operated_rewinds(seed, directory):
    return operated_swarm(seed, directory, RewoundHosts, OperatedRewinds)
