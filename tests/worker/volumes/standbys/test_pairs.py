"""Pairs between nodes with real volumes and helpers; the test plays the leader and the tasks."""

from contextlib import closing
from dataclasses import replace

import pytest

from common.model.pair import Grantor, PairReport, PairTerms, SwarmMoment
from common.protocol.volume_messages import AssignedActivation
from tests.support.volume_nodes import eventually
from tests.worker.volumes.standbys.test_standbys import NAMES, swarm
from worker.volumes.peers.messages import Request, SourceStatus, receive, send
from worker.volumes.tracking.tracker import OFF_FILE

TERMS = PairTerms(id="p", interval_seconds=2, is_fixed=True)
RATE = 4


class Tasks:
    def __init__(self, *nodes):
        self.grants, self.refusals, self.has_stopped = [], 0, False
        for node in nodes:
            node.writers = self

    def now(self):
        return 0.0

    def swarm_moment(self):
        return SwarmMoment(at=1000 + len(self.grants))

    def grant(self, grantor, sent_at):
        self.grants.append(grantor)

    def hand_over(self, standby_id, *, may_stop):
        assert self.refusals or self.grants or not may_stop, "a leader may answer a moment later"
        self.refusals += 1
        return self.has_stopped

    def ended(self, standby_id, volumes):
        return ("task",) if self.has_stopped else ()


def report(leader):
    return leader.b.sync.standbys.pair_reports().pairs.get("s1", PairReport())


async def copied(leader):
    """A sync replaces the files, so they are read between two."""
    async with leader.b.volumes.standbys.lock("s1"):
        return leader.copied()


async def test_syncs_and_grants_continue_after_restarts_without_a_leader(tmp_path):
    async with swarm(tmp_path, rate=RATE) as leader:
        tasks, progress = Tasks(leader.a, leader.b), leader.a.standby("s1")
        leader.write("two")
        leader.assign(sync_id="", pair=TERMS)
        await eventually(lambda: report(leader).sync)
        assert (await copied(leader), leader.a.standby("s1")) == ({"two"}, progress)
        assert report(leader).sync.volumes == leader.standby.volumes
        await leader.a.restart()
        await leader.b.restart()
        count = len(tasks.grants)
        leader.write("new")
        await eventually(lambda: (sync := report(leader).sync) and sync.began.at > 1000 + count)
        assert await copied(leader) == {"new"}
        assert set(tasks.grants) == {Grantor(standby_id="s1", pair_id="p")}


async def test_a_cheap_sync_with_changes_shortens_the_interval(tmp_path):
    async with swarm(tmp_path, rate=RATE) as leader:
        leader.write("two")
        leader.assign(sync_id="", pair=PairTerms(id="p", interval_seconds=1000))
        await eventually(lambda: report(leader).sync_seconds)
        pair = leader.b.sync.standbys._pairs.by_id["s1"]
        assert pair._due_at() - pair._began_at == pytest.approx(300)


async def test_a_revocation_outlasts_a_restart_and_ends_with_a_last_sync(tmp_path):
    async with swarm(tmp_path, rate=RATE) as leader:
        tasks, terms = Tasks(leader.a, leader.b), replace(TERMS, interval_seconds=3600)
        leader.assign(sync_id="", pair=terms)
        await eventually(lambda: report(leader).sync)
        leader.b.assign(replace(leader.standby, pair=replace(terms, is_revoked=True)))
        await eventually(lambda: tasks.refusals and leader.b.sync.standbys._file.is_stored)
        count = len(tasks.grants)
        await leader.b.restart()
        await eventually(lambda: report(leader).status)
        assert not report(leader).status.fenced_id
        leader.write("last")
        tasks.has_stopped = True
        await eventually(lambda: report(leader).status.fenced_id == "p")
        assert (await copied(leader), report(leader).sync.ended_tasks) == ({"last"}, ("task",))
        assert len(tasks.grants) == count


