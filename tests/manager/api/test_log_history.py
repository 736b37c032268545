"""``…/logs?since=`` with removed tasks: the store's record of them, the leader's merge, and the API."""

import asyncio
import math
import random
from dataclasses import replace

import pytest

from cli.swarmctl.output.log_stream import frames, split_details
from common.features import PROTECTION, ROUTES, SUPPORTED
from common.model.clone import Clone
from common.model.container_spec import ContainerSpec, Driver
from common.model.failure import Failure, FailureHistory
from common.model.log_holder import RETENTION_SECONDS, SERVICES_MAX, Removal, with_removal
from common.model.node import Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role
from common.model.service import Service, ServiceSpec
from common.model.task import OutputLine, TaskOutput, TaskSpec, TaskState
from common.protocol.messages import LogLine, RemovedTask, RemovedTasks
from manager.api import services
from manager.api.interfaces import LogSelection
from manager.api.log_history import Scope
from manager.api.removed_tasks import SECONDS_MAX
from manager.dispatcher.logbroker import holders
from manager.dispatcher.logbroker.broker import INCOMPLETE, LogBroker
from manager.dispatcher.logbroker.merge import LATE_SECONDS_MAX, WAIT_SECONDS_MAX
from manager.store.changes import Delete, Update
from tests.support.api_swarm import NOW, task_of
from tests.support.fake_clock import settle
from tests.support.two_stacks import two_stacks

TEMPLATE = TaskSpec(container_spec=ContainerSpec(image="hello:1"))
WEB = Service(id="w" * 25, spec=ServiceSpec(name="web", task_template=TEMPLATE))
ALL = "stdout=1&stderr=1&details=1&since=1"


def node(name, state=NodeState.READY, features=SUPPORTED):
    description = NodeDescription(hostname=name, features=features)
    return Node(id=name, description=description, status=NodeStatus(state=state))


def task(task_id, node_id, service=WEB):
    return replace(task_of(service, 1, node_id=node_id), id=task_id, running_at=NOW)


def line(task_id, second):
    data = f"{task_id}{second}".encode()
    return LogLine(task_id=task_id, stream="stdout", at=NOW + second, data=data)


def announce(task_id, slot=2, **owner):
    removed = RemovedTask(slot=slot, node_id="forged", **owner)
    return LogLine(task_id=task_id, stream="", at=0.0, data=b"", removed=removed)


class Nodes:
    """Each sends its lines one by one; only those of the tasks asked for if the request follows."""

    def __init__(self, swarm):
        self.swarm, self.lines, self.asked, self.hanging = swarm, {}, [], set()
        swarm.manager.logs = LogBroker(swarm.store, self, swarm.clock, random.Random(1))

    async def read_logs(self, node_id, request):
        self.asked.append((node_id, request))
        for one in self.lines.get(node_id, ()):
            if not request.follow or one.task_id in request.task_ids:
                yield (one,)
        if node_id in self.hanging:
            await asyncio.Event().wait()

    async def enable(self, features=SUPPORTED):
        cluster = self.swarm.store.state.cluster()
        await self.swarm.store.propose([Update(object=replace(cluster, features=features))])

    async def remove(self, *tasks):
        await self.swarm.add(*tasks)
        await self.swarm.store.propose([Delete(table="task", id=one.id) for one in tasks])

    async def read(self, path=f"/services/web/logs?{ALL}"):
        """Each line as ``TEXT@NODE``."""
        answer = await self.swarm.client.get(path)
        return shown(await answer.read())


def shown(body):
    parts = (split_details(data, timestamps=False) for _, data in frames([body]))
    return [f"{text.decode().strip()}@{ids['com.docker.swarm.node.id']}" for _, ids, text in parts]


@pytest.fixture
async def nodes(swarm):
    made = Nodes(swarm)
    await made.enable()
    await swarm.add(WEB, node("n1"), node("n2"), node("n3"))
    return made


