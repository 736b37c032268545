"""PySyncObj's own code is on the path of an election and of a write, and unpickles nothing."""

import itertools
import pickle
import sys
from contextlib import contextmanager

import pytest
from pysyncobj import SyncObj
from pysyncobj import pickle as library_pickle

from manager.raft.journal_adapter import JournalAdapter
from manager.raft.membership import agreed
from manager.raft.state import Member
from tests.support.lone_member import LoneMember
from tests.support.raft_cluster import RaftCluster

HANDLER, TICK = "__onMessageReceived", "_onTick"


@contextmanager
def calls_by_the_library():
    """Which of its functions has called what, and for which type of message."""
    seen = set()

    def trace(frame, event, _argument):
        caller = frame.f_back
        if event == "call" and caller.f_globals["__name__"] == SyncObj.__module__:
            message = caller.f_locals.get("message", {})
            seen.add((caller.f_code.co_name, message.get("type"), frame.f_code.co_name))

    sys.setprofile(trace)
    try:
        yield seen
    finally:
        sys.setprofile(None)


@pytest.fixture
async def three(tmp_path, monkeypatch):
    for module, name in itertools.product((pickle, library_pickle), ("loads", "load")):
        monkeypatch.setattr(module, name, lambda *_: pytest.fail("something was unpickled"))
    cluster = RaftCluster(tmp_path)
    await cluster.grow_to("a", "b", "c")
    await cluster.settled()
    yield cluster
    await cluster.stop()
    assert cluster.failures == []


async def test_the_library_campaigns_grants_and_counts_votes(three):
    leader, follower = await three.leader(), await three.follower()
    with calls_by_the_library() as seen:
        await leader.log.transfer(follower.peer.member_id)
        assert await three.leader() is follower
    assert (TICK, None, "__setCurrentTerm") in seen
    assert (HANDLER, "request_vote", "send") in seen
    assert (HANDLER, "response_vote", "__onBecomeLeader") in seen


async def test_the_library_appends_and_commits_a_write(three):
    leader = await three.leader()
    with calls_by_the_library() as seen:
        await leader.log.propose(b"entry", b"r" * 16)
    assert (HANDLER, "append_entries", Member.take.__name__) in seen
    assert (TICK, None, JournalAdapter.setRaftCommitIndex.__name__) in seen


@pytest.mark.parametrize("names", ["a", "ab", "abc", "abcd", "abcde"])
def test_an_entry_is_committed_when_it_is_durable_on_a_majority_with_or_without_the_leader(names):
    for has_it in itertools.product((False, True), repeat=len(names)):
        member = LoneMember(*names, terms=(), term=1).member
        for voter, term, _ in member.campaign():
            member.count_vote(voter, term)
        durable = [member.first_of_term * one for one in has_it]
        member.advance_commit(dict(zip(names, durable, strict=True)) | {"learner": 99})
        assert member.commit == agreed(durable), has_it
