"""The problems that a survey finds in a state."""

import random
from dataclasses import replace
from typing import Any

import pytest

from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.container_spec import ContainerSpec, Mount, MountType
from common.model.endpoint import PortConfig
from common.model.failure import Failure, FailureHistory, trimmed
from common.model.node import Availability, Engine, ManagerStatus, Node, NodeState, Reachability
from common.model.policies import RestartCondition, RestartPolicy
from common.model.service import Service, UpdateState, UpdateStatus
from common.model.task import Task, TaskSpec, TaskState
from common.model.volume import VolumeCopy, VolumeUser
from manager.status.problems.services import REASONS_MAX
from manager.status.problems.survey import LISTED_PER_TYPE_MAX, Survey
from manager.store.watch import Changed
from tests.support import builders
from tests.support.builders import NOW, service, state_of

RUNNING, PENDING, READY = TaskState.RUNNING, TaskState.PENDING, TaskState.READY
FAILED, SHUTDOWN = TaskState.FAILED, TaskState.SHUTDOWN
DOWN, DRAIN = NodeState.DOWN, Availability.DRAIN
WEB, TWO, GLOBAL = service(1), service(2), service(None)

ALL = ", ".join(SUPPORTED)


def node(name: str, version: str = "0.1.9", **more: Any) -> Node:
    return builders.node(
        name, **{"engine": Engine(engine_version=version), "features": SUPPORTED, **more}
    )


def task(
    slot: int, state: TaskState, err: str = "", age: float = 100, message: str = "", **more: Any
) -> Task:
    more.setdefault("desired", SHUTDOWN if state > RUNNING else RUNNING)
    name = f"{slot}-{age}-{more.get('node_id')}"
    made = builders.task(slot, state, name=name, at=NOW - age, **more)
    return replace(made, status=replace(made.status, err=err, message=message))


def crashes(*ages: float, ran: float = 1) -> list[Task]:
    return [task(1, FAILED, f"exit {age}", age, running_at=NOW - age - ran) for age in ages]


def exits(*ages: float, ran: float = 1) -> list[Task]:
    return [task(1, TaskState.COMPLETE, age=age, running_at=NOW - age - ran) for age in ages]


def done(condition: RestartCondition, age: float = 10, ran: float = 1) -> Task:
    (ended,) = exits(age, ran=ran)
    policy = RestartPolicy(condition=condition, max_attempts=1)
    return replace(ended, spec=replace(ended.spec, restart_policy=policy))


def survey(
    *objects: Any, managers: str = "", has_quorum: bool = True, only: list[Service] | None = None
) -> Survey:
    """``managers`` has a + for each reachable one and a - for each other one: m1, m2, …"""
    members = {
        f"m{number}": ManagerStatus(
            reachability=Reachability.REACHABLE if sign == "+" else Reachability.UNREACHABLE
        )
        for number, sign in enumerate(managers, 1)
    }
    made = Survey(state_of(objects), members, NOW, has_quorum=has_quorum)
    for _ in made.steps(only):
        pass
    return made


def lines(found: Survey) -> list[str]:
    return [" | ".join((one.name, one.kind, one.state, *one.reasons)) for one in found.problems()]


NODES: dict[str, tuple[list[Any], str, list[str]]] = {
    "all is well": ([node("m1"), node("w1")], "+", []),
    "a leader change": ([node("w1", state=NodeState.UNKNOWN)], "", []),
    "one is down, one has a full disk": (
        [node("w10", state=DOWN), node("w2", disk_fault="almost full")],
        "",
        ["w2 | fault | ready | almost full", "w10 | down | down"],
    ),
    "an old version": (
        [node("w1"), node("w2", "0.1.10")],
        "",
        ["w1 | outdated | version 0.1.9 | others run 0.1.10"],
    ),
    "a manager keeps a feature disabled, even while it is down": (
        [node("m1", features=(), state=DOWN), node("w1", features=(), state=NodeState.UNKNOWN)],
        "+",
        [
            "m1 | down | down",
            f"m1 | outdated | version 0.1.9 | upgrade this manager to enable the features: {ALL}",
        ],
    ),
    "a worker lacks a feature": (
        [Cluster(id="c", features=SUPPORTED), node("w1", features=())],
        "",
        [f"w1 | outdated | version 0.1.9 | upgrade this node, which lacks the features: {ALL}"],
    ),
    "a manager of five is lost": (
        [node("m1")],
        "-++++",
        ["m1 | unreachable | manager unreachable"],
    ),
    "a manager of three is lost": (
        [],
        "-++",
        [" | quorum-at-risk | 2/3 managers | if one more is lost, the swarm cannot accept changes"],
    ),
    "a drained node still runs a task": (
        [node("n1", availability=DRAIN), WEB, task(1, RUNNING), task(1, SHUTDOWN, age=200)],
        "",
        ["n1 | draining | draining | still runs web.1"],
    ),
    "a drained node is empty": ([node("n1", availability=DRAIN)], "", []),
}