async def test_an_activation_waits_for_the_end_of_the_grants(tmp_path):
    async with swarm(tmp_path, rate=RATE) as leader:
        tasks = Tasks(leader.a)
        activation = AssignedActivation(id="r", keeps_as=dict.fromkeys(NAMES, ""))
        leader.assign(sync_id="", pair=PairTerms(id="p", is_revoked=True), activation=activation)
        await eventually(lambda: tasks.refusals > 4)
        assert leader.b.volumes.find("db") is None
        tasks.has_stopped = True
        assert (await leader.ended("r")).error == ""
        assert leader.b.read("db") == "one"


async def test_only_the_target_is_served_and_only_at_the_interval(tmp_path):
    async def ask(node, **fields):
        with closing(await node.direct("a", "a")) as stream:
            await send(stream, Request(move_id="s1", **fields))
            return await receive(stream, SourceStatus)

    async with swarm(tmp_path, rate=RATE) as leader:
        Tasks(leader.a)
        routine = {"sync_id": "any", "is_routine": True}
        assert "not requested" in (await ask(leader.b, **routine)).error
        leader.assign(sync_id="", pair=replace(TERMS, interval_seconds=3600))
        await eventually(lambda: report(leader).sync)
        assert (await ask(leader.b, **routine)).wait_seconds > 1000
        for fields in routine, {"is_link": True}:
            assert "no active move or standby" in (await ask(leader.c, **fields)).error


@pytest.mark.parametrize("grants_again", [False, True])
async def test_a_restarted_target_knows_how_long_after_its_sync_it_has_granted(
    tmp_path, grants_again
):
    async with swarm(tmp_path, rate=RATE) as leader:
        tasks = Tasks(leader.a)
        leader.assign(sync_id="", pair=replace(TERMS, interval_seconds=3600))
        file = leader.b.sync.standbys._file
        await eventually(lambda: file.limit("s1") and file.is_stored)
        await leader.b.stop()
        count = len(tasks.grants) + 1
        await leader.b.start()
        if grants_again:
            await eventually(lambda: tasks.grants[count:])
        tasks.has_stopped = True
        leader.assign(pair=PairTerms(id="p", is_revoked=True))
        await eventually(lambda: report(leader).status and report(leader).status.fenced_id)
        assert int(report(leader).status.granted_within_seconds) == (0 if grants_again else 3657)


async def test_a_restarted_target_reports_the_latest_sync_of_a_standby_in_deletion(tmp_path):
    async with swarm(tmp_path, rate=RATE) as leader:
        Tasks(leader.a, leader.b)
        leader.assign(sync_id="", pair=replace(TERMS, interval_seconds=3600))
        await eventually(lambda: report(leader).sync)
        latest, terms = report(leader).sync, PairTerms(id="p", is_revoked=True)
        await leader.b.stop()
        leader.b.sync.standbys._file_path.unlink()
        await leader.b.start()
        async with leader.b.volumes.standbys.lock("s1"):  # delays the deletion
            leader.b.assign(replace(leader.standby, volumes={}, source_id="", pair=terms))
            await eventually(lambda: report(leader).status)
            assert report(leader).sync == latest


@pytest.mark.parametrize("forgets", [False, True])
async def test_a_missed_write_outlasts_restarts_until_the_last_sync_repairs_it(tmp_path, forgets):
    async with swarm(tmp_path, rate=RATE) as leader:
        a, b, tasks = leader.a, leader.b, Tasks(leader.a, leader.b)
        await a.sync.standbys.tracker.turn_off("a write")
        missed_id = a.sync.standbys.tracker.missed_id
        await a.restart()
        leader.assign(sync_id="", pair=PairTerms(id="p"))
        await eventually(lambda: tasks.grants and b.sync.standbys._file.is_stored)
        if forgets:
            (a.directory / OFF_FILE).unlink()
            await a.restart()
        await b.restart()
        await eventually(lambda: report(leader).status)
        assert report(leader).status.needs_repair
        tasks.has_stopped = True
        leader.assign(pair=replace(TERMS, is_revoked=True))
        await eventually(lambda: report(leader).status.fenced_id)
        status = report(leader).status
        assert (status.needs_repair, status.repaired_id) == (False, missed_id)
