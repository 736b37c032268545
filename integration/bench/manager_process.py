"""A manager with its API as a process, without a worker: it is told what to do by lines of JSON.

    python -m integration.bench.manager_process DIRECTORY

Store, log with fsync, loops, dispatcher, API, event loop and collector are as in swarmd. The API answers at
``DIRECTORY/api.sock``.
"""

import asyncio
import logging
import random
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import uvloop
from aiohttp import web

from common.engine_api.application import engine_application
from common.events import EventLog
from common.ids import id_source
from common.model.cluster import Cluster
from common.model.config import Config, ConfigSpec
from common.model.container_spec import ContainerSpec
from common.model.copy import changed
from common.model.endpoint import EndpointSpec, PortConfig
from common.model.network import Network, NetworkSpec
from common.model.secret import Secret, SecretSpec
from common.model.service import Replicated, Service, ServiceSpec
from common.model.task import Task, TaskSpec, TaskState, TaskStatus
from common.protocol.stream import FramedStream, StreamBounds
from common.protocol.upgrade import StreamTarget
from common.system.clock import SystemClock
from common.system.process_limits import tune_garbage_collection
from integration.bench.told import obey
from manager.api import endpoint_table, tell_swarm_events
from manager.node import Manager
from manager.raft.membership import Peer
from manager.raft.storage.open_storage import Storage
from manager.security.audit.log import AuditLog
from manager.store.changes import Change, Create, ObserveTask
from manager.store.kinds import StoredObject
from manager.store.store import MAX_CHANGES_PER_ENTRY
from tests.support.builders import node as node_named
from tests.support.fake_swarm import CLUSTER_ID, NODE_ID, FakeEngine, FakeNode, ready_node
from tests.support.lone_member import SentLinks

IMAGE = "127.0.0.1:5000/none:1"
"""Never asked for: no task runs."""
STACK, SERVICES_PER_STACK = "com.docker.stack.namespace=shop", 5
TASKS_PER_SERVICE, NODES = 10, 100
SETTLED_SECONDS = 0.3
HEARTBEAT_SECONDS = 3600.0
MESSAGES = ("started", "serving")