@pytest.mark.parametrize(("objects", "managers", "expected"), NODES.values(), ids=NODES)
def test_problems_of_nodes(objects: list[Any], managers: str, expected: list[str]) -> None:
    assert lines(survey(*objects, managers=managers)) == expected


def test_a_lost_quorum_is_reported_even_for_one_service() -> None:
    found = survey(service(0), managers="+--", has_quorum=False, only=[service(0)])
    assert [(one.kind, one.state) for one in found.problems()] == [("no-quorum", "1/3 managers")]


CLEAN_LOOP = "it keeps exiting with code 0 soon after its start, and is restarted"
EXITED = [
    "exited | 0/1 running | web.1: it exited with code 0, and its restart policy does not restart it"
]
DEPENDENT = replace(WEB, spec=replace(WEB.spec, labels={"swarmd.depends-on": "db"}))
SERVICES: dict[str, tuple[Service, list[Task], list[str]]] = {
    "all tasks run": (TWO, [task(1, RUNNING), task(2, RUNNING)], []),
    "it is scaled to 0": (service(0), [task(1, RUNNING, desired=TaskState.REMOVE)], []),
    "its task has completed": (WEB, [task(1, TaskState.COMPLETE)], []),
    "it has no tasks": (WEB, [], ["no-tasks | 0/1 running | it has no tasks yet"]),
    "its node is down": (
        WEB,
        [task(1, RUNNING, node_id="dead")],
        ["node-down | 0/1 running | web.1: node dead is down"],
    ),
    "its task was replaced after a node went down": (
        WEB,
        [task(1, RUNNING, node_id="dead", desired=SHUTDOWN), task(1, RUNNING, age=9)],
        [],
    ),
    "a global service has a task on a node that is down": (
        GLOBAL,
        [task(0, RUNNING), task(0, RUNNING, node_id="dead")],
        ["node-down | 1/2 running | web.dead: node dead is down"],
    ),
    "a global service has left a drained node": (
        GLOBAL,
        [task(0, SHUTDOWN, node_id="drained")],
        [],
    ),
    "a global service has given up on a node": (
        GLOBAL,
        [task(0, FAILED, "exit 1")],
        ["failed | 0/1 running | web.n1: exit 1"],
    ),
    "slots with the same reason share a line": (
        service(5),
        [*(task(slot, PENDING, "no node") for slot in (1, 10, 2, 3)), task(4, PENDING, "no room")],
        ["pending | 0/5 running | web.1, web.2, web.3, 1 more: no node | web.4: no room"],
    ),
    "the replacement of a running task is pending": (
        WEB,
        [task(1, RUNNING), task(1, PENDING, "no node", 9)],
        ["pending | 1/1 running | web.1: no node"],
    ),
    "the replacement of a running task starts": (
        WEB,
        [task(1, RUNNING), task(1, READY, age=9)],
        [],
    ),
    "it is unhealthy": (
        WEB,
        [task(1, RUNNING, "unhealthy")],
        ["unhealthy | 1/1 running | web.1: unhealthy"],
    ),
    "it restarts after a failure": (
        WEB,
        [*crashes(20, 10), task(1, READY, age=9)],
        ["failed | 0/1 running | web.1: exit 10"],
    ),
    "it keeps failing": (
        WEB,
        [*crashes(30, 20, 10), task(1, READY, age=9)],
        ["crash-loop | 0/1 running | web.1: exit 10"],
    ),
    "it runs between two crashes": (
        WEB,
        [*crashes(300, 200, 100, ran=60), task(1, RUNNING, age=90)],
        ["crash-loop | 1/1 running | web.1: restarted after repeated failures: exit 100"],
    ),
    "it has recovered": (WEB, [*crashes(30, 20, 10), task(1, RUNNING, age=6)], []),
    "rare failures are no loop": (
        WEB,
        [*crashes(30, 20, 10, ran=9000), task(1, RUNNING, age=1)],
        [],
    ),
    "it is no longer restarted": (
        WEB,
        crashes(30, 20, 10),
        ["failed | 0/1 running | web.1: exit 10"],
    ),
    "it is being prepared": (
        WEB,
        [task(1, TaskState.PREPARING)],
        ["starting | 0/1 running | web.1: preparing for 1 minute"],
    ),
    "it keeps exiting with 0": (
        WEB,
        [*exits(30, 20, 10), task(1, RUNNING, age=2)],
        [f"crash-loop | 1/1 running | web.1: {CLEAN_LOOP}"],
    ),
    "it has just exited with 0 again": (
        WEB,
        [*exits(30, 20), task(1, TaskState.COMPLETE, age=1, desired=RUNNING)],
        [f"crash-loop | 0/1 running | web.1: {CLEAN_LOOP}"],
    ),
    "a worker recycles itself": (WEB, [*exits(900, 600, 300, ran=295), task(1, RUNNING)], []),
    "a command has run once": (WEB, [done(RestartCondition.NONE, ran=9000)], []),
    "a short command has succeeded": (WEB, [done(RestartCondition.ON_FAILURE)], []),
    "a long-running program has exited": (
        WEB,
        [done(RestartCondition.ON_FAILURE, ran=9000)],
        EXITED,
    ),
    "a server with a port has exited": (
        WEB,
        [replace(done(RestartCondition.NONE), ports=(PortConfig(target_port=80),))],
        EXITED,
    ),
    "its restarts are used up": (WEB, [done(RestartCondition.ANY, age) for age in (9, 5)], EXITED),
    "it downloads its image": (
        WEB,
        [task(1, TaskState.PREPARING, message="pulling from m1")],
        ["starting | 0/1 running | web.1: pulling from m1"],
    ),
    "it waits for another service": (
        DEPENDENT,
        [task(1, READY, desired=READY)],
        ["starting | 0/1 running | web.1: waiting for service db, which does not exist"],
    ),
    "its update is paused": (
        service(0, update_status=UpdateStatus(state=UpdateState.PAUSED, message="because")),
        [],
        ["update-paused | update paused | because"],
    ),
}


