"""A manager's loops over a store in memory, with agents that only pretend, in virtual time."""

import asyncio
import math
import random
from collections.abc import AsyncIterator, Callable, Container, Coroutine, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Any

from common.errors import StaleVersionError
from common.features import SUPPORTED
from common.ids import id_source
from common.labels.values import parse_action
from common.model.cluster import Cluster
from common.model.container_spec import ContainerSpec
from common.model.node import Availability, Node, NodeState
from common.model.service import Outcome, PinnedImage, Replicated, Service, ServiceSpec
from common.model.task import ListeningPorts, Task, TaskState, TaskStatus
from common.services.revisions import current_revision, is_under_way, is_unfinished
from manager.api.rollouts import acted, changes_of
from manager.autoscaling.measurements import Measurements
from manager.cluster.clock.clocks import DerivedClock
from manager.cluster.control_loop import run_together
from manager.data.moves.drains import with_spec
from manager.data.restores.rolled_back_state import rolled_back_objects
from manager.dispatcher.assignments.assignment_set import with_port_query
from manager.node import run_loops
from manager.orchestrator import transitions
from manager.orchestrator.spec_changes import image_of
from manager.store.changes import Create, Delete, ObserveTask, Update
from manager.store.decision import Decision, NewId
from manager.store.snapshot import Copies, pack_snapshot, unpack_snapshot
from manager.store.state import State
from manager.store.store import Store, memory_store
from manager.store.watch import Changed
from manager.volumes.history_notes import rolled_back
from tests.support.builders import node
from tests.support.fake_clock import FakeClock
from tests.support.fake_disks import FakeDisks

S = TaskState
TRIES_MAX = 5
_WALK = (S.ASSIGNED, S.ACCEPTED, S.PREPARING, S.READY, S.STARTING, S.RUNNING)


