"""What a service waits for, out of its label and the tasks of others."""

from types import SimpleNamespace

import pytest

from common.model.node import Node, NodeState, NodeStatus
from common.model.service import Replicated, Service, ServiceSpec, UpdateState, UpdateStatus
from common.model.task import Task, TaskState, TaskStatus
from common.services.depends_on import LABEL
from manager.orchestrator.dependencies import WaitingServices, circle, waits_for

RUNNING, SHUTDOWN = TaskState.RUNNING, TaskState.SHUTDOWN


def service(name, needs="", replicas=1, **more):
    labels = {LABEL: needs} if needs else {}
    spec = ServiceSpec(name=name, labels=labels, mode=Replicated(replicas=replicas))
    return Service(id=f"{name}-id", spec=spec, **more)


def task(state, slot=1, desired=RUNNING):
    status = TaskStatus(timestamp=0.0, state=state, message="")
    return Task(
        id=f"{slot}",
        service_id="db-id",
        node_id="n1",
        slot=slot,
        desired_state=desired,
        status=status,
    )


UPDATING = UpdateStatus(state=UpdateState.UPDATING)
CASES = {
    "nothing is asked for": ("", service("db"), [], ""),
    "it is not there": ("db", None, [], "waiting for service db, which does not exist"),
    "it is not there, and optional": ("db:optional", None, [], ""),
    "it has no task, and is optional": ("db:healthy:optional", service("db"), [], ""),
    "it has no replicas": ("db:healthy", service("db", replicas=0), [], ""),
    "it has started and finished": ("db", service("db"), [task(TaskState.COMPLETE, desired=SHUTDOWN)], ""),
    "it has crashed and is about to restart": (
        "db", service("db"), [task(TaskState.FAILED, desired=SHUTDOWN), task(TaskState.PENDING, 2)],
        "waiting for service db to start",
    ),
    "no task yet": ("db", service("db"), [], "waiting for service db to start"),
    "it starts": ("db", service("db"), [task(TaskState.STARTING)], ""),
    "it is not healthy yet": (
        "db:healthy", service("db"), [task(TaskState.STARTING)], "waiting for service db to be healthy"
    ),
    "it is healthy": ("db:healthy", service("db"), [task(RUNNING)], ""),
    "only one that is to stop runs": (
        "db", service("db"), [task(RUNNING, desired=SHUTDOWN)], "waiting for service db to start"
    ),
    "one of two replicas has completed": (
        "db:completed", service("db", replicas=2), [task(TaskState.COMPLETE), task(RUNNING, 2)],
        "waiting for service db to complete",
    ),
    "both have completed": (
        "db:completed", service("db", replicas=2),
        [task(TaskState.COMPLETE, desired=SHUTDOWN), task(TaskState.COMPLETE, 2)], "",
    ),
    "it failed": (
        "db:completed", service("db"), [task(TaskState.FAILED)], "waiting for service db to complete"
    ),
    "its update goes on": (
        "db:restart", service("db", update_status=UPDATING), [task(RUNNING)],
        "waiting for the update of service db",
    ),
}  # fmt: skip


@pytest.mark.parametrize(("needs", "other", "tasks", "expected"), CASES.values(), ids=CASES)
def test_waits_for(needs, other, tasks, expected):
    swarm = SimpleNamespace(
        nodes={"n1": Node(id="n1", status=NodeStatus(state=NodeState.READY))},
        service_named=lambda _: other,
        tasks_of_service=lambda _: tasks,
    )
    assert waits_for(service("web", needs), swarm) == expected


def test_a_circle_is_found_over_several_services():
    known = {
        "api": service("api", "db"),
        "db": service("db", "cache,web"),
        "cache": service("cache"),
    }
    assert circle("web", ["api"], known.get) == ("web", "api", "db", "web")
    assert circle("web", ["web"], known.get) == ("web", "web")
    assert circle("web", ["cache"], known.get) == ()


def test_a_service_is_woken_by_those_that_it_waits_for():
    waiting = WaitingServices()
    waiting.note("web", ("db", "cache", "db"))
    waiting.note("api", ("db",))
    assert waiting.on("db") == ("web", "api")
    waiting.note("web")
    assert (waiting.on("db"), waiting.on("cache")) == (("api",), ())
