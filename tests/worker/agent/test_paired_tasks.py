"""A task whose lease a standby renews: it runs without a leader, is paused without both, and obeys its fence."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.model.node import NodeDescription
from common.model.pair import GRANT_SECONDS, PAUSE_SECONDS, Grantor
from common.model.task import TaskLease, TaskState
from manager.orchestrator.node_loss import orphaned
from tests.support.agent_world import World
from worker.agent.lease import NEVER
from worker.agent.pauses import Contacts, must_pause

GRANTOR = Grantor(standby_id="standby", pair_id="first")
LEASE = TaskLease(seconds=20, certain_seconds=20, grantor=GRANTOR)


class Site(World):
    def cut(self):
        self.reachable = False
        for channel in self.channels:
            channel.close()

    async def passes(self, seconds, agent=None, grantor=GRANTOR):
        """With an agent, its standby grants. Returns each condition in which the container was seen."""
        seen = set()
        for _ in range(int(2 * seconds)):
            if agent:
                agent.paired_tasks().grant(grantor, self.machine.boot_clock.seconds())
            await self.clock.advance(0.5)
            seen.add(self.condition())
        return seen

    def condition(self):
        container = self.containers.of("db")
        if container is None or not container.has_process:
            return "ended"
        return "paused" if self.containers.is_suspended(container.id) else "running"

    def stop_limit(self):
        return self.containers.limits[self.containers.of("db").id][0]


@asynccontextmanager
async def paired(directory):
    site = Site(directory)
    async with site.running(), site.agent() as agent:
        await site.assign("db", lease=LEASE)
        await site.passes(6, agent)
        yield site, agent


async def test_either_contact_keeps_it_running(tmp_path):
    async with paired(tmp_path) as (site, agent):
        assert await site.passes(30) == {"running"}
        site.cut()
        assert await site.passes(40, agent) == {"running"}


async def test_a_lease_that_is_extended_for_a_restart_does_not_delay_the_pause(tmp_path):
    site = Site(tmp_path)
    async with site.running(), site.agent() as agent:
        await site.assign("db", lease=replace(LEASE, seconds=60, is_extended=True))
        await site.passes(6, agent)
        site.cut()
        await site.passes(PAUSE_SECONDS)
        assert await site.passes(1) == {"paused"}


async def test_an_exit_waits_until_the_supervisor_knows_that_the_lease_is_gone(tmp_path):
    async with paired(tmp_path) as (site, agent):
        runner = agent._runners["db"]
        runner.task = replace(runner.task, service_labels={}, lease=TaskLease(seconds=0, number=2))
        assert agent.awaits_extension()
        await site.passes(2)
        assert (agent.awaits_extension(), site.stop_limit()) == (False, NEVER)


@pytest.mark.parametrize("returns", ["leader", "standby"])
async def test_it_is_paused_without_both_and_resumes_with_one(tmp_path, returns):
    async with paired(tmp_path) as (site, agent):
        site.cut()
        assert await site.passes(PAUSE_SECONDS - 1) == {"running"}
        await site.passes(1)
        assert await site.passes(40) == {"paused"}
        assert site.stop_limit() == NEVER
        site.reachable = returns == "leader"
        await site.passes(2, None if site.reachable else agent)
        assert site.condition() == "running"
        assert site.stop_limit() <= site.machine.boot_clock.seconds() + GRANT_SECONDS + 1


@pytest.mark.parametrize(("standby", "pair"), [("standby", "second"), ("other", "first")])
async def test_the_grants_of_another_pair_do_not_count(tmp_path, standby, pair):
    async with paired(tmp_path) as (site, agent):
        site.cut()
        await site.passes(6, agent, Grantor(standby_id=standby, pair_id=pair))
        assert site.condition() == "paused"


async def test_a_task_that_was_given_up_never_runs_again(tmp_path, monkeypatch):
    async with paired(tmp_path) as (site, agent):
        site.cut()
        await site.passes(30)
        await site.store.propose([orphaned(site.store.state.tasks["db"], site.clock.now(), "")])
        delayed, site.reachable = [], True
        with monkeypatch.context() as patch:
            patch.setattr(agent, "assign", delayed.append)
            assert await site.passes(4) == {"paused"}, (
                "the leader's answer overtakes its assignments"
            )
        agent.assign(delayed[-1])
        assert await site.passes(2) == {"ended"}


@pytest.mark.parametrize("condition", ["running", "paused"])
async def test_a_restart_of_swarmd_changes_nothing(tmp_path, condition):
    site = Site(tmp_path)
    async with site.running():
        async with site.agent() as agent:
            await site.assign("db", lease=LEASE)
            site.cut()
            await site.passes(30, agent if condition == "running" else None)
        await site.passes(11)
        async with site.agent() as agent:
            assert await site.passes(3) == {condition}
            await site.passes(1, agent)
            assert await site.passes(25, agent) == {"running"}


async def test_swarmd_pauses_nothing_on_its_way_out(tmp_path):
    site = Site(tmp_path)
    site.machine = replace(site.machine, describe=lambda: NodeDescription(is_exiting=True))
    async with site.running(), site.agent():
        await site.assign("db", lease=LEASE)
        site.cut()
        assert await site.passes(GRANT_SECONDS + 2) == {"running", "ended"}


async def test_a_standby_can_stop_it_only_without_a_leader(tmp_path):
    async with paired(tmp_path) as (site, agent):
        tasks = agent.paired_tasks()
        assert not tasks.hand_over("standby")
        site.cut()
        assert await site.passes(15, agent) == {"running"}
        assert tasks.hand_over("other")
        assert tasks.ended("standby", ()) == ()
        assert not tasks.hand_over("standby")
        await site.passes(1)
        assert (tasks.hand_over("standby"), tasks.ended("standby", ())) == (True, ("db",))
        assert agent.statuses()["db"].state is TaskState.SHUTDOWN


@pytest.mark.parametrize(
    ("fields", "pauses", "stays_paused"),
    [
        ({}, True, True),
        ({"leader": 4.9}, False, False),
        ({"grantor": 4.9}, False, False),
        ({"pairing": 4.9}, False, True),
        ({"leader": 0, "has_assignments": False}, False, True),
    ],
)
def test_when_it_is_paused(fields, pauses, stays_paused):
    contacts = Contacts(**{"leader": 5, "grantor": 5, "pairing": 5, **fields})
    assert must_pause(contacts, is_paused=False) is pauses
    assert must_pause(contacts, is_paused=True) is stays_paused
