"""The notifiers of three managers over one store, in virtual time."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import UnavailableError
from common.model.node import NodeState, NodeStatus
from common.model.service import Outcome
from common.model.stack import Release, Stack
from common.model.webhook import WEBHOOK_ID, Alert, Notification, Webhook
from manager.status.webhook.delivery import StatusError
from manager.status.webhook.notifier import Notifier, NotifierDependencies
from manager.status.webhook.releases import cursor_of
from manager.store.changes import Delete, Update
from tests.support.builders import numbered_ids
from tests.support.fake_swarm import standing

MANAGERS = ("m1", "m2", "m3")


class World:
    def __init__(self, swarm):
        self.swarm, self.leader, self.is_receiving = swarm, "m1", True
        self.attempts, self.calls, self.tasks = [], [], []
        self.advance, self._new_id = swarm.clock.advance, numbered_ids()
        self.status_of = lambda body: 200
        self.heartbeats, self.accepted = [], []

    async def change(self, **fields):
        store = self.swarm.store
        await store.propose([Update(object=replace(store.state.webhooks[WEBHOOK_ID], **fields))])

    async def queue(self, count, reason):
        alerts = (
            Alert(type="service", id=str(n), kind=f"k{n}", reasons=(reason,)) for n in range(count)
        )
        now = self.swarm.clock.now()
        await self.change(pending=Notification(id="big", created_at=now, appeared=tuple(alerts)))

    async def deliver(self, url, message):
        if message is None:
            self.heartbeats.append(self.swarm.clock.monotonic())
            if not self.is_receiving:
                raise UnavailableError("cannot resolve the host name")
            return
        body = json.loads(message.body)
        self.attempts.append(body)
        if (status := self.status_of(message.body) if self.is_receiving else 500) != 200:
            raise StatusError(status)
        self.accepted.append(body)
        self.calls += [
            f"{sign}{one['kind']}"
            for sign, key in (("+", "appeared"), ("-", "cleared"))
            for one in body[key]
            if one["kind"] != "outdated"
        ]
        self.calls += body["text"].splitlines()[1:] if body["releases"] else []

    async def set_state(self, state):
        node = self.swarm.store.state.nodes["w1"]
        await self.swarm.store.propose(
            [Update(object=replace(node, status=NodeStatus(state=state)))]
        )

    async def kinds(self):
        return [one["Kind"] for one in (await self.swarm.get("/swarmd/problems"))["Problems"]]

    def notifier(self, name):
        deps = NotifierDependencies(
            store=self.swarm.store,
            node_id=name,
            managers=lambda: {one: standing(one, leader=one == self.leader) for one in MANAGERS},
            leads=lambda: self.leader == name,
            deliver=self.deliver,
            clock=self.swarm.clock,
            new_id=self._new_id,
        )
        return Notifier(deps)

    @asynccontextmanager
    async def running(self):
        """The notifiers end when the webhook is removed."""
        await self.swarm.add(Webhook(id=WEBHOOK_ID, url="http://receiver.test/", delay_seconds=20))
        async with asyncio.TaskGroup() as group:
            for name in MANAGERS:
                group.create_task(self.notifier(name).run())
            await self.advance(30)
            yield
            await self.swarm.store.propose([Delete(table="webhook", id=WEBHOOK_ID)])
            await self.advance(10)


@pytest.fixture
def world(swarm):
    return World(swarm)


async def test_a_problem_is_announced_once_across_a_failover(world):
    async with world.running():
        await world.set_state(NodeState.DOWN)
        await world.advance(15)
        assert world.calls == []
        await world.advance(15)
        world.leader = "m2"
        await world.set_state(NodeState.UNKNOWN)
        await world.advance(40)
        await world.set_state(NodeState.DOWN)
        await world.advance(60)
        assert world.calls == ["+lost", "+down"]
        await world.set_state(NodeState.READY)
        await world.advance(30)
        assert world.calls == ["+lost", "+down", "-lost", "-down"]


async def test_no_incident_is_announced_while_an_older_manager_may_take_over(world, monkeypatch):
    monkeypatch.setattr("manager.status.webhook.notifier.is_enabled", lambda *_: False)
    async with world.running():
        await world.set_state(NodeState.DOWN)
        await world.advance(30)
        assert world.calls == ["+down"]
        assert "Problem: node w1: down" in world.accepted[-1]["text"]
        assert not any(
            one.incident for one in world.swarm.store.state.webhooks[WEBHOOK_ID].announced
        )


async def test_a_failed_call_is_retried_unchanged_by_the_next_leader(world):
    async with world.running():
        world.is_receiving, world.attempts = False, []
        await world.set_state(NodeState.DOWN)
        await world.advance(300)
        assert "webhook-failing" in await world.kinds()
        assert 3 < len(world.attempts) < 12
        await world.set_state(NodeState.READY)
        world.leader, world.is_receiving = "m3", True
        await world.advance(10)
        assert all(body == world.attempts[0] for body in world.attempts)
        await world.advance(30)
        assert world.calls == ["+lost", "+down", "-lost", "-down"]
        assert "webhook-failing" not in await world.kinds()


async def test_a_release_is_announced_once_across_failovers(world):
    store = world.swarm.store
    async with world.running():
        webhook = replace(store.state.webhooks[WEBHOOK_ID], release_cursor=cursor_of(store.state))
        await store.propose([Update(object=webhook)])
        world.is_receiving = False
        release = Release(id="r", stack="shop", number=1, outcome=Outcome.SUCCEEDED, author="ci")
        await world.swarm.add(release, Stack(id="shop", release_ids=("r",)))
        for leader, is_receiving in (("m1", False), ("m2", True), ("m3", True), ("m1", True)):
            world.leader, world.is_receiving = leader, is_receiving
            await world.advance(60)
        assert world.calls == ["Deployed: stack shop, release 1 by ci"]


async def test_nothing_is_written_while_nothing_changes(world):
    async with world.running():
        world.is_receiving = False
        await world.set_state(NodeState.DOWN)
        await world.advance(40)
        index = world.swarm.store.state.index
        await world.advance(200)
        assert world.swarm.store.state.index == index


async def test_one_manager_reports_a_lost_quorum_but_no_election(world):
    async with world.running():
        for leader, seconds in (("", 10), ("m2", 30)):
            world.leader = leader
            await world.advance(seconds)
        assert world.calls == []
        for leader, seconds in (("", 100), ("m3", 30)):
            world.leader = leader
            await world.advance(seconds)
        assert world.calls == ["+no-quorum", "-no-quorum"]


@pytest.mark.parametrize(("status", "seconds"), [(400, 10), (413, 10), (403, 1000), (500, 1000)])
async def test_a_message_that_is_too_long_arrives_in_parts(world, status, seconds):
    async with world.running():
        world.status_of = lambda body: status if len(body) > 4096 else 200
        await world.queue(30, "x" * 200)
        await world.advance(seconds)
        assert world.calls == [f"+k{n}" for n in range(30)]
        assert len({body["id"] for body in world.accepted}) == len(world.accepted)
        assert "webhook-failing" not in await world.kinds()


async def test_a_problem_whose_text_is_refused_arrives_without_it(world):
    async with world.running():
        world.status_of = lambda body: 422 if b"DROP TABLE" in body else 200
        await world.queue(2, "DROP TABLE")
        await world.advance(10)
        assert world.calls == ["+k0", "+k1"]


async def test_a_message_that_is_refused_in_any_size_does_not_hold_later_ones(world):
    async with world.running():
        world.status_of = lambda body: 400 if b"k0" in body else 200
        await world.queue(3, "x")
        await world.advance(10)
        assert "webhook-failing" in await world.kinds()
        await world.set_state(NodeState.DOWN)
        await world.advance(30)
        assert world.calls == ["+lost", "+down"]


@pytest.mark.parametrize("status", [401, 403, 404, 429, 500, 503])
async def test_nothing_is_dropped_while_the_receiver_fails(world, status):
    async with world.running():
        world.status_of = lambda body: status
        await world.queue(3, "x")
        await world.advance(1500)
        world.status_of = lambda body: 200
        await world.advance(310)
        assert world.calls == ["+k0", "+k1", "+k2"]


async def test_only_a_leader_sends_a_heartbeat_each_minute(world):
    async with world.running():
        await world.change(heartbeat_url="http://monitor.test/")
        index = world.swarm.store.state.index
        await world.advance(170)
        assert [when - world.heartbeats[0] for when in world.heartbeats] == [0, 60, 120]
        assert world.swarm.store.state.index == index
        world.leader, world.heartbeats = "", []
        await world.advance(200)
        assert world.heartbeats == []
        world.leader = "m2"
        await world.advance(10)
        assert len(world.heartbeats) == 1


async def test_a_heartbeat_that_fails_twice_is_a_problem(world):
    async with world.running():
        world.is_receiving = False
        await world.change(heartbeat_url="http://monitor.test/")
        for is_receiving, seconds, expected in (
            (False, 50, False),
            (False, 20, True),
            (True, 60, False),
        ):
            world.is_receiving = is_receiving
            await world.advance(seconds)
            assert ("heartbeat-failing" in await world.kinds()) is expected