async def test_only_nodes_that_ran_the_service_are_asked_and_merged_in_time_order(swarm, nodes):
    await swarm.add(task("p", "n1"))
    await nodes.remove(task("a", "n2"))
    nodes.lines = {
        "n1": [line("p", 2), line("p", 4)],
        "n2": [announce("a"), line("a", 1), line("a", 3)],
        "n3": [announce("x"), line("x", 1)],
    }
    assert (await swarm.call("GET", "/tasks/a"))[0] == 404
    assert await nodes.read() == ["a1@n2", "p2@n1", "a3@n2", "p4@n1"]
    assert [node_id for node_id, _ in nodes.asked] == ["n1", "n2"]
    found = await swarm.get("/tasks/a")  # as the docker CLI names a line
    assert (found["ServiceID"], found["Slot"], found["NodeID"]) == (WEB.id, 2, "n2")
    assert await nodes.read(f"/tasks/a/logs?{ALL}") == ["a1@n2", "a3@n2"]
    assert await nodes.read(f"/tasks/web.2/logs?{ALL}") == ["a1@n2", "a3@n2"]
    assert [(one.removed.task_id, one.removed.slot) for _, one in nodes.asked[2:]] == [
        ("a", ""),
        ("", "2"),
    ]
    for follow in "01":
        path = f"/tasks/a/logs?stdout=1&details=1&follow={follow}"
        assert await nodes.read(path) == ["a1@n2", "a3@n2"]
    assert await nodes.read("/services/web/logs?stdout=1&details=1") == ["p2@n1", "p4@n1"]
    assert nodes.asked[-1][1].removed is None


async def test_following_goes_on_behind_the_history_without_duplicates(swarm, nodes):
    await swarm.add(task("p", "n1"))
    await nodes.remove(task("a", "n1"))
    nodes.lines = {"n1": [announce("a"), line("a", 1), line("p", 2)]}
    answer = await swarm.client.get(f"/services/web/logs?{ALL}&follow=1&tail=5")
    nodes.lines["n2"] = [line("q", 3)]
    await swarm.add(task("q", "n2"))
    await settle()
    await swarm.store.propose([Delete(table="service", id=WEB.id)])
    assert shown(await answer.read()) == ["a1@n1", "p2@n1", "q3@n2"]


async def test_a_task_that_is_deleted_during_the_read_keeps_its_name(swarm, nodes):
    async def read_logs(node_id, request):
        await swarm.store.propose([Delete(table="task", id="p")])
        yield (line("p", 1),)

    await swarm.add(task("p", "n1"))
    nodes.read_logs = read_logs
    assert await nodes.read() == ["p1@n1"]
    assert (await swarm.get("/tasks/p"))["Slot"] == 1
    await swarm.clock.advance(SECONDS_MAX)
    assert (await swarm.call("GET", "/tasks/p"))[0] == 404


async def test_saved_lines_stand_in_only_for_logs_that_no_node_has(swarm, nodes):
    def failure(task_id, second):
        saved = OutputLine(text=f"saved {task_id}", at_ns=line(task_id, second).moment_ns)
        output = TaskOutput(log=(saved,))
        return Failure(
            task_id=task_id, at=NOW + 9, node_id="n1", output=output, state=TaskState.FAILED
        )

    await swarm.add(FailureHistory(id=WEB.id, failures=(failure("a", 1), failure("b", 2))))
    await nodes.remove(task("a", "n1"))
    nodes.lines = {"n1": [announce("a"), line("a", 1), line("a", 3)]}
    first, notice, *rest = await nodes.read(f"/services/web/logs?{ALL}&history=1")
    assert [first, *rest] == ["a1@n1", "saved b@n1", "a3@n1"]
    assert "the log of this task is gone" in notice


async def test_nodes_that_cannot_be_read_are_named(swarm, nodes, monkeypatch):
    monkeypatch.setattr(holders, "NODES_MAX", 1)
    await swarm.add(node("down", NodeState.DOWN), node("old", features=(ROUTES,)))
    await swarm.add(node("unrelated", NodeState.DOWN))
    await nodes.remove(*(task(f"t{name}", name) for name in ("down", "old", "n1", "n2")))
    assert [one.removeprefix(f"{INCOMPLETE}: ") for one in await nodes.read()] == [
        "node down is not available, and may have logs of removed tasks@down",
        "node old runs an earlier release, which keeps no logs of removed tasks@old",
        "the logs of removed tasks were read from 1 of 2 nodes, those with the latest removals@n2",
    ]
    assert (await swarm.get("/tasks/tdown"))["Slot"] == 1
    later = swarm.clock.now() + holders.MARGIN_SECONDS + 1
    assert await nodes.read(f"/services/web/logs?stderr=1&since={later}") == []


