"""The site of ``tests.support.release_operator``: a router's real table follows the leader's real records.

The router gets each commit at once, so the oracle sees every state that a real one could have.
"""

import contextlib
from dataclasses import dataclass, field, replace

from common.ids import id_source
from common.model.service import Outcome
from common.model.task import Task, TaskState
from common.protocol.network_records import ROUTERS
from common.routes.labels import serving
from common.services.revisions import is_under_way
from manager.dispatcher.assignments.network_records import RecordTable
from manager.routes.tls.driver import drive_certificates
from manager.store.changes import Update
from tests.simulation.operated_swarm import Hosts, OperatedSwarm, operated_swarm
from tests.support.careless_operator import STACK
from tests.support.fake_swarm import FakeConfirmations
from tests.support.release_files import ROUTES
from tests.support.release_oracle import ReleaseOracle, Response, Rule
from tests.support.routes import SERVING
from tests.support.world import container_of, steady
from worker.router.pool import Upstream
from worker.router.table import RouteTable

S = TaskState
WRITER_STOP_SECONDS = 3


@dataclass
class RoutedHosts(Hosts):
    """They never fail. A writer has its volume from its start until it has stopped, which takes time."""

    _writers: dict[str, Task] = field(default_factory=dict)
    _stops_at: dict[str, float] = field(default_factory=dict)
    _data_node: str = ""

    def new_oracle(self):
        return ReleaseOracle(self.world.clock.now)

    def __call__(self, task, now):
        seen, again = steady(task, now)
        if seen is S.STARTING and container_of(task).mounts:
            if any(self._is_stopping_on(task.node_id, writer) for writer in self._writers.values()):
                return None, now + 0.5  # as ``worker.agent.exclusion`` does
            self._start_writer(task, now)
        elif seen is S.SHUTDOWN and task.id in self._writers:
            stops_at = self._stops_at.setdefault(task.id, now + WRITER_STOP_SECONDS)
            if now < stops_at:
                return None, stops_at
        if seen is not None and seen > S.RUNNING:
            self._writers.pop(task.id, None)
        return seen, again

    def _is_stopping_on(self, node_id, writer):
        return (
            writer.node_id == node_id
            and self.world.state.tasks[writer.id].desired_state > S.RUNNING
        )

    def _start_writer(self, task, now):
        self._data_node = self._data_node or task.node_id
        if task.node_id != self._data_node:
            self.oracle.violated(Rule.DATA, f"{task.service_name} starts on {task.node_id}")
        for other in self._writers.values():
            if other.id != task.id:
                self.oracle.violated(
                    Rule.ONE_WRITER, f"{task.service_name} starts beside {other.service_name}"
                )
        self._writers[task.id] = task
        self.world.disks.mount(task, now)

    async def report_requests(self):
        """No service has an error limit, so no report is awaited."""


class Router:
    """It is a watch of the store that is notified synchronously, because a reader could skip a state."""

    kinds = ()

    def __init__(self, state, oracle):
        self._state, self._oracle, self._table = state, oracle, RouteTable()
        self._records, self._received = RecordTable(state), {}
        self._receive()

    def reconnect(self):
        """A new leader derives all records from the store."""
        self._records = RecordTable(self._state)
        self._receive()

    def notify(self, committed):
        if self._records.see(committed.changed):
            self._receive()

    def wake(self):
        """It has no reader."""

    def _receive(self):
        old = self._received
        new = {**self._records.of(ROUTERS), **self._records.of(self._records.ingress_id())}
        self._table.update(new, [key for key in old | new if old.get(key) is not new.get(key)])
        self._received = new
        self._oracle.observe({route: self._request(route) for route in ROUTES})

    def _request(self, url):
        host, slash, path = url.partition("/")
        record = self._table.hosts.get(host)
        routes = {served.route: served for served in record.routes} if record else {}
        if (route := serving(list(routes), host, slash + path)) is None:
            return Response(error="404")
        if host not in self._table.certificates:
            return Response(error="no certificate")
        if route.maintenance:
            return Response(error="503")
        served = routes[route]
        targets = self._table.targets(Upstream(served.service_id, route.port))
        endpoints = (self._table.tasks[target.partition(":")[0]] for target in targets)
        tasks = [self._state.tasks[endpoint.task_id] for endpoint in endpoints]
        is_running = bool(tasks) and all(task.status.state is S.RUNNING for task in tasks)
        return Response(
            error="" if is_running or self._table.is_queued(served.service_id) else "503",
            service=served.service_name.removeprefix(f"{STACK}_"),
            versions=frozenset(int(container_of(task).args[0]) for task in tasks),
            is_restricted=bool(route.allowed),
        )


async def serve_routes(made):
    """Makes every node a router, and the next leader issue certificates."""
    for node in list(made.state.nodes.values()):
        description = replace(node.description, router=SERVING)
        await made.store.propose([Update(object=replace(node, description=description))])
    made.also_leads = lambda: drive_certificates(
        made.store, made.leader_clock, id_source(made.rng), FakeConfirmations()
    )


class OperatedRoutes(OperatedSwarm):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        made = self._world
        self._run(serve_routes(made))
        self._router = Router(made.state, self.oracle)
        made.store._replica.watchers.add(self._router)
        self.change_leader(0)

    def wait(self, seconds):
        super().wait(seconds)
        self.oracle.observe(self.oracle.responses)  # queued requests age without a commit

    def change_leader(self, election_seconds):
        self._run(self._world.abdicate())
        self.wait(election_seconds)
        self._router.reconnect()
        self._run(self._world.lead())

    @contextlib.contextmanager
    def second_client(self):
        first = self.swarmctl
        try:
            with first.second_client() as self.swarmctl:
                yield
        finally:
            self.swarmctl = first

    def services(self):
        services = self._world.state.services.values()
        return {service.spec.name.removeprefix(f"{STACK}_") for service in services}

    def is_releasing(self):
        releases = self._world.state.releases.values()
        return any(release.outcome is Outcome.PENDING for release in releases)

    def is_at_rest(self):
        services = self._world.state.services.values()
        return not (self.is_releasing() or any(map(is_under_way, services)))


def operated_routes(seed, directory):
    return operated_swarm(seed, directory, RoutedHosts, OperatedRoutes)
