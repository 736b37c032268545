"""What one agent is told, and when it counts as knowing it."""

from collections.abc import Iterable
from dataclasses import replace

import pytest

from common.model.cluster import Cluster, ClusterSpec, TaskDefaults
from common.model.container_spec import ContainerSpec, Driver, Mount, MountType
from common.model.node import Node, NodeDescription, NodeStatus, Role
from common.model.task import NetworkAttachment, Task, TaskSpec, TaskState, TaskStatus
from common.protocol.messages import Assignments, NodeTold, Register
from common.protocol.network_records import EndpointRecord, record_key
from manager.dispatcher.assignments.assignment_set import AssignmentSet
from manager.dispatcher.assignments.network_records import RecordTable
from manager.dispatcher.assignments.stopping_writers import STOPPING_WRITERS_MAX
from manager.store.watch import Changed
from tests.support.builders import network, secret, service, state_of, template_with

SECRET = secret("key")
SHUTDOWN = TaskState.SHUTDOWN


def numbered(node_id: str, number: int) -> Node:
    return Node(id=node_id, number=number, status=NodeStatus(addr=f"192.0.2.{number}"))


def placed(task_id: str, node_id: str, state: TaskState = TaskState.RUNNING) -> Task:
    place = NetworkAttachment(network_id="net", addresses=(f"10.9.0.{task_id[1:]}/24",))
    return Task(
        id=task_id,
        node_id=node_id,
        spec=template_with(SECRET),
        networks=(place,),
        status=TaskStatus(state=state),
    )


class World:
    """What there is to tell: ``t1`` runs on ``n1``, whose agent is briefed, and ``t2`` on ``n2``."""

    def __init__(self, protocol: int = 4) -> None:
        self.state = state_of(
            [
                SECRET,
                network(),
                numbered("n1", 1),
                numbered("n2", 2),
                placed("t1", "n1"),
                placed("t2", "n2"),
            ]
        )
        self.records = RecordTable(self.state)
        self.last_round = 0
        self.draining: set[str] = set()
        register = Register(node_id="n1", description=NodeDescription(), protocol=protocol)
        self.assignments = AssignmentSet(register, self)

    def node_told(self, node_id: str) -> NodeTold:
        return NodeTold(role=Role.WORKER, trust=node_id.encode(), issuer=b"")

    def is_draining(self, task_id: str) -> bool:
        return task_id in self.draining

    def change(self, task_id: str, **fields: object) -> None:
        old = self.state.tasks[task_id]
        item = Changed(old, replace(old, **fields))  # type: ignore[arg-type]
        self.state.put(self.state.index + 1, [item])
        for network_id, before in self.records.see([item]).items():
            if network_id in self.assignments.networks:
                self.assignments.records_changed(network_id, before)
        self.assignments.touch([task_id])

    def sent_again(self, task_id: str) -> list[Assignments]:
        """What is sent of a task whose desired state changes."""
        self.change(task_id, desired_state=TaskState.REMOVE)
        return self.assignments.incremental()

    def withdraw(self, task_id: str) -> None:
        """The task is to stop, and others are to leave it alone first."""
        self.last_round += 1
        self.draining.add(task_id)
        self.change(task_id, desired_state=SHUTDOWN)


def names(messages: Iterable[Assignments]) -> list[str]:
    """What was told, in its order."""
    found: list[str] = []
    for message in messages:
        found += [f"-{key}" for key in (*message.removed_task_ids, *message.removed_records)]
        found += map(record_key, message.records)
        found += [f"secret/{one.id}" for one in message.secrets]
        found += [f"{one.id} {one.desired_state.name.lower()}" for one in message.tasks]
    return found


RECORDS = ["node/n1", "node/n2", "network/net", "endpoint/net/t1", "endpoint/net/t2"]
PROTOCOLS = {
    "its tasks alone": (1, ["t1 running"]),
    "also what they need": (2, ["secret/key", "t1 running"]),
    "first of networks, then what tasks need, then the tasks": (
        4,
        [*RECORDS, "secret/key", "t1 running"],
    ),
}


@pytest.mark.parametrize("case", PROTOCOLS)
def test_an_agent_is_told_first_what_it_understands(case: str) -> None:
    protocol, expected = PROTOCOLS[case]
    world = World(protocol)
    assert names(world.assignments.complete()) == expected
    assert world.assignments.incremental() == []
    assert len(world.assignments.node_changes()) == (protocol > 1)
    world.assignments.node_changed()
    world.assignments.all_changed()
    assert (world.assignments.incremental(), world.assignments.node_changes()) == ([], [])


DIGEST = f"sha256:{'5' * 64}"
IMAGES = {
    "a tag": ("web:1", "web:1"),
    "a tag and the digest that a client has added": (f"web:1@{DIGEST}", "web:1"),
    "the same of a registry": (f"registry:5000/team/web:1@{DIGEST}", "registry:5000/team/web:1"),
    "a digest alone": (f"web@{DIGEST}", f"web@{DIGEST}"),
    "an id": (DIGEST, DIGEST),
}


@pytest.mark.parametrize("case", IMAGES)
def test_an_agent_of_the_former_release_gets_images_by_their_tags(case: str) -> None:
    image, known = IMAGES[case]
    spec = TaskSpec(container_spec=ContainerSpec(image=image))
    for protocol, expected in ((4, known), (5, image)):
        world = World(protocol)
        world.change("t1", spec=spec, desired_state=SHUTDOWN)
        for messages in (world.assignments.complete(), world.sent_again("t1")):
            (task,) = (task for message in messages for task in message.tasks)
            assert task.spec.container_spec is not None
            assert task.spec.container_spec.image == expected