class World:
    """The store, its clock, the loops of a leader, and the nodes that answer."""

    def __init__(self, store: Store, clock: FakeClock, rng: random.Random) -> None:
        self.store, self.clock, self.rng = store, clock, rng
        self._loops: asyncio.Task[None] | None = None
        self.host_clocks = None
        """See ``host_clocks``. Without them, all hosts have the true time."""
        self.leader_clock = DerivedClock(clock, self._leader_time)
        self.disks = FakeDisks()
        self.measurements = Measurements(clock.monotonic)
        self._features: tuple[str, ...] = ()
        self.tags: dict[str, str] = {}
        """What tags are resolved to. A "digest" is an image, too, and says how its tasks behave."""
        self.knows_missing_images = False
        self.also_leads: Callable[[], Coroutine[None, None, None]] | None = None
        """Further work of each leader."""
        self.behind_until = -math.inf
        """Until when the swarm is behind with its work."""
        self.pulling_nodes: set[str] = set()
        """Those that still pull the image of a successor without a node."""

    def _leader_time(self) -> float:
        return (self.host_clocks.current if self.host_clocks else self.clock).now()

    async def lead(self) -> None:
        """Runs the loops, instead of those that ran before: a change of leader."""
        await self.abdicate()
        self.measurements.clear()
        self._loops = asyncio.get_running_loop().create_task(self._run_loops())

    async def abdicate(self) -> None:
        """Ends the loops, as the loss of leadership does."""
        if self._loops is not None:
            self._loops.cancel()
            with suppress(asyncio.CancelledError):
                await self._loops

    async def _run_loops(self) -> None:
        async with asyncio.TaskGroup() as group:
            if self.host_clocks:
                await self.host_clocks.begin(group)
            if self.also_leads:
                group.create_task(self.also_leads())
            await run_loops(
                self.store,
                self.leader_clock,
                self.rng,
                None,
                self._seconds_since_behind,
                self.measurements,
                is_pulling=lambda _successor, old: old.node_id in self.pulling_nodes,
            )

    def _seconds_since_behind(self) -> float:
        return max(0.0, self.clock.now() - self.behind_until)

    @property
    def state(self) -> State:
        return self.store.state

    async def create(self, name: str, spec: ServiceSpec) -> Service:
        """A user's create, as the API writes it; the name is its id."""
        new = transitions.created(name, spec, self.store.now(), self._image(spec))
        await self.store.propose([Create(object=new)])
        return new

    async def change_spec(self, name: str, **fields: Any) -> Service:
        """A user's update, as the API writes it."""

        def update(old: Service) -> Service:
            spec, tasks = replace(old.spec, **fields), self.state.tasks_of_service(name)
            image = self._image(spec) if transitions.resolves_image(old, spec) else None
            return transitions.updated(old, spec, tasks, self.store.now(), image=image)

        return await self._write(name, update)

    async def act(self, name: str, action: str) -> Service:
        """A user's "pause", "promote", "rollback:3", …, as the API writes it."""
        return await self._write(
            name, lambda old: acted(self.state, old, parse_action(action), self.store.now())[0]
        )

    async def _write(self, name: str, transition: Callable[[Service], Service]) -> Service:
        """Tried again when a loop wrote meanwhile."""
        for _ in range(TRIES_MAX):
            old = self.state.services[name]
            new = transition(old)
            with suppress(StaleVersionError):
                await self.store.propose(changes_of(self.state, old, new, self.store.now()))
                return new
        raise AssertionError(f"{name} is never at rest")

    def _image(self, spec: ServiceSpec) -> PinnedImage:
        image = image_of(spec)
        if image == "missing" and self.knows_missing_images:
            return PinnedImage(missing="No such image: missing")
        return PinnedImage(digest=self.tags.get(image, ""))

    async def add_node(self, name: str, *, hostname: str = "") -> None:
        new = replace(node(hostname or name, features=self._features), id=name)
        await self.store.propose([Create(object=new)])

    async def upgrade(self, *old_nodes: str) -> None:
        """Enables all features; every node but these supports them."""
        self._features = SUPPORTED
        changes = [Update(object=replace(self.state.cluster(), features=SUPPORTED))]
        for one in self.state.nodes.values():
            if one.id not in old_nodes:
                description = replace(one.description, features=SUPPORTED)
                changes.append(Update(object=replace(one, description=description)))
        await self.store.propose(changes)

    async def poke_disks(self, node_id: str) -> None:
        """Has a node report its volumes, after a test has changed them."""
        await self.store.propose([Update(object=self.state.nodes[node_id])])

    async def change_node(
        self,
        name: str,
        *,
        state: NodeState | None = None,
        availability: Availability | None = None,
        labels: dict[str, str] | None = None,
    ) -> None:
        old = self.state.nodes[name]
        status = old.status if state is None else replace(old.status, state=state)
        spec = old.spec if availability is None else replace(old.spec, availability=availability)
        spec = spec if labels is None else replace(spec, labels=labels)
        new = replace(old, status=status)
        if state is NodeState.READY:
            new = replace(new, has_abandoned_volumes=False)
        if spec != old.spec:
            new = with_spec(new, spec, self.store.now())
        await self.store.propose([Update(object=new)])

    async def remove_node(self, name: str) -> None:
        orphans = [
            ObserveTask(task_id=t.id, node_id=name, status=TaskStatus(state=S.ORPHANED))
            for t in self.state.tasks_of_node(name)
        ]
        await self.store.propose([*orphans, Delete(table="node", id=name)])

    async def roll_back(self, saved: State, *, has_log: bool = True) -> None:
        """A snapshot rollback. No node is ready until the test says so."""
        await self.abdicate()
        state, now = self.state, self.clock.now()
        objects = rolled_back_objects(saved, state if has_log else None, now)
        objects["cluster"] = [rolled_back(saved.cluster(), now)]
        objects["node"] = [
            one
            if one.status.state is NodeState.DOWN
            else replace(one, status=replace(one.status, state=NodeState.UNKNOWN))
            for one in saved.nodes.values()
        ]
        # The index continues, because the simulated agents keep running.
        copies = Copies(index=state.index, epoch=0, objects=objects, requests=(), answers=())
        state.become(unpack_snapshot(pack_snapshot(copies)).state)
        await self.lead()

    async def end(self, task: Task, state: TaskState) -> None:
        """Lets a task come to an end of its own."""
        status = TaskStatus(state=state, timestamp=self.clock.now())
        await self.store.propose(
            [ObserveTask(task_id=task.id, node_id=task.node_id, status=status)]
        )


