"""Every safety rule, switched off: what the simulation must notice.

A mutant is a member with one rule broken. Most are caught by a script (``scenarios.py``), some by the first seeds of a
profile. README.md has the table for people. ``python -m tests.simulation.raft.hunt`` tells which seeds catch which.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
from typing_extensions import override

from common.errors import NotLeaderError
from manager.raft.apply import Outcome
from manager.raft.event_loop import RaftLoop
from manager.raft.log import LogEntry
from manager.raft.membership import Configuration, Configurations
from manager.raft.membership_change import Membership
from manager.raft.rules import LogEnd, Rules
from manager.raft.snapshot.create import SnapshotCreation
from manager.raft.state import Member
from manager.raft.storage.wal import WriteAheadLog
from tests.simulation.raft.registers import Registers
from tests.simulation.raft.world import Mutation


class AcknowledgeBeforeSync(Rules):
    @override
    def acknowledged_index(self, *, match: int, durable: int) -> int:
        return match


class LeaderCountsItselfBeforeSync(Rules):
    @override
    def durable_index(self, *, durable: int, last: int) -> int:
        return last


class OldAcknowledgementsCount(Rules):
    @override
    def counts_acknowledgement(self, *, is_known: bool, term: int, current_term: int) -> bool:
        return is_known


class StrangersVotesCount(Rules):
    @override
    def counts_vote(self, *, is_member: bool, **vote) -> bool:
        return super().counts_vote(is_member=True, **vote)


class RepeatedVotesCount(Rules):
    @override
    def counts_vote(self, *, is_repeated: bool, **vote) -> bool:
        return super().counts_vote(is_repeated=False, **vote)


class OldVotesCount(Rules):
    @override
    def counts_vote(self, *, term: int, **vote) -> bool:
        return super().counts_vote(term=vote["current_term"], **vote)


class CutsWithoutConflict(Rules):
    @override
    def is_conflict(self, *, own_term: int, term: int) -> bool:
        return True


class CutsWhatIsCommitted(CutsWithoutConflict):
    @override
    def may_cut(self, *, index: int, commit: int) -> bool:
        return True


class ChangesAtOnce(Rules):
    @override
    def may_change_members(self, *, is_change_pending: bool, own_term_committed: bool) -> bool:
        return True


class ChangesBeforeOwnTermIsCommitted(Rules):
    @override
    def may_change_members(self, *, is_change_pending: bool, own_term_committed: bool) -> bool:
        return not is_change_pending


class RemovedReturns(Rules):
    @override
    def may_return(self, *, was_removed: bool) -> bool:
        return True


class LeadsWithoutMajority(Rules):
    @override
    def keeps_leading(self, *, hears_majority: bool) -> bool:
        return True


class NoStickiness(Rules):
    @override
    def sticks_to_leader(self, *, hears_leader: bool, forced: bool) -> bool:
        return False


class NoPreVote(Rules):
    @override
    def needs_pre_vote(self) -> bool:
        return False


class JoinerCampaigns(Rules):
    @override
    def may_campaign(self, *, is_member: bool) -> bool:
        return True


class ReadsWithoutRound(Rules):
    @override
    def may_answer_read(self, *, round_agreed: int, round_begun: int) -> bool:
        return True


class ReadsBeforeOwnTermIsCommitted(Rules):
    @override
    def read_index(self, *, commit: int, first_of_term: int) -> int:
        return commit


class CampaignsBeforeItHears(Rules):
    @override
    def is_late(self, *, seconds_late: float, seconds_max: float) -> bool:
        return False


class ForgetsRequestsInSnapshots(Registers):
    @override
    def _remembered(self) -> "OrderedDict[bytes, bytes]":
        return OrderedDict()


class AppliesAgain(Registers):
    @override
    def apply(self, index: int, request_id: bytes, entry: bytes) -> bytes:
        self._answered.clear()
        return super().apply(index, request_id, entry)


def votes_twice(patch: pytest.MonkeyPatch) -> None:
    """PySyncObj does not see the vote that was already cast."""
    real = Member.request_vote

    def request_vote(self: Member, candidate: str, term: int, end: LogEnd) -> bool:
        self._SyncObj__votedForNodeId = None
        return real(self, candidate, term, end)

    patch.setattr(Member, "request_vote", request_vote)


class PreVotesForAShorterLog(Rules):
    @override
    def is_log_up_to_date(self, *, candidate: LogEnd, voter: LogEnd) -> bool:
        return True


def votes_for_a_shorter_log(patch: pytest.MonkeyPatch) -> None:
    """PySyncObj is told that the candidate's log is as long as its own."""
    real = Member.request_vote
    patch.setattr(
        Member, "request_vote", lambda self, name, term, _end: real(self, name, term, self.log_end)
    )