def test_a_task_that_is_draining_runs_on_for_its_agent_until_it_is_let_go() -> None:
    world = World()
    world.assignments.complete()
    world.withdraw("t1")
    assert "t1 shutdown" not in names(world.assignments.incremental())
    assert not world.assignments.has_sent_stop("t1")
    assert "t1 running" in names(world.assignments.complete())
    world.draining.clear()
    world.assignments.touch(["t1"])
    assert names(world.assignments.incremental()) == ["t1 shutdown"]
    assert world.assignments.has_sent_stop("t1")


def test_an_agent_leaves_alone_what_was_withdrawn_once_it_has_that_in_force() -> None:
    world = World()
    assignments = world.assignments
    whole = assignments.complete()[-1].results_in
    assert not assignments.is_in_force
    world.withdraw("t2")
    [message] = assignments.incremental()
    [record] = message.records
    assert isinstance(record, EndpointRecord)
    assert not record.is_serving
    assignments.apply(whole)
    assert (assignments.is_in_force, assignments.last_round) == (True, 0)
    assignments.apply(message.results_in)
    assert assignments.last_round == 1


def test_a_network_that_is_left_counts_until_the_agent_sends_nothing_there() -> None:
    world = World()
    assignments = world.assignments
    assignments.apply(assignments.complete()[-1].results_in)
    world.change("t1", status=TaskStatus(state=TaskState.FAILED))
    messages = assignments.incremental()
    assert {"-network/net", "-endpoint/net/t2"} <= set(names(messages))
    assert "net" in assignments.networks
    assignments.apply(messages[-1].results_in)
    assert "net" not in assignments.networks


def test_an_address_is_told_of_one_task_at_a_time() -> None:
    """One that fails gives its address to the next, and both are told together with a task of the agent's own."""
    world = World()
    world.assignments.complete()
    address = world.state.tasks["t2"].networks
    world.change("t2", status=TaskStatus(state=TaskState.FAILED))
    for made in (replace(placed("t3", "n2"), networks=address), placed("t4", "n1")):
        world.state.put(world.state.index + 1, [Changed(None, replace(made, networks=()))])
        world.change(made.id, networks=made.networks)
    known = {"endpoint/net/t2"}
    for message in world.assignments.incremental():
        known.update(map(record_key, message.records))
        known.difference_update(message.removed_records)
        assert not {"endpoint/net/t2", "endpoint/net/t3"} <= known
    assert "endpoint/net/t3" in known


def test_a_task_without_a_log_driver_gets_the_default_of_the_swarm() -> None:
    world, default, own = World(), Driver(name="local"), Driver(name="none")
    cluster = Cluster(id="c", spec=ClusterSpec(task_defaults=TaskDefaults(log_driver=default)))
    chosen = replace(placed("t3", "n1"), spec=TaskSpec(log_driver=own))
    world.state.put(world.state.index + 1, [Changed(None, cluster), Changed(None, chosen)])

    sent = [task for message in world.assignments.complete() for task in message.tasks]

    assert {task.id: task.spec.log_driver for task in sent} == {"t1": default, "t3": own}


def test_a_default_log_driver_that_nodes_would_reject_is_not_applied() -> None:
    world, defaults = World(), TaskDefaults(log_driver=Driver(name="syslog"))
    cluster = Cluster(id="c", spec=ClusterSpec(task_defaults=defaults))
    world.state.put(world.state.index + 1, [Changed(None, cluster)])

    sent = [task for message in world.assignments.complete() for task in message.tasks]

    assert {task.id: task.spec.log_driver for task in sent} == {"t1": None}


@pytest.mark.parametrize(
    ("replicas", "desired", "volume", "count"),
    [
        (40, SHUTDOWN, "data-1", STOPPING_WRITERS_MAX),
        (40, SHUTDOWN, "data-{{.Task.Slot}}", STOPPING_WRITERS_MAX),
        (0, TaskState.RUNNING, "data-1", STOPPING_WRITERS_MAX),
        (40, TaskState.RUNNING, "data-1", 0),
        (40, SHUTDOWN, "logs-{{.Task.Slot}}", 0),
    ],
)
def test_a_new_task_names_the_writers_whose_stop_request_is_not_sent_yet(
    replicas: int, desired: TaskState, volume: str, count: int
) -> None:
    def writer(task: Task, service_id: str, source: str) -> Task:
        mount = Mount(type=MountType.VOLUME, source=source, target="/data")
        spec = TaskSpec(container_spec=ContainerSpec(image="db", mounts=(mount,)))
        return replace(task, service_id=service_id, spec=spec)

    world = World()
    world.draining = {f"t{number}" for number in range(10, 50)}
    old = [
        writer(replace(placed(one, "n1"), desired_state=desired), "old", volume)
        for one in world.draining
    ]
    new = writer(placed("t3", "n1", TaskState.ASSIGNED), "new", "data-1")
    added = [Changed(None, one) for one in (service(replicas, name="old"), *old, new)]
    world.state.put(world.state.index + 1, added)
    sent = {task.id: task for message in world.assignments.complete() for task in message.tasks}
    assert sent["t10"].desired_state is TaskState.RUNNING
    assert len(sent["t3"].stopping_writers) == count
    assert world.draining.issuperset(sent["t3"].stopping_writers)