class BenchedManager:
    """Does what it is told."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._clock, self._rng = SystemClock(), random.Random(1)
        self._new_id = id_source(self._rng)
        me = Peer(member_id="0" * 16, node_id=NODE_ID, address="127.0.0.1:0")
        self._manager = Manager(
            Storage.at(directory / "raft"),
            me,
            lambda _: SentLinks(),
            _dial,
            self._clock,
            self._rng,
        )
        self._store = self._manager.store
        self._numbers = dict.fromkeys(_OBJECTS, 0)
        self._reports = 0

    async def run(self) -> None:
        """Serves the API until standard input ends."""
        node, events = FakeNode(self._clock), EventLog(self._clock)
        node.node_id = NODE_ID
        node.manager = self._manager  # type: ignore[assignment]  # the real one
        audit = AuditLog(Path("/nonexistent"), self._clock)
        known = endpoint_table(node, FakeEngine(), events, audit, self._clock, self._rng)
        runner = web.AppRunner(
            engine_application(known, server="swarmd/bench"),
            access_log=None,
            handler_cancellation=True,
        )
        async with asyncio.TaskGroup() as group:
            await self._manager.log.start(bootstrap=True)
            running = [
                group.create_task(self._manager.run()),
                group.create_task(tell_swarm_events(self._store, events)),
            ]
            await self._manager.log.until_leader()
            first = [Create(object=_cluster()), Create(object=ready_node(NODE_ID))]
            await self._store.propose(first)
            await runner.setup()
            await web.UnixSite(runner, str(self._directory / "api.sock")).start()
            await obey(self._do)
            for task in running:
                task.cancel()
            await runner.cleanup()
            await self._manager.log.stop()

    async def _do(self, name: str, *arguments: Any) -> dict[str, Any]:
        answer: dict[str, Any] = await getattr(self, f"do_{name}")(*arguments)
        return answer

    # ---------------------------------------------------------------------------- what it is told

    async def do_cpu(self) -> dict[str, Any]:
        """Its processor time so far, once nothing is left to do."""
        await self._until_settled()
        return {"seconds": time.process_time()}

    async def do_fill(self, kind: str, count: int) -> dict[str, Any]:
        """Creates objects of a kind until there are so many."""
        before = self._numbers[kind]
        self._numbers[kind] = max(before, count)
        ids = [self._new_id() for _ in range(before, count)]
        objects = [
            _OBJECTS[kind](object_id, number) for number, object_id in enumerate(ids, before)
        ]
        await self._write([Create(object=one) for one in objects])
        await self._until_settled()
        return {"ids": ids}

    async def do_fill_tasks(self, count: int, node_count: int = NODES) -> dict[str, Any]:
        """Creates services with running tasks until there are so many tasks."""
        nodes = [f"node-{number}" for number in range(node_count)]
        missing = [
            Create(object=node_named(name)) for name in nodes if name not in self._store.state.nodes
        ]
        await self._write(missing)
        while len(self._store.state.tasks) < count:
            number = len(self._store.state.tasks)
            service = _service(self._new_id(), number, "tasks", replicas=TASKS_PER_SERVICE)
            tasks = [
                _running(self._new_id(), service, slot, nodes[(number + slot) % node_count])
                for slot in range(1, TASKS_PER_SERVICE + 1)
            ]
            await self._store.propose(
                [Create(object=service), *(Create(object=one) for one in tasks)]
            )
        await self._until_settled()
        return {"ids": list({task.service_id: None for task in self._store.state.tasks.values()})}

    async def do_report(self, count: int) -> dict[str, Any]:
        """Writes so many reports of tasks, one after the other as from so many agents."""
        tasks = self._rng.sample(list(self._store.state.tasks.values()), count)
        self._reports += 1
        message = MESSAGES[self._reports % len(MESSAGES)]
        for task in tasks:
            status = changed(task.status, message=message)
            report = ObserveTask(task_id=task.id, node_id=task.node_id, status=status)
            await self._store.propose([report])
        return {}

    async def _write(self, changes: Sequence[Change]) -> None:
        for start in range(0, len(changes), MAX_CHANGES_PER_ENTRY):
            await self._store.propose(changes[start : start + MAX_CHANGES_PER_ENTRY])

    async def _until_settled(self) -> None:
        """Waits until the loops propose nothing any more."""
        index = -1
        while index != self._store.state.index:
            index = self._store.state.index
            await asyncio.sleep(SETTLED_SECONDS)


def _cluster() -> Cluster:
    """Nodes have no sessions here: their heartbeats are due after the end."""
    cluster = Cluster(id=CLUSTER_ID)
    dispatcher = changed(cluster.spec.dispatcher, heartbeat_period_seconds=HEARTBEAT_SECONDS)
    return changed(cluster, spec=changed(cluster.spec, dispatcher=dispatcher))


async def _dial(_door: StreamTarget, _bounds: StreamBounds) -> FramedStream:
    raise AssertionError("there is no other manager")


def _service(
    service_id: str, number: int, word: str = "plain", *, replicas: int = 0, port: int = 0
) -> Service:
    container = ContainerSpec(image=IMAGE, env=("LOG_LEVEL=info", f"NUMBER={number}"))
    ports = (PortConfig(target_port=80, published_port=port),) if port else ()
    spec = ServiceSpec(
        name=f"{word}-{number}-x",
        labels=dict([STACK.split("=")]) if number < SERVICES_PER_STACK else {},
        task_template=TaskSpec(container_spec=container),
        mode=Replicated(replicas=replicas),
        endpoint_spec=EndpointSpec(ports=ports),
    )
    return Service(id=service_id, spec=spec)


def _running(task_id: str, service: Service, slot: int, node_id: str) -> Task:
    now = SystemClock().now()
    return Task(
        id=task_id,
        service_id=service.id,
        service_name=service.spec.name,
        slot=slot,
        spec=service.spec.task_template,
        node_id=node_id,
        desired_state=TaskState.RUNNING,
        status=TaskStatus(
            state=TaskState.RUNNING, timestamp=now, applied_at=now, message="started"
        ),
        running_at=now,
    )


_OBJECTS: Mapping[str, Callable[[str, int], StoredObject]] = {
    "service": _service,
    "service with a port": lambda one, number: _service(one, number, "port", port=1024 + number),
    "network": lambda one, number: Network(id=one, spec=NetworkSpec(name=f"net-{number}")),
    "secret": lambda one, number: Secret(id=one, spec=SecretSpec(name=f"s-{number}", data=b"s")),
    "config": lambda one, number: Config(id=one, spec=ConfigSpec(name=f"c-{number}", data=b"c")),
}
"""Makes an object of each kind, from its id and its number."""


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    tune_garbage_collection()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(BenchedManager(Path(sys.argv[1])).run())