@asynccontextmanager
async def world(
    *, seed: int = 0, nodes: Iterable[str] = (), behaviour: "Behaviour | None" = None
) -> AsyncIterator[World]:
    """Runs all loops of a leader, and agents on every node that is ready."""
    rng = random.Random(seed)
    clock = FakeClock()
    store = memory_store(DerivedClock(clock, lambda: made.leader_clock.now()), rng)  # noqa: PLW0108 - defined below
    made = World(store, clock, rng)
    await store.propose([Create(object=Cluster(id="cluster"))])
    async with asyncio.TaskGroup() as group:
        agents = Agents(behaviour or steady, made.disks.silent)
        pretending = group.create_task(
            run_together([agents], store, made.leader_clock, id_source(rng))
        )
        disks = group.create_task(run_together([made.disks], store, clock, id_source(rng)))
        watching = group.create_task(watch_for_steps_back(store))
        await made.lead()
        for name in nodes:
            await made.add_node(name)
        await clock.advance(0)
        yield made
        await made.abdicate()
        pretending.cancel()
        disks.cancel()
        watching.cancel()


async def watch_for_steps_back(store: Store) -> None:
    """Fails as soon as a task goes back in state, or moves to another node, or an update completes untested."""
    async with store.watch() as watch:
        async for committed in watch:
            for change in committed.changed:
                match change.old, change.new:
                    case Task() as old, Task() as new:
                        assert new.status.state >= old.status.state
                        assert new.desired_state >= old.desired_state
                        assert old.node_id in ("", new.node_id)
                    case Service() as before, Service() as service:
                        _check_completion(store.state, before, service)
                    case _:
                        pass


def _check_completion(state: State, old: Service, new: Service) -> None:
    """Docker's clients take ``completed`` for success, so it needs a task that has run, or none that is to."""
    is_news = is_under_way(old) and not is_unfinished(new) and new.update_status is not None
    if is_news and isinstance(new.spec.mode, Replicated) and new.spec.mode.replicas:
        tasks = state.tasks_of_service(new.id)
        is_awaited = any(task.desired_state <= S.RUNNING for task in tasks)
        assert current_revision(new).outcome is not Outcome.PENDING or not is_awaited, new.id


Behaviour = Callable[[Task, float], tuple[TaskState | None, float | None]]
"""What an agent sees of a task next, and when to look again; it is asked only while its node is ready."""


def container_of(task: Task) -> ContainerSpec:
    """The task's container, with the image that its tag was resolved to."""
    container = task.spec.container_spec or ContainerSpec()
    return replace(container, image=task.image_digest) if task.image_digest else container


def steady(task: Task, now: float) -> tuple[TaskState | None, float | None]:
    """What the image says: ``missing`` is no image, ``crash:N`` fails after N seconds, ``exit:N`` completes,
    ``slow:N`` stops N seconds after it is told, ``hang`` never gets ready, ``late:N`` can be pulled N seconds after its
    task was made, ``private`` only with the credentials ``good``, ``only-on:n1`` only on that node,
    ``starts:N`` is healthy after N seconds, ``unhealthy:N`` fails then instead, ``fails-on:n2`` does not start there;
    all else runs.
    """
    container = container_of(task)
    word, _, number = container.image.partition(":")
    state = task.status.state
    if task.desired_state >= S.SHUTDOWN:
        until = task.updated_at + float(number) if word == "slow" else now
        return (S.SHUTDOWN, None) if until <= now else (None, until)
    if state == S.RUNNING:
        ends = {"crash": S.FAILED, "exit": S.COMPLETE}.get(word)
        until = task.running_at + float(number) if ends else now
        return (ends, None) if until <= now else (None, until)
    if state == S.PREPARING and word in ("missing", "private", "late", "hang", "only-on"):
        return _prepare(task, container, now)
    if state == S.READY and task.desired_state < S.RUNNING:
        return None, None
    if state == S.STARTING and word in ("starts", "unhealthy", "fails-on"):
        return _start(task, word, number, now)
    return _WALK[_WALK.index(state) + 1], now