async def test_nothing_is_recorded_or_asked_while_a_manager_runs_an_earlier_release(swarm, nodes):
    await nodes.enable(tuple(set(SUPPORTED) - {PROTECTION}))
    await swarm.add(
        replace(node("old", features=(ROUTES,)), spec=NodeSpec(role=Role.MANAGER)), task("p", "n1")
    )
    await nodes.remove(task("a", "n2"))
    (warning,) = await nodes.read()
    assert warning.endswith("until all managers are upgraded@n1")
    assert not swarm.store.state.log_holders
    assert [(node_id, one.removed) for node_id, one in nodes.asked] == [("n1", None)]


async def test_a_hostile_node_speaks_only_for_its_own_tasks(swarm, nodes, monkeypatch):
    monkeypatch.setattr(holders, "TASKS_MAX", 2)
    await swarm.add(task("p", "n1"), task("q", "n3"))
    await nodes.remove(task("a", "n2"))
    claims = [
        announce("p"),
        announce("../x"),
        announce("y", -1),
        announce("z", service_id="a\nb"),
        *map(announce, "abc"),
    ]
    forged = [line(task_id, 1) for task_id in ("p", "../x", "y", "a", "b", "c", "z")]
    nodes.lines = {
        "n2": [*claims, *forged, replace(line("a", 2), stream="other")],
        "n3": [announce("d"), line("d", 1)],
    }
    assert await nodes.read() == ["a1@n2", "b1@n2"]


async def test_a_node_that_stalls_holds_up_the_others_for_a_bounded_time(swarm, nodes):
    await swarm.add(task("p", "n1"))
    nodes.lines, nodes.hanging = {"n1": [line("p", 1)]}, {"n2"}
    selection = LogSelection(removed=RemovedTasks(key="/web", node_ids=("n2",)))
    lines = swarm.manager.logs.read(["p"], selection)
    got = []

    async def read():
        async for one in lines:
            got.append(one.data)  # noqa: PERF401 - looked at meanwhile

    reading = asyncio.create_task(read())
    await settle()
    assert not got
    await swarm.clock.advance(WAIT_SECONDS_MAX)
    assert got == [b"p1"]
    await swarm.clock.advance(LATE_SECONDS_MAX)
    assert "node n2 is too slow" in str(reading.exception())


async def test_a_credential_reads_only_what_its_own_stack_has_logged(monkeypatch):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    async with two_stacks() as swarm:
        nodes, root = Nodes(swarm.root), swarm.root
        await nodes.enable()
        await root.add(node("n1"))
        billing = root.store.state.services[swarm.ids["billing_web"]]
        namesake = replace(billing, id="earlier", spec=replace(billing.spec, name="shop_web"))
        await nodes.remove(task("a", "n1", billing), task("b", "n1", namesake))
        nodes.lines = {"n1": [announce("a"), line("a", 1)]}
        assert await nodes.read(f"/services/billing_web/logs?{ALL}") == ["a1@n1"]
        for path in ("/tasks/a?", "/tasks/a/logs?", "/tasks/billing_web.2/logs?"):
            assert (await swarm.call("GET", f"{path}{ALL}&history=1"))[0] == 404
        assert "a1" not in str(await swarm.call("GET", f"/services/shop_web/logs?{ALL}"))