@pytest.mark.parametrize(("checked", "tasks", "expected"), SERVICES.values(), ids=SERVICES)
def test_problems_of_services(checked: Service, tasks: list[Task], expected: list[str]) -> None:
    nodes = node("n1"), node("dead", state=DOWN), node("drained", availability=DRAIN)
    found = survey(*nodes, checked, *tasks, only=[checked])
    assert lines(found) == [f"web | {line}" for line in expected]


@pytest.mark.parametrize(
    ("checked", "tasks", "expected"),
    [
        (WEB, [task(1, RUNNING, node_id="dead")], "critical service ps --no-trunc web"),
        (
            TWO,
            [task(1, RUNNING, node_id="dead"), task(2, RUNNING)],
            "warning service ps --no-trunc web",
        ),
        (WEB, [task(1, TaskState.PREPARING)], "warning service ps --no-trunc web"),
        (
            WEB,
            [task(1, RUNNING), task(1, PENDING, "no node", 9)],
            "warning service ps --no-trunc web",
        ),
        (WEB, [*crashes(30, 20, 10), task(1, RUNNING, age=1)], "critical service ps --failed web"),
        (
            TWO,
            [*crashes(30, 20, 10), task(1, READY, age=1), task(2, RUNNING)],
            "warning service ps --failed web",
        ),
    ],
)
def test_a_service_is_critical_without_a_stable_task(
    checked: Service, tasks: list[Task], expected: str
) -> None:
    (found,) = survey(
        node("n1"), node("dead", state=DOWN), checked, *tasks, only=[checked]
    ).problems()
    assert f"{found.severity} {found.command.removeprefix('swarmctl ')}" == expected


def history(slots: int, ages: list[float], **more: Any) -> FailureHistory:
    fields = {"state": FAILED, "error": "exit 1", "revision": task(1, RUNNING).revision, **more}
    failures = [
        Failure(
            task_id=f"{slot}@{age}", slot=slot, at=NOW - age, running_at=NOW - age - 3, **fields
        )
        for age in ages
        for slot in range(1, slots + 1)
    ]
    return FailureHistory(id=WEB.id, failures=trimmed(tuple(failures)), total=len(failures))