def vote_not_synced(patch: pytest.MonkeyPatch) -> None:
    """Term and vote reach the disk some time later."""
    patch.setattr(WriteAheadLog, "flush", lambda _self: None)


def commits_old_terms(patch: pytest.MonkeyPatch) -> None:
    """When PySyncObj counts replicas, every entry seems to be of the leader's term."""
    real = Member._SyncObj__getEntries

    def entries(self: Member, first: int, count: int | None = None) -> list[LogEntry]:
        found = real(self, first, count)
        return [(*entry[:2], self.term) for entry in found] if self.leads else found

    patch.setattr(Member, "_SyncObj__getEntries", entries)


def old_votes_count(patch: pytest.MonkeyPatch) -> None:
    """PySyncObj, which checks the term too, is told that a vote is for this term."""
    real = Member.count_vote
    patch.setattr(Member, "count_vote", lambda self, voter, _term: real(self, voter, self.term))


def configuration_only_when_committed(patch: pytest.MonkeyPatch) -> None:
    """A change of the members counts once it is committed, not once it is in the log."""
    patch.setattr(Member, "voters", property(lambda self: self.configurations.at(self.commit).ids))
    patch.setattr(
        Member,
        "others",
        property(lambda self: sorted(self.voters - {self.deps.me.member_id})),
    )
    real = Member.campaign
    patch.setattr(Member, "campaign", lambda self: self._set_nodes() or real(self))
    patch.setattr(Member, "is_member", property(lambda self: self.deps.me.member_id in self.voters))


def changes_before_own_term(patch: pytest.MonkeyPatch) -> None:
    """A leader takes a change as soon as it is elected."""

    @contextmanager
    def one_change(self: Membership) -> Iterator[None]:
        if not self._member.leads:
            raise NotLeaderError("not the leader")
        yield

    patch.setattr(Membership, "_one_change", one_change)


def change_stays_after_cut(patch: pytest.MonkeyPatch) -> None:
    """A change of the members whose entry is cut off stays in force."""
    patch.setattr(Configurations, "cut_from", lambda _self, _index: None)


def snapshot_without_configuration(patch: pytest.MonkeyPatch) -> None:
    """A snapshot of another member brings the state, and not who the members are."""
    real = Member.restart_after

    def restart_after(self: Member, index: int, term: int, _configuration: Configuration) -> None:
        real(self, index, term, self.configuration)

    patch.setattr(Member, "restart_after", restart_after)


def compacts_before_the_snapshot_is_durable(patch: pytest.MonkeyPatch) -> None:
    """The log is let go of when a snapshot is begun, not when it is durable."""
    real = SnapshotCreation._make

    def make(self: SnapshotCreation) -> None:
        real(self)
        self._member.journal.compact(self._member.applied)

    patch.setattr(SnapshotCreation, "_make", make)


def repeats_without_bound(patch: pytest.MonkeyPatch) -> None:
    """A request is proposed again however much was written since the first time."""
    real = RaftLoop.propose

    def propose(self: RaftLoop, command: bytes, _index_max: int | None = None) -> Outcome:
        return real(self, command, None)

    patch.setattr(RaftLoop, "propose", propose)


def never_compacts(patch: pytest.MonkeyPatch) -> None:
    """Snapshots are made, and all of the log is kept."""
    patch.setattr(WriteAheadLog, "compact", lambda _self, _through: None)


@dataclass(frozen=True, kw_only=True)
class Mutant:
    """One rule switched off, and who catches it: a scenario or a profile, with one of the first seeds."""

    name: str
    rules: Rules = field(default_factory=Rules)
    machine: type[Registers] = Registers
    syncs: bool = True
    syncs_names: bool = True
    patch: Callable[[pytest.MonkeyPatch], None] = lambda _patch: None
    scenario: str = ""
    profile: str = ""
    seeds: int = 12
    says: str
    """What is said of it: a regular expression."""

    @property
    def mutation(self) -> Mutation:
        """What is changed in the world."""
        return Mutation(self.rules, self.machine, self.syncs, self.syncs_names)


_LOST = "applied entry .* after entry|a leader sent a conflicting entry"