async def test_the_record_of_a_node_is_bounded_and_goes_with_it(swarm, nodes):
    removals = {f"/s{at}": Removal(at=at, task_id="t", slot=1) for at in range(SERVICES_MAX)}
    after = with_removal(removals, task("a", "n1"), SERVICES_MAX)
    assert (len(after), "/s0" in after) == (SERVICES_MAX, False)
    assert with_removal(after, task("b", "n1"), SERVICES_MAX + 1) is None
    assert [*with_removal(removals, task("a", "n1"), 2 * RETENTION_SECONDS)] == ["/web"]
    for unkept in (
        {"running_at": 0.0},
        {"service_name": "web-run-wwwwww"},
        {"spec": TaskSpec(log_driver=Driver(name="none"))},
    ):
        assert with_removal({}, replace(task("a", "n1"), **unkept), 0) is None
    await nodes.remove(task("a", "n1"))
    assert [*swarm.store.state.log_holders] == ["n1"]
    await swarm.store.propose([Delete(table="node", id="n1")])
    assert not swarm.store.state.log_holders


CLONE = Clone(id="c2", first_id="c1", name="staging", source="shop", created_at=10.0)
SCOPES = {
    "its own task from before the upgrade": ({"clone": CLONE}, WEB.id, None, 0),
    "an earlier service of the stack": ({}, "old", "", 0),
    "an earlier service, by id": ({"is_exact": True}, "old", "", math.inf),
    "by id from a node with 0.4.0": ({"is_exact": True}, "", None, 20),
    "a clone that had the stack's name": ({}, "old", "c1", math.inf),
    "a stack that had the clone's name": ({"clone": CLONE}, "old", "", math.inf),
    "another clone of its name": ({"clone": CLONE}, "old", "c0", math.inf),
    "the clone that it replaced": ({"clone": CLONE}, "old", "c1", 0),
    "a log of 0.4.0": ({}, "old", None, 0),
    "a log of 0.4.0 in a clone": ({"clone": CLONE}, "old", None, 10),
    "the same for an administrator": ({"clone": CLONE, "is_admin": True}, "old", None, 0),
}


@pytest.mark.parametrize(("asked", "service_id", "owner", "since"), SCOPES.values(), ids=SCOPES)
def test_logs_belong_to_their_owner(asked, service_id, owner, since):
    by_name = Scope(
        service=replace(WEB, created_at=20.0), clone=None, is_exact=False, is_admin=False
    )
    assert (
        replace(by_name, **asked).since(RemovedTask(service_id=service_id, log_owner=owner))
        == since
    )


async def test_a_request_by_id_gets_only_that_service(swarm, nodes):
    await nodes.remove(task("a", "n1"))
    owners = {"a": ("old", ""), "b": (WEB.id, ""), "c": ("cloned", "c1")}
    announced = [announce(key, service_id=ids[0], log_owner=ids[1]) for key, ids in owners.items()]
    nodes.lines = {"n1": [*announced, line("a", 1), line("b", 2), line("c", 3)]}
    for path in (f"{WEB.id}/logs?", "www/logs?", f"{WEB.id}/logs?history=1&exact=1&"):
        assert await nodes.read(f"/services/{path}{ALL}") == ["b2@n1"]
    for path in ("web/logs?", f"{WEB.id}/logs?history=1&"):  # the second is swarmctl's for a name
        assert await nodes.read(f"/services/{path}{ALL}") == ["a1@n1", "b2@n1"]
    assert (await swarm.call("GET", "/tasks/c"))[0] == 404


async def test_only_an_administrator_reads_the_task_of_a_removed_service(monkeypatch):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    async with two_stacks() as swarm:
        nodes, key = Nodes(swarm.root), "a" * 25
        await nodes.enable()
        await swarm.root.add(node("n1"))
        await nodes.remove(task(key, "n1"))
        nodes.lines = {"n1": [announce(key, service_id=WEB.id, log_owner="c1"), line(key, 1)]}
        path = f"/tasks/{key[:12]}/logs?stdout=1&details=1&history=1"
        for _ in ("searched", "cached"):
            assert (await swarm.call("GET", path))[0] == 404
            assert await nodes.read(path) == [f"{key}1@n1"]
        assert (await swarm.root.get(f"/tasks/{key}"))["ServiceID"] == WEB.id
        assert (await swarm.root.call("GET", path.replace("aaa", "bbb")))[0] == 404