def _start(task: Task, word: str, number: str, now: float) -> tuple[TaskState | None, float | None]:
    """How a task fares that is not healthy at once."""
    if word == "fails-on":
        return S.FAILED if number == task.node_id else S.RUNNING, now
    until = task.status.applied_at + float(number)
    return (None, until) if now < until else (S.RUNNING if word == "starts" else S.FAILED, now)


def _prepare(
    task: Task, container: ContainerSpec, now: float
) -> tuple[TaskState | None, float | None]:
    """How a task fares whose image is not simply there."""
    word, _, number = container.image.partition(":")
    if (
        word == "missing"
        or _is_refused(container)
        or (word == "only-on" and number != task.node_id)
    ):
        return S.REJECTED, None
    if word == "hang":
        return None, None
    until = task.created_at + float(number) if word == "late" else now
    if now < until:
        return (None if task.status.err else S.PREPARING), until
    return S.READY, now


def _is_refused(container: ContainerSpec) -> bool:
    return container.image.startswith("private") and container.registry_auth != "good"


def _error(task: Task, seen: TaskState) -> str:
    """What an agent says of an image that it does not get, or not yet."""
    if seen is S.PREPARING is task.status.state:
        return "the registry does not answer"
    if seen is not S.REJECTED:
        return ""
    is_private = _is_refused(task.spec.container_spec or ContainerSpec())
    return "unauthorized: authentication required" if is_private else "No such image: missing"


def _listening_report(state: State, task: Task) -> ListeningPorts | None:
    """The answer to an open port query: these tasks listen on no port."""
    report = ListeningPorts(query=with_port_query(state, task).port_query)
    is_open = report.query and task.status.state is S.RUNNING and report != task.status.listening
    return report if is_open else None


class Agents:
    """The agents of all nodes, as a loop over tasks."""

    name = "pretended agents"
    kinds = (Node, Service, Task)
    settle_seconds = 0.0

    def __init__(self, behaviour: Behaviour, silent: Container[str] = ()) -> None:
        self._behaviour, self._silent = behaviour, silent

    def keys(self, state: State) -> Iterable[str]:
        return list(state.tasks)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        match changed.new:
            case Task(id=task_id):
                return (task_id,)
            case Node(id=node_id):
                return [task.id for task in state.tasks_of_node(node_id)]
            case Service(id=service_id, rollout=rollout) if rollout.port_query:
                return [task.id for task in state.tasks_of_service(service_id)]
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        task = state.tasks.get(key)
        if task is None or not S.ASSIGNED <= task.status.state <= S.RUNNING:
            return Decision()
        own = state.nodes.get(task.node_id)
        if own is None or own.status.state != NodeState.READY:
            return Decision()
        seen, again = self._behaviour(task, now)
        number = task.lease.number if task.lease else 0
        if seen is not None:
            status = TaskStatus(
                state=seen, timestamp=now, err=_error(task, seen), acknowledged_lease=number
            )
        elif own.id in self._silent:
            return Decision(look_again_at=again)
        elif task.status.state is S.RUNNING and number != task.status.acknowledged_lease:
            status = replace(task.status, acknowledged_lease=number)
        elif report := _listening_report(state, task):
            status = replace(task.status, listening=report)
        else:
            return Decision(look_again_at=again)
        return Decision(changes=(ObserveTask(task_id=key, node_id=own.id, status=status),))