RECORDED = {
    "three failures": (1, history(1, [20, 12, 4]), True),
    "three exits with 0": (1, history(1, [20, 12, 4], state=TaskState.COMPLETE), True),
    "two failures": (1, history(1, [12, 4]), False),
    "failures of another revision": (1, history(1, [20, 12, 4], revision=77), False),
    "failures before a long run": (1, history(1, [9020, 9012, 9004]), False),
    "more looping slots than the history holds": (50, history(50, [20, 12, 4]), True),
    "many slots that failed once": (50, history(50, [4]), False),
}


@pytest.mark.parametrize(("slots", "recorded", "is_loop"), RECORDED.values(), ids=RECORDED)
def test_a_restart_loop_needs_no_task_history(
    slots: int, recorded: FailureHistory, is_loop: bool
) -> None:
    tasks = [task(slot, RUNNING, age=1) for slot in range(1, slots + 1)]
    found = survey(node("n1"), service(slots), recorded, *tasks)
    assert [one.kind for one in found.problems()] == ["crash-loop"] * is_loop


def test_a_volume_problem_is_listed_for_its_services_only() -> None:
    mounts = (Mount(type=MountType.VOLUME, source="data", target="/data"),)
    db = service(
        0, name="db", spec=TaskSpec(container_spec=ContainerSpec(image="db", mounts=mounts))
    )
    users = (VolumeUser(service="db", slot=1),)
    copy = VolumeCopy(id="data@n1", name="data", node_id="n1", users=users, blocked="no room")
    objects = node("n1"), db, service(0), copy
    expected = ["data | volume-blocked | cannot leave n1 | no room"]
    assert lines(survey(*objects)) == lines(survey(*objects, only=[db])) == expected
    assert survey(*objects).problems()[0].id == "data@n1"
    assert lines(survey(*objects, only=[service(0)])) == []


def test_the_list_is_bounded_and_the_counts_are_complete() -> None:
    count = LISTED_PER_TYPE_MAX + 20
    nodes = [node(f"n{number}", state=DOWN) for number in range(1, count + 1)]
    tasks = [task(slot, RUNNING, node_id=f"n{slot}") for slot in range(1, count + 1)]
    found = survey(*nodes, service(count), *tasks)
    *listed, of_service = found.problems()
    assert (len(listed), found.counts.total()) == (LISTED_PER_TYPE_MAX, count + 1)
    assert len(of_service.reasons) == REASONS_MAX + 1
    assert (
        of_service.reasons[0]
        == f"web.1, web.2, web.3, {count - REASONS_MAX - 3} more: other reasons"
    )


def test_the_state_may_change_between_steps() -> None:
    objects = [
        node("n1"),
        service(3),
        service(name="db"),
        *(task(slot, READY) for slot in (1, 2, 3)),
    ]
    for steps in range(1, 9):
        state = state_of(objects)
        running = Survey(state, {}, NOW, has_quorum=True)
        for step, _ in enumerate(running.steps(), 1):
            if step == steps:
                state.put(101, [Changed(one, None) for one in objects])
        assert "db" not in [one.name for one in running.problems()]


@pytest.mark.parametrize("seed", range(200))
def test_a_service_without_problems_has_every_replica_running_or_completed(seed: int) -> None:
    rng = random.Random(seed)
    tasks = [
        task(
            rng.randint(1, 2),
            rng.choice([RUNNING, RUNNING, *TaskState]),
            age=age,
            node_id=rng.choice(["n1", "n1", "dead"]),
            desired=rng.choice([RUNNING, RUNNING, READY, SHUTDOWN, TaskState.REMOVE]),
        )
        for age in range(rng.randint(0, 12))
    ]
    problems = survey(node("n1"), node("dead", state=DOWN), TWO, *tasks, only=[TWO]).problems()
    fine = {
        one.slot
        for one in tasks
        if one.status.state is TaskState.COMPLETE
        or (one.status.state is one.desired_state is RUNNING and one.node_id == "n1")
    }
    assert problems or fine == {1, 2}
    assert len({one.kind for one in problems}) == len(problems)
