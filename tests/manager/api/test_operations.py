"""The endpoint for the status of an operation: long polling, limits, confirmations and access."""

import asyncio
from dataclasses import replace

import pytest

from common.errors import NoLeaderError
from common.model.service import Replicated
from common.model.task import TaskState
from common.operation import BYTES, OperationState, Row, Status, from_json, to_json
from manager.api import operations, services
from manager.status.progress import rollouts
from manager.status.progress.kind import MODULES, kind_named
from manager.store.changes import Update
from manager.store.confirmation import MissingImage, Unconfirmed
from tests.support.api_swarm import NOW, task_of
from tests.support.fake_swarm import NODE_ID
from tests.support.two_stacks import VIEWER, two_stacks

SILENT = Unconfirmed(count=1, names=("w1",))


class Rollout:
    """A service that lacks its second replica, and the requests of a credential for its stack."""

    def __init__(self, swarm):
        self.swarm, self.root = swarm, swarm.root
        self.path = f"/swarmd/operations/rollout/{swarm.ids['shop_web']}"

    async def get(self, **query):
        return (await self.swarm.call("GET", self.path, params=query))[1]

    async def poll(self, **query):
        """A request that waits for news."""
        first, sleeping = await self.get(**query), len(self.root.clock._timers)
        query |= {"after": first["Tag"], "since": str(first["Since"])}
        request = asyncio.ensure_future(self.get(**{"wait": "20", **query}))
        while len(self.root.clock._timers) == sleeping and not request.done():
            await asyncio.sleep(0.001)
        await self.root.clock.advance(0.1)
        return request

    async def end_move(self):
        move = self.root.store.state.moves[self.swarm.ids["shop_move"]]
        await self.root.store.propose([Update(object=replace(move, error="cancelled"))])

    async def fill(self):
        await self.root.add(task_of(self.root.service("shop_web"), 2, node_id=NODE_ID))


@pytest.fixture
async def rollout(monkeypatch):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    monkeypatch.setattr(rollouts, "STABLE_SECONDS", 0.0)
    async with two_stacks() as swarm:
        web = swarm.root.service("shop_web")
        labels = {**web.spec.labels, "swarmd.update.deadline": "10s"}
        spec = replace(web.spec, mode=Replicated(replicas=2), labels=labels)
        await swarm.root.store.propose([Update(object=replace(web, spec=spec))])
        yield Rollout(swarm)


def test_a_status_survives_json_and_a_later_release_may_add_to_it():
    row = Row("a", "b", OperationState.FAILED, 1, 2, BYTES, "e", "p", ("t",))
    status = Status("k", "i", OperationState.PAUSED, "r", ("w",), (row,), ("x",), ("n",))
    assert from_json(to_json(status)) == status
    assert from_json(to_json(status) | {"State": "new", "More": 1}).state == "running"


def test_every_kind_can_be_loaded():
    assert all(kind_named(name).reads for name in MODULES)


async def test_a_brief_request_ignores_progress_but_not_the_result(rollout):
    full, brief = await rollout.get(), await rollout.get(brief="1")
    starting = task_of(
        rollout.root.service("shop_web"), 2, node_id=NODE_ID, state=TaskState.STARTING
    )
    await rollout.root.add(starting)
    assert (await rollout.get())["Tag"] != full["Tag"]
    assert (await rollout.get(brief="1"))["Tag"] == brief["Tag"]
    running = task_of(rollout.root.service("shop_web"), 2, node_id=NODE_ID)
    await rollout.root.store.propose([Update(object=running)])
    assert (await rollout.get(brief="1"))["Tag"] != brief["Tag"]


async def test_a_request_returns_with_the_change(rollout):
    request = await rollout.poll()
    assert not request.done()
    await rollout.fill()
    found = await request
    assert (found["State"], found["Since"]) == ("succeeded", NOW)
    assert rollout.root.manager.confirmations.asked


async def test_changes_of_other_services_cost_no_computation(rollout, monkeypatch):
    calls = []

    def counted(*arguments):
        calls.append(arguments)
        return rollouts.status(*arguments)

    monkeypatch.setattr(rollouts, "KIND", replace(rollouts.KIND, status=counted))
    request, before = await rollout.poll(), len(calls)
    for slot in range(2, 9):
        await rollout.root.add(task_of(rollout.root.service("billing_web"), slot))
        await rollout.root.clock.advance(0.05)
    assert len(calls) == before
    await rollout.fill()
    await request