MUTANTS = (
    # durability
    Mutant(name="no fdatasync", syncs=False, profile="power", says="is damaged at byte"),
    Mutant(
        name="no directory fsync",
        syncs_names=False,
        scenario="a_vote_that_is_forgotten",
        says="voted twice",
    ),
    Mutant(
        name="acknowledges before fsync",
        rules=AcknowledgeBeforeSync(),
        scenario="an_acknowledgement_and_lost_power",
        says=_LOST,
    ),
    Mutant(
        name="leader counts itself before fsync",
        rules=LeaderCountsItselfBeforeSync(),
        scenario="a_leader_that_is_slow_to_write",
        says=_LOST,
    ),
    Mutant(
        name="vote not synced",
        patch=vote_not_synced,
        scenario="a_vote_that_is_forgotten",
        says="voted twice",
    ),
    Mutant(
        name="compacts before the snapshot is durable",
        patch=compacts_before_the_snapshot_is_durable,
        profile="power",
        seeds=100,
        says="there is no snapshot|the snapshot ends with|the log begins after",
    ),
    Mutant(
        name="the log is never let go of",
        patch=never_compacts,
        scenario="a_long_log",
        says="keeps .* entries",
    ),
    # elections
    Mutant(
        name="votes twice",
        patch=votes_twice,
        scenario="a_vote_that_is_forgotten",
        says="voted twice",
    ),
    Mutant(
        name="votes for who knows less",
        rules=PreVotesForAShorterLog(),
        patch=votes_for_a_shorter_log,
        scenario="one_that_knows_less",
        says=_LOST,
    ),
    Mutant(
        name="votes of strangers count",
        rules=StrangersVotesCount(),
        scenario="a_vote_of_a_stranger",
        says="elected by",
    ),
    Mutant(
        name="a vote counts as often as it comes",
        rules=RepeatedVotesCount(),
        scenario="a_vote_that_comes_again",
        says="elected by",
    ),
    Mutant(
        name="votes of an old term count",
        rules=OldVotesCount(),
        patch=old_votes_count,
        scenario="votes_of_an_old_term",
        says="both lead|two leaders|elected by",
    ),
    Mutant(
        name="no pre-vote", rules=NoPreVote(), scenario="one_that_hears_nothing", says="deposed"
    ),
    Mutant(
        name="no stickiness",
        rules=NoStickiness(),
        scenario="one_that_hears_nothing",
        says="deposed",
    ),
    Mutant(
        name="no check of the majority",
        rules=LeadsWithoutMajority(),
        scenario="a_leader_alone",
        says="still leads",
    ),
    Mutant(
        name="campaigns before it hears",
        rules=CampaignsBeforeItHears(),
        scenario="all_asleep",
        says="deposed",
    ),
    Mutant(
        name="campaigns before it is added",
        rules=JoinerCampaigns(),
        scenario="one_that_is_not_added_yet",
        says="is no member",
    ),
    # replication
    Mutant(
        name="acknowledgements of an old term count",
        rules=OldAcknowledgementsCount(),
        scenario="an_old_acknowledgement",
        says=_LOST,
    ),
    Mutant(
        name="commits old terms by counting",
        patch=commits_old_terms,
        scenario="an_entry_of_an_old_term",
        says="has applied|applied entry",
    ),
    Mutant(
        name="cuts without a conflict",
        rules=CutsWithoutConflict(),
        scenario="an_old_message_comes_again",
        says="a leader sent a conflicting entry",
    ),
    Mutant(
        name="cuts what is committed",
        rules=CutsWhatIsCommitted(),
        scenario="an_old_message_comes_again",
        says="after everything was healed|applied entry|was not acknowledged|not within",
    ),
    # members
    Mutant(
        name="a configuration counts once it is committed",
        patch=configuration_only_when_committed,
        scenario="a_member_in_the_log_only",
        says="elected alone",
    ),
    Mutant(
        name="a change stays after its entry is cut",
        patch=change_stays_after_cut,
        scenario="a_change_that_is_cut_off",
        says="do not agree on the members",
    ),
    Mutant(
        name="two changes at once",
        rules=ChangesAtOnce(),
        scenario="a_second_change",
        says="changes the members at entry",
    ),
    Mutant(
        name="a change before its own term is committed",
        rules=ChangesBeforeOwnTermIsCommitted(),
        patch=changes_before_own_term,
        scenario="a_change_by_a_new_leader",
        says="changes the members at entry",
    ),
    Mutant(
        name="a removed id returns",
        rules=RemovedReturns(),
        scenario="a_removed_one_comes_again",
        says="was not refused",
    ),
    Mutant(
        name="a snapshot without its configuration",
        patch=snapshot_without_configuration,
        profile="membership",
        says="",
    ),
    # clients
    Mutant(
        name="reads without a round",
        rules=ReadsWithoutRound(),
        scenario="a_read_from_a_leader_that_slept",
        says="not linearizable",
    ),
    Mutant(
        name="reads before its own term is committed",
        rules=ReadsBeforeOwnTermIsCommitted(),
        scenario="a_read_before_the_new_term_is_committed",
        says="not linearizable",
    ),
    Mutant(
        name="requests are forgotten in a snapshot",
        machine=ForgetsRequestsInSnapshots,
        profile="power",
        says="got the answer|took effect at entry",
    ),
    Mutant(
        name="a request is proposed again though it may be forgotten",
        patch=repeats_without_bound,
        profile="forgetful",
        seeds=20,
        says="took effect at entry",
    ),
    Mutant(
        name="a repeated request applies again",
        machine=AppliesAgain,
        profile="power",
        says="took effect at entry",
    ),
)