async def test_a_long_operation_is_computed_at_most_twice_a_second(rollout):
    await rollout.root.clock.advance(100)
    request = await rollout.poll(since=str(NOW), deadline="0")
    await rollout.fill()
    await rollout.root.clock.advance(0.3)
    assert not rollout.root.manager.confirmations.asked
    await rollout.root.clock.advance(0.11)
    assert (await request)["State"] == "succeeded"


async def test_a_wait_is_bounded(rollout):
    request = await rollout.poll(wait="1e9", deadline="0")
    await rollout.root.clock.advance(operations.WAIT_SECONDS_MAX + 1)
    assert (await request)["State"] == "running"


async def test_a_moving_volume_is_progress(rollout):
    await rollout.root.clock.advance(100)
    assert (await rollout.get(since=str(NOW)))["State"] == "running"


async def test_a_deadline_ends_the_wait_without_a_change(rollout):
    await rollout.end_move()
    request = await rollout.poll()
    await rollout.root.clock.advance(16)
    assert (await request)["Reason"].startswith("no progress for 10 seconds")


async def test_a_manager_that_was_cut_off_meanwhile_gives_no_result(rollout, monkeypatch):
    async def no_leader():
        raise NoLeaderError

    await rollout.end_move()
    request = await rollout.poll()
    monkeypatch.setattr(rollout.root.store, "up_to_date", no_leader)
    await rollout.root.clock.advance(16)
    assert (await request).startswith("The swarm does not have a leader")


async def test_too_many_requests_are_answered_without_waiting(rollout, monkeypatch):
    monkeypatch.setattr(operations, "WAITERS_MAX", 1)
    first, second = await rollout.poll(), await rollout.poll()
    assert ((await second)["State"], first.done()) == ("running", False)
    await rollout.fill()
    await first


async def test_a_silent_node_holds_back_the_success_and_is_named(rollout):
    confirmations = rollout.root.manager.confirmations
    confirmations.nodes = SILENT
    await rollout.fill()
    found = await rollout.get()
    assert (found["State"], found["WaitsFor"]) == ("running", ["node w1"])
    assert found["Warnings"] == [SILENT.text]
    confirmations.nodes = replace(SILENT, is_overdue=True)
    found = await rollout.get()
    assert (found["State"], found["Reason"].startswith(SILENT.text)) == ("failed", True)


async def test_a_deploy_waits_for_a_missing_image_but_scaling_does_not(rollout):
    confirmations, image = rollout.root.manager.confirmations, MissingImage(service="web")
    await rollout.end_move()
    await rollout.fill()
    assert (await rollout.get(revision="1"))["State"] == "succeeded"
    confirmations.nodes = Unconfirmed(image=image)
    found = await rollout.get(revision="1")
    assert (found["State"], found["Notes"]) == ("running", ["Fetching the image of service web."])
    confirmations.nodes = Unconfirmed(image=replace(image, error="denied"))
    found = await rollout.get(revision="1")
    assert (found["State"], found["Reason"]) == ("failed", "service web: denied")
    assert (await rollout.get())["State"] == "succeeded"


async def test_nodes_are_not_asked_before_there_is_a_success(rollout):
    rollout.root.manager.confirmations.nodes = SILENT
    assert (await rollout.get())["WaitsFor"] == ["node w1"]
    assert not rollout.root.manager.confirmations.asked


@pytest.mark.parametrize(
    "query", ["wait=nan", "wait=-1", "since=inf", "since=x", "revision=²", "replicas=" + "9" * 99]
)
async def test_invalid_parameters_are_refused(rollout, query):
    assert (await rollout.swarm.call("GET", f"{rollout.path}?{query}"))[0] == 400


@pytest.mark.parametrize(
    ("kind", "name"),
    [("rollout", "web"), ("run", "job"), ("one-off", "job"), ("release", "release")],
)
async def test_a_deploy_credential_sees_only_its_stack(rollout, kind, name):
    async def status_of(stack):
        path = f"/swarmd/operations/{kind}/{rollout.swarm.ids[f'{stack}_{name}']}"
        return (await rollout.swarm.call("GET", path))[0]

    assert (await status_of("shop"), await status_of("billing")) == (200, 404)
    rollout.swarm.caller = VIEWER
    assert await status_of("billing") == 200


async def test_a_deploy_credential_may_not_follow_a_drain(rollout):
    assert (await rollout.swarm.call("GET", f"/swarmd/operations/drain/{NODE_ID}"))[0] == 403


async def test_an_unknown_kind_is_an_unknown_endpoint_so_that_a_later_client_falls_back(rollout):
    async with rollout.swarm.client.get("/swarmd/operations/kind/x") as response:
        assert (response.status, response.headers["X-Swarmd-Error"]) == (404, "unknown-route")
